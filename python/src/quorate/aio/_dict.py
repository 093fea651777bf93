"""The dictionary for asyncio."""

from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from typing import Any, Literal, Never, cast, overload

from .._dict.entry import Entry
from .._dict.store import RAISE, Span, Store, fence_of, ttl_of
from .._dict.transaction import NO_PAIRS, Committed, Transaction, Ttl
from .._queue.transactions import marks_jobs
from ..codecs import Codec, named
from ._base import ClusterUser, Endpoints

# A program that only reads and writes single keys needs none of these modules.
lazy from .._handles import refuse_copy, restore, state_of
lazy from .._queue.messages import Delivery, Send
lazy from ._locks import Election, Lease, Lock
lazy from ._mirror import Mirror, async_listener
lazy from ._registration import Registration
lazy from ._watch import Watch

type _Ttl = float | Lease | None
#: The keys that have changed. Inside the class, ``set`` is a method.
type _Keys = set[str]


class DistDict[V = Any](ClusterUser):
    """The asynchronous form of :class:`quorate.DistDict`, with methods instead of operators."""

    @overload
    def __init__(
        self: DistDict[str], endpoints: Endpoints = ..., *, prefix: str = ...,
        codec: Literal["text"] = ..., timeout: float = ...,
    ) -> None: ...
    @overload
    def __init__(
        self, endpoints: Endpoints = ..., *, prefix: str = ...,
        codec: Literal["json"], timeout: float = ...,
    ) -> None: ...
    @overload
    def __init__(
        self: DistDict[bytes], endpoints: Endpoints = ..., *, prefix: str = ...,
        codec: Literal["bytes"], timeout: float = ...,
    ) -> None: ...
    @overload
    def __init__(
        self, endpoints: Endpoints = ..., *, prefix: str = ..., codec: Codec[V],
        timeout: float = ...,
    ) -> None: ...

    def __init__(
        self, endpoints: Endpoints = None, *, prefix: str = "", codec: Any = "text",
        timeout: float = 15.0,
    ) -> None:
        super().__init__(endpoints, timeout)
        self._store: Store[V] = Store(self._client, prefix, named(codec))

    def __copy__(self) -> Never:
        refuse_copy("copy.copy")

    def __deepcopy__(self, _memo: object) -> Never:
        refuse_copy("copy.deepcopy")

    def __getstate__(self) -> dict[str, Any]:
        return state_of(self, _store=self._store.settings())

    def __setstate__(self, state: dict[str, Any]) -> None:
        restore(self, state)
        self._store = Store(self._client, *state["_store"])

    async def leader(self) -> str | None:
        """Returns the address of the current leader, or ``None``."""
        return await self._cluster.leader()

    def fenced(self, lock: Lock | Election) -> DistDict[V]:
        """Returns a view whose writes succeed only during the current acquisition of ``lock``.

        :meth:`quorate.DistDict.fenced` has the details.
        """
        view: DistDict[Any] = DistDict(self._cluster)
        view._store = self._store.fenced(fence_of(lock))
        return view

    @overload
    async def get(self, key: str, *, revision: int | None = ...) -> V | None: ...
    @overload
    async def get[T](self, key: str, default: V | T, *, revision: int | None = ...) -> V | T: ...
    async def get(self, key: str, default: Any = None, *, revision: int | None = None) -> Any:
        """Returns the value of a key, now or at ``revision``, or ``default``."""
        return await self._store.get(key, default, revision)

    async def get_many(self, keys: Iterable[str]) -> dict[str, V]:
        """Returns the values of any number of keys at a single revision, in the given order.

        :meth:`quorate.DistDict.get_many` has the details.
        """
        return await self._store.get_many(keys)

    async def entry(self, key: str, *, revision: int | None = None) -> Entry[V] | None:
        """Returns the value and revision of a key, or ``None`` if it is missing.

        :meth:`quorate.DistDict.entry` has the details.
        """
        return await self._store.entry(key, revision)

    async def contains(self, key: str) -> bool:
        """Returns whether a key exists."""
        return await self._store.contains(key)

    async def set(self, key: str, value: V, *, ttl: _Ttl = None, keep_ttl: bool = False) -> None:
        """Sets a key, which expires after ``ttl`` seconds or together with a :class:`Lease`.

        :meth:`quorate.DistDict.set` has the details.
        """
        await self._store.set(key, value, _ttl(ttl), keep_ttl)

    async def increment(self, key: str, by: int = 1, *, ttl: float | None = None) -> int:
        """Atomically adds ``by`` to a key whose value is a decimal integer, and returns the sum.

        :meth:`quorate.DistDict.increment` has the details.
        """
        return await self._store.increment(key, by, _ttl(ttl))

    async def delete(self, key: str) -> None:
        """Removes a key, or raises :class:`KeyError`."""
        await self._store.delete(key)

    async def ttl(self, key: str) -> int | None:
        """Returns the whole seconds until a key expires, or ``None`` if the key is permanent."""
        return await self._store.ttl(key)

    async def setdefault(self, key: str, default: V | None = None, *, ttl: _Ttl = None) -> V:
        """Atomically sets a key if it is missing. Returns the resulting value."""
        return await self._store.setdefault(key, cast(V, default), _ttl(ttl))

    async def compare_and_set(
        self, key: str, value: V, revision: int | None, *, ttl: _Ttl = None, keep_ttl: bool = False
    ) -> int | None:
        """Sets a key if its :attr:`Entry.revision` equals ``revision``.

        :meth:`quorate.DistDict.compare_and_set` has the details.
        """
        return await self._store.compare_and_set(key, value, revision, _ttl(ttl), keep_ttl)

    @overload
    async def pop(self, key: str) -> V: ...
    @overload
    async def pop[T](self, key: str, default: V | T) -> V | T: ...
    async def pop(self, key: str, default: Any = RAISE) -> Any:
        """Atomically removes a key and returns its value. After a CodecError, the key stays."""
        return await self._store.pop(key, default)

    async def popitem(self) -> tuple[str, V]:
        """Removes and returns the first pair. No other client receives the same pair."""
        return await self._store.popitem()

    async def count(self, prefix: str = "") -> int:
        """Returns the number of keys with ``prefix``."""
        return await self._store.count(prefix)

    def __aiter__(self) -> AsyncIterator[str]:
        return self.keys()

    async def keys(
        self, prefix: str = "", *, after: str | None = None, limit: int | None = None
    ) -> AsyncIterator[str]:
        """Yields the keys with ``prefix`` in order, at a single revision.

        It begins after the key ``after``, which need not exist, and yields at most ``limit`` keys.
        """
        span = Span.checked(prefix, after, limit)
        listing = self._store.listing(span.prefix, span.after, limit=span.limit, values=False)
        while listing.has_more:
            for key in self._store.keys_of(await listing.next()):
                yield key

    async def items(
        self, prefix: str = "", *, after: str | None = None, limit: int | None = None
    ) -> AsyncIterator[tuple[str, V]]:
        """Yields the pairs whose keys :meth:`keys` selects."""
        span = Span.checked(prefix, after, limit)
        listing = self._store.listing(span.prefix, span.after, limit=span.limit)
        while listing.has_more:
            for pair in self._store.pairs_of(await listing.next()):
                yield pair

    def values(
        self, prefix: str = "", *, after: str | None = None, limit: int | None = None
    ) -> AsyncIterator[V]:
        """Yields the values whose keys :meth:`keys` selects."""
        return (value async for _, value in self.items(prefix, after=after, limit=limit))

    async def copy(self) -> dict[str, V]:
        """Returns all pairs as a ``dict``, at a single revision."""
        return (await self.snapshot())[0]

    async def snapshot(
        self, prefix: str = "", *, revision: int | None = None
    ) -> tuple[dict[str, V], int]:
        """Returns a consistent copy as a ``dict``, now or at ``revision``, and its revision.

        :meth:`quorate.DistDict.snapshot` has the details.
        """
        return await self._store.snapshot(prefix, revision)

    @overload
    async def update(self, other: Any, /, *, atomic: bool, **pairs: V) -> None: ...
    @overload
    async def update(self, other: Any = ..., /, **pairs: V) -> None: ...
    async def update(self, other: Any = NO_PAIRS, /, **pairs: Any) -> None:
        """Sets several keys. ``other`` may also be an asynchronous iterable of pairs."""
        await self._store.update(other.items() if isinstance(other, DistDict) else other, pairs)

    @marks_jobs
    async def transact(
        self,
        *,
        if_revisions: Mapping[str, int | None] = {},
        if_values: Mapping[str, V] = {},
        at_least: Mapping[str, int] = {},
        at_most: Mapping[str, int] = {},
        set: Mapping[str, V] = NO_PAIRS,
        increment: Mapping[str, int] = {},
        delete: Iterable[str] = (),
        ack: Iterable[Delivery[Any]] = (),
        send: Iterable[Send] = (),
        ttl: _Ttl = None,
        keep_ttl: bool = False,
    ) -> Committed | None:
        """Atomically changes keys, acknowledges jobs and sends messages, if all conditions hold.

        :meth:`quorate.DistDict.transact` has the details.
        """
        conditions = if_revisions, if_values, at_least, at_most
        txn = Transaction(*conditions, set, increment, delete, ack, send, _ttl(ttl), keep_ttl)
        return await self._store.transact(txn)

    async def clear(self, *, prefix: str | None = None) -> None:
        """Atomically removes all keys of this dictionary, or those with ``prefix``.

        :meth:`quorate.DistDict.clear` has the details.
        """
        await self._store.clear(prefix)

    def watch(self, prefix: str = "", *, since: int | None = None) -> Watch[V]:
        """Returns a watch, which begins with ``await`` or ``async with``."""
        return Watch(self._cluster, lambda: self._store.watch(prefix, since))

    def mirror(self, *, on_change: Callable[[_Keys], object] | None = None) -> Mirror[V]:
        """Returns a mirror, which begins with ``await`` or ``async with``.

        ``on_change`` may be an ``async def``.
        """
        listener = async_listener(on_change)
        return Mirror(self._cluster, lambda: self._store.mirror(listener))

    def register(self, key: str, value: V, *, ttl: float = 10) -> Registration[V]:
        """Returns a registration, which begins with ``await`` or ``async with``."""
        return Registration(self._cluster, lambda: self._store.register(key, value, ttl))


def _ttl(ttl: _Ttl) -> Ttl:
    if ttl is None:
        return None

    # Seconds come first, because the name `Lease` loads the locks.
    if isinstance(ttl, (int, float)) or not isinstance(ttl, Lease):
        return ttl_of(ttl)
    return ttl._core
