"""Live views for ``keys``, ``values`` and ``items``. Each iteration reads a single revision."""

from collections.abc import ItemsView, Iterator, KeysView, ValuesView
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from . import DistDict


class Keys(KeysView[str]):
    """The keys that begin with a prefix."""

    def __init__(self, mapping: DistDict[Any], prefix: str) -> None:
        super().__init__(mapping)
        self._of, self._prefix = mapping, prefix

    def __len__(self) -> int:
        return self._of.count(self._prefix)

    def __iter__(self) -> Iterator[str]:
        return self._of.iterate(self._prefix)

    def __contains__(self, key: object) -> bool:
        return isinstance(key, str) and key.startswith(self._prefix) and key in self._of

    def __repr__(self) -> str:
        return f"{self._of!r}.keys({self._prefix!r})"


class Items[V](ItemsView[str, V]):
    """The pairs whose keys begin with a prefix."""

    def __init__(self, mapping: DistDict[V], prefix: str) -> None:
        super().__init__(mapping)
        self._of, self._prefix = mapping, prefix

    def __len__(self) -> int:
        return self._of.count(self._prefix)

    def __iter__(self) -> Iterator[tuple[str, V]]:
        return self._of.pairs(self._prefix)

    def __contains__(self, item: object) -> bool:
        if not isinstance(item, tuple) or len(item) != 2 or not isinstance(item[0], str):
            return False
        entry = self._of.entry(item[0]) if item[0].startswith(self._prefix) else None
        return entry is not None and bool(entry.value == item[1])

    def __repr__(self) -> str:
        return f"{self._of!r}.items({self._prefix!r})"


class Values[V](ValuesView[V]):
    """The values of the keys that begin with a prefix."""

    def __init__(self, mapping: DistDict[V], prefix: str) -> None:
        super().__init__(mapping)
        self._of, self._prefix = mapping, prefix

    def __len__(self) -> int:
        return self._of.count(self._prefix)

    def __iter__(self) -> Iterator[V]:
        return (value for _, value in self._of.pairs(self._prefix))

    def __contains__(self, value: object) -> bool:
        return any(found == value for found in self)

    def __repr__(self) -> str:
        return f"{self._of!r}.values({self._prefix!r})"
