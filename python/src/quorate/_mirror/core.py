"""The job that keeps a mirror current.

It lists the keys, and then applies each later revision of a watch. If the history is gone, it lists
them again. No caller could receive its errors, so it logs them, and tries again until it is closed.
"""

import contextlib
import time
from collections.abc import Awaitable, Callable
from contextvars import ContextVar

from .. import _fork, _pairs
from .._client import Client
from .._outage import Outage, log
from .._runtime import Deadline, Job
from .._watch.reader import Confirmation, Event, Reader
from ..codecs import Codec
from ..errors import CodecError, Compacted, QuorateError
from .values import Removal, Undecodable, Update, Values

#: A function that receives the keys that have changed.
type Listener = Callable[[set[str]], Awaitable[None]]

#: The pause after an error other than an outage, such as a missing permission.
_PAUSE_SECONDS = 5.0
#: The time without a heartbeat after which a busy mirror asks for the cluster's revision.
_PROBE_SECONDS = 1.0
#: The longest time for which the reads of a forked child wait for current values.
_CATCH_UP_SECONDS = 2.0
#: The mirror whose listener is running in this thread or task.
_CALLER: ContextVar[object] = ContextVar("mirror", default=None)


class MirrorCore[V]:
    """The logic of both mirror classes, which document it."""

    def __init__(
        self, client: Client, prefix: str, codec: Codec[V], listener: Listener | None
    ) -> None:
        self.values: Values[V] = Values()
        self.prefix = prefix
        self._client = client
        self._codec = codec
        self._listener = listener
        self._name = f"the mirror of {prefix!r}"
        self._outage = Outage(client, self._name)
        self._changed = client.runtime.signal()
        self._is_closed = False
        self._is_notifying = False
        self._reader: Reader | None = None
        self._job: Job[None] | None = None
        #: The logged error that keeps the mirror from following the cluster.
        self._problem: str | None = None
        #: The cluster's revision at some time, which the values have yet to reach.
        self._target: Confirmation | None = None
        self._next_probe = Deadline(_PROBE_SECONDS)
        #: The process in which the values are current. It changes once a child has caught up.
        self.process = _fork.follow(self)

    async def begin(self) -> MirrorCore[V]:
        """Loads the keys, and starts to follow them."""
        await self._load()
        self._spawn(self.process, must_load=False)
        return self

    async def close(self) -> None:
        """Stops following the keys, and waits for a running listener."""
        _fork.current()
        self._is_closed = True
        self._changed.notify()
        if self._reader is not None:
            self._reader.stop()

        # A listener may close its own mirror, and must not wait for itself.
        if _CALLER.get() is not self:
            if self._job is not None:
                self._job.cancel()
            await self._changed.wait(lambda: not self._is_notifying, float("inf"))

    def after_fork(self) -> None:
        """Forgets the parent's job."""
        self.values.after_fork()
        self._changed = self._client.runtime.signal()
        self._is_notifying = False
        self._reader = None
        self._job = None

    def resume(self, process: _fork.Process) -> None:
        """Continues in a forked child, with a thread and a connection of its own."""
        # After a missed fork, the values may be hours old. Only a listing shows at once that they
        # are current again.
        must_load = process.has_missed_fork and not self._is_closed
        if not must_load:
            self._on_caught_up(process)
        if not self._is_closed:
            self._spawn(process, must_load)

    async def catch_up(self) -> None:
        """Waits until the values of a forked child are current, unless there is an outage."""
        process = _fork.current()
        await self._changed.wait(lambda: self.process is process, _CATCH_UP_SECONDS)
        self._on_caught_up(process)

    def _on_caught_up(self, process: _fork.Process) -> None:
        self.process = process
        self._changed.notify()

    def _spawn(self, process: _fork.Process, must_load: bool) -> None:
        runtime = self._client.runtime
        self._job = runtime.spawn(lambda: self._run(process, must_load), "quorate-mirror")

    def _is_over(self, process: _fork.Process) -> bool:
        # A greenlet survives a fork, but the child has its own job.
        return self._is_closed or not process.is_current()

    async def _run(self, process: _fork.Process, must_load: bool) -> None:
        while not self._is_over(process):
            try:
                if must_load:
                    changed = await self._load()
                    self._on_caught_up(_fork.current())
                    await self._notify(changed)
                    must_load = False
                else:
                    await self._follow(process)
            except Compacted:
                must_load = True
            except Exception as error:
                self._on_error(error)
                await self._changed.wait(lambda: self._is_closed, _PAUSE_SECONDS)

    def _on_error(self, error: Exception) -> None:
        problem = type(error).__name__
        if problem != self._problem and not self._is_closed:
            log().error("%s keeps its old values, and will try again: %s", self._name, error)
        self._problem = problem

    async def _load(self) -> set[str]:
        """Replaces the values with a listing. Returns all keys that may have changed."""
        while True:
            # A compaction may overtake the pages.
            with contextlib.suppress(Compacted):
                return await self._outage.retry(self._list, Deadline(None))

    async def _list(self) -> set[str]:
        began_at = time.time()
        values: dict[str, V | Undecodable] = {}
        cut = len(self.prefix)
        revision = 0

        listing = _pairs.Listing(self._client, self.prefix)
        while listing.has_more and not self._is_closed:
            page = await listing.next()
            revision = page.revision
            for pair in page.pairs:
                key = pair.key[cut:]
                values[key] = self._decode(key, pair.value)
        if self._is_closed:
            return set()

        self._target = None
        former = self.values.replace(values, revision)
        self.values.confirmed_at = began_at
        return former.union(values)

    async def _follow(self, process: _fork.Process) -> None:
        """Applies the revisions of one watch, until it fails or the mirror is closed."""
        revision = self.values.revision
        reader = Reader(self._client, self.prefix, revision + 1, self._outage, Deadline(None))
        reader.is_batched = True
        reader.reached = revision
        self._reader = reader
        job = self._client.runtime.spawn(reader.run, "quorate-watch")

        try:
            heartbeat = None
            while not self._is_over(process):
                heartbeat = await self._step(reader, heartbeat)
        finally:
            if process.is_current():
                reader.stop()
                job.cancel()

    async def _step(self, reader: Reader, handled: Confirmation | None) -> Confirmation | None:
        """Handles the next revision or heartbeat. Returns the last handled heartbeat."""

        def has_work() -> bool:
            has_heartbeat = reader.confirmation is not handled
            return has_heartbeat or reader.has_whole_revision() or reader.has_ended()

        await reader.changed.wait(has_work, float("inf"))

        # These are read before the buffer, so that it has all changes that precede them.
        heartbeat = reader.confirmation
        failure = reader.failure
        if reader.is_stopped:
            return handled

        if reader.has_whole_revision():
            events = reader.take_revision()
            reader.drained.notify()
            await self._apply(events)
            await self._maybe_probe()
            return handled

        if heartbeat is not None and heartbeat is not handled:
            self.values.revision = max(self.values.revision, heartbeat.revision)
            self._confirm(heartbeat.time)
        if failure is not None:
            raise failure
        return heartbeat

    async def _apply(self, events: list[Event]) -> None:
        changes: dict[str, V | Undecodable | Removal] = {}
        for event in events:
            key = event.key[len(self.prefix) :]
            value = event.value
            changes[key] = Removal.REMOVAL if value is None else self._decode(key, value)

        self.values.apply(Update(changes, events[0].revision))
        if self._target is not None and self._target.revision <= self.values.revision:
            self._confirm(self._target.time)
        await self._notify(set(changes))

    def _confirm(self, at: float) -> None:
        self.values.confirmed_at = max(self.values.confirmed_at, at)
        self._problem = None
        self._target = None
        self._next_probe = Deadline(_PROBE_SECONDS)

    async def _maybe_probe(self) -> None:
        """Reads the cluster's revision, because a stream that is never idle has no heartbeats."""
        if self._target is not None or self._next_probe.left() > 0 or self._is_closed:
            return

        sent_at = time.time()
        query = {"prefix": self.prefix, "limit": "1", "keys_only": "true"}
        # The watch deals with failures, so a failed probe only leaves the values unconfirmed.
        with contextlib.suppress(QuorateError):
            answer = await self._client.call("GET", "/kv", query=query, timeout=_PROBE_SECONDS)
            if answer.status == 200:
                self._target = Confirmation(answer.body["revision"], sent_at)
        self._next_probe = Deadline(_PROBE_SECONDS)

    def _decode(self, key: str, data: bytes) -> V | Undecodable:
        try:
            return self._codec.read(data, key)
        except CodecError as error:
            problem = str(error)
        except Exception as error:
            problem = f"cannot decode the value of {key!r}: {error!r}"

        log().warning("%s raises CodecError for one key: %s", self._name, problem)
        return Undecodable(problem, data)

    async def _notify(self, keys: set[str]) -> None:
        if self._listener is None or not keys:
            return

        # The flag comes before the check, so that no call begins after `close` has returned.
        self._is_notifying = True
        try:
            with _CALLER.set(self):
                if not self._is_closed:
                    await self._listener(keys)
        except Exception, SystemExit:
            log().exception("on_change of %s has failed", self._name)
        finally:
            self._is_notifying = False
            self._changed.notify()


def check_on_change(on_change: object) -> None:
    """Refuses an argument that would fail only at the first change."""
    if on_change is not None and not callable(on_change):
        raise TypeError(
            f"'on_change' must be a function, not {type(on_change).__name__}; to mirror only some "
            "keys, create a DistDict with their prefix"
        )
