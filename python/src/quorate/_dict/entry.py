"""A value with its revision, on which a later write can depend."""

from .. import _arguments


class Entry[V]:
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


def checked_revision(name: str, revision: int) -> int:
    """Returns the argument ``name``, which must be the revision of an existing key."""
    if isinstance(revision, Entry):
        raise TypeError(f"{name!r} needs an int, not an Entry; pass entry.revision")
    if revision == 0:
        raise ValueError("no key has the revision 0; pass None to require a missing key")
    return _arguments.integer(name, revision, 1)
