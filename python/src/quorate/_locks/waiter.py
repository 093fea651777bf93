"""The wait for a lock, which survives an outage.

A waiter whose lease runs out takes a new one, and joins the end of the queue. The cluster restarts
all leases after an outage, so the former lease is revoked first. Its key would otherwise be ahead.
"""

import contextlib
import functools
import math

from .._client import Answer, Client, path
from .._outage import OUTAGES, Outage
from .._runtime import Deadline
from ..errors import LockLost, OutcomeUnknown, QuorateError
from .holder import Contest, read_holder
from .lease import LeaseCore

#: The maximum time that one request waits for a lock.
_WAIT_SECONDS = 5.0


class Waiter:
    """The place of one contender in the queue. Only one caller at a time may use it."""

    def __init__(self, client: Client, contest: Contest, ttl: float) -> None:
        self._client = client
        self._contest = contest
        self._name = contest.name
        self._ttl = ttl
        self._outage = Outage(client, f"the contender for {contest.name!r}")
        #: The lease whose key may be in the queue. It stays here until it is revoked or holds.
        self._lease: LeaseCore | None = None
        #: The outage that has ended the last wait, if any.
        self.problem: QuorateError | None = None

    async def wait(
        self, body: dict[str, str], deadline: Deadline
    ) -> tuple[LeaseCore, Answer] | None:
        """Returns the lease that holds the lock and its response, or ``None`` at the deadline."""
        self.problem = None
        try:
            while True:
                lease = await self._outage.retry(lambda: self._replace_lease(deadline), deadline)
                granted = await self._wait_in_queue(lease, body, deadline)
                if granted is not None:
                    return lease, granted
                if deadline.left() <= 0:
                    return None
        except OUTAGES as error:
            # A call that does not wait asks whether the lock is free, which nobody has answered.
            if deadline.seconds <= 0 or not self._outage.can_wait():
                raise
            self.problem = error
            return None

    def on_acquired(self) -> None:
        """Leaves the lease to the holder."""
        self._lease = None

    def on_released(self, lease: LeaseCore) -> None:
        """Takes the lease back, so that the next wait revokes it if the release cannot."""
        self._lease = lease

    async def withdraw(self) -> None:
        """Leaves the queue. If that fails, the lease expires, or the next wait revokes it."""
        if self._lease is None:
            return

        # The caller's time is over, so a known outage gets only a short attempt.
        seconds = min(self._lease.ttl, self._client.timeout)
        if self.problem is not None:
            seconds = self._outage.request_seconds(0)

        with contextlib.suppress(QuorateError):
            await self._revoke(seconds)

    async def _replace_lease(self, deadline: Deadline) -> LeaseCore:
        await self._revoke(self._request_seconds(deadline))

        seconds = self._request_seconds(deadline)
        self._lease = await LeaseCore.grant(self._client, self._ttl, seconds)
        return self._lease

    async def _revoke(self, seconds: float) -> None:
        if self._lease is not None and not self._lease.is_deleted:
            # After an unknown outcome, the lease expires at the latest.
            with contextlib.suppress(OutcomeUnknown):
                await self._lease.delete(seconds)
        self._lease = None

    async def _wait_in_queue(
        self, lease: LeaseCore, body: dict[str, str], deadline: Deadline
    ) -> Answer | None:
        """Returns the response that grants the lock, or ``None`` at the deadline or an expiry."""
        failures = self._outage.failures
        # The first request does not wait, so that a blocked lock fails at once.
        wait = 0.0
        while True:
            claim = functools.partial(self._claim, lease, body, wait, deadline)
            answer = await self._outage.retry(claim, deadline)

            if answer.status == 404 or not lease.is_alive():
                # Without an outage or a pause, another client has removed this waiter on purpose.
                if not lease.has_run_out() and failures == self._outage.failures:
                    raise LockLost(
                        "the lease was revoked or its key was deleted while it waited for "
                        f"{self._name!r}; try again"
                    )
                if failures == self._outage.failures:
                    self._outage.on_failure("its lease has run out, so it joins the queue again")
                return None

            if answer.status != 423:
                return answer
            if deadline.left() <= 0:
                return None
            wait = _WAIT_SECONDS

    async def _claim(
        self, lease: LeaseCore, body: dict[str, str], wait: float, deadline: Deadline
    ) -> Answer:
        """Joins the queue or stays in it, and waits up to ``wait`` seconds for the lock."""
        wait = max(0.0, min(wait, deadline.left())) if lease.is_alive() else 0.0
        query = {"lease": lease.id, "wait_ms": str(math.ceil(1000 * wait)), "encoding": "text"}
        seconds = self._request_seconds(deadline, wait)
        answer = await self._client.call(
            "POST", path("lock", self._name), query=query, body=body, waits=wait, timeout=seconds
        )

        if answer.status == 423:
            # This read raises LockBlocked if the wait would never end.
            await read_holder(self._client, self._contest, self._request_seconds(deadline))
        return answer

    def _request_seconds(self, deadline: Deadline, wait: float = 0.0) -> float:
        # A call that does not wait has the time of any other call.
        if deadline.seconds <= 0:
            return self._client.timeout
        return self._outage.request_seconds(deadline.left() - wait)
