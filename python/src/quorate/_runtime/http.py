"""HTTP/1.1 messages, without any I/O. httptools parses the responses."""

import re
from enum import Enum
from functools import partial
from urllib.parse import quote

import httptools

from . import Address, Request

_TARGET = re.compile(r"/[!-~]*")
_HEADER = re.compile(r"[\w-]+: [ -~]*", re.ASCII)
#: The characters that have a meaning in a target, and so are not escaped again.
_DELIMITERS = "%/?:@!$&'()*+,;="
#: The empty line after the headers.
_HEAD_END = b"\r\n\r\n"
#: The most bytes that may precede the body of a response.
_HEAD_BYTES_MAX = 100 * 1024


def encode(address: Address, request: Request) -> bytes:
    """Returns the bytes of a request. No text in it can begin another line."""
    method = request.method
    if not (method.isascii() and method.isalpha()):
        raise ValueError(f"method {method!r}: expected a word, such as 'GET'")

    target = request.target
    if not _TARGET.fullmatch(target):
        if not target.startswith("/"):
            raise ValueError(f"path {target!r}: must begin with a slash")
        target = quote(target, safe=_DELIMITERS, errors="surrogateescape")

    head = (
        f"{method.upper()} {target} HTTP/1.1\r\n"
        f"host: {address}\r\nuser-agent: quorate-python\r\naccept-encoding: identity\r\n"
    )
    for name, value in request.headers.items():
        line = f"{name}: {value}"
        # The error omits the value, which may be a secret.
        if not _HEADER.fullmatch(line):
            raise ValueError("an argument has a character that cannot be sent; use printable ASCII")
        head += f"{line}\r\n"

    # Some proxies refuse a write without a length, even if it has no body.
    body = request.body or b""
    if body or method != "GET":
        head += f"content-length: {len(body)}\r\n"
    return f"{head}\r\n".encode() + body


class _Mark(Enum):
    """A point in a response that the parser has passed."""

    BEGIN = 1
    HEADERS_END = 2
    END = 3


class _Callbacks:
    """The receiver of the parser's events.

    Each callback is a built-in function. Python code could be interrupted, for example by Ctrl-C,
    and the parser would replace that exception with an error of its own.
    """

    def __init__(self, headers: dict[bytes, bytes], events: list[bytes | _Mark]) -> None:
        self.on_message_begin = partial(events.append, _Mark.BEGIN)
        self.on_header = headers.__setitem__
        self.on_headers_complete = partial(events.append, _Mark.HEADERS_END)
        self.on_body = events.append
        self.on_message_complete = partial(events.append, _Mark.END)


class Reader:
    """The response to one request, as far as it has arrived."""

    def __init__(self) -> None:
        #: Zero until the headers have arrived.
        self.status = 0
        self.headers: dict[str, str] = {}
        self.is_complete = False
        self._body: list[bytes] = []
        self._mark = _Mark.BEGIN
        self._head_bytes = 0
        #: The last bytes of an incomplete head, which may be a part of its end.
        self._head_tail = b""
        self._raw_headers: dict[bytes, bytes] = {}
        self._events: list[bytes | _Mark] = []
        self._parser = httptools.HttpResponseParser(_Callbacks(self._raw_headers, self._events))

    def feed(self, data: bytes) -> None:
        """Parses the next bytes, which are empty at the end of the connection."""
        if not data:
            self._on_close()
            return

        # The parser reports trailers and the headers of interim responses like all others. So it
        # gets one head at a time, after which its headers are taken or discarded.
        while data and not self.status:
            length = self._head_length(data)
            self._parse(data[:length])
            data = data[length:]
        if data:
            self._parse(data)

    def take_body(self) -> bytes:
        """Returns the part of the body that has arrived since the last call."""
        body = b"".join(self._body)
        self._body.clear()
        return body

    def can_reuse_connection(self) -> bool:
        """Returns whether the response has ended, and the other side accepts another request."""
        is_last = "close" in self.headers.get("connection", "").lower()
        return self._mark is _Mark.END and not is_last and self._parser.get_http_version() == "1.1"

    def _head_length(self, data: bytes) -> int:
        """Returns the number of the next bytes that belong to the current head."""
        tail = self._head_tail
        searched = tail + data
        end = searched.find(_HEAD_END)
        if end < 0:
            self._head_tail = searched[-len(_HEAD_END) :]
            length = len(data)
        else:
            self._head_tail = b""
            length = end + len(_HEAD_END) - len(tail)

        self._head_bytes += length
        if self._head_bytes > _HEAD_BYTES_MAX:
            raise OSError(f"the headers of the response exceed {_HEAD_BYTES_MAX // 1024} KiB")
        return length

    def _parse(self, data: bytes) -> None:
        try:
            self._parser.feed_data(data)
        except (httptools.HttpParserError, httptools.HttpParserUpgrade) as error:
            raise OSError(f"the response is not valid HTTP: {error}") from error

        for event in self._events:
            if isinstance(event, bytes):
                self._body.append(event)
            elif event is _Mark.BEGIN and (self.status or self._body):
                raise OSError("one request got two responses")
            else:
                self._mark = event
        self._events.clear()

        if not self.status and self._mark is not _Mark.BEGIN:
            self._on_headers()
        self.is_complete = self.status != 0 and self._mark is _Mark.END

    def _on_headers(self) -> None:
        # A proxy may send interim responses, such as "100 Continue", before the real one.
        status = self._parser.get_status_code()
        if status < 200:
            self._raw_headers.clear()
            return

        self.status = status
        self.headers = {
            name.decode().lower(): value.decode("latin-1").strip()
            for name, value in self._raw_headers.items()
        }

    def _on_close(self) -> None:
        if not self.status:
            raise OSError("the connection was closed without a response")

        # Only a body without a stated length ends with its connection (RFC 9112, section 6.3).
        if "content-length" in self.headers or "transfer-encoding" in self.headers:
            raise OSError("the connection was closed before the end of the response")
        self.is_complete = True
