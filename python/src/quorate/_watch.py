"""Watches on key prefixes."""

from __future__ import annotations

import contextlib
import json
import math
import queue
import threading
import time
from dataclasses import dataclass
from typing import Any, Dict, Generic, Iterator, Optional, TypeVar, Union

import urllib3

from . import _cancel, _pairs
from ._cluster import Answer, Cluster, Deadline, target
from ._endpoint import Endpoint
from .codecs import Codec
from .errors import QuorateError, Timeout, TlsError, Unavailable

V = TypeVar("V")

#: The heartbeat interval of an idle stream.
_HEARTBEAT_SECONDS = 1.0
#: The period of silence after which the watch switches to another member.
_SILENCE_SECONDS = 5.0
#: The pause when all members failed.
_PAUSE_SECONDS = 0.2
#: The maximum number of buffered changes. A full buffer applies backpressure to the member.
_AHEAD_MAX = 1000


@dataclass(frozen=True)
class Change(Generic[V]):
    """One change of one key."""

    key: str
    #: The new value, or ``None`` if the key was removed.
    value: Optional[V]
    #: The revision of the change. All changes of one atomic write share it.
    revision: int
    #: True if the key was removed.
    is_removal: bool


class Watch(Generic[V]):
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

    def __init__(
        self, cluster: Cluster, base: str, prefix: str, codec: Codec[V], since: Optional[int]
    ) -> None:
        self._codec = codec
        self._cut = len(base)
        self._items: queue.Queue[Union[_Pair, QuorateError]] = queue.Queue(_AHEAD_MAX)
        self._end: Optional[QuorateError] = None
        self._is_closed = False
        self._reader = _Reader(cluster, base + prefix, since, self._items)
        self._reader.start()
        # The reader has its own timeout. Allow extra time for its last attempt.
        if not self._reader.begun.wait(cluster.timeout + 2 * _SILENCE_SECONDS):
            self.close()
            raise Timeout(f"the watch did not begin within {cluster.timeout:g} s")
        if self._reader.failure is not None:
            failure = self._reader.failure
            self.close()
            raise failure

    def __iter__(self) -> Iterator[Change[V]]:
        while True:
            change = self.poll(None)
            if change is None:
                return
            yield change

    def poll(self, timeout: Optional[float] = 0.0) -> Optional[Change[V]]:
        """Returns the next change, or ``None`` after ``timeout`` seconds or if the watch is closed.
        """
        deadline = Deadline(math.inf if timeout is None else timeout)
        while (change := self._next()) is None and self._wait(deadline):
            pass
        return change

    def _next(self) -> Optional[Change[V]]:
        """Removes and returns a buffered change, without waiting."""
        if self._end is not None:
            raise self._end
        if self._is_closed:
            return None
        try:
            item = self._items.get_nowait()
        except queue.Empty:
            return None
        if isinstance(item, QuorateError):
            self._end = item
            self._wake()
            raise item
        value = None if item.value is None else self._codec.read(item.value)
        return Change(item.key[self._cut :], value, item.revision, item.value is None)

    def _wait(self, deadline: Deadline) -> bool:
        """Waits until :meth:`_next` has a result. It removes nothing, so it is safe to cancel."""
        with _cancel.waiting(self._items.not_empty) as wait:
            while not (self._items.queue or self._end or self._is_closed) and deadline.left() > 0:
                wait(deadline.left())
            # The queue wakes only one thread, whose call may be cancelled before it takes the item.
            if self._items.queue:
                self._items.not_empty.notify_all()
            return not self._is_closed and bool(self._items.queue or self._end)

    @property
    def revision(self) -> int:
        """The revision up to which all changes were received. Some may still be buffered.

        To resume after a restart, save the :attr:`Change.revision` of the last processed change.
        """
        return self._reader.position.revision - 1

    def close(self) -> None:
        """Closes the watch and wakes all waiting threads."""
        self._is_closed = True
        self._reader.stop()
        self._wake()

    def _wake(self) -> None:
        with self._items.not_empty:
            self._items.not_empty.notify_all()

    def __enter__(self) -> Watch[V]:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


@dataclass(frozen=True)
class _Pair:
    key: str
    value: Optional[bytes]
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


