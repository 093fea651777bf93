"""A dictionary stored in a cluster."""

from __future__ import annotations

from collections.abc import MutableMapping
from enum import Enum
from typing import (
    Any,
    Dict,
    Generic,
    Iterable,
    Iterator,
    Literal,
    Mapping,
    Optional,
    Tuple,
    TypeVar,
    Union,
    cast,
    overload,
)

from . import _gateway, _pairs
from ._cluster import Answer, Cluster, Endpoints, path
from ._locks import Election, Lease, Lock
from ._views import Items, Keys, Values
from ._watch import Watch
from .codecs import Codec, named
from .errors import LockLost

V = TypeVar("V")
T = TypeVar("T")
#: The lifetime of a key: whole seconds, a lease, or no limit.
_Ttl = Union[int, Lease, None]


class _Token(Enum):
    """Sentinels that differ from every value."""

    #: A missing key is a ``KeyError``.
    RAISE = 0
    #: Another client removed the key first.
    GONE = 1


_RAISE = _Token.RAISE


class Entry(Generic[V]):
    """A value, and the revision that set it."""

    __slots__ = ("revision", "value")

    def __init__(self, value: V, revision: int) -> None:
        self.value = value
        self.revision = revision

    def __repr__(self) -> str:
        return f"Entry({self.value!r}, revision={self.revision})"

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Entry):
            return NotImplemented
        return bool(self.value == other.value) and self.revision == other.revision

    __hash__ = None  # type: ignore[assignment]


