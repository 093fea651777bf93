"""A dictionary stored in a cluster."""

from collections.abc import Callable, AsyncIterable, Iterable, Iterator, Mapping, MutableMapping
from typing import Any, Literal, Never, Self, cast, overload

from .._cluster import Cluster, Endpoints, connect
from .._queue.transactions import marks_jobs
from .._runtime.blocking import run
from ..codecs import Codec, named
from .entry import Entry
from .store import RAISE, Span, Store, fence_of, ttl_of
from .transaction import NO_PAIRS, Committed, Transaction, Ttl

# A program that only reads and writes single keys needs none of these modules.
lazy from .._handles import refuse_copy, restore, state_of
lazy from .._locks import Election, Lease, Lock
lazy from .._mirror import Mirror, blocking_listener
lazy from .._queue.messages import Delivery, Send
lazy from .._registration import Registration
lazy from .._watch import Watch
lazy from .views import Items, Keys, Values

#: The lifetime of a key: whole seconds, a lease, or no limit.
type _Ttl = float | Lease | None
#: The keys that have changed. Inside the class, ``set`` is a method.
type _Keys = set[str]


class DistDict[V = Any, Missing = Never](MutableMapping[str, V]):
    """A replicated, durable and consistent dictionary.

    >>> d = DistDict(["127.0.0.1:2379", "127.0.0.1:22379", "127.0.0.1:32379"])  # doctest: +SKIP
    >>> d["a"] = "b"  # doctest: +SKIP
    >>> d["a"]  # doctest: +SKIP
    'b'
    >>> del d["a"]  # doctest: +SKIP

    Each operation is linearizable. Each write is applied exactly once, even if members or
    connections fail. After ``timeout`` seconds without a response, a call raises
    :class:`Unavailable` or :class:`Timeout`.

    - ``prefix``: a prefix that is added to every stored key and removed from returned keys.
    - ``codec``: the value encoding: ``"text"``, ``"json"``, ``"bytes"`` or a :class:`Codec`.
    - ``missing``: the result of ``d[key]`` for a missing key, instead of a ``KeyError``.

    The type arguments are those of the values and of ``missing``, as in
    ``DistDict[int, None](codec="json", missing=None)``.

    This class is thread-safe. It can be pickled for another process, which then uses the same keys.

    Pickling needs a codec whose functions have names, so no ``lambda``. A fenced view belongs to
    its process, and cannot be pickled. ``copy.copy`` and ``copy.deepcopy`` raise
    :class:`TypeError`; for a copy of the data, use :meth:`copy`.
    """

    @overload
    def __init__(
        self: DistDict[str],
        endpoints: Endpoints = ...,
        *,
        prefix: str = ...,
        codec: Literal["text"] = ...,
        timeout: float = ...,
    ) -> None: ...
    @overload
    def __init__[T](
        self: DistDict[str, T],
        endpoints: Endpoints = ...,
        *,
        prefix: str = ...,
        codec: Literal["text"] = ...,
        missing: T,
        timeout: float = ...,
    ) -> None: ...
    @overload
    def __init__(
        self: DistDict[bytes],
        endpoints: Endpoints = ...,
        *,
        prefix: str = ...,
        codec: Literal["bytes"],
        timeout: float = ...,
    ) -> None: ...
    @overload
    def __init__[T](
        self: DistDict[bytes, T],
        endpoints: Endpoints = ...,
        *,
        prefix: str = ...,
        codec: Literal["bytes"],
        missing: T,
        timeout: float = ...,
    ) -> None: ...
    @overload
    def __init__(
        self,
        endpoints: Endpoints = ...,
        *,
        prefix: str = ...,
        codec: Literal["json"] | Codec[V],
        missing: Missing = ...,
        timeout: float = ...,
    ) -> None: ...

    def __init__(
        self,
        endpoints: Endpoints = None,
        *,
        prefix: str = "",
        codec: str | Codec[Any] = "text",
        missing: object = RAISE,
        timeout: float = 15.0,
    ) -> None:
        self._is_owner = not isinstance(endpoints, Cluster)
        self._cluster = connect(endpoints, timeout)
        self._prefix = prefix
        self._store: Store[V] = Store(self._cluster._client, prefix, named(codec))
        self._missing = missing

    def __repr__(self) -> str:
        return f"<DistDict {self._prefix!r} of {self._cluster!r}>"

    def __copy__(self) -> Never:
        refuse_copy("copy.copy")

    def __deepcopy__(self, _memo: object) -> Never:
        refuse_copy("copy.deepcopy")

    def __getstate__(self) -> dict[str, Any]:
        return state_of(self, _store=self._store.settings())

    def __setstate__(self, state: dict[str, Any]) -> None:
        restore(self, state)
        self._store = Store(self._cluster._client, *state["_store"])

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Closes the connections, unless they belong to a shared :class:`Cluster`."""
        if self._is_owner:
            self._cluster.close()

    def leader(self) -> str | None:
        """Returns the address of the current leader, or ``None``."""
        return self._cluster.leader()

    def fenced(self, lock: Lock | Election) -> DistDict[V, Missing]:
        """Returns a view whose writes succeed only during the current acquisition of ``lock``.

        The cluster checks the fencing token with each write. A stale one raises :class:`LockLost`.
        """
        view: Any = DistDict(self._cluster, prefix=self._prefix, missing=self._missing)
        view._store = self._store.fenced(fence_of(lock))
        return cast("DistDict[V, Missing]", view)

    # One key.

    def __getitem__(self, key: str) -> V | Missing:  # type: ignore[override]
        value: V | Missing = run(self._store.get(key, self._missing))
        if value is RAISE:
            raise KeyError(key)
        return value

    def __setitem__(self, key: str, value: V) -> None:
        self.set(key, value)

    def __delitem__(self, key: str) -> None:
        run(self._store.delete(key))

    def __contains__(self, key: object) -> bool:
        return run(self._store.contains(key))

    @overload
    def get(self, key: str, *, revision: int | None = ...) -> V | None: ...
    @overload
    def get[T](self, key: str, default: V | T, *, revision: int | None = ...) -> V | T: ...
    def get(self, key: str, default: Any = None, *, revision: int | None = None) -> Any:
        """Returns the value of a key, now or at ``revision``, or ``default``."""
        return run(self._store.get(key, default, revision))

    def entry(self, key: str, *, revision: int | None = None) -> Entry[V] | None:
        """Returns the value and revision of a key, or ``None`` if it is missing.

        ``revision`` selects a past state. A compacted revision raises :class:`Compacted`, and a
        future one raises :class:`Refused`.
        """
        return run(self._store.entry(key, revision))

    def set(self, key: str, value: V, *, ttl: _Ttl = None, keep_ttl: bool = False) -> None:
        """Sets a key, which expires after ``ttl`` seconds or together with a :class:`Lease`.

        The seconds are a deadline, which no election or restart extends. With ``keep_ttl``, the
        key keeps its expiry, and a missing key raises :class:`KeyError`. A write with neither
        argument makes the key permanent.
        """
        run(self._store.set(key, value, _ttl(ttl), keep_ttl))

    def increment(self, key: str, by: int = 1, *, ttl: float | None = None) -> int:
        """Atomically adds ``by`` to a key whose value is a decimal integer, and returns the sum.

        A missing key counts as 0. A key without an expiry gets one of ``ttl`` seconds, and any
        other keeps its own. Another value, or a sum beyond 64 bits, raises :class:`Refused` with
        the ``kind`` ``"NotAnInteger"`` or ``"Overflow"``.

        A fenced view raises :class:`TypeError`, and counts with :meth:`transact` instead.

        A counter is stored as decimal text, so a custom codec must store integers in that way.
        """
        return run(self._store.increment(key, by, _ttl(ttl)))

    def ttl(self, key: str) -> int | None:
        """Returns the whole seconds until a key expires, or ``None`` if the key is permanent."""
        return run(self._store.ttl(key))

    def setdefault(self, key: str, default: V | None = None, *, ttl: _Ttl = None) -> V:
        """Atomically sets a key if it is missing. Returns the resulting value."""
        return run(self._store.setdefault(key, cast(V, default), _ttl(ttl)))

    def compare_and_set(
        self, key: str, value: V, revision: int | None, *, ttl: _Ttl = None, keep_ttl: bool = False
    ) -> int | None:
        """Sets a key if its :attr:`Entry.revision` equals ``revision``.

        If ``revision`` is ``None``, the key must be missing. Returns the new revision, or ``None``
        if the condition failed, as it does after the key has expired. ``ttl`` and ``keep_ttl`` are
        those of :meth:`set`.

        >>> entry = d.entry("hosts")  # doctest: +SKIP
        >>> d.compare_and_set("hosts", entry.value + ",web2", entry.revision)  # doctest: +SKIP
        17
        """
        return run(self._store.compare_and_set(key, value, revision, _ttl(ttl), keep_ttl))

    @overload
    def pop(self, key: str) -> V: ...
    @overload
    def pop[T](self, key: str, default: V | T) -> V | T: ...
    def pop(self, key: str, default: Any = RAISE) -> Any:
        """Atomically removes a key and returns its value. After a CodecError, the key stays."""
        return run(self._store.pop(key, default))

    # Many keys.

    def __len__(self) -> int:
        return self.count()

    def __iter__(self) -> Iterator[str]:
        return self.iterate()

    def count(self, prefix: str = "") -> int:
        """Returns the number of keys with ``prefix``."""
        return run(self._store.count(prefix))

    def get_many(self, keys: Iterable[str]) -> dict[str, V]:
        """Returns the values of any number of keys at a single revision, in the given order.

        The result omits the missing keys.
        """
        return run(self._store.get_many(keys))

    def iterate(
        self, prefix: str = "", *, after: str | None = None, limit: int | None = None
    ) -> Iterator[str]:
        """Yields the keys of :meth:`keys` in order, at a single revision."""
        span = Span.checked(prefix, after, limit)
        listing = self._store.listing(span.prefix, span.after, limit=span.limit, values=False)
        while listing.has_more:
            yield from self._store.keys_of(run(listing.next()))

    def pairs(
        self, prefix: str = "", *, after: str | None = None, limit: int | None = None
    ) -> Iterator[tuple[str, V]]:
        """Yields the pairs of :meth:`items` in key order, at a single revision."""
        span = Span.checked(prefix, after, limit)
        listing = self._store.listing(span.prefix, span.after, limit=span.limit)
        while listing.has_more:
            yield from self._store.pairs_of(run(listing.next()))

    def keys(self, prefix: str = "", *, after: str | None = None, limit: int | None = None) -> Keys:
        """Returns a view of the keys with ``prefix``.

        It begins after the key ``after``, which need not exist, and has at most ``limit`` keys.
        """
        return Keys(self, Span.checked(prefix, after, limit))

    def items(
        self, prefix: str = "", *, after: str | None = None, limit: int | None = None
    ) -> Items[V]:
        """Returns a view of the pairs whose keys :meth:`keys` selects."""
        return Items(self, Span.checked(prefix, after, limit))

    def values(
        self, prefix: str = "", *, after: str | None = None, limit: int | None = None
    ) -> Values[V]:
        """Returns a view of the values whose keys :meth:`keys` selects."""
        return Values(self, Span.checked(prefix, after, limit))

    def copy(self) -> dict[str, V]:
        """Returns all pairs as a ``dict``, at a single revision.

        ``dict(d)`` would instead send a request for each key.
        """
        return self.snapshot()[0]

    def snapshot(
        self, prefix: str = "", *, revision: int | None = None
    ) -> tuple[dict[str, V], int]:
        """Returns a consistent copy as a ``dict``, now or at ``revision``, and its revision.

        A watch can keep the copy up to date:

        >>> copy, revision = d.snapshot()  # doctest: +SKIP
        >>> with d.watch(since=revision + 1) as changes:  # doctest: +SKIP
        ...     for change in changes: ...
        """
        return run(self._store.snapshot(prefix, revision))

    @overload
    def update(self, other: Any, /, *, atomic: bool, **pairs: V) -> None: ...
    @overload
    def update(self, other: Any = ..., /, **pairs: V) -> None: ...
    def update(self, other: Any = NO_PAIRS, /, **pairs: Any) -> None:
        """Sets the keys of a mapping or of an iterable of pairs, by default atomically.

        The limits are the members' ``--max-txn-ops`` (default 128) and ``--max-request-bytes``
        (default 1.5 MiB). A larger update raises :class:`Refused` and sets nothing.

        With ``atomic=False``, it sets any number of keys in their order, with several writes and
        constant memory. After a failure, the exception's ``stored`` counts the stored pairs.

        The keywords ``ttl`` and ``keep_ttl`` raise :class:`TypeError`; for keys that expire, use
        :meth:`transact`.

        After :class:`OutcomeUnknown`, or a :class:`Timeout` with ``maybe_applied``, the batch that
        follows the ``stored`` pairs may have been stored too.
        """
        if isinstance(other, AsyncIterable):
            raise TypeError("only quorate.aio.DistDict can update from an asynchronous iterable")
        run(self._store.update(other, pairs))

    @marks_jobs
    def transact(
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

        - ``if_revisions``: the required :attr:`Entry.revision` of keys. ``None`` means missing.
        - ``if_values``: the required values of keys, which are compared after decoding.
        - ``at_least``, ``at_most``: the bounds of counters. A missing key counts as 0.
        - ``increment``: the numbers to add to counters, which keep their expiry. If a counter holds
          no integer, or if a sum overflows, the call raises :class:`Refused`.
        - ``ack``: deliveries. If one is no longer valid, the call raises :class:`DeliveryLost`.
        - ``send``: results of :meth:`Queue.message`.
        - ``ttl``: the lifetime of all keys in ``set``, as in :meth:`set`.
        - ``keep_ttl``: each key in ``set`` keeps its expiry. If the conditions hold, and one of
          those keys is missing, the call raises :class:`KeyError`.

        Returns ``None`` if a condition failed. Otherwise it returns the revision after the
        transaction, as an integer whose attribute ``sums`` has the new values of the counters.
        """
        conditions = if_revisions, if_values, at_least, at_most
        txn = Transaction(*conditions, set, increment, delete, ack, send, _ttl(ttl), keep_ttl)
        return run(self._store.transact(txn))

    def popitem(self) -> tuple[str, V]:
        """Removes and returns the first pair. No other client receives the same pair."""
        return run(self._store.popitem())

    def clear(self, *, prefix: str | None = None) -> None:
        """Atomically removes all keys of this dictionary, or those with ``prefix``.

        A dictionary without a prefix has all keys of the cluster. To remove those, pass
        ``prefix=""``. Otherwise, the call raises :class:`ValueError`.
        """
        run(self._store.clear(prefix))

    def watch(self, prefix: str = "", *, since: int | None = None) -> Watch[V]:
        """Returns a :class:`Watch` on ``prefix``, starting now or at revision ``since``."""
        return Watch(run(self._store.watch(prefix, since)))

    def mirror(self, *, on_change: Callable[[_Keys], object] | None = None) -> Mirror[V]:
        """Loads all keys into a :class:`Mirror`, which a thread keeps current.

        After each later revision, that thread calls ``on_change`` with the set of the keys that
        were put or removed. After a reload, the set has all former and current keys.
        """
        return Mirror(run(self._store.mirror(blocking_listener(on_change))))

    def register(self, key: str, value: V, *, ttl: float = 10) -> Registration[V]:
        """Sets a key that lasts until its :class:`Registration` is closed, or the process ends.

        After a crash, the key expires within ``ttl`` seconds. Meanwhile, ``d[key] = value`` acts
        like :meth:`Registration.set`, and a deleted key returns. If another method of this
        dictionary would remove the key's expiry, it raises :class:`ValueError`. A write through
        another dictionary makes the key permanent.

        The user must be allowed to read the key, because the registration checks it regularly.
        """
        return Registration(run(self._store.register(key, value, ttl)))


def _ttl(ttl: _Ttl) -> Ttl:
    if ttl is None:
        return None

    # Seconds come first, because the name `Lease` loads the locks.
    if isinstance(ttl, (int, float)) or not isinstance(ttl, Lease):
        return ttl_of(ttl)
    return ttl._core
