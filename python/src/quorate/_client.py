"""Leader discovery, retries and failover, for both runtimes."""

import json
import random
import time
import weakref
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote

from ._endpoint import KIND, RETRYABLE, Endpoint
from ._endpoint.security import Login, Tls, variable
from ._runtime import Deadline, Request, Response, Runtime, Unsent, check_seconds
from ._session import INDEX, OUTCOME, REQUEST, Sessions, Ticket
from .errors import (
    AccessDenied,
    AuthenticationFailed,
    DeliveryLost,
    LockLost,
    OutcomeUnknown,
    QuorateError,
    Refused,
    Timeout,
    TlsError,
    TopicNotFound,
    Unavailable,
)

#: The timeout of one attempt on one member.
_ATTEMPT_SECONDS = 5.0
#: The timeout of a status request.
_STATUS_SECONDS = 1.0
#: The shortest timeout of a request.
_REQUEST_SECONDS_MIN = 0.01
#: The start of a member's advice for plain HTTP clients. Our writes are already safe to retry.
_HEADER_ADVICE = " Send writes with an Idempotency-Key"
#: The minimum interval between leader lookups.
_LOOKUP_SECONDS = 0.5
#: The initial and maximum backoff after all members have failed.
_PAUSE_SECONDS = (0.05, 0.5)


@dataclass(slots=True)
class Answer:
    """A member's response. The names of its headers are in lower case."""

    status: int
    headers: Mapping[str, str]
    body: dict[str, Any]
    #: The monotonic time at which the answered attempt was sent.
    sent_at: float = 0.0

    @property
    def revision(self) -> int:
        """The revision in the entity tag."""
        tag = self.headers.get("etag", "").strip('"')
        if not tag.isdigit():
            raise QuorateError("the response has no revision; a proxy may have removed its ETag")
        return int(tag)

    @property
    def kind(self) -> str | None:
        """The cluster's name for the error, if it has one."""
        return self.headers.get(KIND)

    def refusal(self) -> Refused:
        """Returns the generic error for this response."""
        text = str(self.body.get("error", f"status {self.status}"))
        return Refused(text, status=self.status, kind=self.kind)


def is_refusal(error: Exception) -> bool:
    """Returns whether the cluster has rejected a request, which has therefore changed nothing."""
    return isinstance(error, (AccessDenied, DeliveryLost, LockLost, Refused, TopicNotFound))


def path(*parts: str) -> str:
    """Returns a URL path with each part percent-encoded."""
    return "".join(["/" + _escaped(part) for part in parts])


#: A client's endpoints, timeout, TLS files and login, from which another process can build its own.
type Settings = tuple[list[str], float, Tls | None, Login]

#: The clients that were created without endpoints. `quorate.testing` redirects them.
DEFAULT_CLIENTS: weakref.WeakSet[Client] = weakref.WeakSet()


