"""Locks and elections.

Each acquisition has its own lease, and ends by revoking it. A delayed request therefore cannot
rejoin the queue, or release a later acquisition.
"""

from __future__ import annotations

import contextlib
import math
import threading
from dataclasses import dataclass
from typing import Dict, Generator, NamedTuple, Optional

from .. import _cancel, _pairs
from .._cluster import Answer, Cluster, Deadline, Endpoints, path
from .._watch import Watch
from ..codecs import BYTES
from ..errors import LockLost, Timeout
from .lease import Lease

#: The maximum time that one request waits for a lock.
_WAIT_SECONDS = 5.0


@dataclass(frozen=True)
class Holder:
    """The holder of a lock, or the leader of an election."""

    key: str
    value: str
    #: The fencing token, which increases with each holder.
    token: int


class _Acquisition(NamedTuple):
    lease: Lease
    holder: Holder


class _Contender:
    """The common part of a lock and an election."""

    def __init__(self, endpoints: Endpoints, name: str, *, ttl: int = 10) -> None:
        if not name:
            raise ValueError("a name must not be empty")
        self._cluster = endpoints if isinstance(endpoints, Cluster) else Cluster(endpoints)
        self._name = name
        self._ttl = ttl
        # Threads that share this object exclude each other even after a lease is lost.
        self._is_busy = False
        self._changed = threading.Condition()
        self._acquisition: Optional[_Acquisition] = None

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._name!r} of {self._cluster!r}>"

    @property
    def token(self) -> int:
        """The fencing token of the current acquisition."""
        return self._current().holder.token

    def wait_lost(self, timeout: Optional[float] = None) -> bool:
        """Waits until this object is no holder. Returns ``False`` after ``timeout`` seconds."""
        acquisition = self._acquisition
        return acquisition is None or acquisition.lease.wait_lost(timeout)

    def _current(self) -> _Acquisition:
        acquisition = self._acquisition
        if acquisition is None:
            raise RuntimeError(f"{self._name!r} is not held; call acquire or campaign first")
        return acquisition

    def _fence(self) -> Dict[str, str]:
        holder = self._current().holder
        return {"fence_key": holder.key, "fence_token": str(holder.token)}

    def _acquire(self, value: str, timeout: Optional[float]) -> bool:
        if timeout is not None and timeout < 0:
            raise ValueError("'timeout' must be a non-negative number")
        deadline = Deadline(math.inf if timeout is None else timeout)
        with _cancel.waiting(self._changed) as wait:
            while self._is_busy:
                if deadline.left() <= 0:
                    return False
                wait(deadline.left())
            self._is_busy = True
        with contextlib.ExitStack() as undo:
            undo.callback(self._unlock)
            _cancel.check()
            lease = undo.enter_context(Lease(self._cluster, ttl=self._ttl))
            while (holder := self._poll(lease, value, deadline)) is None:
                if deadline.left() <= 0:
                    return False
            self._acquisition = _Acquisition(lease, holder)
            undo.pop_all()
        return True

    def _poll(self, lease: Lease, value: str, deadline: Deadline) -> Optional[Holder]:
        wait = max(0.0, min(deadline.left(), _WAIT_SECONDS))
        query = {"lease": lease.id, "wait_ms": str(math.ceil(1000 * wait)), "encoding": "text"}
        answer = self._cluster.call(
            "POST", path("lock", self._name), query=query, body={"value": value}, waits=wait
        )
        _cancel.check()
        if answer.status == 404 or not lease.is_alive():
            raise LockLost(f"the lease ended while it waited for {self._name!r}; try again")
        return None if answer.status == 423 else _holder(answer)

    def _release(self) -> bool:
        """Ends the acquisition. Returns whether it lasted until now."""
        lease = self._current().lease
        self._acquisition = None
        try:
            return lease.revoke()
        finally:
            self._unlock()

    def _unlock(self) -> None:
        with self._changed:
            self._is_busy = False
            self._changed.notify_all()

    def _read_holder(self) -> Optional[Holder]:
        answer = self._cluster.call("GET", path("lock", self._name), query={"encoding": "text"})
        return None if answer.status == 404 else _holder(answer)


