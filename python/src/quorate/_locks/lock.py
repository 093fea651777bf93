"""The blocking locks and elections."""

from collections.abc import Generator

from .._cluster import Endpoints, connect
from .._local import Local
from .._runtime.blocking import run
from .contender import Contender, endpoints_and_name
from .holder import Contest, Holder


class _Contender(Local):
    """The common part of a lock and an election."""

    def __init__(
        self, endpoints: Endpoints = None, name: str | None = None, *, ttl: float = 10
    ) -> None:
        endpoints, name = endpoints_and_name(endpoints, name, type(self).__name__)
        self._cluster = connect(endpoints)
        contest = Contest(name, is_election=isinstance(self, Election))
        self._core = Contender(self._cluster._client, contest, ttl)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._core.name!r} of {self._cluster!r}>"

    @property
    def token(self) -> int:
        """The fencing token of the current acquisition."""
        return self._core.token

    def wait_lost(self, timeout: float | None = None) -> bool:
        """Waits until this object is no holder. Returns ``False`` after ``timeout`` seconds."""
        return run(self._core.wait_lost(timeout))


class Lock(_Contender):
    """A fair lock across processes and machines. It is thread-safe and not reentrant.

    >>> with Lock("backup") as lock:  # doctest: +SKIP
    ...     d.fenced(lock)["last"] = "Monday"

    - ``endpoints``: the members or a :class:`Cluster`, as in ``Lock(members, "backup")``. The
      default is ``QUORATE_ENDPOINTS``. A single argument is the name.
    - ``ttl``: the seconds after which a crashed or disconnected holder loses the lock.
    - ``timeout``: the default limit on waiting for other holders. ``with`` then raises
      :class:`Timeout`.
    - ``value``: a description of this client, which :meth:`holder` shows to others. By default, it
      names the host and the process.

    A forked child does not hold its parent's lock, and cannot release it. It can acquire the lock
    like any other client.

    A waiter survives an outage. If its lease ends meanwhile, it joins the end of the queue.
    If a key without a lease blocks the lock, acquiring it raises :class:`LockBlocked`.

    Clients acquire the lock in the order of their requests, and can share it with ``quorate lock``
    and etcd's clients. The oldest key below ``name/`` holds it, so store nothing else there.
    """

    def __init__(
        self,
        endpoints: Endpoints = None,
        name: str | None = None,
        *,
        ttl: float = 10,
        timeout: float | None = None,
        value: str | None = None,
    ) -> None:
        super().__init__(endpoints, name, ttl=ttl)
        self._timeout = timeout
        self._value = value

    def __enter__(self) -> Lock:
        run(self._core.enter(self._value, self._timeout))
        return self

    def __exit__(self, error_type: object, *_: object) -> None:
        # A loss must not hide the block's own exception.
        run(self._core.release(is_checked=error_type is None))

    def acquire(self, blocking: bool = True, timeout: float | None = None) -> bool:
        """Waits for the lock. After ``timeout`` seconds, leaves the queue and returns ``False``.

        During an outage, that result can be a few seconds late. With ``blocking=False``, an outage
        raises :class:`Unavailable` or :class:`Timeout`, because the lock may be free.
        """
        timeout = self._timeout if timeout is None else timeout
        return run(self._core.acquire(self._value, timeout if blocking else 0.0))

    def release(self) -> None:
        """Releases the lock. Raises :class:`LockLost` if it was lost in the meantime."""
        run(self._core.release())

    def is_held(self) -> bool:
        """Returns whether this object holds the lock. It sends no request.

        A thread watches the lock's key, and the local clock decides whether its lease has ended.

        The process can pause just after this call, so protect writes with :meth:`DistDict.fenced`.
        """
        return self._core.is_held()

    def holder(self) -> Holder | None:
        """Returns the current holder, or ``None`` if the lock is free."""
        return run(self._core.holder())


class Election(_Contender):
    """A candidate or an observer of an election. The end of a ``with`` block resigns.

    >>> with Election("scheduler") as election:  # doctest: +SKIP
    ...     election.campaign("10.0.0.7:80")
    ...     while not election.wait_lost(1.0): ...

    A crashed or disconnected leader loses its leadership after ``ttl`` seconds. One thread may
    campaign and resign, while any thread uses the other methods.

    If the oldest key below ``name/`` is no candidate's, such as a registration, the calls raise
    :class:`LockBlocked`.
    """

    def __enter__(self) -> Election:
        return self

    def __exit__(self, *_: object) -> None:
        self.resign()

    def campaign(self, value: str, timeout: float | None = None) -> bool:
        """Waits for the leadership. After ``timeout`` seconds, withdraws and returns ``False``.

        The wait survives an outage. If this candidate already leads, only its value changes.
        """
        return run(self._core.campaign(value, timeout))

    def proclaim(self, value: str) -> None:
        """Changes the leader's value. Raises :class:`LockLost` if the leadership was lost."""
        run(self._core.proclaim(value))

    def resign(self) -> None:
        """Ends this candidate's leadership, if it has any."""
        run(self._core.resign())

    def is_leader(self) -> bool:
        """Returns whether this candidate leads, like :meth:`Lock.is_held`."""
        return self._core.is_held()

    def leader(self) -> Holder | None:
        """Returns the current leader, or ``None``."""
        return run(self._core.holder())

    def observe(self, timeout: float | None = None) -> Generator[Holder | None]:
        """Yields the result of :meth:`leader` now, and again after it changes.

        The iteration survives an outage. It ends if no candidate changes for ``timeout`` seconds.

        It may skip a leader that has already been replaced.
        """
        observer = self._core.observe()
        try:
            while run(observer.advance(timeout)):
                yield observer.leader
        finally:
            run(observer.close())
