"""Conversion between values and bytes.

=============  =================================  ============================================
name           values                             stored as
=============  =================================  ============================================
``"text"``     ``str``                            the text in UTF-8
``"json"``     what :mod:`json` can write         the JSON text, as the REST API stores it
``"bytes"``    ``bytes``                          the bytes
:class:`Codec` whatever its two functions take    the bytes that they make
=============  =================================  ============================================

``"text"`` and ``"bytes"`` return exactly the value that was stored. ``"json"`` returns tuples as
lists, and dictionary keys as strings. Values from other clients must be valid UTF-8 for ``"text"``
and ``"json"``.

``"json"`` reads by the rule of the REST API: valid JSON is its value, and other text is a string.
A key therefore stores a string without quotes, unless that string is valid JSON itself.
In a message, a string always keeps its quotes, so that any JSON parser can read it.

A message that is only a number must be spelled as Python writes it. Any other, such as the hash
``12e4567`` or the version ``3.10``, is probably text, and raises :class:`CodecError`.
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

    def __reduce__(self) -> tuple[Any, ...]:
        # A built-in codec is recognized by its identity, which a copy must keep.
        for name, codec in _NAMED.items():
            if codec is self:
                return named, (name,)
        return object.__new__, (type(self),), vars(self)

    def read(self, stored: bytes, key: str | None = None) -> V:
        """Calls :attr:`load`, and raises a :class:`CodecError` that names ``key`` if it fails."""
        try:
            return self.load(stored)
        except (ValueError, TypeError, KeyError, IndexError) as error:
            value = "the value" if key is None else f"the value of {key!r}"
            text = f"cannot decode {value}: {error}; choose the codec it was written with"
            raise CodecError(text, data=stored, key=key) from error

    def write(self, value: V) -> bytes:
        """Calls :attr:`dump`, and raises :class:`TypeError` unless the result is bytes."""
        data = self.dump(value)
        if not isinstance(data, (bytes, bytearray, memoryview)):
            raise TypeError(f"the codec's 'dump' must return bytes, not {type(data).__name__}")
        return bytes(data)

    def _is_form_of(self, stored: bytes, value: V) -> bool:
        """Returns whether ``stored`` decodes to what a reader would get for ``value``."""
        try:
            found = self.load(stored)
            expected = self.load(self.write(value))
            # Python takes True for equal to 1.
            return type(found) is type(expected) and bool(found == expected)
        except Exception:
            # A custom codec can raise any exception, and so can the comparison of its values.
            return False


def _dump_text(value: str) -> bytes:
    if not isinstance(value, str):
        is_awaitable = hasattr(value, "__await__")
        fix = "await it first" if is_awaitable else 'for other values pass codec="json"'
        raise TypeError(f"a value must be a str, not {type(value).__name__}; {fix}")
    return value.encode()


def _dump_json(value: Any) -> bytes:
    return _ENCODER.encode(value).encode()


def _dump_json_or_text(value: Any) -> bytes:
    if isinstance(value, str) and not _may_be_json(value):
        return value.encode()
    return _dump_json(value)


def _may_be_json(text: str) -> bool:
    if not _begins_like_json(text):
        return False
    try:
        _VALIDATOR.decode(text)
    except json.JSONDecodeError:
        return False
    except RecursionError:
        pass
    return True


def _begins_like_json(text: str) -> bool:
    """Rules out most plain text, for which the parser's exception would be slow."""
    return text[:1] in '{["-0123456789tfn \t\r\n'


def _load_json(data: bytes) -> Any:
    text = data.decode()
    if not _begins_like_json(text):
        return text
    try:
        return _DECODER.decode(text)
    except RecursionError:
        raise ValueError("the JSON is nested too deeply") from None
    except ValueError:
        if _may_be_json(text):
            raise
        return text


def _load_json_message(data: bytes) -> Any:
    value = _load_json(data)
    if type(value) in (int, float) and repr(value).encode() != data.strip():
        raise ValueError(
            f"JSON would turn it into the number {value!r}, which is written differently; lines "
            'of text need codec="text"'
        )
    return value


def _refuse_constant(name: str) -> None:
    raise json.JSONDecodeError("NaN and infinity are not JSON", name, 0)


def _dump_bytes(value: bytes) -> bytes:
    if not isinstance(value, (bytes, bytearray, memoryview)):
        raise TypeError(f"a value must be bytes, not {type(value).__name__}")
    return bytes(value)


# With options, the functions of `json` would build one of these objects in each call.
#: NaN and infinity are invalid JSON, which other clients could not read.
_ENCODER = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"))
_DECODER = json.JSONDecoder(parse_constant=_refuse_constant)
#: Python refuses to convert very long integers, although they are valid.
_VALIDATOR = json.JSONDecoder(parse_constant=_refuse_constant, parse_int=str)

TEXT: Codec[str] = Codec(_dump_text, bytes.decode)
JSON: Codec[Any] = Codec(_dump_json_or_text, _load_json)
#: The form of ``"json"`` for messages. Strings keep their quotes, so any JSON parser reads them.
_MESSAGE_JSON: Codec[Any] = Codec(_dump_json, _load_json_message)
BYTES: Codec[bytes] = Codec(_dump_bytes, bytes)

_NAMED = {"text": TEXT, "json": JSON, "bytes": BYTES}


def named(codec: str | Codec[Any]) -> Codec[Any]:
    """Resolves a codec name. Returns a :class:`Codec` unchanged."""
    if isinstance(codec, Codec):
        return codec
    try:
        return _NAMED[codec]
    except KeyError, TypeError:
        raise ValueError(
            f"unknown codec {codec!r}; use {', '.join(_NAMED)}, or a Codec"
        ) from None
