"""The increment of a counter, which is a key whose value is a decimal integer."""

import operator
from typing import Any

from .._client import Answer, Client, path
from ..codecs import BYTES, JSON, TEXT, Codec
from ..errors import Refused
lazy from .._refusals import explain

#: The values of a counter, and of the number that is added to it.
_INT64 = range(-(2**63), 2**63)
#: The kinds of the refusals that a counter's value causes.
FAILURES = ("NotAnInteger", "Overflow")
_RESET = 'delete the key, or set it to 0 with codec="json", or to "0" with codec="text"'


async def increment(client: Client, key: str, by: int, ttl: int | None) -> int:
    """Adds to the key with this full name, and returns the sum."""
    by = number("by", by)
    query = {} if ttl is None else {"ttl": str(ttl)}
    target = path("increment", key)

    answer = await client.call("POST", target, query=query, body={"by": by}, changes=True)
    if answer.status != 200:
        raise _refusal(answer, key, by)
    return int(answer.body["value"])


def check_codec(codec: Codec[Any]) -> None:
    """Rejects a codec that would misread a counter, or could not write one."""
    is_built_in = codec is JSON or codec is TEXT or codec is BYTES
    if not is_built_in and not _is_decimal(codec):
        raise TypeError(
            "increment stores decimal text, such as b'10', and this dictionary's codec has another "
            'format; keep counters in a dictionary with codec="json"'
        )


def _is_decimal(codec: Codec[Any]) -> bool:
    try:
        ten = codec.load(b"10")
        is_ten = ten == b"10" if isinstance(ten, bytes) else ten in (10, "10")
        return is_ten and codec.dump(ten) == b"10"
    except Exception:
        # A custom codec can raise any exception.
        return False


def number(name: str, value: int) -> int:
    """Returns the number in the argument ``name``, which a counter must be able to hold."""
    # A bool is an integer, but is more likely a misplaced flag.
    if isinstance(value, bool) or not hasattr(value, "__index__"):
        raise TypeError(f"{name!r} must be an int, not {type(value).__name__}")

    integer = operator.index(value)
    if integer not in _INT64:
        raise ValueError(f"{name!r} must be a signed 64-bit integer, from -2**63 to 2**63 - 1")
    return integer


def needs_upgrade() -> Refused:
    """Returns the error for a transaction with counters in an older cluster."""
    text = (
        "counters in a transaction need the cluster version 0.6, so nothing was changed; upgrade "
        "all members, and then run 'quorate upgrade finalize'"
    )
    return Refused(text, status=409, kind=None)


def txn_refusal(answer: Answer, keys: list[str]) -> Refused:
    """Returns the error for one of the :data:`FAILURES`. The cluster does not name the key."""
    names = " or ".join(map(repr, keys))
    if answer.kind == "Overflow":
        cause = "would not fit into a signed 64-bit integer"
        fix = "set the key to a number that is closer to 0"
    else:
        cause = "is not a decimal 64-bit integer"
        fix = _RESET

    text = f"the value of {names} {cause}, so the transaction has changed nothing; {fix}"
    return Refused(text, status=answer.status, kind=answer.kind)


def _refusal(answer: Answer, key: str, by: int) -> Refused:
    match answer.kind:
        case "NotAnInteger":
            text = (
                f"the value of {key!r} is not a decimal 64-bit integer, so nothing was added; "
                f"{_RESET}"
            )
        case "Overflow":
            text = (
                f"with by={by}, the value of {key!r} would not fit into a signed 64-bit integer, "
                "so nothing was added; set the key to a number that is closer to 0"
            )
        case _:
            return explain(answer, "use a shorter key")
    return Refused(text, status=answer.status, kind=answer.kind)
