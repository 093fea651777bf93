"""Connections to one member."""

from __future__ import annotations

import contextlib
import json
import socket
import threading
import time
from typing import Any, Mapping, Optional

import urllib3
from urllib3.util import parse_url

from .. import _cancel
from .._session import INDEX, OUTCOME, REQUEST
from ..errors import AuthenticationFailed, PermissionDenied, TlsError
from .security import Login, Tls, is_refusal

#: The pool size. Each waiting call uses a connection. Additional ones are opened on demand.
_CONNECTIONS_KEPT = 256
#: The connection timeout.
_CONNECT_SECONDS = 2.0
#: The period during which a failed member is tried last.
_SUSPECT_SECONDS = 5.0
#: The HTTP statuses that are retried.
RETRYABLE = frozenset([408, 429, 500, 502, 503, 504])
#: The token while users are disabled. Once they are enabled, its rejection triggers a login.
#: Without it, the client would then act as the user that its certificate names.
_PLACEHOLDER = "none"
#: The prefix of the JSON gateway's headers.
_METADATA = "grpc-metadata-"


class _LoginDelayed(OSError):
    """A temporary failure to obtain a valid token. The request had no effect."""


class _Interruptible(urllib3.connection.HTTPConnection):
    """A connection that is shut down if its long poll is cancelled."""

    def getresponse(self) -> Any:
        if not _cancel.current.is_long_poll:
            return super().getresponse()
        sock = self.sock

        def interrupt() -> None:
            # The method of a TLS socket would discard state that the reading thread uses.
            with contextlib.suppress(OSError):
                socket.socket.shutdown(sock, socket.SHUT_RDWR)

        with _cancel.on_cancel(interrupt):
            return super().getresponse()


class Endpoint:
    """A member's address and connection pool."""

    def __init__(self, text: str, tls: Optional[Tls], login: Login) -> None:
        if "@" in text:
            raise ValueError("an endpoint must not contain credentials; pass user and password")
        url = parse_url(text if "://" in text else f"{'https' if tls else 'http'}://{text}")
        if url.scheme not in ("http", "https") or not url.host or url.port is None:
            raise ValueError(f"endpoint {text!r}: expected HOST:PORT, such as 127.0.0.1:2379")
        if url.path not in (None, "", "/") or url.query:
            raise ValueError(f"endpoint {text!r}: must not contain a path or a query")
        self.text = f"{url.host}:{url.port}"
        self.tls = tls if url.scheme == "https" else None
        self._host, self._port, self._login = url.host, url.port, login
        self._failed_at: Optional[float] = None
        self.reconnect()

    def reconnect(self) -> None:
        """Replaces the pool without closing it, because a parent process may still use it."""
        # Each member has its own lock, so that a frozen member cannot delay a failover.
        self._login_lock = threading.Lock()
        if self.tls:
            pool: urllib3.HTTPConnectionPool = urllib3.HTTPSConnectionPool(
                self._host, self._port, maxsize=_CONNECTIONS_KEPT
            )
            bases = _Interruptible, self.tls.connection_class()
            pool.ConnectionCls = type("Connection", bases, {})
        else:
            pool = urllib3.HTTPConnectionPool(self._host, self._port, maxsize=_CONNECTIONS_KEPT)
            pool.ConnectionCls = _Interruptible
        self._pool = pool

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

        The caller must read and close a streamed response. After :class:`AccessDenied`, this
        request has had no effect.
        """
        headers, token = dict(headers or {}), None
        is_gateway = target.startswith("/v3/")
        if is_gateway and REQUEST in headers:
            headers[_METADATA + REQUEST] = headers.pop(REQUEST)
        for _ in range(2):
            token = self._token(seconds, rejected=token)
            if token is not None:
                headers["authorization"] = f"Bearer {token}"
            response = self._send(method, target, seconds, headers, body, streams)
            if is_gateway:
                _translate_gateway(response)
            if response.status not in (401, 403):
                return response
            problem = f"{self.text}: {_field(response, 'error') or response.reason}"
            response.release_conn()
            if response.status == 403:
                raise PermissionDenied(problem)
            if self._login.user is None:
                raise AuthenticationFailed(f"{problem}; pass user and password to Cluster")
        raise _LoginDelayed(problem)

    def _token(self, seconds: float, rejected: Optional[str]) -> Optional[str]:
        """Returns the shared token. If it is missing or was rejected, one thread logs in."""
        login, lock = self._login, self._login_lock
        if login.user is not None and login.token is rejected:
            if not lock.acquire(timeout=seconds):
                raise _LoginDelayed("the login timed out")
            try:
                if login.token is rejected:
                    login.token = self._log_in(seconds)
            finally:
                lock.release()
        return login.token

    def _log_in(self, seconds: float) -> str:
        body = json.dumps({"name": self._login.user, "password": self._login.password}).encode()
        headers = {"content-type": "application/json"}
        try:
            response = self._send("POST", "/login", seconds, headers, body, False)
        except (urllib3.exceptions.HTTPError, OSError) as error:
            raise _LoginDelayed(f"the login failed: {error}") from None
        if token := _field(response, "token"):
            return token
        problem = _field(response, "error") or f"status {response.status}"
        if "authentication is not enabled" in problem:
            return _PLACEHOLDER
        if response.status in RETRYABLE:
            raise _LoginDelayed(f"the login failed: {problem}")
        raise AuthenticationFailed(f"{self.text}: {problem}")

    def _send(
        self,
        method: str,
        target: str,
        seconds: float,
        headers: Mapping[str, str],
        body: Optional[bytes],
        streams: bool,
    ) -> urllib3.BaseHTTPResponse:
        try:
            response = self._pool.urlopen(
                method,
                target,
                body=body,
                headers=headers,
                retries=False,
                redirect=False,
                timeout=urllib3.Timeout(connect=min(seconds, _CONNECT_SECONDS), read=seconds),
                preload_content=not streams,
            )
        except urllib3.exceptions.SSLError as error:
            if is_refusal(error):
                fix = "check certs, or cacert, cert and key"
                raise TlsError(f"{self.text}: the TLS handshake failed: {error}; {fix}") from error
            raise
        is_bare = response.status == 400 and "content-type" not in response.headers
        if is_bare and b"requires TLS" in response.data:
            raise TlsError(f"{self.text} requires TLS; pass certs or cacert to Cluster")
        return response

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
    unconnected = urllib3.exceptions.NewConnectionError, urllib3.exceptions.ConnectTimeoutError
    return isinstance(error, (*unconnected, _LoginDelayed, TlsError))


def _translate_gateway(response: urllib3.BaseHTTPResponse) -> None:
    """Converts the gateway's headers and status to those of REST, so the same retry rules apply."""
    for name in (INDEX, OUTCOME):
        if value := response.headers.get(_METADATA + name):
            response.headers[name] = value
    error = "" if response.status == 200 else _field(response, "error")
    if "user name is empty" in error or "revision of auth store is old" in error:
        response.status = 401
    elif "database space exceeded" in error:
        response.status = 507
    elif "larger than max" in error:
        response.status = 413


def _field(response: urllib3.BaseHTTPResponse, name: str) -> str:
    """Returns a field of a JSON response, or an empty string."""
    try:
        return str(json.loads(response.data)[name] or "")
    except (ValueError, LookupError, TypeError):
        return ""