class Lock(_Contender):
    """A fair lock across processes and machines. It is thread-safe and not reentrant.

    >>> with Lock(members, "backup") as lock:  # doctest: +SKIP
    ...     d.fenced(lock)["last"] = "Monday"

    - ``ttl``: the seconds after which a crashed or disconnected holder loses the lock.
    - ``timeout``: the default limit on waiting for other holders. ``with`` then raises
      :class:`Timeout`.
    - ``value``: a description of this client, which :meth:`holder` shows to others.
    """

    def __init__(
        self,
        endpoints: Endpoints,
        name: str,
        *,
        ttl: int = 10,
        timeout: Optional[float] = None,
        value: str = "",
    ) -> None:
        super().__init__(endpoints, name, ttl=ttl)
        self._timeout = timeout
        self._value = value

    def __enter__(self) -> Lock:
        if not self.acquire():
            raise Timeout(f"lock {self._name!r} was still busy after {self._timeout} s")
        return self

    def __exit__(self, error_type: object, *_: object) -> None:
        if error_type is None:
            self.release()
        else:
            # A loss must not hide the block's own exception.
            self._release()

    def acquire(self, blocking: bool = True, timeout: Optional[float] = None) -> bool:
        """Waits for the lock. After ``timeout`` seconds, leaves the queue and returns ``False``."""
        timeout = self._timeout if timeout is None else timeout
        return self._acquire(self._value, timeout if blocking else 0.0)

    def release(self) -> None:
        """Releases the lock. Raises :class:`LockLost` if it was lost in the meantime."""
        if not self._release():
            raise LockLost(f"lock {self._name!r} was lost; another client may have acquired it")

    def is_held(self) -> bool:
        """Returns whether this object holds the lock, by the local clock."""
        return not self.wait_lost(0.0)

    def holder(self) -> Optional[Holder]:
        """Returns the current holder, or ``None`` if the lock is free."""
        return self._read_holder()


class Election(_Contender):
    """A candidate or an observer of an election. The end of a ``with`` block resigns.

    >>> with Election(members, "scheduler") as election:  # doctest: +SKIP
    ...     election.campaign("10.0.0.7:80")
    ...     while not election.wait_lost(1.0): ...

    A crashed or disconnected leader loses its leadership after ``ttl`` seconds. One thread may
    campaign and resign, while any thread uses the other methods.
    """

    def __enter__(self) -> Election:
        return self

    def __exit__(self, *_: object) -> None:
        self.resign()

    def campaign(self, value: str, timeout: Optional[float] = None) -> bool:
        """Waits for the leadership. After ``timeout`` seconds, withdraws and returns ``False``.

        If this candidate already leads, only its value changes.
        """
        if self.is_leader():
            with contextlib.suppress(LockLost):
                self.proclaim(value)
                return True
        self.resign()
        return self._acquire(value, timeout)

    def proclaim(self, value: str) -> None:
        """Changes the leader's value. Raises :class:`LockLost` if the leadership was lost."""
        lease, holder = self._current()
        query = {"lease": lease.id, "encoding": "text", **self._fence()}
        answer = self._cluster.call(
            "PUT", path("kv", holder.key), query=query, body={"value": value}, changes=True
        )
        if answer.status in (404, 423):
            lease.revoke()
            raise LockLost(f"the leadership of {self._name!r} was lost; campaign again")
        if answer.status != 200:
            raise answer.refusal()

    def resign(self) -> None:
        """Ends this candidate's leadership, if it has any."""
        if self._acquisition is not None:
            self._release()

    def is_leader(self) -> bool:
        """Returns whether this candidate leads, by the local clock."""
        return not self.wait_lost(0.0)

    def leader(self) -> Optional[Holder]:
        """Returns the current leader, or ``None``."""
        return self._read_holder()

    def observe(self, timeout: Optional[float] = None) -> Generator[Optional[Holder], None, None]:
        """Yields the result of :meth:`leader` now, and again after it changes.

        The iteration ends if no candidate changes for ``timeout`` seconds.
        """
        with Watch(self._cluster, "", f"{self._name}/", BYTES, None) as changes:
            leader = self.leader()
            yield leader
            while (change := changes.poll(timeout)) is not None:
                if leader is None or change.key == leader.key:
                    previous, leader = leader, self.leader()
                    if leader != previous:
                        yield leader


def _holder(answer: Answer) -> Holder:
    if answer.status != 200:
        raise answer.refusal()
    value = _pairs.raw(answer.body, "value").decode(errors="surrogateescape")
    return Holder(_pairs.key_of(answer.body), value, answer.body["token"])
