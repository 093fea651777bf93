"""Calls of the blocking classes from an event loop.

Each call runs in its own thread, which ends with the call. A waiting call therefore delays no
other call, and an idle client has no threads.

Invariants:

- A result is either returned to its task or undone, never both.
- A cancelled task does not wait for its thread. The object's later waiting calls and ``close`` do.
"""

from __future__ import annotations

import asyncio
import atexit
import collections
import contextlib
import logging
import os
import threading
from concurrent.futures import Future
from typing import Any, Callable, Generic, Optional, Set, Tuple, TypeVar

from .. import _cancel

T = TypeVar("T")
Self = TypeVar("Self", bound="Client")

#: The maximum number of concurrent short calls for each cluster. Further calls wait their turn.
_SHORT_CALLS_MAX = 32


class _Dispatcher:
    """A thread that starts and interrupts calls one at a time. It ends when it has no work.

    Both actions wait for the scheduler, so a burst of them would stall the event loop.
    """

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        self._lock = threading.Lock()
        self._actions: collections.deque[Callable[[], None]] = collections.deque()

    def submit(self, action: Callable[[], None]) -> None:
        with self._lock:
            if not self._actions:
                threading.Thread(target=self._run, name="quorate-dispatcher", daemon=True).start()
            self._actions.append(action)

    def _run(self) -> None:
        with self._lock:
            action = self._actions[0]
        while True:
            action()
            with self._lock:
                self._actions.popleft()
                if not self._actions:
                    return
                action = self._actions[0]


class Call(Generic[T]):
    """One blocking call, which begins after the calls in ``earlier`` have ended."""

    def __init__(
        self,
        client: Client,
        work: Callable[[], T],
        undo: Optional[Callable[[T], object]] = None,
        earlier: Tuple[Call[Any], ...] = (),
    ) -> None:
        self.client, self._work, self._undo, self._earlier = client, work, undo, earlier
        self.cancellation = _cancel.Cancellation()
        self.future: Future[T] = Future()
        self.future.set_running_or_notify_cancel()
        self.decided, self.ended = threading.Event(), threading.Event()
        self._is_returned = False
        _RUNNING.add(self)
        try:
            _DISPATCHER.submit(self._start)
        except RuntimeError as error:
            self._fail(error)

    def cancel(self) -> None:
        """Interrupts the call's waits. The event loop does not wait for the interruption."""
        self.cancellation.is_set = True
        if self.cancellation.interrupt is not None:
            _DISPATCHER.submit(self.cancellation.set)

    async def result(self) -> T:
        """Returns the result. If the task is cancelled first, the thread undoes the call."""
        try:
            result = await asyncio.wrap_future(self.future)
            self._is_returned = True
            return result
        except asyncio.CancelledError:
            self.cancel()
            raise
        finally:
            self.decided.set()

    def _start(self) -> None:
        try:
            threading.Thread(target=self._run, name="quorate-call", daemon=True).start()
        except RuntimeError as error:
            self._fail(error)

    def _fail(self, error: RuntimeError) -> None:
        self.future.set_exception(error)
        self._end()

    def _end(self) -> None:
        _RUNNING.discard(self)
        self.ended.set()

    def _run(self) -> None:
        _cancel.current.cancellation = self.cancellation
        try:
            for call in self._earlier:
                call.ended.wait()
            self._earlier = ()
            result = self._work()
            self.future.set_result(result)
            if self._undo is not None and self.decided.wait() and not self._is_returned:
                self._undo(result)
        except BaseException as error:
            if self.future.done():
                logging.getLogger("quorate").error("cannot undo a cancelled call", exc_info=True)
            else:
                self.future.set_exception(error)
        finally:
            self._end()


class Client:
    """The common part of all asynchronous classes. ``async with`` closes the object."""

    #: The cluster of this object. A cluster refers to itself.
    _cluster: Client
    _slots: Optional[Tuple[asyncio.AbstractEventLoop, asyncio.Semaphore]] = None

    async def __aenter__(self: Self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Interrupts the waiting calls, waits for all threads, and releases the resources."""
        calls = tuple(it for it in _RUNNING.copy() if self in (it.client, it.client._cluster))
        for call in calls:
            call.cancel()
        await Call(self, self._close, earlier=calls).result()

    def _close(self) -> None:
        """Releases the resources. It runs in a thread."""

    async def _run(self, work: Callable[[], T]) -> T:
        """Runs a short call. If it is cancelled before its turn, it does not run."""
        loop, cluster = asyncio.get_running_loop(), self._cluster
        if cluster._slots is None or cluster._slots[0] is not loop:
            cluster._slots = loop, asyncio.Semaphore(_SHORT_CALLS_MAX)
        slots = cluster._slots[1]

        def release(_: object) -> None:
            # The loop may have been closed after a cancellation.
            with contextlib.suppress(RuntimeError):
                loop.call_soon_threadsafe(slots.release)

        await slots.acquire()
        call = Call(self, work)
        call.future.add_done_callback(release)
        return await call.result()

    def _start(
        self, work: Callable[[], T], undo: Optional[Callable[[T], object]] = None
    ) -> Call[T]:
        """Starts a call that may wait, or that must run even if it is cancelled.

        These calls have no bound, because a queued call might be the one that ends the others.
        """
        cancelled = (it for it in _RUNNING.copy() if it.client is self and it.cancellation.is_set)
        return Call(self, work, undo, tuple(cancelled))

    async def _wait(self, work: Callable[[], T], undo: Optional[Callable[[T], object]] = None) -> T:
        return await self._start(work, undo).result()


_RUNNING: Set[Call[Any]] = set()
_DISPATCHER = _Dispatcher()


@atexit.register
def _finish_calls() -> None:
    """Undoes the remaining calls, in case the program exits without ``close``."""
    calls = _RUNNING.copy()
    for call in calls:
        call.cancellation.set()
        call.decided.set()
    for call in calls:
        call.ended.wait()


if hasattr(os, "register_at_fork"):
    # A child process must not shut down its parent's connections.
    os.register_at_fork(after_in_child=_RUNNING.clear)
    os.register_at_fork(after_in_child=_DISPATCHER.reset)
