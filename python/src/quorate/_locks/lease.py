"""A lease that a thread keeps alive.

The cluster restarts a lease's time only after the request was sent. The local deadline counts from
the sending, so the client notices an expiry before the cluster deletes any key. A loss is final.
"""

from __future__ import annotations

import contextlib
import math
import threading
import time
from typing import Optional

from .. import _cancel
from .._cluster import Cluster, Deadline, Endpoints, path
from ..errors import QuorateError

#: The interval between keep-alives, as a fraction of the time to live.
_INTERVAL = 1 / 3
#: The timeout of one keep-alive attempt, as a fraction of the time to live.
_ATTEMPT = 1 / 6


class Lease:
    """A lease that lasts until it is revoked, or until its keep-alives fail for ``ttl`` seconds.

    >>> with Lease(members, ttl=10) as lease:  # doctest: +SKIP
    ...     d.set("workers/1", "10.0.0.7:80", ttl=lease)

    This class is thread-safe. A forked child process must create its own leases.
    """

    def __init__(self, endpoints: Endpoints = None, *, ttl: int = 10) -> None:
        if ttl < 1:
            raise ValueError(f"ttl {ttl}: must be at least 1 second")
        self._cluster = endpoints if isinstance(endpoints, Cluster) else Cluster(endpoints)
        # In a session, a retry could return a lease that has almost expired. Without one, each
        # attempt grants a new lease, and unused leases expire.
        answer = self._cluster.call("POST", "/lease", body={"ttl": ttl}, attempt_timeout=ttl / 2)
        if answer.status != 200:
            raise answer.refusal()
        #: The hexadecimal id.
        self.id: str = answer.body["lease"]
        #: The granted time to live, which may be longer than requested.
        self.ttl: int = answer.body["ttl"]
        self._changed = threading.Condition()
        self._expires_at: float = answer.sent_at + self.ttl
        threading.Thread(target=self._keep_alive, name="quorate-lease", daemon=True).start()

    def __repr__(self) -> str:
        return f"<Lease {self.id} of {self._cluster!r}>"

    def __enter__(self) -> Lease:
        return self

    def __exit__(self, *_: object) -> None:
        self.revoke()

    def is_alive(self) -> bool:
        """Returns whether the lease is still valid by the local clock."""
        return self._left() > 0

    def wait_lost(self, timeout: Optional[float] = None) -> bool:
        """Waits until the lease is lost or revoked. Returns ``False`` after ``timeout`` seconds."""
        deadline = Deadline(math.inf if timeout is None else timeout)
        with _cancel.waiting(self._changed) as wait:
            while self.is_alive() and deadline.left() > 0:
                wait(min(self._left(), deadline.left()))
            return not self.is_alive()

    def revoke(self) -> bool:
        """Ends the lease and deletes its keys. Returns ``False`` if it had already ended.

        If no member responds, the lease expires instead, and the local clock decides the result.
        """
        was_alive = self.is_alive()
        self._end()
        target, timeout = path("lease", self.id), min(self.ttl, self._cluster.timeout)
        try:
            # Without a session, the retry of a successful request would return 404.
            answer = self._cluster.call("DELETE", target, changes=True, timeout=timeout)
        except QuorateError:
            return was_alive
        return was_alive and answer.status != 404

    def _left(self) -> float:
        with self._changed:
            return self._expires_at - time.monotonic()

    def _end(self) -> None:
        with self._changed:
            self._expires_at = min(self._expires_at, time.monotonic())
            self._changed.notify_all()

    def _keep_alive(self) -> None:
        target = path("lease", self.id, "keep-alive")
        with contextlib.suppress(QuorateError):
            while not self.wait_lost(self._left() - (1 - _INTERVAL) * self.ttl):
                answer = self._cluster.call(
                    "POST", target, timeout=self._left(), attempt_timeout=_ATTEMPT * self.ttl
                )
                with self._changed:
                    if answer.status != 200 or not self.is_alive():
                        break
                    self._expires_at = answer.sent_at + self.ttl
        self._end()
