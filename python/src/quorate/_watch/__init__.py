"""Watches on key prefixes."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Literal, cast

from .. import _arguments
from .._client import Client
from .._local import Local
from .._outage import Outage
from .._runtime import Deadline, Job
from .._runtime.blocking import run
from ..codecs import Codec
from .reader import Event, Reader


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


if TYPE_CHECKING:
    # pyright cannot narrow a union by `if change.is_removal`, so it would refuse every correct use
    # of a value. Only mypy, for which this name is always true, learns that a removal has none.
    MYPY = False
    if MYPY:
        type _NoValue = None
    else:
        type _NoValue = Any

    @dataclass(frozen=True)
    class _Put[V](Change[V]):
        value: V
        is_removal: Literal[False]

    @dataclass(frozen=True)
    class _Removal[V](Change[V]):
        value: _NoValue
        is_removal: Literal[True]

    #: A :class:`Change` whose ``is_removal`` tells a type checker whether it has a value.
    type AnyChange[V] = _Put[V] | _Removal[V]
else:
    AnyChange = Change


class Watch[V](Local):
    """A stream that delivers every change once and in order, even if members or connections fail.

    :meth:`DistDict.watch` returns after the watch has started, so all later changes are delivered.

    >>> with d.watch("jobs/") as changes:  # doctest: +SKIP
    ...     for change in changes:
    ...         print(change.key, change.value, change.revision)

    Iteration blocks indefinitely, whereas :meth:`poll` accepts a timeout. A watch survives an
    outage of any length. It raises :class:`Compacted` if unread changes were compacted, and
    :class:`AccessDenied` if the client loses its access.

    A watch belongs to the process that began it. In a forked child, a read raises
    :class:`RuntimeError`, and ``close`` does nothing.
    """

    def __init__(self, core: WatchCore[V]) -> None:
        self._core = core

    def __iter__(self) -> Iterator[AnyChange[V]]:
        while True:
            change = self.poll(None)
            if change is None:
                return
            yield change

    def poll(self, timeout: float | None = 0.0) -> AnyChange[V] | None:
        """Returns the next change, or ``None`` after ``timeout`` seconds or if the watch is closed.
        """
        return run(self._core.poll(timeout))

    def batches(self, timeout: float | None = None) -> Iterator[Sequence[AnyChange[V]]]:
        """Yields a list with all changes of one revision at a time.

        To resume after a restart, save the :attr:`Change.revision` of each processed batch, and
        watch with ``since=revision + 1``. The iteration ends if the watch is closed, or if no batch
        arrives for ``timeout`` seconds.

        After a :class:`CodecError`, the revision stays in the watch, where :meth:`poll` reads it.
        """
        while batch := run(self._core.poll_batch(timeout)):
            yield batch

    @property
    def revision(self) -> int:
        """The revision up to which all changes were received.

        Some may still be buffered, so a watch that resumed here could lose them. To resume, use
        :meth:`batches`.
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
    """The logic of both watch classes. ``timeout`` limits how long its start waits in an outage."""

    def __init__(
        self,
        client: Client,
        base: str,
        prefix: str,
        codec: Codec[V],
        since: int | None,
        *,
        timeout: float | None = None,
    ) -> None:
        _arguments.text("prefix", prefix)
        if since is not None:
            since = _arguments.integer("since", since, 0)

        self._client = client
        self._codec = codec
        self._cut = len(base)
        outage = Outage(client, f"the watch of {base + prefix!r}")
        self._reader = Reader(client, base + prefix, since, outage, Deadline(timeout))
        self._job: Job[None] | None = None

    async def begin(self) -> WatchCore[V]:
        """Starts the watch, and waits until a member serves it or it is stopped."""
        reader = self._reader
        self._job = self._client.runtime.spawn(reader.run, "quorate-watch")

        try:
            await reader.changed.wait(lambda: reader.has_begun or reader.has_ended(), float("inf"))
            if not reader.has_begun:
                self._raise_failure()
        except BaseException:
            self.stop()
            raise
        return self

    @property
    def revision(self) -> int:
        return self._reader.position.revision - 1

    async def poll(self, timeout: float | None) -> AnyChange[V] | None:
        reader = self._own_reader()
        event: Event | None = None

        def try_take() -> bool:
            nonlocal event
            # The end is read first, because the last changes may arrive just before it.
            has_ended = reader.has_ended()
            if reader.events and not reader.is_stopped:
                event = reader.events.popleft()
            return event is not None or has_ended

        is_ready = await reader.changed.wait(try_take, Deadline(timeout).seconds)
        if event is None:
            if is_ready:
                self._raise_failure()
            return None

        reader.drained.notify()
        return self._decode(event)

    async def poll_batch(self, timeout: float | None) -> list[AnyChange[V]]:
        """Returns the next revision's changes, or none after ``timeout`` or if it is stopped."""
        reader = self._own_reader()
        batch: list[AnyChange[V]] = []

        def try_take() -> bool:
            nonlocal batch
            has_ended = reader.has_ended()
            if reader.has_whole_revision() and not reader.is_stopped:
                batch = self._take_batch()
            return bool(batch) or has_ended

        # A full buffer may be waiting in the middle of a revision.
        reader.is_batched = True
        reader.drained.notify()

        is_ready = await reader.changed.wait(try_take, Deadline(timeout).seconds)
        if is_ready and not batch:
            self._raise_failure()

        reader.drained.notify()
        return batch

    def stop(self) -> None:
        """Ends the watch and wakes all waiting calls."""
        self._reader.stop()

    async def close(self) -> None:
        """Ends the watch, and waits until its connection is closed."""
        self.stop()
        if self._job is not None and self._reader.process.is_current():
            await self._job.result()

    def _own_reader(self) -> Reader:
        if not self._reader.process.is_current():
            raise RuntimeError(
                "this watch belongs to the parent process, so it would deliver no change here; "
                "begin the watch after the fork"
            )
        return self._reader

    def _take_batch(self) -> list[AnyChange[V]]:
        events = self._reader.take_revision()
        try:
            return [self._decode(event) for event in events]
        except BaseException:
            # One bad value must not lose the other changes of its revision.
            self._reader.events.extendleft(reversed(events))
            raise

    def _decode(self, event: Event) -> AnyChange[V]:
        key = event.key[self._cut :]
        value = None if event.value is None else self._codec.read(event.value, key)
        change = Change(key, value, event.revision, event.value is None)
        return cast("AnyChange[V]", change)

    def _raise_failure(self) -> None:
        reader = self._reader
        if reader.failure is not None and not reader.is_stopped:
            raise reader.failure
