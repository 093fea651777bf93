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
        return self._core.id

    @property
    def ttl(self) -> int:
        return self._core.ttl

    def is_alive(self) -> bool:
        return self._core.is_alive()

    async def wait_lost(self, timeout: float | None = None) -> bool:
        return await self._wait(self._core.wait_lost(timeout))

    async def revoke(self) -> bool:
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
        return self._core.token

    async def wait_lost(self, timeout: float | None = None) -> bool:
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
        timeout = self._timeout if timeout is None else timeout
        return await self._wait(self._core.acquire(self._value, timeout if blocking else 0.0))

    async def release(self) -> None:
        await self._core.release()

    def is_held(self) -> bool:
        return self._core.is_held()

    async def holder(self) -> Holder | None:
        return await self._core.holder()


class Election(_Contender):
    """The asynchronous form of :class:`quorate.Election`. A cancelled campaign withdraws."""

    async def campaign(self, value: str, timeout: float | None = None) -> bool:
        return await self._wait(self._core.campaign(value, timeout))

    async def proclaim(self, value: str) -> None:
        await self._core.proclaim(value)

    async def resign(self) -> None:
        await self._core.resign()

    def is_leader(self) -> bool:
        return self._core.is_held()

    async def leader(self) -> Holder | None:
        return await self._core.holder()

    async def observe(self, timeout: float | None = None) -> AsyncGenerator[Holder | None]:
        observer = self._core.observe()
        try:
            while await self._wait(observer.advance(timeout)):
                yield observer.leader
        finally:
            observer.stop()
