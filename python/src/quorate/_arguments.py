"""Checks of arguments, for which a member's refusal would name a part of the request instead."""

import operator
from collections.abc import Iterable

#: The largest revision, id or size.
INTEGER_MAX = 2**63 - 1


def integer(name: str, value: int, least: int, most: int = INTEGER_MAX) -> int:
    """Returns the argument ``name`` as an ``int``, unless it is out of range."""
    # A bool is an integer, but is more likely a misplaced flag.
    if isinstance(value, bool) or not hasattr(value, "__index__"):
        raise TypeError(f"{name!r} must be an int, not {type(value).__name__}")

    number = operator.index(value)
    if number < least:
        raise ValueError(f"{name!r} must be at least {least}, not {number}")
    if number > most:
        raise ValueError(f"{name!r} must be at most {most}")
    return number


def text(name: str, value: str) -> str:
    """Returns the argument ``name`` unchanged, unless it is not a string."""
    if not isinstance(value, str):
        raise TypeError(f"{name!r} must be a str, not {type(value).__name__}")
    return value


def flag(name: str, value: bool) -> bool:
    """Returns the argument ``name`` unchanged, unless it is not a bool."""
    if not isinstance(value, bool):
        raise TypeError(f"{name!r} must be True or False, not {type(value).__name__}")
    return value


def keys(name: str, value: Iterable[str]) -> Iterable[str]:
    """Returns the argument ``name`` unchanged, unless it is a single key."""
    if isinstance(value, str):
        raise TypeError(f"{name!r} must be a collection of keys; use [{value!r}]")
    if not isinstance(value, Iterable):
        raise TypeError(f"{name!r} must be a collection of keys, not {type(value).__name__}")
    return value