class Client:
    """The logic of both cluster classes."""

    def __init__(
        self,
        runtime: Runtime,
        endpoints: str | Iterable[str] | None,
        timeout: float,
        tls: Tls | None,
        login: Login,
    ) -> None:
        is_default = endpoints is None
        if endpoints is None:
            endpoints = variable("ENDPOINTS") or "127.0.0.1:2379"
        if not isinstance(endpoints, Iterable):
            raise TypeError(_wrong_endpoints(endpoints))
        texts = endpoints.split(",") if isinstance(endpoints, str) else list(endpoints)
        if not texts:
            raise ValueError("no endpoints: pass the client addresses of the members")
        for text in texts:
            if not isinstance(text, str):
                raise TypeError(f"endpoint {text!r}: expected a string, such as '127.0.0.1:2379'")
        if not check_seconds("timeout", timeout) > 0:
            raise ValueError(f"timeout {timeout}: must be a positive number of seconds")
        self.timeout = timeout
        self.runtime = runtime
        #: The number of redirections. What a caller knows of an earlier cluster is void.
        self.generation = 0

        self._aim_at(texts, tls, login)
        if is_default:
            DEFAULT_CLIENTS.add(self)

    def redirect(self, endpoints: list[str]) -> None:
        """Switches to another cluster, which has neither TLS nor users."""
        self._aim_at(endpoints, None, Login(None, None, None))
        self.generation += 1

    def _aim_at(self, texts: list[str], tls: Tls | None, login: Login) -> None:
        self._texts = texts
        self._tls = tls

        if tls is None and any("https://" in text.lower() for text in texts):
            tls = Tls(None, None, None, None)
        self._endpoints = [Endpoint(self.runtime, text.strip(), tls, login) for text in texts]
        if tls and not any(endpoint.tls for endpoint in self._endpoints):
            raise ValueError("TLS is configured, but all endpoints have http://; use https://")
        self._login = login
        self._sessions = Sessions()
        self._preferred: Endpoint | None = None
        self._last_lookup: float | None = None
        self._has_version_0_6 = False

    def __repr__(self) -> str:
        return f"Cluster({[endpoint.text for endpoint in self._endpoints]!r})"

    def settings(self) -> Settings:
        """Returns the arguments for a client with the same settings, and a session of its own."""
        return self._texts, self.timeout, self._tls, self._login

    def was_answered(self) -> bool:
        """Returns whether any member has ever answered this client."""
        return self._sessions.index > 0

    async def has_version_0_6(self) -> bool:
        """Returns whether the upgrade to 0.6 is finalized. No upgrade is undone after that.

        This asks with a read. If a write's first attempt had an unknown outcome, no later refusal
        would prove that it is safe to send an older form.
        """
        if not self._has_version_0_6:
            # An older member does not know the parameter, and a newer one may await the upgrade.
            answer = await self.call("POST", "/txn", query={"ttl": "1"}, body={})
            if answer.status not in (200, 400, 409):
                raise answer.refusal()
            self._has_version_0_6 = answer.status == 200
        return self._has_version_0_6

    async def leader(self) -> str | None:
        """Returns the configured endpoint that reports being the leader, or ``None``."""
        await self._find_leader(self.timeout)
        preferred = self._preferred
        return preferred.text if preferred is not None else None

    async def call(self, method: str, path: str, **options: Any) -> Answer:
        """Sends a request with retries. The options are those of :meth:`prepare`."""
        with self.prepare(method, path, **options) as call:
            return await self.execute(call)

    def prepare(
        self,
        method: str,
        path: str,
        *,
        query: Mapping[str, str] | None = None,
        body: object | None = None,
        headers: Mapping[str, str] | None = None,
        changes: bool = False,
        waits: float = 0.0,
        timeout: float | None = None,
        attempt_timeout: float | None = None,
    ) -> Call:
        """Returns a call. If ``changes`` is true, it is applied at most once.

        ``waits`` is the time in seconds that the member may block. It extends the timeouts.
        ``attempt_timeout`` makes a call urgent: it leaves a silent member after that many seconds,
        and does not look up the leader.
        """
        timeout = self.timeout if timeout is None else check_seconds("timeout", timeout)
        return Call(
            method=method,
            target=target(path, query),
            body=body,
            headers=dict(headers or {}),
            ticket=self._sessions.ticket() if changes else None,
            waits=waits,
            seconds=min(attempt_timeout or _ATTEMPT_SECONDS, _ATTEMPT_SECONDS),
            is_urgent=attempt_timeout is not None,
            deadline=Deadline(timeout + waits),
        )

    async def execute(self, call: Call) -> Answer:
        """Sends a call with retries. After a cancellation, the same call can be sent again."""
        try:
            return await self._answer(call)
        except AccessDenied as error:
            if call.ticket is not None and call.sent > 0:
                text = f"the change may or may not have been applied; its retry failed: {error}"
                raise OutcomeUnknown(text) from error
            raise

    async def order(self, seconds: float, is_urgent: bool = False) -> list[Endpoint]:
        """Returns the members in the order in which to try them, for a call with that much time."""
        if not is_urgent and self._is_lookup_due():
            await self._find_leader(seconds / 2)
        return list(self._ranked())

    def fail(self, endpoint: Endpoint) -> None:
        """Records that a member has failed."""
        endpoint.fail()
        if self._preferred is endpoint:
            self._preferred = None

    def _ranked(self) -> Iterator[Endpoint]:
        """Yields each member once. The others are sorted only if the leader has not answered."""
        preferred = self._preferred
        first = None if preferred is None or preferred.is_suspect() else preferred
        if first is not None:
            yield first

        def rank(endpoint: Endpoint) -> int:
            return 2 * endpoint.is_suspect() + (endpoint is not preferred)

        others = [endpoint for endpoint in self._endpoints if endpoint is not first]
        # Without a leader, the load is shared.
        random.shuffle(others)
        yield from sorted(others, key=rank)

    async def _answer(self, call: Call) -> Answer:
        pause = _PAUSE_SECONDS[0]
        while True:
            call.refusals = 0
            if not call.is_urgent and self._is_lookup_due():
                await self._find_leader(call.spare_seconds() / 2)

            for number, endpoint in enumerate(self._ranked(), start=1):
                if call.deadline.left() <= 0:
                    raise call.timeout_error()
                answer = await self._attempt(call, endpoint, is_last=number == len(self._endpoints))
                if answer is not None:
                    return answer
            # All members failed, perhaps because of an election. Back off and retry.
            await self.runtime.sleep(min(pause * random.uniform(0.5, 1.0), call.deadline.left()))
            pause = min(2 * pause, _PAUSE_SECONDS[1])

    async def _attempt(self, call: Call, endpoint: Endpoint, is_last: bool) -> Answer | None:
        """Makes one attempt. Returns ``None`` if the call should be retried."""
        sent_at = time.monotonic()
        try:
            response = await endpoint.send(call.next_request(is_last))
        except (OSError, TlsError) as error:
            call.sent -= isinstance(error, (Unsent, TlsError))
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
            raise OutcomeUnknown(
                "the change was applied once, but its response was lost, and was too large for the "
                "cluster to keep; read the data to see the result"
            )
        elif outcome == "full" and call.ticket is not None:
            # A slow write prevents the cluster from discarding the replies to later writes.
            call.ticket.rotate_client()
            if call.sent == 1:
                call.sent = 0
                call.ticket.move_to_new_client()
        elif answer.kind == "NoAgreedTime" and call.sent == 1:
            # Nothing was changed, which a timeout after further attempts could not promise.
            raise Unavailable(answer.refusal().args[0])
        elif answer.status not in RETRYABLE:
            return answer

        problem, _, _ = str(answer.refusal()).partition(_HEADER_ADVICE)
        call.problem = f"{endpoint.text}: {problem}"
        if answer.status >= 500:
            self.fail(endpoint)
        return None

    def _is_lookup_due(self) -> bool:
        """Returns whether the leader is unknown and the last lookup is old enough."""
        if self._preferred is not None:
            return False
        last_lookup = self._last_lookup
        return last_lookup is None or time.monotonic() - last_lookup > _LOOKUP_SECONDS

    async def _find_leader(self, seconds: float) -> None:
        """Finds the leader within ``seconds``. Of two leaders, the higher term wins."""
        self._last_lookup = time.monotonic()
        share = max(_REQUEST_SECONDS_MIN, seconds / len(self._endpoints))
        request = Request("GET", "/status", min(share, _STATUS_SECONDS), {})

        best, leader = -1, None
        for endpoint in sorted(self._endpoints, key=Endpoint.is_suspect):
            try:
                response = await endpoint.send(request)
                if response.status != 200:
                    continue
                status = _body(response, endpoint)
                term = int(status["term"])
                is_leader = status["role"] == "Leader"
            except OSError:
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
        self._preferred = leader


