"""The watch for asyncio."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Sequence

from .._local import Local
from .._watch import AnyChange, WatchCore
from ._base import Closed, Opened


class Watch[V](Local, Opened[WatchCore[V]]):
    """The asynchronous form of :class:`quorate.Watch`. A cancelled call loses no change."""

    @property
    def revision(self) -> int:
        """The revision up to which all changes were received.

        :meth:`quorate.Watch.revision` has the details.
        """
        return self._core.revision

    def __aiter__(self) -> Watch[V]:
        return self

    async def __anext__(self) -> AnyChange[V]:
        if (change := await self.poll(None)) is None:
            raise StopAsyncIteration
        return change

    async def poll(self, timeout: float | None = 0.0) -> AnyChange[V] | None:
        """Returns the next change, or ``None`` after ``timeout`` seconds or if the watch is closed.
        """
        # A full buffer must not keep other tasks from running.
        await asyncio.sleep(0)
        with contextlib.suppress(Closed):
            return await self._wait(self._core.poll(timeout))
        return None

    def batches(self, timeout: float | None = None) -> AsyncIterator[Sequence[AnyChange[V]]]:
        """Yields a list with all changes of one revision at a time.

        :meth:`quorate.Watch.batches` has the details.
        """
        return _Batches(self, timeout)

    async def _poll_batch(self, timeout: float | None) -> Sequence[AnyChange[V]]:
        await asyncio.sleep(0)
        with contextlib.suppress(Closed):
            return await self._wait(self._core.poll_batch(timeout))
        return []

    async def _end(self) -> None:
        if self._opened is not None:
            await self._opened.close()


class _Batches[V]:
    """The revisions of a watch. Unlike a generator, it continues after a cancellation."""

    def __init__(self, watch: Watch[V], timeout: float | None) -> None:
        self._watch = watch
        self._timeout = timeout

    def __aiter__(self) -> _Batches[V]:
        return self

    async def __anext__(self) -> Sequence[AnyChange[V]]:
        batch = await self._watch._poll_batch(self._timeout)
        if not batch:
            raise StopAsyncIteration
        return batch
