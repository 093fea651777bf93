"""The logic of locks and elections.

Each acquisition has its own lease, and ends by revoking it. A delayed request therefore cannot
rejoin the queue, or release a later acquisition.
"""

import contextlib
import math
import os
import socket

from .. import _pairs
from .._client import Answer, Client, path
from .._runtime import Deadline, Job, Work
from .._watch import WatchCore
from ..codecs import BYTES
from ..errors import LockLost, Timeout
from .acquisition import Acquisition
from .holder import Holder, holder_of
from .lease import LeaseCore

#: The maximum time that one request waits for a lock.
_WAIT_SECONDS = 5.0


class Contender:
    """The logic of the lock and election classes, which document it."""

    def __init__(self, client: Client, name: str, ttl: float) -> None:
        if not name:
            raise ValueError("a name must not be empty")
        self.name = _pairs.check_key(name)
        self._client = client
        self._ttl = ttl
        # Callers that share this object take turns, even after a lease is lost.
        self._turn: object | None = None
        self._turn_ended = client.runtime.signal()
        self._acquisition: Acquisition | None = None
        #: The end of the previous turn, which continues after a cancellation.
        self._leaving: Job[bool] | None = None

    @property
    def token(self) -> int:
        return self._current().holder.token

    def fence(self) -> dict[str, str]:
        holder = self._current().holder
        return {"fence_key": holder.key, "fence_token": str(holder.token)}

    def is_held(self) -> bool:
        acquisition = self._acquisition
        return acquisition is not None and acquisition.lease.is_alive()

    async def wait_lost(self, timeout: float | None) -> bool:
        acquisition = self._acquisition
        return acquisition is None or await acquisition.lease.wait_lost(timeout)

    async def holder(self) -> Holder | None:
        answer = await self._client.call("GET", path("lock", self.name), query={"encoding": "text"})
        return None if answer.status == 404 else holder_of(answer)

    async def acquire(self, value: str | None, timeout: float | None) -> bool:
        if timeout is not None and timeout < 0:
            raise ValueError("'timeout' must be a non-negative number")
        if value is None:
            value = f"{socket.gethostname()}, process {os.getpid()}"
        body = _claim_body(value)

        deadline = Deadline(timeout)
        if self._leaving is not None:
            await self._leaving.result()
        if not await self._turn_ended.wait(self._claim_turn, deadline.left()):
            return False

        lease = None
        try:
            lease = await LeaseCore.grant(self._client, self._ttl)
            granted = await self._wait_in_queue(lease, body, deadline)
            if granted is not None:
                self._acquisition = Acquisition(self._client, self.name, lease, granted)
                return True
        except Exception:
            await self._withdraw(lease).result()
            raise
        except GeneratorExit:
            raise
        except BaseException:
            # A cancelled call does not wait for its cleanup.
            self._withdraw(lease)
            raise

        await self._withdraw(lease).result()
        return False

    async def enter(self, value: str | None, timeout: float | None) -> None:
        if not await self.acquire(value, timeout):
            raise Timeout(f"lock {self.name!r} was still busy after {timeout} s")

    async def release(self, *, is_checked: bool = True) -> None:
        """Ends the acquisition. If ``is_checked``, a lost one raises :class:`LockLost`."""
        acquisition = self._current()
        self._acquisition = None
        has_lasted = await self._leave(lambda: acquisition.end(is_checked)).result()
        if is_checked and not has_lasted:
            raise LockLost(f"lock {self.name!r} was lost; another client may have acquired it")

    async def resign(self) -> None:
        if self._acquisition is not None:
            await self.release(is_checked=False)

    async def campaign(self, value: str, timeout: float | None) -> bool:
        if self.is_held():
            with contextlib.suppress(LockLost):
                await self.proclaim(value)
                return True
        await self.resign()
        return await self.acquire(value, timeout)

    async def proclaim(self, value: str) -> None:
        acquisition = self._current()
        lease = acquisition.lease
        query = {"lease": lease.id, "encoding": "text", **self.fence()}
        target = path("kv", acquisition.holder.key)
        answer = await self._client.call(
            "PUT", target, query=query, body=_claim_body(value), changes=True
        )
        if answer.status in (404, 423):
            await self._client.runtime.clean_up(lease.revoke).result()
            raise LockLost(f"the leadership of {self.name!r} was lost; campaign again")
        if answer.status != 200:
            raise answer.refusal()

    async def observe(self) -> Observer:
        changes = WatchCore(self._client, "", f"{self.name}/", BYTES, None)
        return Observer(self, await changes.begin())

    def _current(self) -> Acquisition:
        acquisition = self._acquisition
        if acquisition is None:
            raise RuntimeError(f"{self.name!r} is not held; call acquire or campaign first")
        return acquisition

    def _claim_turn(self) -> bool:
        if self._turn is not None:
            return False
        self._turn = object()
        return True

    async def _wait_in_queue(
        self, lease: LeaseCore, body: dict[str, str], deadline: Deadline
    ) -> Answer | None:
        """Returns the response that grants the lock, or ``None`` at the deadline."""
        # The first request does not wait, so that a blocked lock fails at once.
        wait = 0.0
        while True:
            query = {"lease": lease.id, "wait_ms": str(math.ceil(1000 * wait)), "encoding": "text"}
            answer = await self._client.call(
                "POST", path("lock", self.name), query=query, body=body, waits=wait
            )
            if answer.status == 404 or not lease.is_alive():
                raise LockLost(
                    f"the lease ended or its key was deleted while it waited for {self.name!r}; "
                    "try again"
                )
            if answer.status != 423:
                return answer

            # This read raises LockBlocked if the wait would never end.
            await self.holder()
            if deadline.left() <= 0:
                return None
            wait = max(0.0, min(deadline.left(), _WAIT_SECONDS))

    def _withdraw(self, lease: LeaseCore | None) -> Job[bool]:
        """Leaves the queue, and ends the turn."""

        async def revoke() -> bool:
            return lease is not None and await lease.revoke()

        return self._leave(revoke)

    def _leave(self, end: Work[bool]) -> Job[bool]:
        """Ends the turn after ``end``, and returns its result."""
        turn = self._turn

        async def leave() -> bool:
            try:
                return await end()
            finally:
                # A repeated cleanup must not end the next turn.
                if self._turn is turn:
                    self._turn = None
                    self._leaving = None
                    self._turn_ended.notify()

        self._leaving = job = self._client.runtime.clean_up(leave)
        return job


class Observer:
    """The leaders of an election."""

    def __init__(self, contender: Contender, changes: WatchCore[bytes]) -> None:
        self.changes = changes
        self.leader: Holder | None = None
        self._contender = contender
        self._has_begun = False

    async def advance(self, timeout: float | None) -> bool:
        """Reads the first or the next :attr:`leader`. Returns ``False`` after ``timeout``."""
        if not self._has_begun:
            self.leader = await self._contender.holder()
            self._has_begun = True
            return True

        while (change := await self.changes.poll(timeout)) is not None:
            previous = self.leader
            if previous is None or change.key == previous.key:
                self.leader = await self._contender.holder()
                if self.leader != previous:
                    return True
        return False


def _claim_body(value: str) -> dict[str, str]:
    """Returns the body that stores a holder's value."""
    if not isinstance(value, str):
        raise TypeError(f"'value' must be a str, not {type(value).__name__}")

    # In JSON, two surrogates would silently become one character. UTF-8 refuses them.
    return {"value": value.encode().decode()}
