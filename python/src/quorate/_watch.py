"""Watches on key prefixes."""

import collections
import json
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from . import _pairs
from ._client import Answer, Client, target
from ._endpoint import Endpoint
from ._runtime import Deadline, Job, Request, Response, Stream
from ._runtime.blocking import run
from .codecs import Codec
from .errors import QuorateError, Timeout, TlsError, Unavailable

#: The heartbeat interval of an idle stream.
_HEARTBEAT_SECONDS = 1.0
#: The period of silence after which the watch switches to another member.
_SILENCE_SECONDS = 5.0
#: The pause when all members failed.
_PAUSE_SECONDS = 0.2
#: The maximum number of buffered changes. A full buffer applies backpressure to the member.
_AHEAD_MAX = 1000


@dataclass(frozen=True)
class Change[V]:
    """One change of one key."""

    key: str
    #: The new value, or ``None`` if the key was removed.
    value: V | None
    #: The revision of the change. All changes of one atomic write share it.
    revision: int
    #: True if the key was removed.
    is_removal: bool


class Watch[V]:
    """A stream that delivers every change once and in order, even if members or connections fail.

    :meth:`DistDict.watch` returns after the watch has started, so all later changes are delivered.

    >>> with d.watch("jobs/") as changes:  # doctest: +SKIP
    ...     for change in changes:
    ...         print(change.key, change.value, change.revision)

    Iteration blocks indefinitely, whereas :meth:`poll` accepts a timeout. Both raise
    :class:`Compacted` if unread changes were compacted. They raise :class:`Unavailable` if no
    member responds within the dictionary's ``timeout``, and :class:`AccessDenied` if the client
    loses its access.
    """

    def __init__(self, core: WatchCore[V]) -> None:
        self._core = core

    def __iter__(self) -> Iterator[Change[V]]:
        while True:
            change = self.poll(None)
            if change is None:
                return
            yield change

    def poll(self, timeout: float | None = 0.0) -> Change[V] | None:
        """Returns the next change, or ``None`` after ``timeout`` seconds or if the watch is closed.
        """
        return run(self._core.poll(timeout))

    @property
    def revision(self) -> int:
        """The revision up to which all changes were received. Some may still be buffered.

        To resume after a restart, save the :attr:`Change.revision` of the last processed change.
        """
        return self._core.revision

    def close(self) -> None:
        """Closes the watch and wakes all waiting threads."""
        run(self._core.close())

    def __enter__(self) -> Watch[V]:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class WatchCore[V]:
    """The logic of both watch classes."""

    def __init__(
        self, client: Client, base: str, prefix: str, codec: Codec[V], since: int | None
    ) -> None:
        self._client = client
        self._codec = codec
        self._cut = len(base)
        self._reader = _Reader(client, base + prefix, since)
        self._job: Job[None] | None = None

    async def begin(self) -> WatchCore[V]:
        """Starts the watch, and waits until a member serves it."""
        reader = self._reader
        self._job = self._client.runtime.spawn(reader.run, "quorate-watch")

        # The reader has its own timeout. Allow extra time for its last attempt.
        timeout = self._client.timeout
        try:
            await reader.changed.wait(
                lambda: reader.has_begun or reader.failure is not None,
                timeout + 2 * _SILENCE_SECONDS,
            )
            if not reader.has_begun:
                raise reader.failure or Timeout(f"the watch did not begin within {timeout:g} s")
        except BaseException:
            self.stop()
            raise
        return self

    @property
    def revision(self) -> int:
        return self._reader.position.revision - 1

    async def poll(self, timeout: float | None) -> Change[V] | None:
        reader = self._reader
        pair: _Pair | None = None

        def try_take() -> bool:
            nonlocal pair
            if reader.pairs and not reader.is_stopped:
                pair = reader.pairs.popleft()
            return pair is not None or reader.is_stopped or reader.failure is not None

        is_ready = await reader.changed.wait(try_take, Deadline(timeout).seconds)
        if pair is None:
            if is_ready and reader.failure is not None and not reader.is_stopped:
                raise reader.failure
            return None

        reader.drained.notify()
        value = None if pair.value is None else self._codec.read(pair.value)
        return Change(pair.key[self._cut :], value, pair.revision, pair.value is None)

    def stop(self) -> None:
        """Ends the watch and wakes all waiting calls."""
        self._reader.stop()

    async def close(self) -> None:
        """Ends the watch, and waits until its connection is closed."""
        self.stop()
        if self._job is not None:
            await self._job.result()


@dataclass(frozen=True)
class _Pair:
    key: str
    value: bytes | None
    revision: int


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


