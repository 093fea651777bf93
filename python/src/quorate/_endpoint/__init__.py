"""Requests to one member, and the login that they need."""

import json
import re
import time
from dataclasses import replace
from urllib.parse import urlsplit

from .. import _fork
from .._runtime import Address, Request, Response, Runtime, Unsent
from ..errors import AuthenticationFailed, PermissionDenied, TlsError
from .security import NO_TLS, Login, Tls, refusal_in

#: The header with the cluster's name for an error.
KIND = "quorate-error-kind"
#: The period during which a failed member is tried last.
_SUSPECT_SECONDS = 5.0
#: The HTTP statuses that are retried.
RETRYABLE = frozenset([408, 429, 500, 502, 503, 504])
#: The token while users are disabled. Once they are enabled, its rejection triggers a login.
#: Without it, the client would then act as the user that its certificate names.
_PLACEHOLDER = "none"
#: The errors that have status 403, but report a limit instead of a missing permission.
_LIMITS = frozenset(["TooManyTopics"])
#: A host name or an IP address, in ASCII. It becomes part of a header.
_HOST = re.compile(r"[\w.:%~-]+", re.ASCII)


class Endpoint:
    """A member's address and health."""

    def __init__(self, runtime: Runtime, text: str, tls: Tls | None, login: Login) -> None:
        self._address = _address(text, tls)
        self.text = str(self._address)
        self.tls = tls if self._address.tls else None
        self._runtime = runtime
        self._login = login
        self._failed_at: float | None = None
        # Each member has its own turns, so that a frozen member cannot delay a failover.
        self._is_logging_in = False
        self._login_ended = runtime.signal()
        _fork.follow(self)

    def after_fork(self) -> None:
        """Forgets a login in progress, whose thread does not exist in the child."""
        self._is_logging_in = False
        self._login_ended = self._runtime.signal()

    async def send(self, request: Request) -> Response:
        """Sends one request. After :class:`AccessDenied`, this request has had no effect."""
        token = None
        for _ in range(2):
            token = await self._token(request.seconds, rejected=token)
            if token is not None:
                headers = {**request.headers, "authorization": f"Bearer {token}"}
                request = replace(request, headers=headers)

            response = await self._send(request)
            if response.status not in (401, 403) or response.headers.get(KIND) in _LIMITS:
                return response

            problem = f"{self.text}: {_problem(response)}"
            if response.status == 403:
                raise PermissionDenied(problem)
            if self._login.user is None:
                raise AuthenticationFailed(f"{problem}; pass user and password to Cluster")
        raise Unsent(problem)

    async def _token(self, seconds: float, rejected: str | None) -> str | None:
        """Returns the shared token. If it is missing or was rejected, one caller logs in."""
        login = self._login
        if login.problem is not None:
            raise AuthenticationFailed(login.problem)
        if login.user is None or login.token is not rejected:
            return login.token

        _fork.current()
        if not await self._login_ended.wait(self._claim_login, seconds):
            raise Unsent("the login timed out")
        try:
            if login.token is rejected:
                login.token = await self._log_in(seconds)
        finally:
            self._is_logging_in = False
            self._login_ended.notify()
        return login.token

    def _claim_login(self) -> bool:
        if self._is_logging_in:
            return False
        self._is_logging_in = True
        return True

    async def _log_in(self, seconds: float) -> str:
        body = json.dumps({"name": self._login.user, "password": self._login.password}).encode()
        headers = {"content-type": "application/json"}
        try:
            response = await self._send(Request("POST", "/login", seconds, headers, body))
        except OSError as error:
            raise Unsent(f"the login failed: {error}") from None

        if token := _field(response, "token"):
            return token
        problem = _problem(response)
        if "authentication is not enabled" in problem:
            return _PLACEHOLDER
        if response.status in RETRYABLE:
            raise Unsent(f"the login failed: {problem}")
        raise AuthenticationFailed(f"{self.text}: {problem}")

    async def _send(self, request: Request) -> Response:
        try:
            response = await self._runtime.send(self._address, request)
        except OSError as error:
            if self.tls and (cause := refusal_in(error)):
                fix = "check certs, or cacert, cert and key"
                if cause.reason in NO_TLS:
                    fix = "the member has no TLS at this port, so use http:// and no certificates"
                raise TlsError(f"{self.text}: the TLS handshake failed: {cause}; {fix}") from error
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


def _address(text: str, tls: Tls | None) -> Address:
    """Parses an endpoint. Without a scheme, it uses TLS if that is configured."""
    if "@" in text:
        raise ValueError("an endpoint must not contain credentials; pass user and password")

    invalid = f"endpoint {text!r}: expected HOST:PORT, such as 127.0.0.1:2379"
    if text.endswith("/") and ":" not in text:
        raise ValueError(f"{invalid}; for the prefix of a dictionary, pass prefix={text!r}")

    try:
        url = urlsplit(text if "://" in text else f"{'https' if tls else 'http'}://{text}")
        port = url.port
        # In a URL, the percent sign before the zone of an IPv6 address is escaped.
        host = (url.hostname or "").replace("%25", "%").encode("idna").decode()
    except ValueError:
        raise ValueError(invalid) from None

    # `urlsplit` drops tabs and line breaks, and would thereby join two hosts into a third.
    is_host = text.isprintable() and _HOST.fullmatch(host)
    if url.scheme not in ("http", "https") or not is_host or port is None:
        raise ValueError(invalid)
    if url.path not in ("", "/") or url.query:
        raise ValueError(f"endpoint {text!r}: must not contain a path or a query")
    return Address(host, port, tls.context if tls and url.scheme == "https" else None)


def _problem(response: Response) -> str:
    return _field(response, "error") or f"status {response.status}"


def _field(response: Response, name: str) -> str:
    """Returns a field of a JSON response, or an empty string."""
    try:
        return str(json.loads(response.data)[name] or "")
    except (ValueError, LookupError, TypeError):
        return ""