@dataclass(slots=True)
class Call:
    """The state of a call across its attempts. The end of a ``with`` block ends its ticket."""

    method: str
    target: str
    body: Any
    headers: dict[str, str]
    ticket: Ticket | None
    #: The time for which a member may hold the request.
    waits: float
    #: The timeout of one attempt, without that time.
    seconds: float
    is_urgent: bool
    deadline: Deadline
    #: True for a take that the member holds while the topic is empty.
    is_waiting_take: bool = False
    #: The attempts that may have reached a member.
    sent: int = 0
    #: The refused TLS handshakes in the current pass over the members.
    refusals: int = 0
    problem: str = "no member was contacted"

    def __enter__(self) -> Call:
        return self

    def __exit__(self, *_: object) -> None:
        self.end()

    def end(self) -> None:
        """Records that the call will not be sent again."""
        if self.ticket is not None:
            self.ticket.end()

    def spare_seconds(self) -> float:
        """Returns the remaining time, but no more than the call has beside a member's wait."""
        return min(self.deadline.left(), self.deadline.seconds - self.waits)

    def next_request(self, is_last: bool) -> Request:
        """Counts an attempt, and returns its request. ``is_last`` ends a pass over the members."""
        body = self.body
        if self.is_waiting_take and self.sent == 0:
            # No other attempt can be waiting, so the member need not log an empty result.
            body = {**body, "first_attempt": True}

        headers = dict(self.headers)
        data = None
        if body is not None:
            headers["content-type"] = "application/json"
            data = json.dumps(body).encode()
        if self.ticket is not None:
            headers[REQUEST] = self.ticket.header()

        self.sent += 1

        # A silent member must leave half of the time to the others.
        share = self.seconds if is_last else min(self.seconds, self.spare_seconds() / 2)
        seconds = max(_REQUEST_SECONDS_MIN, min(self.waits + share, self.deadline.left()))
        return Request(self.method, self.target, seconds, headers, data)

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


def target(path: str, query: Mapping[str, str] | None) -> str:
    """Returns the HTTP request target."""
    if not query:
        return path
    fields = [f"{_escaped(name)}={_escaped(str(value))}" for name, value in query.items()]
    return f"{path}?{'&'.join(fields)}"


def _escaped(text: str) -> str:
    """Percent-encodes a part of a path or a query."""
    if text.isalnum() and text.isascii():
        return text
    return quote(text, safe="", errors="surrogateescape")


def _body(response: Response, endpoint: Endpoint) -> dict[str, Any]:
    try:
        body = json.loads(response.data.decode())
    except ValueError:
        body = None
    if isinstance(body, dict):
        return body

    # A proxy returns its own errors as a page.
    if response.status in RETRYABLE:
        return {"error": f"status {response.status}"}
    if response.status == 413:
        return {"error": f"the request is too large for the proxy at {endpoint.text}"}

    if (encoding := response.headers.get("content-encoding", "identity")) != "identity":
        raise QuorateError(
            f"{endpoint.text} returned a response with Content-Encoding {encoding!r}, although "
            "the request refused compression; turn that off in the proxy"
        )
    raise QuorateError(
        f"{endpoint.text} returned status {response.status} and no JSON; is it a client address "
        "of quorate?"
    )


def _wrong_endpoints(endpoints: object) -> str:
    """Returns the text of the error for a first argument that names no members."""
    kind = type(endpoints).__name__
    if kind == "Cluster":
        return "the blocking classes need a quorate.Cluster, and those of aio an aio.Cluster"
    return (
        f"the first argument must be the members' addresses or a Cluster, not {kind}; pass the "
        "others by name, such as ttl=30"
    )