class _Reader(threading.Thread):
    """A thread that reads the stream and switches members after a failure."""

    def __init__(
        self,
        cluster: Cluster,
        prefix: str,
        since: Optional[int],
        items: queue.Queue[Union[_Pair, QuorateError]],
    ) -> None:
        super().__init__(name="quorate-watch", daemon=True)
        self.begun = threading.Event()
        self.failure: Optional[QuorateError] = None
        self.position = _Position(0 if since is None else since)
        self._is_fresh = since is None
        self._cluster = cluster
        self._prefix = prefix
        self._items = items
        self._stopped = threading.Event()
        self._lock = threading.Lock()
        self._response: Optional[urllib3.BaseHTTPResponse] = None
        self._heard_at = time.monotonic()

    def stop(self) -> None:
        """Stops the thread and waits for it to exit."""
        self._stopped.set()
        with self._lock:
            if self._response is not None:
                # Interrupt a read in progress.
                self._response.shutdown()
        while self.is_alive() and threading.current_thread() is not self:
            # The thread may be blocked on a full buffer, so discard an item.
            with contextlib.suppress(queue.Empty):
                self._items.get_nowait()
            self.join(0.01)

    def run(self) -> None:
        try:
            self._read()
        except QuorateError as error:
            self._fail(error)

    def _fail(self, error: QuorateError) -> None:
        self.failure = error
        self.begun.set()
        if not self._stopped.is_set():
            self._items.put(error)

    def _read(self) -> None:
        problem = "no member was contacted"
        while not self._stopped.is_set():
            endpoints, refusals = self._cluster.order(), 0
            for endpoint in endpoints:
                if self._stopped.is_set():
                    return
                try:
                    problem = self._read_from(endpoint)
                except TlsError as error:
                    problem, refusals = str(error), refusals + 1
                    if refusals == len(endpoints):
                        raise
                except (urllib3.exceptions.HTTPError, OSError, ValueError) as error:
                    # ValueError: a line that is cut off, or a response that was closed.
                    problem = f"{endpoint.text}: {error}"
                if not self._stopped.is_set():
                    self._cluster.fail(endpoint)
                if self._cluster.timeout < time.monotonic() - self._heard_at:
                    raise Unavailable(
                        f"no member has served the watch for {self._cluster.timeout:g} s; {problem}"
                    )
            self._stopped.wait(_PAUSE_SECONDS)

    def _read_from(self, endpoint: Endpoint) -> str:
        """Reads until the stream ends, and returns the reason."""
        query = {
            "prefix": self._prefix,
            "encoding": "text",
            "heartbeat_ms": str(int(1000 * _HEARTBEAT_SECONDS)),
        }
        if not self._is_fresh:
            query["revision"] = str(self.position.revision)
        response = endpoint.send(
            "GET", target("/watch", query), seconds=_SILENCE_SECONDS, streams=True
        )
        with self._lock:
            self._response = response
        try:
            if response.status != 200:
                return self._refused(response, endpoint)
            rest = b""
            # A change's position within its revision is derived from the preceding lines.
            number = _ChangeCounter()
            while not self._stopped.is_set():
                part = response.read1()
                if not part:
                    return f"{endpoint.text}: the stream ended"
                *lines, rest = (rest + part).split(b"\n")
                for line in lines:
                    self._take(json.loads(line), number)
            return "stopped"
        finally:
            with self._lock:
                self._response = None
            response.close()

    def _refused(self, response: urllib3.BaseHTTPResponse, endpoint: Endpoint) -> str:
        body = json.loads(response.read())
        answer = Answer(response.status, response.headers, body if isinstance(body, dict) else {})
        if response.status == 410:
            raise _pairs.compacted(answer)
        if response.status < 500 and response.status not in (408, 429):
            raise answer.refusal()
        return f"{endpoint.text}: {answer.refusal()}"

    def _take(self, line: Dict[str, Any], number: _ChangeCounter) -> None:
        kind, revision = line["type"], line.get("revision", 0)
        if kind in ("put", "delete"):
            at = number.of(revision)
            if self.position.is_new(revision, at):
                value = _pairs.raw(line, "value") if kind == "put" else None
                self._put(_Pair(_pairs.key_of(line), value, revision))
        elif kind == "progress":
            self.position.advance_past(revision)
        elif kind == "compacted":
            raise _pairs.compacted(Answer(410, {}, line))
        elif kind == "error":
            raise ValueError(line.get("error", "the member closed the watch"))
        # Unknown types are ignored for forward compatibility.
        self._heard_at = time.monotonic()
        self._is_fresh = False
        self.begun.set()

    def _put(self, pair: _Pair) -> None:
        while not self._stopped.is_set():
            try:
                self._items.put(pair, timeout=1.0)
                return
            except queue.Full:
                # Time spent waiting for the consumer must not cause a member timeout.
                self._heard_at = time.monotonic()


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
