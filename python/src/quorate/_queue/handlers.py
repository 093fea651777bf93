"""The threads that run a worker's handler. No exception of a handler leaves them."""

import contextvars
import inspect
import queue
import threading
import time
from collections import deque
from collections.abc import Callable
from typing import Any, Protocol

from .messages import Delivery
from .topic import LOG

Handler = Callable[[Delivery[Any]], object]

_IS_ASYNCHRONOUS = "the handler is asynchronous; use quorate.aio.Queue"


class Attempt:
    """One call of a handler."""

    def __init__(self, delivery: Delivery[Any]) -> None:
        self.delivery = delivery
        self.created_at = time.monotonic()
        #: False until the handler is called. A task can be cancelled before that.
        self.has_begun = False
        #: True once the log has named the job as a long one.
        self.is_logged = False
        #: The exception of the handler.
        self.error: BaseException | None = None
        self._seconds = 0.0
        self._advanced_at = self.created_at

    def advance(self, step_seconds: float) -> float:
        """Returns the job's time so far. The time since the last call counts as one step at most."""
        now = time.monotonic()
        self._seconds += min(now - self._advanced_at, step_seconds)
        self._advanced_at = now
        return self._seconds


class Owner(Protocol):
    """The worker, as its runner sees it."""

    concurrency: int

    def on_ended(self, attempt: Attempt) -> None:
        """Handles the end of a handler."""

    def is_inherited(self) -> bool:
        """Returns whether this process is a forked child of the worker's, and must run no job."""

    def flush(self) -> None:
        """Lets the acknowledgement of the jobs that have succeeded begin."""


class Runner(Protocol):
    """A way to run a handler beside its worker."""

    def open(self, owner: Owner) -> None:
        """Prepares for the jobs of ``owner``."""

    def start(self, attempts: list[Attempt]) -> None:
        """Begins the handlers, and does not wait for them."""


class Threads:
    """A pool of threads. They are reused, because handlers keep connections in thread-local data.

    Waking a thread costs more than a short job. So only one thread is woken at a time. Before it
    begins a job, it wakes the next one if further jobs wait. No job ever waits for another's end.

    Unlike in ``ThreadPoolExecutor``, a thread that hangs does not block the exit.
    """

    _owner: Owner

    def __init__(self, handler: Handler) -> None:
        check_callable(handler)
        if inspect.iscoroutinefunction(handler):
            raise TypeError(_IS_ASYNCHRONOUS)

        self._handler = handler
        self._context = contextvars.copy_context()
        self._lock = threading.Lock()
        self._waiting: deque[Attempt] = deque()
        self._threads = 0
        self._idle = 0
        #: True from the wake-up or the start of a thread until it looks for a job.
        self._is_waking = False
        #: Each item wakes an idle thread. ``False`` ends it.
        self._wakeups: queue.SimpleQueue[bool] = queue.SimpleQueue()

    def open(self, owner: Owner) -> None:
        self._owner = owner
        with self._lock:
            self._add_thread()

    def start(self, attempts: list[Attempt]) -> None:
        with self._lock:
            self._waiting.extend(attempts)
            self._maybe_wake()

    def close(self) -> None:
        """Ends each thread once it is idle."""
        for _ in range(self._threads):
            self._wakeups.put(False)

    def _maybe_wake(self) -> None:
        """Makes sure that some thread will look for a waiting job. The caller holds the lock."""
        if not self._waiting or self._is_waking:
            return

        if self._idle > 0:
            self._idle -= 1
            self._is_waking = True
            self._wakeups.put(True)
            return

        # If each slot has a thread, one of those has just ended its job, and will find this one.
        if self._threads < self._owner.concurrency:
            try:
                self._add_thread()
            except RuntimeError as error:
                LOG.warning("a job waits for one of %d threads: %s", self._threads, error)

    def _add_thread(self) -> None:
        threading.Thread(target=self._serve, name="quorate-job", daemon=True).start()
        self._threads += 1
        self._is_waking = True

    def _serve(self) -> None:
        while True:
            attempt = self._next(is_woken=True)
            while attempt is not None and not self._owner.is_inherited():
                self._run(attempt)
                attempt = self._next(is_woken=False)

            if not self._wakeups.get():
                return

    def _next(self, is_woken: bool) -> Attempt | None:
        """Returns a waiting job. Without one, the calling thread counts as idle."""
        with self._lock:
            if is_woken:
                self._is_waking = False

            attempt = self._waiting.popleft() if self._waiting else None
            if attempt is None:
                self._idle += 1
            self._maybe_wake()
            is_last = not self._waiting

        # Jobs that have not begun are about to, and short ones then share the acknowledgement.
        if is_last:
            self._owner.flush()
        return attempt

    def _run(self, attempt: Attempt) -> None:
        attempt.has_begun = True
        attempt.error = self._call(attempt.delivery)
        self._owner.on_ended(attempt)

    def _call(self, delivery: Delivery[Any]) -> BaseException | None:
        try:
            # Like a task, each job sees the context variables of the worker's caller.
            result = self._context.copy().run(self._handler, delivery)
            if inspect.iscoroutine(result):
                result.close()
                raise TypeError(_IS_ASYNCHRONOUS)
            reject_generator(result)
        except BaseException as error:
            return error
        return None


def check_callable(handler: object) -> None:
    """Refuses a handler with which every job would fail."""
    if not callable(handler):
        raise TypeError(
            f"'handler' must be a function, not {type(handler).__name__}; write work(handle) "
            "instead of work(handle())"
        )


def reject_generator(result: object) -> None:
    """Fails a job whose handler has not run, because it contains ``yield``."""
    if inspect.isgenerator(result) or inspect.isasyncgen(result):
        raise TypeError("the handler is a generator, so it has not run; remove its yield")
