"""Leader discovery, retries and failover."""

from __future__ import annotations

import json
import os
import random
import threading
import time
import weakref
from dataclasses import dataclass
from typing import Any, Dict, Iterable, List, Mapping, Optional, Union
from urllib.parse import quote, urlencode

import urllib3

from . import _cancel
from ._endpoint import RETRYABLE, Endpoint, is_unsent
from ._endpoint.security import File, Login, Tls, variable
from ._session import INDEX, OUTCOME, REQUEST, Sessions, Ticket
from .errors import (
    AccessDenied,
    AuthenticationFailed,
    OutcomeUnknown,
    QuorateError,
    Refused,
    Timeout,
    TlsError,
    Unavailable,
)

#: The timeout of one attempt on one member.
_ATTEMPT_SECONDS = 5.0
#: The timeout of a status request.
_STATUS_SECONDS = 1.0
#: The minimum interval between leader lookups.
_LOOKUP_SECONDS = 0.5
#: The initial and maximum backoff after all members have failed.
_PAUSE_SECONDS = (0.05, 0.5)


@dataclass(frozen=True)
class Answer:
    """A member's response."""

    status: int
    headers: Mapping[str, str]
    body: Dict[str, Any]
    #: The monotonic time at which the answered attempt was sent.
    sent_at: float = 0.0

    @property
    def revision(self) -> int:
        """The revision in the entity tag."""
        tag = self.headers.get("etag", "").strip('"')
        if not tag.isdigit():
            raise QuorateError("the response has no revision; the member may run an older version")
        return int(tag)

    def refusal(self) -> Refused:
        """Returns the generic error for this response."""
        return Refused(str(self.body.get("error", f"status {self.status}")), status=self.status)


class Deadline:
    """The time at which a call times out."""

    def __init__(self, seconds: float) -> None:
        self.seconds = seconds
        self._end = time.monotonic() + seconds

    def left(self) -> float:
        """Returns the remaining seconds."""
        return self._end - time.monotonic()


def path(*parts: str) -> str:
    """Returns a URL path with each part percent-encoded."""
    return "".join("/" + quote(part, safe="", errors="surrogateescape") for part in parts)


