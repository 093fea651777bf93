"""Live views for ``keys``, ``values`` and ``items``. Each iteration reads a single revision."""

from collections.abc import ItemsView, Iterator, KeysView, ValuesView
from typing import TYPE_CHECKING, Any

from .._runtime.blocking import run
from .store import Span

if TYPE_CHECKING:
    from . import DistDict


class _View[V]:
    """The part of a dictionary that a view shows."""

    def __init__(self, mapping: DistDict[V, Any], span: Span) -> None:
        self._mapping = mapping
        self._span = span

    def __len__(self) -> int:
        prefix, after, limit = self._span
        count = run(self._mapping._store.count(prefix, after))
        return count if limit is None else min(count, limit)

    def __repr__(self) -> str:
        options = self._span._asdict()
        arguments = [repr(options.pop("prefix"))]
        arguments += [f"{name}={value!r}" for name, value in options.items() if value is not None]
        return f"{self._mapping!r}.{type(self).__name__.lower()}({', '.join(arguments)})"

    def _keys(self) -> Iterator[str]:
        prefix, after, limit = self._span
        return self._mapping.iterate(prefix, after=after, limit=limit)

    def _pairs(self) -> Iterator[tuple[str, V]]:
        prefix, after, limit = self._span
        return self._mapping.pairs(prefix, after=after, limit=limit)

    def _covers(self, key: str) -> bool:
        """Returns whether the view has ``key``, provided that the dictionary has it."""
        prefix, after, limit = self._span
        if not key.startswith(prefix):
            return False
        if limit is not None:
            return key in self._keys()
        return after is None or _stored(key) > _stored(after)


class Keys(_View[Any], KeysView[str]):
    """The keys of a listing."""

    def __iter__(self) -> Iterator[str]:
        return self._keys()

    def __contains__(self, key: object) -> bool:
        return isinstance(key, str) and self._covers(key) and key in self._mapping


class Items[V](_View[V], ItemsView[str, V]):
    """The pairs of a listing."""

    def __iter__(self) -> Iterator[tuple[str, V]]:
        return self._pairs()

    def __contains__(self, item: object) -> bool:
        if not isinstance(item, tuple) or len(item) != 2 or not isinstance(item[0], str):
            return False
        entry = self._mapping.entry(item[0]) if self._covers(item[0]) else None
        return entry is not None and bool(entry.value == item[1])


class Values[V](_View[V], ValuesView[V]):
    """The values of a listing."""

    def __iter__(self) -> Iterator[V]:
        return (value for _, value in self._pairs())

    def __contains__(self, value: object) -> bool:
        return any(found == value for found in self)


def _stored(key: str) -> bytes:
    """Returns the bytes by which the cluster sorts a key."""
    return key.encode(errors="surrogateescape")
