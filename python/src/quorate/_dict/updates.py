"""The arguments of ``update``, which are more ambiguous than those of ``dict.update``."""

from collections.abc import AsyncIterable, AsyncIterator, Iterable, Mapping, Set
from itertools import chain
from typing import Any

from .._batches import Source

_NEEDS_PAIRS = "update needs a mapping or (key, value) pairs; use set for a single key"


def take_atomic(keywords: dict[str, Any], has_source: bool) -> bool:
    """Removes ``atomic`` from the keywords, and returns it. The others are keys."""
    # The caller may mean an option or a key, and either guess would store the wrong data.
    for name in "ttl", "keep_ttl":
        if name in keywords:
            raise TypeError(
                f"update has no {name!r}; for keys that expire, use transact(set={{...}}, "
                f"{name}=...), and for a key of that name, use update({{{name!r}: ...}})"
            )
    if "atomic" not in keywords:
        return True

    is_atomic = keywords.pop("atomic")
    if not has_source or not isinstance(is_atomic, bool):
        raise TypeError(
            "'atomic' must be True or False, and follow the pairs, as in update(pairs, "
            "atomic=False); for a key of that name, use update({'atomic': ...})"
        )
    if keywords and not is_atomic:
        name = next(iter(keywords))
        raise TypeError(f"update has no {name!r}; for a key of that name, add it to the pairs")
    return is_atomic


def pairs_of(source: Any, keywords: Mapping[str, Any]) -> Source[Any]:
    """Returns the pairs of an update in their order, without reading them yet."""
    # The items of a DistDict have one revision, whereas its keys would each need a request.
    if isinstance(source, Mapping):
        source = source.items()
    elif hasattr(source, "keys"):
        mapping = source
        source = ((key, mapping[key]) for key in mapping.keys())  # noqa: SIM118

    if isinstance(source, AsyncIterable):
        return _chain_async(source, keywords.items())
    try:
        return chain(iter(source), keywords.items())
    except TypeError:
        raise TypeError(_NEEDS_PAIRS) from None


def split(pair: Any) -> tuple[Any, Any]:
    """Returns the key and the value of a pair."""
    # A string or a dictionary of length two would pass for a pair.
    if type(pair) is not tuple and isinstance(pair, (str, bytes, Mapping, Set)):
        raise TypeError(_NEEDS_PAIRS)
    try:
        key, value = pair
    except TypeError, ValueError:
        raise TypeError(_NEEDS_PAIRS) from None
    return key, value


async def _chain_async(first: AsyncIterable[Any], second: Iterable[Any]) -> AsyncIterator[Any]:
    async for pair in first:
        yield pair
    for pair in second:
        yield pair