class Cluster:
    """The members of a cluster.

    By default, each :class:`DistDict` and :class:`Queue` creates its own. To share connections,
    pass them the same instance:

    >>> cluster = Cluster(["127.0.0.1:2379", "127.0.0.1:22379", "127.0.0.1:32379"])  # doctest: +SKIP
    >>> settings, jobs = DistDict(cluster), Queue(cluster, "jobs")  # doctest: +SKIP

    This class is thread-safe. A call goes to the leader if it is known, and otherwise to any
    member, which forwards it. Failed calls are retried on other members for up to ``timeout``
    seconds. A forked child process opens its own connections.

    - ``endpoints``: the members' addresses. The default is ``QUORATE_ENDPOINTS``.
    - ``certs``: a client's folder from ``quorate certs``.
    - ``cacert``, ``cert``, ``key``: the trusted CAs, the client's certificate and its key, in PEM.
    - ``user`` and ``password``: the client logs in, and again whenever its token is rejected.
    - ``token``: a fixed token instead of a user.

    The defaults come from the same environment variables as for the command line.
    """

    def __init__(
        self,
        endpoints: Union[str, Iterable[str], None] = None,
        *,
        timeout: float = 15.0,
        certs: Optional[File] = None,
        cacert: Optional[File] = None,
        cert: Optional[File] = None,
        key: Optional[File] = None,
        user: Optional[str] = None,
        password: Optional[str] = None,
        token: Optional[str] = None,
    ) -> None:
        if endpoints is None:
            endpoints = variable("ENDPOINTS") or "127.0.0.1:2379"
        texts = endpoints.split(",") if isinstance(endpoints, str) else list(endpoints)
        if not texts:
            raise ValueError("no endpoints: pass the client addresses of the members")
        if not timeout > 0:
            raise ValueError(f"timeout {timeout}: must be a positive number of seconds")
        self.timeout = timeout
        tls = Tls.configured(certs, cacert, cert, key)
        if tls is None and any("https://" in text.lower() for text in texts):
            tls = Tls(None, None, None, None)
        login = Login.configured(user, password, token)
        self._endpoints = [Endpoint(text.strip(), tls, login) for text in texts]
        if tls and not any(endpoint.tls for endpoint in self._endpoints):
            raise ValueError("TLS is configured, but all endpoints have http://; use https://")
        self._sessions = Sessions()
        self._lock = threading.Lock()
        self._preferred: Optional[Endpoint] = None
        self._last_lookup: Optional[float] = None
        _ALIVE.add(self)

    def __repr__(self) -> str:
        return f"Cluster({[endpoint.text for endpoint in self._endpoints]!r})"

    def __enter__(self) -> Cluster:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Closes the connections. The next call reconnects."""
        for endpoint in self._endpoints:
            endpoint.close()
            endpoint.reconnect()

    def leader(self) -> Optional[str]:
        """Returns the configured endpoint that reports being the leader, or ``None``."""
        self._find_leader()
        preferred = self._preferred
        return preferred.text if preferred is not None else None

    def call(
        self,
        method: str,
        path: str,
        *,
        query: Optional[Mapping[str, str]] = None,
        body: Optional[object] = None,
        headers: Optional[Mapping[str, str]] = None,
        changes: bool = False,
        waits: float = 0.0,
        timeout: Optional[float] = None,
        attempt_timeout: Optional[float] = None,
    ) -> Answer:
        """Sends a request with retries. If ``changes`` is true, it is applied at most once.

        ``waits`` is the time in seconds that the member may block. It extends the timeouts.
        ``attempt_timeout`` makes a call urgent: it leaves a silent member after that many seconds,
        and does not look up the leader.
        """
        ticket = self._sessions.ticket() if changes else None
        try:
            call = _Call(
                method=method,
                path=path,
                query=dict(query or {}),
                body=None if body is None else json.dumps(body).encode(),
                headers=dict(headers or {}),
                ticket=ticket,
                seconds=waits + min(attempt_timeout or _ATTEMPT_SECONDS, _ATTEMPT_SECONDS),
                is_urgent=attempt_timeout is not None,
                deadline=Deadline((self.timeout if timeout is None else timeout) + waits),
            )
            return self._answer(call)
        except AccessDenied as error:
            if ticket is not None and call.sent > 0:
                text = f"the change may or may not have been applied; its retry failed: {error}"
                raise OutcomeUnknown(text) from error
            raise
        finally:
            if ticket is not None:
                ticket.end()

    def order(self, is_urgent: bool = False) -> List[Endpoint]:
        """Returns the members in the order in which to try them."""
        if not is_urgent and self._is_lookup_due():
            self._find_leader()
        preferred = self._preferred

        def rank(endpoint: Endpoint) -> int:
            return 2 * endpoint.is_suspect() + (endpoint is not preferred)

        endpoints = list(self._endpoints)
        # Without a leader, the load is shared.
        random.shuffle(endpoints)
        return sorted(endpoints, key=rank)

    def fail(self, endpoint: Endpoint) -> None:
        """Records that a member has failed."""
        endpoint.fail()
        with self._lock:
            if self._preferred is endpoint:
                self._preferred = None

    def _answer(self, call: _Call) -> Answer:
        pause = _PAUSE_SECONDS[0]
        while True:
            call.refusals = 0
            for endpoint in self.order(call.is_urgent):
                if call.deadline.left() <= 0:
                    raise call.timeout_error()
                answer = self._attempt(call, endpoint)
                if answer is not None:
                    return answer
            # All members failed, perhaps because of an election. Back off and retry.
            time.sleep(max(0.0, min(pause * random.uniform(0.5, 1.0), call.deadline.left())))
            pause = min(2 * pause, _PAUSE_SECONDS[1])

    def _attempt(self, call: _Call, endpoint: Endpoint) -> Optional[Answer]:
        """Makes one attempt. Returns ``None`` if the call should be retried."""
        sent_at = time.monotonic()
        is_long_poll = "wait_ms" in call.query and not _cancel.is_cancelled()
        try:
            response = call.send(endpoint, is_long_poll)
        except (urllib3.exceptions.HTTPError, OSError, TlsError) as error:
            call.sent -= is_unsent(error)
            if is_long_poll and _cancel.is_cancelled():
                # The member has not failed. Ask it for the outcome of the interrupted attempt.
                return self._attempt(call, endpoint)
            call.problem = f"{endpoint.text}: {error}"
            self.fail(endpoint)
            call.refusals += isinstance(error, TlsError)
            if call.refusals == len(self._endpoints):
                raise
            return None
        except AccessDenied:
            call.sent -= 1
            raise
        self._sessions.learn(response.headers.get(INDEX))
        answer = Answer(response.status, response.headers, _body(response, endpoint), sent_at)
        outcome = response.headers.get(OUTCOME)
        if outcome == "expired" and call.ticket is not None:
            if call.sent > 1:
                raise OutcomeUnknown(answer.refusal().args[0])
            call.sent = 0
            call.ticket.renew()
        elif outcome == "reply-too-large":
            raise OutcomeUnknown(answer.refusal().args[0])
        elif outcome == "full" and call.ticket is not None:
            # A slow write prevents the cluster from discarding the replies to later writes.
            call.ticket.rotate_client()
            if call.sent == 1:
                call.sent = 0
                call.ticket.move_to_new_client()
        elif answer.status not in RETRYABLE:
            return answer
        call.problem = f"{endpoint.text}: {answer.refusal()}"
        if answer.status >= 500:
            self.fail(endpoint)
        return None

    def _is_lookup_due(self) -> bool:
        """Returns whether the leader is unknown and the last lookup is old enough."""
        last_lookup = self._last_lookup
        is_late = last_lookup is None or time.monotonic() - last_lookup > _LOOKUP_SECONDS
        return self._preferred is None and is_late

    def _find_leader(self) -> None:
        """Finds the leader. If two members claim leadership, the higher term wins."""
        self._last_lookup = time.monotonic()
        best, leader = -1, None
        for endpoint in sorted(self._endpoints, key=Endpoint.is_suspect):
            try:
                response = endpoint.send("GET", "/status", seconds=_STATUS_SECONDS)
                if response.status != 200:
                    continue
                status = _body(response, endpoint)
                term = int(status["term"])
                is_leader = status["role"] == "Leader"
            except (urllib3.exceptions.HTTPError, OSError):
                endpoint.fail()
                continue
            except AuthenticationFailed:
                raise
            except (QuorateError, KeyError, TypeError, ValueError):
                # The call itself will report the problem.
                continue
            self._sessions.learn(response.headers.get(INDEX))
            if is_leader and best < term:
                best, leader = term, endpoint
        with self._lock:
            self._preferred = leader

    def _after_fork(self) -> None:
        self._lock = threading.Lock()
        self._sessions.after_fork()
        for endpoint in self._endpoints:
            endpoint.reconnect()


#: The members' addresses, a shared cluster, or ``None`` for ``QUORATE_ENDPOINTS``.
Endpoints = Union[str, Iterable[str], Cluster, None]


@dataclass
class _Call:
    """The state of a call across its attempts."""

    method: str
    path: str
    query: Dict[str, str]
    body: Optional[bytes]
    headers: Dict[str, str]
    ticket: Optional[Ticket]
    seconds: float
    is_urgent: bool
    deadline: Deadline
    #: The attempts that may have reached a member.
    sent: int = 0
    #: The refused TLS handshakes in the current pass over the members.
    refusals: int = 0
    problem: str = "no member was contacted"

    def send(self, endpoint: Endpoint, is_long_poll: bool) -> urllib3.BaseHTTPResponse:
        headers = dict(self.headers)
        if self.body is not None:
            headers["content-type"] = "application/json"
        if self.ticket is not None:
            headers[REQUEST] = self.ticket.header()
        seconds = max(0.01, min(self.seconds, self.deadline.left()))
        if "wait_ms" in self.query and not is_long_poll:
            # The shortest wait closes the request, so that no earlier attempt can take a message
            # later. Zero would be a different request, which cannot reuse the sequence number.
            self.query["wait_ms"] = "1"
        url = target(self.path, self.query)
        self.sent += 1
        _cancel.current.is_long_poll = is_long_poll
        try:
            return endpoint.send(self.method, url, seconds=seconds, headers=headers, body=self.body)
        finally:
            _cancel.current.is_long_poll = False

    def timeout_error(self) -> QuorateError:
        """Returns the error to raise at the deadline."""
        seconds = f"{self.deadline.seconds:g} s"
        if self.sent == 0:
            return Unavailable(f"no member could be reached within {seconds}; {self.problem}")
        if self.ticket is None:
            return Timeout(f"no answer within {seconds}; {self.problem}")
        text = (
            f"no answer within {seconds}: the change may or may not have been applied; "
            f"{self.problem}"
        )
        return Timeout(text, maybe_applied=True)


def target(path: str, query: Optional[Mapping[str, str]]) -> str:
    """Returns the HTTP request target."""
    if not query:
        return path
    return f"{path}?{urlencode(query, errors='surrogateescape')}"


def _body(response: urllib3.BaseHTTPResponse, endpoint: Endpoint) -> Dict[str, Any]:
    try:
        body = json.loads(response.data)
    except ValueError:
        body = None
    if isinstance(body, dict):
        return body
    if response.status in RETRYABLE:
        # A proxy may return an error that is not JSON.
        return {"error": f"status {response.status}"}
    raise QuorateError(
        f"{endpoint.text} returned status {response.status} and no JSON; is it a client address "
        "of quorate?"
    )


#: The clusters that must reconnect in a forked child process.
_ALIVE: weakref.WeakSet[Cluster] = weakref.WeakSet()


def _after_fork() -> None:
    for cluster in list(_ALIVE):
        cluster._after_fork()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
