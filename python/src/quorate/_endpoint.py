"""Connections to one member."""

from __future__ import annotations

import time
from typing import Mapping, Optional

import urllib3
from urllib3.util import parse_url

#: The pool size. Additional connections are opened on demand.
_CONNECTIONS_KEPT = 32
#: The connection timeout.
_CONNECT_SECONDS = 2.0
#: The period during which a failed member is tried last.
_SUSPECT_SECONDS = 5.0


class Endpoint:
    """A member's address and connection pool."""

    def __init__(self, text: str) -> None:
        url = parse_url(text if "://" in text else f"http://{text}")
        if url.scheme not in ("http", "https") or not url.host or url.port is None:
            raise ValueError(f"endpoint {text!r}: expected HOST:PORT, such as 127.0.0.1:2379")
        if url.path not in (None, "", "/") or url.query or url.auth:
            raise ValueError(f"endpoint {text!r}: must not contain a path, a query or credentials")
        self.text = f"{url.host}:{url.port}"
        self._scheme, self._host, self._port = url.scheme, url.host, url.port
        self._failed_at: Optional[float] = None
        self.reconnect()

    def reconnect(self) -> None:
        """Replaces the pool without closing it, because a parent process may still use it."""
        if self._scheme == "https":
            self._pool: urllib3.HTTPConnectionPool = urllib3.HTTPSConnectionPool(
                self._host, self._port, maxsize=_CONNECTIONS_KEPT
            )
        else:
            self._pool = urllib3.HTTPConnectionPool(
                self._host, self._port, maxsize=_CONNECTIONS_KEPT
            )

    def send(
        self,
        method: str,
        target: str,
        *,
        seconds: float,
        headers: Optional[Mapping[str, str]] = None,
        body: Optional[bytes] = None,
        streams: bool = False,
    ) -> urllib3.BaseHTTPResponse:
        """Sends one request, which times out after ``seconds`` without data.

        The caller must read and close a streamed response.
        """
        return self._pool.urlopen(
            method,
            target,
            body=body,
            headers=dict(headers or {}),
            retries=False,
            redirect=False,
            timeout=urllib3.Timeout(connect=min(seconds, _CONNECT_SECONDS), read=seconds),
            preload_content=not streams,
        )

    def fail(self) -> None:
        """Records a failure."""
        self._failed_at = time.monotonic()

    def is_suspect(self) -> bool:
        """Returns whether the member failed recently."""
        failed_at = self._failed_at
        return failed_at is not None and time.monotonic() - failed_at < _SUSPECT_SECONDS

    def close(self) -> None:
        """Closes the connections."""
        self._pool.close()


def is_unsent(error: Exception) -> bool:
    """Returns whether the error proves that the request did not reach the member."""
    return isinstance(
        error, (urllib3.exceptions.NewConnectionError, urllib3.exceptions.ConnectTimeoutError)
    )
