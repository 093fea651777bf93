"""The job that reads a watch's stream, and switches members after a failure.

A member sends all changes of a revision in a row. A revision is *open* until a line of a later
revision, a ``batch`` line, a heartbeat or the stream's last line follows. The end of a connection
proves nothing. The next stream repeats the open revision from its start.

Invariant: every change before the reader's position was buffered once, and no later change was.
"""

import collections
import json
import threading
import time
from typing import Any, NamedTuple

from .. import _fork, _pairs
from .._client import Answer, Client, target
from .._endpoint import Endpoint
from .._outage import Outage
from .._runtime import Deadline, Request, Response, Stream
from ..errors import Compacted, QuorateError, TlsError, Unavailable

#: The period of silence after which the watch switches to another member.
_SILENCE_SECONDS = 5.0
#: The pause when all members failed.
_PAUSE_SECONDS = 0.2
#: The maximum number of buffered changes. A full buffer applies backpressure to the member.
_AHEAD_MAX = 1000
#: The milliseconds after which an idle member sends a heartbeat.
_HEARTBEAT_MS = 1000
#: The request for ``batch`` lines.
_HEADERS = {"quorate-batches": "true"}


class Event(NamedTuple):
    """A change before its value is decoded."""

    key: str
    #: The new value, or ``None`` if the key was removed.
    value: bytes | None
    revision: int


class Confirmation(NamedTuple):
    """The leader's word that the watched keys had no change after ``revision`` at a Unix time."""

    revision: int
    time: float


class _Position:
    """A stream position: a revision and the number of its changes received so far."""

    def __init__(self, revision: int) -> None:
        self.revision = revision
        self.seen = 0

    def is_new(self, revision: int, number: int) -> bool:
        """Records change ``number`` of a revision. Returns whether it is new."""
        if revision < self.revision or (revision == self.revision and number < self.seen):
            return False
        self.revision, self.seen = revision, number + 1
        return True

    def advance_past(self, revision: int) -> None:
        """Records that all changes up to ``revision`` were received."""
        if self.revision <= revision:
            self.revision, self.seen = revision + 1, 0


class _Lines:
    """The counts of one stream, which begins with a whole revision."""

    def __init__(self) -> None:
        #: The revision of the latest change.
        self.revision = -1
        #: The number of that revision's changes.
        self.changes = 0
        self.is_first = True

    def count_change(self, revision: int) -> int:
        """Returns the position of a change within its revision."""
        if revision != self.revision:
            self.revision = revision
            self.changes = 0

        self.changes += 1
        return self.changes - 1


