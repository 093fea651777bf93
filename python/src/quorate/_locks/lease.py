"""A lease that a thread or a task keeps alive.

The cluster restarts a lease's time only after the request was sent. The local deadline counts from
the sending, so the client notices an expiry before the cluster deletes any key. A loss is final.
"""

import contextlib
import math
import threading
import time

from .. import _fork
from .._client import Answer, Client, path
from .._cluster import Endpoints, connect
from .._local import Local
from .._runtime import Deadline, whole_seconds
from .._runtime.blocking import run
from ..errors import QuorateError

#: The interval between keep-alives, as a fraction of the time to live.
_INTERVAL = 1 / 3
#: The timeout of one keep-alive attempt, as a fraction of the time to live.
_ATTEMPT = 1 / 6


class Lease(Local):
    """A lease that lasts until it is revoked, or until its keep-alives fail for ``ttl`` seconds.

    >>> with Lease(members, ttl=10) as lease:  # doctest: +SKIP
    ...     d.set("workers/1", "10.0.0.7:80", ttl=lease)

    This class is thread-safe. The lease belongs to the process that created it. A forked child can
    attach keys to it, but sees it as lost, and does not revoke it.
    """

    def __init__(self, endpoints: Endpoints = None, *, ttl: float = 10) -> None:
        self._cluster = connect(endpoints)
        self._core = run(LeaseCore.grant(self._cluster._client, ttl))
        #: The hexadecimal id.
        self.id = self._core.id
        #: The granted time to live, which may be longer than requested.
        self.ttl = self._core.ttl

    def __repr__(self) -> str:
        return f"<Lease {self.id} of {self._cluster!r}>"

    def __enter__(self) -> Lease:
        return self

    def __exit__(self, *_: object) -> None:
        self.revoke()

    def is_alive(self) -> bool:
        """Returns whether the lease is still valid by the local clock."""
        return self._core.is_alive()

    def wait_lost(self, timeout: float | None = None) -> bool:
        """Waits until the lease is lost or revoked. Returns ``False`` after ``timeout`` seconds."""
        return run(self._core.wait_lost(timeout))

    def revoke(self) -> bool:
        """Ends the lease and deletes its keys. Returns ``False`` if it had already ended.

        If no member responds, the lease expires instead, and the local clock decides the result.
        """
        return run(self._core.revoke())


class LeaseCore:
    """The logic of both lease classes."""

    def __init__(self, client: Client, granted: Answer) -> None:
        self.id: str = granted.body["lease"]
        self.ttl: int = granted.body["ttl"]
        #: True once a member has answered a revocation.
        self.is_deleted = False
        self._client = client
        self._lock = threading.RLock()
        self._ended = client.runtime.signal()
        self._renewed_at: float = granted.sent_at
        self._expires_at: float = granted.sent_at + self.ttl
        self._process = _fork.follow(self)
        self._keeper = client.runtime.spawn(self._keep_alive, "quorate-lease")

    @staticmethod
    async def grant(client: Client, ttl: float, timeout: float | None = None) -> LeaseCore:
        return LeaseCore(client, await grant_lease(client, ttl, timeout=timeout))

    def after_fork(self) -> None:
        """Ends the lease in the child, which cannot know whether its parent still renews it."""
        self._lock = threading.RLock()
        self._ended = self._client.runtime.signal()
        self._expires_at = -math.inf

    def is_alive(self) -> bool:
        return self._process.is_current() and self._left() > 0

    async def wait_lost(self, timeout: float | None) -> bool:
        deadline = Deadline(timeout)
        while self.is_alive() and deadline.left() > 0:
            seconds = min(self._left(), deadline.left())
            await self._ended.wait(lambda: not self.is_alive(), seconds)
        return not self.is_alive()

    def has_run_out(self) -> bool:
        """Returns whether a whole time to live has passed without a successful keep-alive."""
        return self._renewed_at + self.ttl <= time.monotonic()

    async def revoke(self) -> bool:
        was_alive = self.is_alive()
        try:
            has_existed = await self.delete(min(self.ttl, self._client.timeout))
        except QuorateError:
            return was_alive
        return was_alive and has_existed

    async def delete(self, timeout: float) -> bool:
        """Revokes the lease, or raises the reason. Returns whether the cluster still had it."""
        if not self._process.is_current():
            return False
        self._end()
        self._keeper.cancel()

        # Without a session, the retry of a successful request would return 404.
        target = path("lease", self.id)
        answer = await self._client.call("DELETE", target, changes=True, timeout=timeout)
        self.is_deleted = True
        return answer.status != 404

    def _left(self) -> float:
        with self._lock:
            return self._expires_at - time.monotonic()

    def _end(self) -> None:
        with self._lock:
            self._expires_at = min(self._expires_at, time.monotonic())
        self._ended.notify()

    async def _keep_alive(self) -> None:
        try:
            await self._renew_until_lost()
        finally:
            self._end()

    async def _renew_until_lost(self) -> None:
        target = path("lease", self.id, "keep-alive")
        with contextlib.suppress(QuorateError):
            while not await self.wait_lost(self._left() - (1 - _INTERVAL) * self.ttl):
                answer = await self._client.call(
                    "POST", target, timeout=self._left(), attempt_timeout=_ATTEMPT * self.ttl
                )
                with self._lock:
                    if answer.status != 200 or not self.is_alive():
                        break
                    self._renewed_at = answer.sent_at
                    self._expires_at = answer.sent_at + self.ttl


async def grant_lease(
    client: Client, ttl: float, *, has_deadline: bool = False, timeout: float | None = None
) -> Answer:
    """Grants a lease, without keeping it alive. No election extends a lease with a deadline."""
    ttl = ttl_seconds(ttl)
    body = {"ttl": ttl}
    headers = {"quorate-deadline": "true"} if has_deadline else {}

    # In a session, a retry could return a lease that has almost expired. Without one, each
    # attempt grants a new lease, and unused leases expire.
    answer = await client.call(
        "POST", "/lease", body=body, headers=headers, timeout=timeout, attempt_timeout=ttl / 2
    )
    if answer.status != 200:
        raise answer.refusal()
    return answer


def ttl_seconds(ttl: float) -> int:
    """Returns the argument ``ttl`` as an integer, unless it is no valid time to live."""
    seconds = whole_seconds("ttl", ttl)
    if seconds < 1:
        raise ValueError(f"ttl {seconds}: must be at least 1 second")
    return seconds
