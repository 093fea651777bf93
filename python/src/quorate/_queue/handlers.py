"""The threads and tasks that run a worker's handler. No exception of a handler leaves them."""

import asyncio
import contextvars
import functools
import inspect
import queue
import threading
import time
from collections.abc import Callable
from typing import Any, Protocol

from .._runtime import Signal
from .messages import Delivery

Handler = Callable[[Delivery[Any]], object]

_IS_ASYNCHRONOUS = "the handler is asynchronous; use quorate.aio.Queue"


class Attempt:
    """One call of a handler."""

    def __init__(self, delivery: Delivery[Any], ended: Signal) -> None:
        self.delivery = delivery
        self.created_at = time.monotonic()
        #: False until the handler is called. A task can be cancelled before that.
        self.has_begun = False
        self.has_ended = False
        #: True if the process is about to end, so that nobody waits for the handler.
        self.is_abandoned = False
        #: True once the log has named the job as a long one.
        self.is_logged = False
        #: The exception of the handler.
        self.error: BaseException | None = None
        #: The function that cancels the handler. For a thread, it only returns ``False``.
        self.cancel: Callable[[], bool] = lambda: False
        self._ended = ended

    def end(self, error: BaseException | None) -> None:
        self.error = error
        self.has_ended = True
        self._ended.notify()

    def abandon(self) -> None:
        self.is_abandoned = True
        self._ended.notify()

    async def wait(self, seconds: float) -> bool:
        """Waits until the handler ends or is abandoned. Returns ``False`` after ``seconds``."""
        return await self._ended.wait(lambda: self.has_ended or self.is_abandoned, seconds)


class Runner(Protocol):
    """A way to run a handler beside its worker."""

    def start(self, attempt: Attempt) -> None: ...


class Threads:
    """A pool of threads. They are reused, because handlers keep connections in thread-local data.

    Unlike in ``ThreadPoolExecutor``, a thread that hangs does not block the exit.
    """

    def __init__(self, handler: Handler) -> None:
        if inspect.iscoroutinefunction(handler):
            raise TypeError(_IS_ASYNCHRONOUS)

        self._handler = handler
        self._context = contextvars.copy_context()
        self._attempts: queue.SimpleQueue[Attempt | None] = queue.SimpleQueue()
        self._idle = threading.Semaphore(0)
        self._threads: list[threading.Thread] = []

    def start(self, attempt: Attempt) -> None:
        if not self._idle.acquire(blocking=False):
            thread = threading.Thread(target=self._serve, name="quorate-job", daemon=True)
            thread.start()
            self._threads.append(thread)
        self._attempts.put(attempt)

    def close(self) -> None:
        """Ends each thread once it is idle."""
        for _ in self._threads:
            self._attempts.put(None)

    def _serve(self) -> None:
        while attempt := self._attempts.get():
            attempt.has_begun = True
            error = self._call(attempt.delivery)
            self._idle.release()
            attempt.end(error)

    def _call(self, delivery: Delivery[Any]) -> BaseException | None:
        try:
            # Like a task, each job sees the context variables of the worker's caller.
            result = self._context.copy().run(self._handler, delivery)
            if inspect.iscoroutine(result):
                result.close()
                raise TypeError(_IS_ASYNCHRONOUS)
            _reject_generator(result)
        except BaseException as error:
            return error
        return None


class Tasks:
    """A new task for each job."""

    def __init__(self, handler: Handler) -> None:
        if _is_plain_function(handler):
            raise TypeError("the handler is not asynchronous; use async def, or quorate.Queue")
        self._handler = handler

    def start(self, attempt: Attempt) -> None:
        def end(task: asyncio.Task[BaseException | None]) -> None:
            attempt.end(asyncio.CancelledError() if task.cancelled() else task.result())

        task = asyncio.create_task(self._call(attempt), name="quorate-job")
        task.add_done_callback(end)
        attempt.cancel = task.cancel

    async def _call(self, attempt: Attempt) -> BaseException | None:
        attempt.has_begun = True
        try:
            result = self._handler(attempt.delivery)
            _reject_generator(result)
            if inspect.isawaitable(result):
                await result
        except BaseException as error:
            # If `SystemExit` left the task, it would end the event loop.
            return error
        return None


def _reject_generator(result: object) -> None:
    """Fails a job whose handler has not run, because it contains ``yield``."""
    if inspect.isgenerator(result) or inspect.isasyncgen(result):
        raise TypeError("the handler is a generator, so it has not run; remove its yield")


def _is_plain_function(handler: Handler) -> bool:
    """Returns whether a plain ``def`` has defined it. A lambda may well return a coroutine."""
    if isinstance(handler, functools.partial):
        return _is_plain_function(handler.func)

    is_function = inspect.isfunction(handler) or inspect.ismethod(handler)
    # A decorator may return the coroutine of its function, or run that function in a thread.
    if not is_function or hasattr(handler, "__wrapped__") or handler.__name__ == "<lambda>":
        return False
    return not inspect.iscoroutinefunction(handler)