class Reader:
    """A buffer of changes, and the work that fills it."""

    def __init__(
        self, client: Client, prefix: str, since: int | None, outage: Outage, start: Deadline
    ) -> None:
        self.events: collections.deque[Event] = collections.deque()
        self.has_begun = False
        self.is_stopped = False
        #: True if a consumer takes whole revisions.
        self.is_batched = False
        #: The error that follows the buffered changes.
        self.failure: QuorateError | None = None
        #: The latest heartbeat. All changes up to its revision have entered the buffer.
        self.confirmation: Confirmation | None = None
        #: The highest revision that the cluster is known to have reached.
        self.reached = 0
        #: The signal for the consumers.
        self.changed = client.runtime.signal()
        #: The signal for the reader.
        self.drained = client.runtime.signal()
        self.position = _Position(0 if since is None else since)
        self._is_fresh = since is None
        self._client = client
        self._prefix = prefix
        self._outage = outage
        self._start = start
        self._lock = threading.Lock()
        self._stream: Stream | None = None
        self._heard_at = time.monotonic()
        self.process = _fork.follow(self)

    def has_ended(self) -> bool:
        """Returns whether no more changes will enter the buffer."""
        return self.is_stopped or self.failure is not None

    def has_whole_revision(self) -> bool:
        """Returns whether the buffer has the last change of its oldest revision."""
        return bool(self.events) and self.events[0].revision < self.position.revision

    def take_revision(self) -> list[Event]:
        """Removes the oldest revision, which must be whole."""
        revision = self.events[0].revision
        events = []
        while self.events and self.events[0].revision == revision:
            events.append(self.events.popleft())
        return events

    def stop(self) -> None:
        """Makes the job end."""
        # In a child, the interruption would shut down the parent's connection too.
        if not self.process.is_current():
            return

        self.is_stopped = True
        with self._lock:
            if self._stream is not None:
                self._stream.interrupt()
        self.changed.notify()
        self.drained.notify()

    def after_fork(self) -> None:
        """Ends the job in the child, where it lives on if it is a greenlet."""
        self.is_stopped = True
        self._lock = threading.Lock()
        self.changed = self._client.runtime.signal()
        self.drained = self._client.runtime.signal()
        self._stream = None

    async def run(self) -> None:
        """Reads until it is stopped, or meets an error that no retry can fix."""
        try:
            await self._read()
        except QuorateError as error:
            self.failure = error
        finally:
            # After a cancellation or a bug, the consumers must not wait for ever.
            self.failure = self.failure or QuorateError("the watch has ended unexpectedly")
            self.changed.notify()

    async def _read(self) -> None:
        # The members that have failed since the last line of a stream.
        failed: set[Endpoint] = set()
        while not self.is_stopped:
            endpoints = await self._client.order(self._client.timeout)
            refusals = 0
            for endpoint in endpoints:
                heard_at = self._heard_at
                try:
                    problem = await self._read_from(endpoint)
                except TlsError as error:
                    problem, refusals = str(error), refusals + 1
                    if refusals == len(endpoints):
                        raise
                except (OSError, ValueError) as error:
                    if isinstance(error, QuorateError):
                        raise
                    # ValueError: a line that is cut off, or a response that was closed.
                    problem = f"{endpoint.text}: {error}"

                if self.is_stopped:
                    return
                self._client.fail(endpoint)

                # One member's silence may outlast the timeout, so each of the others gets a turn.
                if heard_at != self._heard_at:
                    failed.clear()
                failed.add(endpoint)
                is_late = self._client.timeout < time.monotonic() - self._heard_at
                if is_late and len(failed) == len(endpoints):
                    self._on_outage(problem)

            await self.drained.wait(lambda: self.is_stopped, _PAUSE_SECONDS)

    def _on_outage(self, problem: str) -> None:
        """Logs an outage, or raises it if the start of the watch cannot wait any longer."""
        text = f"no member has served the watch for {self._client.timeout:g} s; {problem}"
        can_wait = self._outage.can_wait() and self._start.left() > 0
        if not self.has_begun and not can_wait:
            raise Unavailable(text)
        self._outage.on_failure(text)

    async def _read_from(self, endpoint: Endpoint) -> str:
        """Reads until the member fails, and returns the reason."""
        if self.reached and not self.is_stopped:
            await self._check_history(endpoint)

        if not self.is_stopped:
            await self._read_stream(await self._open(endpoint))
        return f"{endpoint.text}: the stream ended"

    async def _check_history(self, endpoint: Endpoint) -> None:
        """Fails if the cluster's revision went back. A member would silently wait for ours."""
        query = {"prefix": self._prefix, "limit": "1", "keys_only": "true"}
        response = await endpoint.send(Request("GET", target("/kv", query), _SILENCE_SECONDS, {}))
        if response.status != 200:
            raise _refusal(response)

        revision = json.loads(response.data)["revision"]
        if revision < self.reached:
            raise Compacted(
                f"the cluster's revision went back from {self.reached} to {revision}, so its data "
                "was replaced; read the keys again, and watch from their revision"
            )

    async def _open(self, endpoint: Endpoint) -> Stream:
        query = {"prefix": self._prefix, "encoding": "text", "heartbeat_ms": str(_HEARTBEAT_MS)}
        if not self._is_fresh:
            query["revision"] = str(self.position.revision)

        path = target("/watch", query)
        request = Request("GET", path, _SILENCE_SECONDS, _HEADERS, is_streamed=True)
        response = await endpoint.send(request)
        if response.stream is None:
            raise _refusal(response)
        return response.stream

    async def _read_stream(self, stream: Stream) -> None:
        """Reads until the stream ends."""
        with self._lock:
            self._stream = stream

        try:
            rest = b""
            lines = _Lines()
            while not self.is_stopped:
                part = await stream.read()
                if not part:
                    return

                *texts, rest = (rest + part).split(b"\n")
                for text in texts:
                    await self._on_line(json.loads(text), lines)
                self.changed.notify()
        finally:
            with self._lock:
                self._stream = None
            stream.close()
            self.changed.notify()

    async def _on_line(self, line: dict[str, Any], lines: _Lines) -> None:
        # Unknown types are ignored for forward compatibility.
        match line["type"]:
            case "put" | "delete":
                await self._on_change(line, lines)
            case "batch":
                self.position.advance_past(lines.revision)
            case "progress":
                self._on_progress(line["revision"], lines)
            case "compacted":
                self.position.advance_past(lines.revision)
                raise _pairs.compacted(Answer(410, {}, line))
            case "error":
                self.position.advance_past(lines.revision)
                raise OSError(line.get("error", "the member closed the watch"))

        lines.is_first = False
        self._heard_at = time.monotonic()
        self._is_fresh = False
        self.has_begun = True

    def _on_progress(self, revision: int, lines: _Lines) -> None:
        # A member may merely repeat the start of the request, which can lie in the future.
        if self.position.revision <= revision:
            self.reached = revision
        self.position.advance_past(revision)

        # The first line precedes the changes that the watch has missed, so it confirms nothing.
        if lines.is_first:
            self._outage.on_success()
        else:
            self.confirmation = Confirmation(revision, time.time())

    async def _on_change(self, line: dict[str, Any], lines: _Lines) -> None:
        revision = line["revision"]
        number = lines.count_change(revision)
        if not self.position.is_new(revision, number):
            return
        self.reached = revision

        if not self._can_buffer():
            self.changed.notify()
            await self.drained.wait(self._can_buffer, float("inf"))

        value = _pairs.raw(line, "value") if line["type"] == "put" else None
        self.events.append(Event(_pairs.key_of(line), value, revision))

    def _can_buffer(self) -> bool:
        # A consumer of whole revisions cannot drain a buffer that has only the open one.
        is_all_open = len(self.events) < self.position.seen
        return len(self.events) < _AHEAD_MAX or (self.is_batched and is_all_open) or self.is_stopped


def _refusal(response: Response) -> Exception:
    """Returns the error for a response. It is an :class:`OSError` if a retry may succeed."""
    body = json.loads(response.data)
    answer = Answer(response.status, response.headers, body if isinstance(body, dict) else {})
    if response.status == 410:
        return _pairs.compacted(answer)
    if response.status < 500 and response.status not in (408, 429):
        return answer.refusal()
    return OSError(str(answer.refusal()))
