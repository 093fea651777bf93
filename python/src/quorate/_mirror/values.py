"""The values of a mirror, which any thread may read.

Invariant: a revision is applied under one lock, and each read takes that lock once. An iteration
runs over a copy, so only the reader pays for the number of keys.
"""

import threading
from collections.abc import ItemsView, Iterator, Mapping, ValuesView
from dataclasses import dataclass
from enum import Enum
from typing import NamedTuple

from ..errors import CodecError


class Removal(Enum):
    """The mark of a removed key, which differs from every value."""

    REMOVAL = 0


@dataclass(frozen=True)
class Undecodable:
    """The place of a value that the codec has refused."""

    problem: str
    data: bytes


class Update[V](NamedTuple):
    """The changes of one revision."""

    changes: dict[str, V | Undecodable | Removal]
    revision: int


class Values[V]:
    """The keys under a prefix at one revision."""

    def __init__(self) -> None:
        self.revision = 0
        #: The Unix time at which the values were last known to be current.
        self.confirmed_at = 0.0
        self._values: dict[str, V | Undecodable] = {}
        # A signal handler may read while its own thread does.
        self._lock = threading.RLock()
        #: The update in progress, which a forked child must complete.
        self._update: Update[V] | None = None

    def replace(self, values: dict[str, V | Undecodable], revision: int) -> set[str]:
        """Replaces all values. Returns the former keys."""
        with self._lock:
            former = self._values
            self._values = values
            self.revision = revision
        return set(former)

    def apply(self, update: Update[V]) -> None:
        """Applies one revision."""
        with self._lock:
            self._update = update
            for key, value in update.changes.items():
                if isinstance(value, Removal):
                    self._values.pop(key, None)
                else:
                    self._values[key] = value

            self.revision = update.revision
            self._update = None

    def after_fork(self) -> None:
        """Completes the work of the thread that the child lacks."""
        self._lock = threading.RLock()
        if self._update is not None:
            self.apply(self._update)

    def get(self, key: str) -> V:
        with self._lock:
            value = self._values[key]
        return _checked(key, value)

    def contains(self, key: object) -> bool:
        with self._lock:
            return key in self._values

    def count(self) -> int:
        with self._lock:
            return len(self._values)

    def keys(self) -> list[str]:
        with self._lock:
            keys = list(self._values)
        return sorted(keys)

    def pairs(self) -> Iterator[tuple[str, V]]:
        with self._lock:
            values = self._values.copy()
        return ((key, _checked(key, values[key])) for key in sorted(values))


class Reads[V](Mapping[str, V]):
    """The methods of both mirror classes that send no request."""

    @property
    def _values(self) -> Values[V]:
        raise NotImplementedError

    @property
    def revision(self) -> int:
        """The revision of the cluster whose state the mirror shows."""
        return self._values.revision

    @property
    def confirmed_at(self) -> float:
        """The :func:`time.time` at which a member with a leader last confirmed the values.

        It is normally at most a few seconds old, and stands still during an outage.
        """
        return self._values.confirmed_at

    def __getitem__(self, key: str) -> V:
        return self._values.get(key)

    def __contains__(self, key: object) -> bool:
        return self._values.contains(key)

    def __len__(self) -> int:
        return self._values.count()

    def __iter__(self) -> Iterator[str]:
        return iter(self._values.keys())

    def items(self) -> ItemsView[str, V]:
        """Returns a view of the pairs. Each iteration is in key order, at a single revision."""
        return _Items(self)

    def values(self) -> ValuesView[V]:
        """Returns a view of the values. Each iteration is in key order, at a single revision."""
        return _ValuesOnly(self)

    def copy(self) -> dict[str, V]:
        """Returns a ``dict`` at a single revision, whereas ``dict()`` reads each key separately."""
        return dict(self._values.pairs())


class _Items[V](ItemsView[str, V]):
    _mapping: Reads[V]

    def __iter__(self) -> Iterator[tuple[str, V]]:
        return self._mapping._values.pairs()


class _ValuesOnly[V](ValuesView[V]):
    _mapping: Reads[V]

    def __iter__(self) -> Iterator[V]:
        return (value for _, value in self._mapping._values.pairs())

    def __contains__(self, value: object) -> bool:
        return any(each is value or each == value for each in self)


def _checked[V](key: str, value: V | Undecodable) -> V:
    if isinstance(value, Undecodable):
        raise CodecError(value.problem, data=value.data, key=key)
    return value
