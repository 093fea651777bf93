"""The package's classes for asyncio.

Each method calls the method of the same name in :mod:`quorate`, which documents it. Codecs,
results and exceptions are shared. An object belongs to one event loop at a time.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import itertools
import math
from typing import (
    Any,
    AsyncGenerator,
    AsyncIterator,
    Callable,
    Generator,
    Generic,
    Iterable,
    Iterator,
    Literal,
    Mapping,
    TypeVar,
    Union,
    overload,
)

import quorate
from quorate import Change, Codec, Delivery, Entry, Holder

from .._cancel import Cancelled
from .._cluster import Answer, Deadline
from .._endpoint.security import File
from .._pairs import PAGE
from ._calls import Client

__all__ = ["Cluster", "DistDict", "Election", "Lease", "Lock", "Queue", "Watch"]

V = TypeVar("V")
T = TypeVar("T")
S = TypeVar("S")
Self = TypeVar("Self", bound="_Opened[Any]")


class Cluster(Client):
    """The asynchronous form of :class:`quorate.Cluster`."""

    def __init__(
        self,
        endpoints: str | Iterable[str] | None = None,
        *,
        timeout: float = 15.0,
        certs: File | None = None,
        cacert: File | None = None,
        cert: File | None = None,
        key: File | None = None,
        user: str | None = None,
        password: str | None = None,
        token: str | None = None,
    ) -> None:
        self._cluster = self
        self._sync = quorate.Cluster(
            endpoints, timeout=timeout, certs=certs, cacert=cacert, cert=cert, key=key,
            user=user, password=password, token=token,
        )

    async def leader(self) -> str | None:
        return await self._run(self._sync.leader)

    def _close(self) -> None:
        self._sync.close()


_Endpoints = Union[str, Iterable[str], Cluster, None]


class _Object(Client):
    """An object with its own cluster or a shared one."""

    _cluster: Cluster

    def __init__(self, endpoints: _Endpoints, timeout: float = 15.0) -> None:
        self._is_owner = not isinstance(endpoints, Cluster)
        self._cluster = (
            endpoints if isinstance(endpoints, Cluster) else Cluster(endpoints, timeout=timeout)
        )

    def _close(self) -> None:
        if self._is_owner:
            self._cluster._close()


class _Opened(_Object, Generic[S]):
    """An object whose creation needs a request. ``await`` or ``async with`` creates it."""

    def __init__(
        self, endpoints: _Endpoints, begin: Callable[[], S], end: Callable[[S], object]
    ) -> None:
        super().__init__(endpoints)
        self._begin, self._end = begin, end
        self._opened: S | None = None

    def __await__(self: Self) -> Generator[Any, None, Self]:
        return self.__aenter__().__await__()

    async def __aenter__(self: Self) -> Self:
        if self._opened is None:
            self._opened = await self._wait(self._begin, self._end)
        return self

    @property
    def _sync(self) -> S:
        if self._opened is None:
            raise RuntimeError(f"the {type(self).__name__} has not begun; use await or async with")
        return self._opened

    def _close(self) -> None:
        if self._opened is not None:
            self._end(self._opened)
        super()._close()


class Lease(_Opened[quorate.Lease]):
    """The asynchronous form of :class:`quorate.Lease`. ``close`` revokes it."""

    def __init__(self, endpoints: _Endpoints = None, *, ttl: int = 10) -> None:
        super().__init__(
            endpoints, lambda: quorate.Lease(self._cluster._sync, ttl=ttl), quorate.Lease.revoke
        )

    @property
    def id(self) -> str:
        return self._sync.id

    @property
    def ttl(self) -> int:
        return self._sync.ttl

    def is_alive(self) -> bool:
        return self._sync.is_alive()

    async def wait_lost(self, timeout: float | None = None) -> bool:
        return await self._wait(lambda: self._sync.wait_lost(timeout))

    async def revoke(self) -> bool:
        return await self._wait(self._sync.revoke)


class Watch(_Opened[quorate.Watch[V]]):
    """The asynchronous form of :class:`quorate.Watch`. A cancelled call loses no change."""

    @property
    def revision(self) -> int:
        return self._sync.revision

    def __aiter__(self) -> Watch[V]:
        return self

    async def __anext__(self) -> Change[V]:
        if (change := await self.poll(None)) is None:
            raise StopAsyncIteration
        return change

    async def poll(self, timeout: float | None = 0.0) -> Change[V] | None:
        watch, deadline = self._sync, Deadline(math.inf if timeout is None else timeout)
        # A full buffer must not keep other tasks from running.
        await asyncio.sleep(0)
        with contextlib.suppress(Cancelled):
            while (change := watch._next()) is None:
                if deadline.left() <= 0 or not await self._wait(lambda: watch._wait(deadline)):
                    break
            return change
        return None


class _Contender(_Object):
    """The common part of a lock and an election. ``close`` ends the acquisition."""

    _sync: quorate.Lock | quorate.Election

    @property
    def token(self) -> int:
        return self._sync.token

    async def wait_lost(self, timeout: float | None = None) -> bool:
        return await self._wait(lambda: self._sync.wait_lost(timeout))

    def _close(self) -> None:
        if self._sync._acquisition is not None:
            self._sync._release()
        super()._close()


class Lock(_Contender):
    """The asynchronous form of :class:`quorate.Lock`. A cancelled call leaves no claim."""

    _sync: quorate.Lock

    def __init__(
        self,
        endpoints: _Endpoints,
        name: str,
        *,
        ttl: int = 10,
        timeout: float | None = None,
        value: str = "",
    ) -> None:
        super().__init__(endpoints)
        self._sync = quorate.Lock(self._cluster._sync, name, ttl=ttl, timeout=timeout, value=value)

    async def __aenter__(self) -> Lock:
        await self._wait(self._sync.__enter__, quorate.Lock._release)
        return self

    async def __aexit__(self, *error: object) -> None:
        # Other tasks may wait for this object, so only the idle connections are closed.
        def leave() -> None:
            try:
                self._sync.__exit__(*error)
            finally:
                _Object._close(self)

        await self._wait(leave)

    async def acquire(self, blocking: bool = True, timeout: float | None = None) -> bool:
        lock = self._sync
        return await self._wait(
            lambda: lock.acquire(blocking, timeout), lambda is_held: is_held and lock._release()
        )

    async def release(self) -> None:
        await self._wait(self._sync.release)

    def is_held(self) -> bool:
        return self._sync.is_held()

    async def holder(self) -> Holder | None:
        return await self._run(self._sync.holder)


class Election(_Contender):
    """The asynchronous form of :class:`quorate.Election`. A cancelled campaign withdraws."""

    _sync: quorate.Election

    def __init__(self, endpoints: _Endpoints, name: str, *, ttl: int = 10) -> None:
        super().__init__(endpoints)
        self._sync = quorate.Election(self._cluster._sync, name, ttl=ttl)

    async def campaign(self, value: str, timeout: float | None = None) -> bool:
        election, before = self._sync, self._sync._acquisition

        def withdraw(_: bool) -> None:
            # A leadership from an earlier campaign continues.
            if election._acquisition is not before:
                election.resign()

        return await self._wait(lambda: election.campaign(value, timeout), withdraw)

    async def proclaim(self, value: str) -> None:
        await self._run(lambda: self._sync.proclaim(value))

    async def resign(self) -> None:
        await self._wait(self._sync.resign)

    def is_leader(self) -> bool:
        return self._sync.is_leader()

    async def leader(self) -> Holder | None:
        return await self._run(self._sync.leader)

    async def observe(self, timeout: float | None = None) -> AsyncGenerator[Holder | None, None]:
        leaders = self._sync.observe(timeout)
        try:
            while batch := await self._wait(lambda: list(itertools.islice(leaders, 1))):
                yield batch[0]
        finally:
            self._start(leaders.close)


class Queue(_Object, Generic[V]):
    """The asynchronous form of :class:`quorate.Queue`. The first call creates a missing topic.

    If a cancelled ``get`` or ``take`` has already received a message, it appends it again.
    """

    @overload
    def __init__(
        self: Queue[Any], endpoints: _Endpoints, topic: str, *, codec: Literal["json"] = ...,
        timeout: float = ...,
    ) -> None: ...
    @overload
    def __init__(
        self: Queue[str], endpoints: _Endpoints, topic: str, *, codec: Literal["text"],
        timeout: float = ...,
    ) -> None: ...
    @overload
    def __init__(
        self: Queue[bytes], endpoints: _Endpoints, topic: str, *, codec: Literal["bytes"],
        timeout: float = ...,
    ) -> None: ...
    @overload
    def __init__(
        self, endpoints: _Endpoints, topic: str, *, codec: Codec[V], timeout: float = ...
    ) -> None: ...

    def __init__(
        self, endpoints: _Endpoints, topic: str, *, codec: Any = "json", timeout: float = 15.0
    ) -> None:
        super().__init__(endpoints, timeout)
        self.topic = topic
        # The first call sends a request, so it must happen in a thread.
        self._sync: Callable[[], quorate.Queue[V]] = functools.cache(
            functools.partial(quorate.Queue, self._cluster._sync, topic, codec=codec)
        )

    async def put(self, item: V, block: bool = True, timeout: float | None = None) -> None:
        await self._run(lambda: self._sync().put(item, block, timeout))

    async def put_nowait(self, item: V) -> None:
        await self.put(item)

    async def get(self, block: bool = True, timeout: float | None = None) -> V:
        answer = await self._next(block, timeout, None)
        return self._sync()._load(answer.body.get("message"))

    async def get_nowait(self) -> V:
        return await self.get(block=False)

    async def take(
        self, *, ack_within: float, block: bool = True, timeout: float | None = None
    ) -> Delivery[V]:
        answer = await self._next(block, timeout, ack_within)
        return self._sync()._delivery(answer)

    async def ack(self, delivery: Delivery[V]) -> bool:
        return await self._run(lambda: self._sync().ack(delivery))

    async def qsize(self) -> int:
        return await self._run(lambda: self._sync().qsize())

    async def empty(self) -> bool:
        return await self._run(lambda: self._sync().empty())

    def full(self) -> bool:
        return False

    async def _next(self, block: bool, timeout: float | None, ack_within: float | None) -> Answer:
        return await self._wait(
            lambda: self._sync()._next(block, timeout, ack_within),
            lambda answer: self._sync()._put_back(answer),
        )


_Ttl = Union[int, Lease, None]


class DistDict(_Object, Generic[V]):
    """The asynchronous form of :class:`quorate.DistDict`, with methods instead of operators."""

    @overload
    def __init__(
        self: DistDict[str], endpoints: _Endpoints = ..., *, prefix: str = ...,
        codec: Literal["text"] = ..., timeout: float = ...,
    ) -> None: ...
    @overload
    def __init__(
        self: DistDict[Any], endpoints: _Endpoints = ..., *, prefix: str = ...,
        codec: Literal["json"], timeout: float = ...,
    ) -> None: ...
    @overload
    def __init__(
        self: DistDict[bytes], endpoints: _Endpoints = ..., *, prefix: str = ...,
        codec: Literal["bytes"], timeout: float = ...,
    ) -> None: ...
    @overload
    def __init__(
        self, endpoints: _Endpoints = ..., *, prefix: str = ..., codec: Codec[V],
        timeout: float = ...,
    ) -> None: ...

    def __init__(
        self, endpoints: _Endpoints = None, *, prefix: str = "", codec: Any = "text",
        timeout: float = 15.0,
    ) -> None:
        super().__init__(endpoints, timeout)
        self._sync: quorate.DistDict[V]
        self._sync = quorate.DistDict(self._cluster._sync, prefix=prefix, codec=codec)

    async def leader(self) -> str | None:
        return await self._cluster.leader()

    def fenced(self, lock: Lock | Election) -> DistDict[V]:
        view: DistDict[Any] = DistDict(self._cluster)
        view._sync = self._sync.fenced(lock._sync)
        return view

    @overload
    async def get(self, key: str, *, revision: int | None = ...) -> V | None: ...
    @overload
    async def get(self, key: str, default: V | T, *, revision: int | None = ...) -> V | T: ...
    async def get(self, key: str, default: Any = None, *, revision: int | None = None) -> Any:
        return await self._run(lambda: self._sync.get(key, default, revision=revision))

    async def entry(self, key: str, *, revision: int | None = None) -> Entry[V] | None:
        return await self._run(lambda: self._sync.entry(key, revision=revision))

    async def contains(self, key: str) -> bool:
        """Returns whether a key exists."""
        return await self._run(lambda: key in self._sync)

    async def set(self, key: str, value: V, *, ttl: _Ttl = None) -> None:
        await self._run(lambda: self._sync.set(key, value, ttl=_ttl(ttl)))

    async def delete(self, key: str) -> None:
        """Removes a key, or raises :class:`KeyError`."""
        await self._run(lambda: self._sync.__delitem__(key))

    async def ttl(self, key: str) -> int | None:
        return await self._run(lambda: self._sync.ttl(key))

    async def setdefault(self, key: str, default: V | None = None, *, ttl: _Ttl = None) -> V:
        return await self._run(lambda: self._sync.setdefault(key, default, ttl=_ttl(ttl)))

    async def compare_and_set(
        self, key: str, value: V, revision: int | None, *, ttl: _Ttl = None
    ) -> int | None:
        d = self._sync
        return await self._run(lambda: d.compare_and_set(key, value, revision, ttl=_ttl(ttl)))

    @overload
    async def pop(self, key: str, /) -> V: ...
    @overload
    async def pop(self, key: str, default: V | T, /) -> V | T: ...
    async def pop(self, key: str, /, *default: Any) -> Any:
        return await self._run(lambda: self._sync.pop(key, *default))

    async def popitem(self) -> tuple[str, V]:
        return await self._run(self._sync.popitem)

    async def count(self, prefix: str = "") -> int:
        return await self._run(lambda: self._sync.count(prefix))

    def __aiter__(self) -> AsyncIterator[str]:
        return self.keys()

    def keys(self, prefix: str = "") -> AsyncIterator[str]:
        return self._iterate(self._sync.iterate(prefix))

    def items(self, prefix: str = "") -> AsyncIterator[tuple[str, V]]:
        return self._iterate(self._sync.pairs(prefix))

    def values(self, prefix: str = "") -> AsyncIterator[V]:
        return self._iterate(iter(self._sync.values(prefix)))

    async def snapshot(
        self, prefix: str = "", *, revision: int | None = None
    ) -> tuple[dict[str, V], int]:
        return await self._run(lambda: self._sync.snapshot(prefix, revision=revision))

    async def update(self, other: Any = (), /, **pairs: V) -> None:
        source = other._sync if isinstance(other, DistDict) else other
        await self._run(lambda: self._sync.update(source, **pairs))

    async def transact(
        self,
        *,
        if_revisions: Mapping[str, int | None] = {},
        if_values: Mapping[str, V] = {},
        set: Mapping[str, V] = {},
        delete: Iterable[str] = (),
    ) -> int | None:
        return await self._run(
            lambda: self._sync.transact(
                if_revisions=if_revisions, if_values=if_values, set=set, delete=delete
            )
        )

    async def clear(self) -> None:
        await self._run(self._sync.clear)

    def watch(self, prefix: str = "", *, since: int | None = None) -> Watch[V]:
        """Returns a watch, which begins with ``await`` or ``async with``."""
        begin = functools.partial(self._sync.watch, prefix, since=since)
        return Watch(self._cluster, begin, quorate.Watch.close)

    async def _iterate(self, items: Iterator[T]) -> AsyncIterator[T]:
        while batch := await self._run(lambda: list(itertools.islice(items, PAGE))):
            for item in batch:
                yield item


def _ttl(ttl: _Ttl) -> int | quorate.Lease | None:
    return ttl._sync if isinstance(ttl, Lease) else ttl
