"""Leases, locks and elections for asyncio."""

from collections.abc import AsyncGenerator

from .._local import Local
from .._locks.contender import Contender, endpoints_and_name
from .._locks.holder import Contest, Holder
from .._locks.lease import LeaseCore
from ._base import ClusterUser, Endpoints, Opened


class Lease(Local, Opened[LeaseCore]):
    """The asynchronous form of :class:`quorate.Lease`. ``close`` revokes it."""

    def __init__(self, endpoints: Endpoints = None, *, ttl: float = 10) -> None:
        super().__init__(endpoints, lambda: LeaseCore.grant(self._client, ttl))

    @property
    def id(self) -> str:
        """The hexadecimal id."""
        return self._core.id

    @property
    def ttl(self) -> int:
        """The granted time to live, which may be longer than requested."""
        return self._core.ttl

    def is_alive(self) -> bool:
        """Returns whether the lease is still valid by the local clock."""
        return self._core.is_alive()

    async def wait_lost(self, timeout: float | None = None) -> bool:
        """Waits until the lease is lost or revoked. Returns ``False`` after ``timeout`` seconds."""
        return await self._wait(self._core.wait_lost(timeout))

    async def revoke(self) -> bool:
        """Ends the lease and deletes its keys. Returns ``False`` if it had already ended.

        :meth:`quorate.Lease.revoke` has the details.
        """
        return await self._runtime.clean_up(self._core.revoke).result()

    async def _end(self) -> None:
        if self._opened is not None:
            await self.revoke()


class _Contender(Local, ClusterUser):
    """The common part of a lock and an election. ``close`` ends the acquisition."""

    def __init__(
        self, endpoints: Endpoints = None, name: str | None = None, *, ttl: float = 10
    ) -> None:
        endpoints, name = endpoints_and_name(endpoints, name, type(self).__name__)
        super().__init__(endpoints)
        contest = Contest(name, is_election=isinstance(self, Election))
        self._core = Contender(self._client, contest, ttl)

    @property
    def token(self) -> int:
        """The fencing token of the current acquisition."""
        return self._core.token

    async def wait_lost(self, timeout: float | None = None) -> bool:
        """Waits until this object is no holder. Returns ``False`` after ``timeout`` seconds."""
        return await self._wait(self._core.wait_lost(timeout))

    async def _end(self) -> None:
        await self._core.resign()


class Lock(_Contender):
    """The asynchronous form of :class:`quorate.Lock`. A cancelled call leaves no claim."""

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

    async def __aenter__(self) -> Lock:
        await self._wait(self._core.enter(self._value, self._timeout))
        return self

    async def __aexit__(self, *error: object) -> None:
        # Other tasks may wait for this object, so only the idle connections are closed.
        try:
            await self._core.release(is_checked=error[0] is None)
        finally:
            if self._is_owner:
                await self._runtime.close()

    async def acquire(self, blocking: bool = True, timeout: float | None = None) -> bool:
        """Waits for the lock. After ``timeout`` seconds, leaves the queue and returns ``False``.

        :meth:`quorate.Lock.acquire` has the details.
        """
        timeout = self._timeout if timeout is None else timeout
        return await self._wait(self._core.acquire(self._value, timeout if blocking else 0.0))

    async def release(self) -> None:
        """Releases the lock. Raises :class:`LockLost` if it was lost in the meantime."""
        await self._core.release()

    def is_held(self) -> bool:
        """Returns whether this object holds the lock. It sends no request.

        :meth:`quorate.Lock.is_held` has the details.
        """
        return self._core.is_held()

    async def holder(self) -> Holder | None:
        """Returns the current holder, or ``None`` if the lock is free."""
        return await self._core.holder()


class Election(_Contender):
    """The asynchronous form of :class:`quorate.Election`. A cancelled campaign withdraws."""

    async def campaign(self, value: str, timeout: float | None = None) -> bool:
        """Waits for the leadership. After ``timeout`` seconds, withdraws and returns ``False``.

        :meth:`quorate.Election.campaign` has the details.
        """
        return await self._wait(self._core.campaign(value, timeout))

    async def proclaim(self, value: str) -> None:
        """Changes the leader's value. Raises :class:`LockLost` if the leadership was lost."""
        await self._core.proclaim(value)

    async def resign(self) -> None:
        """Ends this candidate's leadership, if it has any."""
        await self._core.resign()

    def is_leader(self) -> bool:
        """Returns whether this candidate leads, like :meth:`Lock.is_held`."""
        return self._core.is_held()

    async def leader(self) -> Holder | None:
        """Returns the current leader, or ``None``."""
        return await self._core.holder()

    async def observe(self, timeout: float | None = None) -> AsyncGenerator[Holder | None]:
        """Yields the result of :meth:`leader` now, and again after it changes.

        :meth:`quorate.Election.observe` has the details.
        """
        observer = self._core.observe()
        try:
            while await self._wait(observer.advance(timeout)):
                yield observer.leader
        finally:
            observer.stop()