class _Reader:
    """The job that reads the stream and switches members after a failure."""

    def __init__(self, client: Client, prefix: str, since: int | None) -> None:
        self.pairs: collections.deque[_Pair] = collections.deque()
        self.has_begun = False
        self.is_stopped = False
        #: The error that follows the buffered changes.
        self.failure: QuorateError | None = None
        #: The signal for the consumers.
        self.changed = client.runtime.signal()
        #: The signal for the reader.
        self.drained = client.runtime.signal()
        self.position = _Position(0 if since is None else since)
        self._is_fresh = since is None
        self._client = client
        self._prefix = prefix
        self._lock = threading.Lock()
        self._stream: Stream | None = None
        self._heard_at = time.monotonic()

    def stop(self) -> None:
        """Makes the job end."""
        self.is_stopped = True
        with self._lock:
            if self._stream is not None:
                self._stream.interrupt()
        self.changed.notify()
        self.drained.notify()

    async def run(self) -> None:
        try:
            await self._read()
        except QuorateError as error:
            self.failure = error
        finally:
            # After a cancellation or a bug, the consumers must not wait for ever.
            self.failure = self.failure or QuorateError("the watch has ended unexpectedly")
            self.changed.notify()

    async def _read(self) -> None:
        problem = "no member was contacted"
        # The members that have failed since the last line of a stream.
        failed: set[Endpoint] = set()
        while not self.is_stopped:
            endpoints = await self._client.order(self._client.timeout)
            refusals = 0
            for endpoint in endpoints:
                if self.is_stopped:
                    return
                heard_at = self._heard_at
                try:
                    problem = await self._read_from(endpoint)
                except TlsError as error:
                    problem, refusals = str(error), refusals + 1
                    if refusals == len(endpoints):
                        raise
                except (OSError, ValueError) as error:
                    # ValueError: a line that is cut off, or a response that was closed.
                    problem = f"{endpoint.text}: {error}"
                if not self.is_stopped:
                    self._client.fail(endpoint)

                # One member's silence may outlast the timeout, so each of the others gets a turn.
                if heard_at != self._heard_at:
                    failed.clear()
                failed.add(endpoint)
                is_late = self._client.timeout < time.monotonic() - self._heard_at
                if is_late and len(failed) == len(endpoints):
                    raise Unavailable(
                        f"no member has served the watch for {self._client.timeout:g} s; {problem}"
                    )
            await self.drained.wait(lambda: self.is_stopped, _PAUSE_SECONDS)

    async def _read_from(self, endpoint: Endpoint) -> str:
        """Reads until the stream ends, and returns the reason."""
        query = {
            "prefix": self._prefix,
            "encoding": "text",
            "heartbeat_ms": str(int(1000 * _HEARTBEAT_SECONDS)),
        }
        if not self._is_fresh:
            query["revision"] = str(self.position.revision)

        request = Request("GET", target("/watch", query), _SILENCE_SECONDS, {}, is_streamed=True)
        response = await endpoint.send(request)
        stream = response.stream
        if stream is None:
            return self._refused(response, endpoint)

        with self._lock:
            self._stream = stream
        try:
            rest = b""
            # A change's position within its revision is derived from the preceding lines.
            number = _ChangeCounter()
            while not self.is_stopped:
                part = await stream.read()
                if not part:
                    return f"{endpoint.text}: the stream ended"
                *lines, rest = (rest + part).split(b"\n")
                for line in lines:
                    await self._take(json.loads(line), number)
            return "stopped"
        finally:
            with self._lock:
                self._stream = None
            stream.close()

    def _refused(self, response: Response, endpoint: Endpoint) -> str:
        body = json.loads(response.data)
        answer = Answer(response.status, response.headers, body if isinstance(body, dict) else {})
        if response.status == 410:
            raise _pairs.compacted(answer)
        if response.status < 500 and response.status not in (408, 429):
            raise answer.refusal()
        return f"{endpoint.text}: {answer.refusal()}"

    async def _take(self, line: dict[str, Any], number: _ChangeCounter) -> None:
        kind, revision = line["type"], line.get("revision", 0)
        if kind in ("put", "delete"):
            at = number.of(revision)
            if self.position.is_new(revision, at):
                value = _pairs.raw(line, "value") if kind == "put" else None
                await self._put(_Pair(_pairs.key_of(line), value, revision))
        elif kind == "progress":
            self.position.advance_past(revision)
        elif kind == "compacted":
            raise _pairs.compacted(Answer(410, {}, line))
        elif kind == "error":
            raise ValueError(line.get("error", "the member closed the watch"))
        # Unknown types are ignored for forward compatibility.
        self._heard_at = time.monotonic()
        self._is_fresh = False
        self.has_begun = True
        self.changed.notify()

    async def _put(self, pair: _Pair) -> None:
        def can_buffer() -> bool:
            return len(self.pairs) < _AHEAD_MAX or self.is_stopped

        await self.drained.wait(can_buffer, float("inf"))
        self.pairs.append(pair)


class _ChangeCounter:
    """Counts the changes of each revision in one stream, which begins with a whole revision."""

    def __init__(self) -> None:
        self._revision = -1
        self._next = 0

    def of(self, revision: int) -> int:
        if revision != self._revision:
            self._revision, self._next = revision, 0
        self._next += 1
        return self._next - 1
