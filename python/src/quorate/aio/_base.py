"""The closing of asynchronous objects."""

import asyncio
from collections.abc import Coroutine, Generator, Iterable
from contextvars import ContextVar
from typing import Any, Self

from .. import _fork
from .._client import Client, Settings
from .._endpoint.security import File, Login, Tls
from .._queue.messages import TopicStats
from .._queue.topic import list_topics
from .._runtime import Work
from ..errors import QuorateError
from ._runtime import Activity, AsyncRuntime, Job, persist

#: The task that has called ``work``, as seen by the tasks of its jobs.
WORKER: ContextVar[asyncio.Task[Any] | None] = ContextVar("worker", default=None)


class Closed(QuorateError):
    """A wait was interrupted by ``close``."""

    def __init__(self) -> None:
        super().__init__("the client was closed while the call was waiting")


class Closable:
    """The common part of all asynchronous classes. ``async with`` closes the object."""

    _runtime: AsyncRuntime
    #: True if closing this object closes the connections.
    _is_owner: bool

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Interrupts the waiting calls, waits for their cleanup, and releases the resources."""
        # A forked child must not wait for its parent's tasks.
        _fork.current()

        # A worker's handler may close its queue, and must not wait for itself.
        waits = [
            activity
            for activity in self._runtime.activities
            if self._owns(activity) and activity.task is not WORKER.get()
        ]
        for activity in waits:
            activity.interrupt()

        async def finish() -> None:
            if waits:
                await asyncio.wait([activity.ended for activity in waits])
            await self._end()
            if self._runtime.cleanups:
                await asyncio.wait(self._runtime.cleanups)
            if self._is_owner:
                await self._runtime.close()

        await Job(lambda: persist(finish), "quorate-close").result()

    def _owns(self, activity: Activity) -> bool:
        return activity.owner is self

    async def _end(self) -> None:
        """Ends what the object holds in the cluster."""

    async def _wait[T](self, call: Coroutine[Any, Any, T]) -> T:
        """Runs a call that ``close`` interrupts with :class:`Closed`.

        The call runs in the caller's task, so no cancellation can separate it from its result.
        """
        task = asyncio.current_task()
        assert task is not None, "a call needs a task"
        is_interrupted = False

        def interrupt() -> None:
            nonlocal is_interrupted
            is_interrupted = is_interrupted or task.cancel()

        activity = Activity(self, task, interrupt, task.get_loop().create_future())
        self._runtime.activities.add(activity)
        try:
            return await call
        except asyncio.CancelledError:
            if is_interrupted and task.uncancel() == 0:
                raise Closed from None
            raise
        finally:
            self._runtime.activities.discard(activity)
            activity.ended.set_result(None)


class Cluster(Closable):
    """The asynchronous form of :class:`quorate.Cluster`."""

    def __init__(
        self,
        endpoints: str | Iterable[str] | None = None,
        *,
        timeout: float = 15.0,
        certs: File | None = None,
        cacert: File | None = None,
        cert: File | None = None,
        key: File | None = None,
        user: str | None = None,
        password: str | None = None,
        token: str | None = None,
    ) -> None:
        tls = Tls.configured(certs, cacert, cert, key)
        login = Login.configured(user, password, token)
        self._open(endpoints, timeout, tls, login)

    def _open(
        self, endpoints: str | Iterable[str] | None, timeout: float, tls: Tls | None, login: Login
    ) -> None:
        self._runtime = AsyncRuntime()
        self._is_owner = True
        self._client = Client(self._runtime, endpoints, timeout, tls, login)

    def __getstate__(self) -> Settings:
        return self._client.settings()

    def __setstate__(self, settings: Settings) -> None:
        self._open(*settings)

    async def leader(self) -> str | None:
        """Returns the configured endpoint that reports being the leader, or ``None``."""
        return await self._client.leader()

    async def topics(self) -> list[TopicStats]:
        """Returns the topics that the user may read, in creation order."""
        return await list_topics(self._client)

    def _owns(self, activity: Activity) -> bool:
        return True


Endpoints = str | Iterable[str] | Cluster | None


class ClusterUser(Closable):
    """An object with its own cluster or a shared one."""

    def __init__(self, endpoints: Endpoints, timeout: float = 15.0) -> None:
        self._is_owner = not isinstance(endpoints, Cluster)
        self._cluster = (
            endpoints if isinstance(endpoints, Cluster) else Cluster(endpoints, timeout=timeout)
        )
        self._runtime = self._cluster._runtime
        self._client = self._cluster._client


class Opened[T](ClusterUser):
    """An object whose creation needs a request. ``await`` or ``async with`` creates it."""

    def __init__(self, endpoints: Endpoints, begin: Work[T]) -> None:
        super().__init__(endpoints)
        self._begin = begin
        self._opened: T | None = None
        self._was_awaited = False

    def __await__(self) -> Generator[Any, None, Self]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> Self:
        self._was_awaited = True
        if self._opened is None:
            self._opened = await self._wait(self._begin())
        return self

    @property
    def _core(self) -> T:
        if self._opened is None:
            raise RuntimeError(f"the {type(self).__name__} has not begun; use await or async with")
        return self._opened
