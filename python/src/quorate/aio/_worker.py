"""The worker for asyncio, whose jobs are tasks, and which can be cancelled.

A cancellation interrupts the worker, and ends its lanes. Each pending request and each later step
then runs as a cleanup, so that no job is left in the cluster without a report. The end of
``asyncio.run`` cancels all tasks in any order, so each of them must be able to begin that.
"""

import asyncio
import contextlib
import functools
import inspect
import math

from .._queue.handlers import Attempt, Handler, Owner, check_callable, reject_generator
from .._queue.options import Options
from .._queue.topic import Nack, Topic
from .._queue.worker import RELEASE, Worker
from .._runtime import Work

#: The time in which a task that has timed out may clean up.
_CLEANUP_SECONDS = 5.0


class Tasks:
    """A new task for each job. No exception of a handler leaves it."""

    _owner: Owner

    def __init__(self, handler: Handler) -> None:
        check_callable(handler)
        if _is_plain_function(handler):
            raise TypeError("the handler is not asynchronous; use async def, or quorate.Queue")
        self._handler = handler
        #: The tasks that have not ended.
        self.running: dict[Attempt, asyncio.Task[BaseException | None]] = {}

    def open(self, owner: Owner) -> None:
        self._owner = owner

    def start(self, attempts: list[Attempt]) -> None:
        for attempt in attempts:
            task = asyncio.create_task(self._call(attempt), name="quorate-job")
            task.add_done_callback(functools.partial(self._end, attempt))
            self.running[attempt] = task

    def _end(self, attempt: Attempt, task: asyncio.Task[BaseException | None]) -> None:
        attempt.error = asyncio.CancelledError() if task.cancelled() else task.result()
        self._owner.on_ended(attempt)
        del self.running[attempt]
        self._owner.flush()

    async def _call(self, attempt: Attempt) -> BaseException | None:
        attempt.has_begun = True
        try:
            result = self._handler(attempt.delivery)
            reject_generator(result)
            if inspect.isawaitable(result):
                await result
        except BaseException as error:
            # If `SystemExit` left the task, it would end the event loop.
            return error
        return None


class TaskWorker[V](Worker[V]):
    """One run of :meth:`aio.Queue.work`."""

    def __init__(self, topic: Topic[V], handler: Handler, options: Options) -> None:
        self._tasks = Tasks(handler)
        self._is_cancelled = False
        super().__init__(topic, self._tasks, options)

    def _on_cancelled(self) -> None:
        if self._is_cancelled:
            return

        self._is_cancelled = True
        for lane in self._lanes:
            lane.cancel()
        for attempt in self._running.values():
            self._tasks.running[attempt].cancel()
        self._interrupt()

    def _wake(self) -> None:
        while self._is_cancelled and (work := self._next_work()) is not None:
            self._runtime.clean_up(work)
        super()._wake()

    async def _serve(self) -> None:
        try:
            await super()._serve()
        except asyncio.CancelledError:
            self._on_cancelled()
            raise

    async def _execute(self, work: Work[None]) -> None:
        try:
            await work()
        except asyncio.CancelledError:
            self._runtime.clean_up(work)
            raise

    def _report_of(self, attempt: Attempt) -> Nack | None:
        if self._is_cancelled and self._tasks.running[attempt].cancelling():
            return Nack(is_interrupted=True) if attempt.has_begun else RELEASE
        return super()._report_of(attempt)

    async def _wait_for_end(self) -> None:
        try:
            await self._supervise()
            # The end of the process would cut off the `finally` blocks of a task that timed out.
            if not self._is_cancelled:
                await self._end.wait(lambda: not self._tasks.running, _CLEANUP_SECONDS)
        except asyncio.CancelledError:
            self._on_cancelled()
        if not self._is_cancelled:
            return

        # The end of `asyncio.run` can cancel this wait again.
        while self._running:
            with contextlib.suppress(asyncio.CancelledError):
                await self._supervise()

        # `close` waits only for the cleanups that exist now, but one step can lead to another.
        self._runtime.clean_up(lambda: self._end.wait(self._has_ended, math.inf))
        raise asyncio.CancelledError

    def _is_supervision_over(self) -> bool:
        # A cancelled call waits for its handlers, but not for its requests.
        return not self._running if self._is_cancelled else self._has_ended()

    def _time_out(self, attempt: Attempt) -> Nack:
        if self._is_cancelled:
            text = "the job kept running after its cancellation"
            return self._failures.fail(attempt.delivery, text)

        self._tasks.running[attempt].cancel()
        return super()._time_out(attempt)


def _is_plain_function(handler: Handler) -> bool:
    """Returns whether a plain ``def`` has defined it. A lambda may well return a coroutine."""
    if isinstance(handler, functools.partial):
        return _is_plain_function(handler.func)

    is_function = inspect.isfunction(handler) or inspect.ismethod(handler)
    # A decorator may return the coroutine of its function, or run that function in a thread.
    if not is_function or hasattr(handler, "__wrapped__") or handler.__name__ == "<lambda>":
        return False
    return not inspect.iscoroutinefunction(handler)
