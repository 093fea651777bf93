"""The runtime of the blocking classes: sockets and threads."""

import threading
import time
import weakref
from collections.abc import Callable, Coroutine
from typing import Any, cast
lazy from concurrent.futures import Future

from .. import _fork
from . import Address, Job, Request, Response, Signal, Work, sockets
from .pool import Pool


def run[T](coroutine: Coroutine[Any, Any, T]) -> T:
    """Completes a coroutine that waits only through a :class:`BlockingRuntime`."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        return cast(T, end.value)
    coroutine.close()
    raise AssertionError("a blocking call was suspended")


class BlockingRuntime:
    """A runtime whose coroutines block their thread."""

    def __init__(self) -> None:
        self._pool = Pool(sockets.Network())
        # Nobody closes a cluster that a process pool has unpickled for one task.
        weakref.finalize(self, self._pool.close)

    async def send(self, address: Address, request: Request) -> Response:
        _fork.current()
        return await self._pool.send(address, request)

    async def sleep(self, seconds: float) -> None:
        time.sleep(max(0.0, seconds))

    def signal(self) -> Signal:
        return _Signal()

    def spawn[T](self, work: Work[T], name: str) -> Job[T]:
        job: _Job[T] = _Job()
        threading.Thread(target=job.run, args=(work,), name=name, daemon=True).start()
        return job

    def clean_up[T](self, work: Work[T]) -> Job[T]:
        job: _Job[T] = _Job()
        job.future.set_result(run(work()))
        return job

    def close(self) -> None:
        """Closes the connections. The next request reconnects."""
        self._pool.close()


class _Signal:
    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._condition = threading.Condition(self._lock)
        self._waiters = 0

    async def wait(self, is_ready: Callable[[], bool], seconds: float) -> bool:
        timeout = None if seconds >= threading.TIMEOUT_MAX else max(0.0, seconds)
        with self._lock:
            self._waiters += 1
            try:
                return self._condition.wait_for(is_ready, timeout)
            finally:
                self._waiters -= 1

    def notify(self) -> None:
        # A waiter is counted before it checks its condition, so a later one sees the change.
        if self._waiters:
            with self._lock:
                self._condition.notify_all()

    def notify_one(self) -> None:
        if self._waiters:
            with self._lock:
                self._condition.notify()


class _Job[T]:
    def __init__(self) -> None:
        self.future: Future[T] = Future()

    def run(self, work: Work[T]) -> None:
        try:
            self.future.set_result(run(work()))
        except BaseException as error:
            self.future.set_exception(error)

    async def result(self) -> T:
        return self.future.result()

    def cancel(self) -> None:
        pass
