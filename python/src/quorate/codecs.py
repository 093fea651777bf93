"""Conversion between values and bytes.

=============  =================================  ============================================
name           values                             stored as
=============  =================================  ============================================
``"text"``     ``str``                            the text in UTF-8
``"json"``     what :mod:`json` can write         the JSON text, as the REST API stores it
``"bytes"``    ``bytes``                          the bytes
:class:`Codec` whatever its two functions take    the bytes that they make
=============  =================================  ============================================

Each codec returns exactly the value that was stored, except that JSON turns tuples into lists, and
dictionary keys into strings. Values from other clients must be valid UTF-8 for ``"text"`` and
``"json"``.

``"json"`` reads by the rule of the REST API: valid JSON is its value, and other text is a string.
A key therefore stores a string without quotes, unless that string is valid JSON itself.
"""

import json
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from .errors import CodecError


@dataclass(frozen=True)
class Codec[V]:
    """An encoding function and its inverse.

    >>> numbers = Codec(lambda n: n.to_bytes(8, "big"), lambda b: int.from_bytes(b, "big"))
    >>> numbers.load(numbers.dump(7))
    7
    """

    dump: Callable[[V], bytes]
    load: Callable[[bytes], V]

    def read(self, stored: bytes) -> V:
        """Calls :attr:`load`, and raises :class:`CodecError` if decoding fails."""
        try:
            return self.load(stored)
        except (ValueError, TypeError, KeyError, IndexError) as error:
            text = f"cannot decode the value: {error}; choose the codec it was written with"
            raise CodecError(text, data=stored) from error


def _dump_text(value: str) -> bytes:
    if not isinstance(value, str):
        raise TypeError(
            f'a value must be a str, not {type(value).__name__}; for other values pass codec="json"'
        )
    return value.encode()


def _dump_json(value: Any) -> bytes:
    # NaN and infinity are invalid JSON, which other clients could not read.
    return json.dumps(value, ensure_ascii=False, allow_nan=False, separators=(",", ":")).encode()


def _dump_json_or_text(value: Any) -> bytes:
    if isinstance(value, str) and not _may_be_json(value):
        return value.encode()
    return _dump_json(value)


def _may_be_json(text: str) -> bool:
    try:
        # Python refuses to convert very long integers, although they are valid.
        json.loads(text, parse_constant=_refuse_constant, parse_int=str)
    except json.JSONDecodeError:
        return False
    except RecursionError:
        pass
    return True


def _load_json(data: bytes) -> Any:
    text = data.decode()
    try:
        return json.loads(text, parse_constant=_refuse_constant)
    except RecursionError:
        raise ValueError("the JSON is nested too deeply") from None
    except ValueError:
        if _may_be_json(text):
            raise
        return text


def _refuse_constant(name: str) -> None:
    raise json.JSONDecodeError("NaN and infinity are not JSON", name, 0)


def _dump_bytes(value: bytes) -> bytes:
    if not isinstance(value, (bytes, bytearray, memoryview)):
        raise TypeError(f"a value must be bytes, not {type(value).__name__}")
    return bytes(value)


TEXT: Codec[str] = Codec(_dump_text, bytes.decode)
JSON: Codec[Any] = Codec(_dump_json_or_text, _load_json)
#: The form of ``"json"`` for messages. Strings keep their quotes, so any JSON parser reads them.
_MESSAGE_JSON: Codec[Any] = Codec(_dump_json, _load_json)
BYTES: Codec[bytes] = Codec(_dump_bytes, bytes)

_NAMED = {"text": TEXT, "json": JSON, "bytes": BYTES}


def named(codec: str | Codec[Any]) -> Codec[Any]:
    """Resolves a codec name. Returns a :class:`Codec` unchanged."""
    if isinstance(codec, Codec):
        return codec
    try:
        return _NAMED[codec]
    except KeyError:
        raise ValueError(
            f"unknown codec {codec!r}; use {', '.join(_NAMED)}, or a Codec"
        ) from None
