"""The runtime of the asynchronous classes: asyncio's transports and tasks.

A cancelled task does not wait for its cleanup. ``close`` and the end of ``asyncio.run`` do.
"""

import asyncio
import contextlib
import math
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from .. import _fork
from .._runtime import Address, Deadline, Request, Response, Signal, Work
from .._runtime.pool import Pool
from ._connection import Network

#: All running tasks, because the event loop has only weak references to them.
_TASKS: set[asyncio.Task[Any]] = set()


async def persist[T](work: Work[T]) -> T:
    """Begins the work again after each cancellation, such as that at the end of ``asyncio.run``."""
    while True:
        with contextlib.suppress(asyncio.CancelledError):
            return await work()


@dataclass(eq=False)
class Activity:
    """A wait that ``close`` interrupts."""

    #: The object whose ``close`` applies, besides that of the cluster.
    owner: object
    task: asyncio.Task[Any]
    interrupt: Callable[[], None]
    ended: asyncio.Future[Any]


class Job[T]:
    """A task."""

    def __init__(self, work: Work[T], name: str) -> None:
        self.task = asyncio.get_running_loop().create_task(work(), name=name)
        _TASKS.add(self.task)
        self.task.add_done_callback(_TASKS.discard)

    async def result(self) -> T:
        if not self.task.done():
            await asyncio.wait([self.task])
        return self.task.result()

    def cancel(self) -> None:
        self.task.cancel()


class AsyncRuntime:
    """A runtime whose coroutines run in an event loop."""

    def __init__(self) -> None:
        self.activities: set[Activity] = set()
        self.cleanups: set[asyncio.Task[Any]] = set()
        self._pool: Pool | None = None
        #: The event loop to which the pool belongs.
        self._loop: asyncio.AbstractEventLoop | None = None
        _fork.follow(self)

    def after_fork(self) -> None:
        """Leaves the connections and the tasks to the parent, even if the child keeps its loop."""
        self.activities = set()
        self.cleanups = set()
        self._pool = None

    async def send(self, address: Address, request: Request) -> Response:
        _fork.current()
        loop = asyncio.get_running_loop()
        if self._pool is None or self._loop is not loop:
            self._pool = Pool(Network(self.cleanups))
            self._loop = loop
        return await self._pool.send(address, request)

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    def signal(self) -> Signal:
        return _Signal()

    def spawn[T](self, work: Work[T], name: str) -> Job[T]:
        return Job(work, name)

    def clean_up[T](self, work: Work[T]) -> Job[T]:
        job = Job(lambda: persist(work), "quorate-cleanup")
        self.cleanups.add(job.task)
        job.task.add_done_callback(lambda task: self._end_cleanup(task, work))
        return job

    def _end_cleanup[T](self, task: asyncio.Task[T], work: Work[T]) -> None:
        self.cleanups.discard(task)

        # The end of `asyncio.run` can cancel a task before its first step, and so before `persist`.
        if task.cancelled():
            self.clean_up(work)

    async def close(self) -> None:
        """Closes the connections once their requests have ended. The next request reconnects."""
        if self._pool is not None and self._loop is asyncio.get_running_loop():
            self._pool.close()
            # A transport closes its socket in the next iteration of the loop.
            await asyncio.sleep(0)


class _Signal:
    def __init__(self) -> None:
        self._waiters: set[asyncio.Future[None]] = set()

    async def wait(self, is_ready: Callable[[], bool], seconds: float) -> bool:
        deadline = Deadline(seconds)
        while not is_ready():
            left = deadline.left()
            if left <= 0:
                return False

            loop = asyncio.get_running_loop()
            waiter = loop.create_future()
            timer = None if left == math.inf else loop.call_later(left, _wake, waiter)
            self._waiters.add(waiter)
            try:
                await waiter
            finally:
                self._waiters.discard(waiter)
                if timer is not None:
                    timer.cancel()
        return True

    def notify(self) -> None:
        while self._waiters:
            _wake(self._waiters.pop())

    def notify_one(self) -> None:
        if self._waiters:
            _wake(self._waiters.pop())


def _wake(waiter: asyncio.Future[None]) -> None:
    # Its timer, a notification or a cancellation may have been first.
    if not waiter.done():
        waiter.set_result(None)
