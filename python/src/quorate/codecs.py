"""Conversion between values and bytes.

=============  =================================  ============================================
name           values                             stored as
=============  =================================  ============================================
``"text"``     ``str``                            the text in UTF-8
``"json"``     what :mod:`json` can write         the JSON text: a string with its quotes
``"bytes"``    ``bytes``                          the bytes
:class:`Codec` whatever its two functions take    the bytes that they make
=============  =================================  ============================================

Each codec returns exactly the value that was stored. Values from other clients must be valid UTF-8
for ``"text"``, and valid JSON for ``"json"``.
"""

from __future__ import annotations

import json
from dataclasses import dataclass
from typing import Any, Callable, Generic, TypeVar, Union

from .errors import CodecError

V = TypeVar("V")


@dataclass(frozen=True)
class Codec(Generic[V]):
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


def _dump_bytes(value: bytes) -> bytes:
    if not isinstance(value, (bytes, bytearray, memoryview)):
        raise TypeError(f"a value must be bytes, not {type(value).__name__}")
    return bytes(value)


TEXT: Codec[str] = Codec(_dump_text, bytes.decode)
JSON: Codec[Any] = Codec(_dump_json, json.loads)
BYTES: Codec[bytes] = Codec(_dump_bytes, bytes)

_NAMED = {"text": TEXT, "json": JSON, "bytes": BYTES}


def named(codec: Union[str, Codec[Any]]) -> Codec[Any]:
    """Resolves a codec name. Returns a :class:`Codec` unchanged."""
    if isinstance(codec, Codec):
        return codec
    try:
        return _NAMED[codec]
    except KeyError:
        raise ValueError(
            f"unknown codec {codec!r}; use {', '.join(_NAMED)}, or a Codec"
        ) from None
