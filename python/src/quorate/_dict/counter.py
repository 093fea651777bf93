"""The increment of a counter, which is a key whose value is a decimal integer."""

import operator
from typing import Any

from .._client import Answer, Client, path
from ..codecs import BYTES, JSON, TEXT, Codec
from ..errors import Refused
lazy from .._refusals import explain

#: The values of a counter, and of the number that is added to it.
_INT64 = range(-(2**63), 2**63)


async def increment(client: Client, key: str, by: int, ttl: int | None) -> int:
    """Adds to the key with this full name, and returns the sum."""
    by = _addend(by)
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


def _addend(by: int) -> int:
    # A bool is an integer, but is more likely a misplaced flag.
    if isinstance(by, bool) or not hasattr(by, "__index__"):
        raise TypeError(f"'by' must be an int, not {type(by).__name__}")

    number = operator.index(by)
    if number not in _INT64:
        raise ValueError("'by' must be a signed 64-bit integer, from -2**63 to 2**63 - 1")
    return number


def _refusal(answer: Answer, key: str, by: int) -> Refused:
    match answer.kind:
        case "NotAnInteger":
            text = (
                f"the value of {key!r} is not a decimal 64-bit integer, so nothing was added; "
                'delete the key, or set it to 0 with codec="json", or to "0" with codec="text"'
            )
        case "Overflow":
            text = (
                f"with by={by}, the value of {key!r} would not fit into a signed 64-bit integer, "
                "so nothing was added; set the key to a number that is closer to 0"
            )
        case _:
            return explain(answer, "use a shorter key")
    return Refused(text, status=answer.status, kind=answer.kind)