class DistDict(MutableMapping[str, V]):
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

    This class is thread-safe.
    """

    @overload
    def __init__(
        self: DistDict[str],
        endpoints: Endpoints = ...,
        *,
        prefix: str = ...,
        codec: Literal["text"] = ...,
        missing: object = ...,
        timeout: float = ...,
    ) -> None: ...
    @overload
    def __init__(
        self: DistDict[Any],
        endpoints: Endpoints = ...,
        *,
        prefix: str = ...,
        codec: Literal["json"],
        missing: object = ...,
        timeout: float = ...,
    ) -> None: ...
    @overload
    def __init__(
        self: DistDict[bytes],
        endpoints: Endpoints = ...,
        *,
        prefix: str = ...,
        codec: Literal["bytes"],
        missing: object = ...,
        timeout: float = ...,
    ) -> None: ...
    @overload
    def __init__(
        self: DistDict[V],
        endpoints: Endpoints = ...,
        *,
        prefix: str = ...,
        codec: Codec[V],
        missing: object = ...,
        timeout: float = ...,
    ) -> None: ...

    def __init__(
        self,
        endpoints: Endpoints = None,
        *,
        prefix: str = "",
        codec: Union[str, Codec[Any]] = "text",
        missing: object = _RAISE,
        timeout: float = 15.0,
    ) -> None:
        self._is_owner = not isinstance(endpoints, Cluster)
        self._cluster = (
            endpoints if isinstance(endpoints, Cluster) else Cluster(endpoints, timeout=timeout)
        )
        self._prefix = prefix
        self._codec: Codec[V] = named(codec)
        self._missing = missing
        self._fence: Mapping[str, str] = {}

    def __repr__(self) -> str:
        return f"<DistDict {self._prefix!r} of {self._cluster!r}>"

    def __enter__(self) -> DistDict[V]:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Closes the connections, unless they belong to a shared :class:`Cluster`."""
        if self._is_owner:
            self._cluster.close()

    def leader(self) -> Optional[str]:
        """Returns the address of the current leader, or ``None``."""
        return self._cluster.leader()

    def fenced(self, lock: Union[Lock, Election]) -> DistDict[V]:
        """Returns a view whose writes succeed only during the current acquisition of ``lock``.

        The cluster checks the fencing token with each write. A stale one raises :class:`LockLost`.
        """
        view = DistDict(
            self._cluster, prefix=self._prefix, codec=self._codec, missing=self._missing
        )
        view._fence = lock._fence()
        return view

    # One key.

    def __getitem__(self, key: str) -> V:
        entry = self.entry(key)
        if entry is not None:
            return entry.value
        if self._missing is _RAISE:
            raise KeyError(key)
        return cast(V, self._missing)

    def __setitem__(self, key: str, value: V) -> None:
        self.set(key, value)

    def __delitem__(self, key: str) -> None:
        answer = self._write("DELETE", self._path(key), {})
        if answer.status == 404:
            raise KeyError(key)
        self._expect(answer)

    def __contains__(self, key: object) -> bool:
        return isinstance(key, str) and self._find(key) is not None

    @overload
    def get(self, key: str, *, revision: Optional[int] = ...) -> Optional[V]: ...
    @overload
    def get(self, key: str, default: V | T, *, revision: Optional[int] = ...) -> V | T: ...
    def get(self, key: str, default: Any = None, *, revision: Optional[int] = None) -> Any:
        """Returns the value of a key, now or at ``revision``, or ``default``."""
        entry = self.entry(key, revision=revision)
        return default if entry is None else entry.value

    def entry(self, key: str, *, revision: Optional[int] = None) -> Optional[Entry[V]]:
        """Returns the value and revision of a key, or ``None`` if it is missing.

        ``revision`` selects a past state. A compacted revision raises :class:`Compacted`, and a
        future one raises :class:`Refused`.
        """
        if revision is not None:
            (part,) = _gateway.pages(self._cluster, self._full(key), revision, is_prefix=False)
            return next((Entry(self._codec.read(it.value), it.revision) for it in part.pairs), None)
        answer = self._find(key)
        if answer is None:
            return None
        return Entry(self._codec.read(_pairs.raw(answer.body, "value")), answer.revision)

    def set(self, key: str, value: V, *, ttl: _Ttl = None) -> None:
        """Sets a key, which expires after ``ttl`` seconds or together with a :class:`Lease`.

        A write without ``ttl`` makes the key permanent.
        """
        self._expect(self._put(key, value, {}, ttl))

    def ttl(self, key: str) -> Optional[int]:
        """Returns the whole seconds until a key expires, or ``None`` if the key is permanent."""
        found = self._find(key)
        if found is None:
            raise KeyError(key)
        if "lease" not in found.body:
            return None
        answer = self._cluster.call("GET", path("lease", found.body["lease"]))
        if answer.status == 404:
            # The lease ended between the two reads.
            return 0
        self._expect(answer)
        return int(answer.body["ttl"])

    def setdefault(self, key: str, default: Optional[V] = None, *, ttl: _Ttl = None) -> V:
        """Atomically sets a key if it is missing. Returns the resulting value."""
        value = cast(V, default)
        answer = self._put(key, value, {"if-none-match": "*"}, ttl)
        if answer.status == 412:
            return self._codec.read(_pairs.raw(answer.body, "value"))
        self._expect(answer)
        return value

    def compare_and_set(
        self, key: str, value: V, revision: Optional[int], *, ttl: _Ttl = None
    ) -> Optional[int]:
        """Sets a key if its :attr:`Entry.revision` equals ``revision``.

        If ``revision`` is ``None``, the key must be missing. Returns the new revision, or ``None``
        if the condition failed.

        >>> entry = d.entry("hits")  # doctest: +SKIP
        >>> d.compare_and_set("hits", str(int(entry.value) + 1), entry.revision)  # doctest: +SKIP
        17
        """
        condition = {"if-none-match": "*"} if revision is None else {"if-match": f'"{revision}"'}
        answer = self._put(key, value, condition, ttl)
        if answer.status == 412:
            return None
        self._expect(answer)
        return answer.revision

    @overload
    def pop(self, key: str) -> V: ...
    @overload
    def pop(self, key: str, default: Union[V, T]) -> Union[V, T]: ...
    def pop(self, key: str, default: Any = _RAISE) -> Any:
        """Atomically removes a key and returns its value."""
        query = {"previous": "true", "encoding": "text"}
        answer = self._write("DELETE", self._path(key), query)
        if answer.status == 404:
            if default is _RAISE:
                raise KeyError(key)
            return default
        self._expect(answer)
        return self._codec.read(_pairs.raw(answer.body, "value"))

    # Many keys.

    def __len__(self) -> int:
        return self.count()

    def __iter__(self) -> Iterator[str]:
        return self.iterate()

    def count(self, prefix: str = "") -> int:
        """Returns the number of keys with ``prefix``."""
        query = {"prefix": self._prefix + prefix, "count_only": "true"}
        answer = self._cluster.call("GET", "/kv", query=query)
        self._expect(answer)
        return int(answer.body["count"])

    def iterate(self, prefix: str = "") -> Iterator[str]:
        """Yields the keys with ``prefix`` in order, at a single revision."""
        for part in _pairs.pages(self._cluster, self._prefix + prefix, values=False):
            for pair in part.pairs:
                yield self._name(pair.key)

    def pairs(self, prefix: str = "") -> Iterator[Tuple[str, V]]:
        """Yields the pairs under ``prefix`` in key order, at a single revision."""
        for part in _pairs.pages(self._cluster, self._prefix + prefix):
            for pair in part.pairs:
                yield self._name(pair.key), self._codec.read(pair.value)

    def keys(self, prefix: str = "") -> Keys:
        """Returns a view of the keys with ``prefix``."""
        return Keys(self, prefix)

    def items(self, prefix: str = "") -> Items[V]:
        """Returns a view of the pairs under ``prefix``."""
        return Items(self, prefix)

    def values(self, prefix: str = "") -> Values[V]:
        """Returns a view of the values under ``prefix``."""
        return Values(self, prefix)

    def snapshot(
        self, prefix: str = "", *, revision: Optional[int] = None
    ) -> Tuple[Dict[str, V], int]:
        """Returns a consistent copy as a ``dict``, now or at ``revision``, and its revision.

        A watch can keep the copy up to date:

        >>> copy, revision = d.snapshot()  # doctest: +SKIP
        >>> with d.watch(since=revision + 1) as changes:  # doctest: +SKIP
        ...     for change in changes: ...
        """
        copy: Dict[str, V] = {}
        if revision is None:
            revision, parts = 0, _pairs.pages(self._cluster, self._prefix + prefix)
        else:
            parts = _gateway.pages(self._cluster, self._prefix + prefix, revision, is_prefix=True)
        for part in parts:
            revision = part.revision
            for pair in part.pairs:
                copy[self._name(pair.key)] = self._codec.read(pair.value)
        return copy, revision

    def update(self, other: Any = (), /, **pairs: V) -> None:
        """Sets several keys atomically.

        The limit is the members' ``--max-txn-ops`` (default 128). A larger update raises
        :class:`Refused` and sets nothing.
        """
        # items() reads at a single revision, whereas dict() would read each key separately.
        source = other.items() if isinstance(other, DistDict) else other
        merged: Dict[str, V] = dict(source, **pairs)
        if not merged:
            return
        values = {self._full(key): self._codec.dump(value) for key, value in merged.items()}
        body, encoding = _pairs.all_encoded(values)
        answer = self._write("PUT", "/kv", {"encoding": encoding}, body)
        self._expect(answer)

    def transact(
        self,
        *,
        if_revisions: Mapping[str, Optional[int]] = {},
        if_values: Mapping[str, V] = {},
        set: Mapping[str, V] = {},
        delete: Iterable[str] = (),
    ) -> Optional[int]:
        """Atomically sets and deletes keys, if all conditions hold.

        - ``if_revisions``: the required :attr:`Entry.revision` of keys. ``None`` means missing.
        - ``if_values``: the required values of keys, which are compared as encoded bytes.

        Returns the revision after the transaction, or ``None`` if a condition failed.
        """
        if isinstance(delete, str):
            raise TypeError(f"'delete' must be a collection of keys; use [{delete!r}]")
        full, dump, encode = self._full, self._codec.dump, _gateway.encode
        compare = [_gateway.equals(full(k), "MOD", r or 0) for k, r in if_revisions.items()]
        compare += [
            _gateway.equals(full(k), "VALUE", encode(dump(v))) for k, v in if_values.items()
        ]
        success = [{"request_delete_range": {"key": encode(full(key))}} for key in delete]
        for k, v in set.items():
            success.append({"request_put": {"key": encode(full(k)), "value": encode(dump(v))}})
        txn = {"compare": compare, "success": success}
        return _gateway.transact(self._cluster, txn, self._fence)

    def popitem(self) -> Tuple[str, V]:
        """Removes and returns the first pair. No other client receives the same pair."""
        while True:
            part = _pairs.page(self._cluster, self._prefix, limit=1, values=False)
            if not part.pairs:
                raise KeyError("the dictionary is empty")
            key = self._name(part.pairs[0].key)
            # If another client removes this key first, try the next one.
            value = self.pop(key, _Token.GONE)
            if not isinstance(value, _Token):
                return key, value

    def clear(self) -> None:
        """Atomically removes all keys with this dictionary's prefix."""
        answer = self._write("DELETE", "/kv", {"prefix": self._prefix})
        self._expect(answer)

    def watch(self, prefix: str = "", *, since: Optional[int] = None) -> Watch[V]:
        """Returns a :class:`Watch` on ``prefix``, starting now or at revision ``since``."""
        return Watch(self._cluster, self._prefix, prefix, self._codec, since)

    # Helpers.

    def _full(self, key: str) -> str:
        if not isinstance(key, str):
            raise TypeError(f"a key must be a str, not {type(key).__name__}")
        if not self._prefix + key:
            raise ValueError("a key must not be empty")
        return self._prefix + key

    def _name(self, full: str) -> str:
        return full[len(self._prefix) :]

    def _path(self, key: str) -> str:
        return path("kv", self._full(key))

    def _find(self, key: str) -> Optional[Answer]:
        # The empty key never exists, but looking it up is allowed.
        if key == "" and not self._prefix:
            return None
        answer = self._cluster.call("GET", self._path(key), query={"encoding": "text"})
        if answer.status == 404:
            return None
        if answer.status == 406:
            # The value is not UTF-8, so request it as base64.
            answer = self._cluster.call("GET", self._path(key), query={"encoding": "base64"})
            if answer.status == 404:
                return None
            self._expect(answer)
            answer.body["value_base64"] = answer.body.pop("value")
        self._expect(answer)
        return answer

    def _write(
        self,
        method: str,
        target: str,
        query: Mapping[str, str],
        body: Optional[object] = None,
        headers: Optional[Mapping[str, str]] = None,
    ) -> Answer:
        answer = self._cluster.call(
            method, target, query={**query, **self._fence}, body=body, headers=headers, changes=True
        )
        if answer.status == 423:
            raise LockLost(str(answer.refusal()))
        return answer

    def _put(self, key: str, value: V, condition: Mapping[str, str], ttl: _Ttl) -> Answer:
        text, encoding = _pairs.encoded(self._codec.dump(value))
        query = {"encoding": encoding}
        if isinstance(ttl, Lease):
            query["lease"] = ttl.id
        elif ttl is not None:
            query["ttl"] = str(ttl)
        answer = self._write("PUT", self._path(key), query, {"value": text}, condition)
        if encoding == "base64" and "value" in answer.body:
            # The existing value is returned in the request's encoding.
            answer.body["value_base64"] = answer.body.pop("value")
        return answer

    @staticmethod
    def _expect(answer: Answer) -> None:
        if answer.status == 410:
            raise _pairs.compacted(answer)
        if answer.status != 200:
            raise answer.refusal()
