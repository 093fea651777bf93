"""The watch for asyncio."""

import asyncio
import contextlib

from .._watch import Change, WatchCore
from ._base import Closed, Opened


class Watch[V](Opened[WatchCore[V]]):
    """The asynchronous form of :class:`quorate.Watch`. A cancelled call loses no change."""

    @property
    def revision(self) -> int:
        return self._core.revision

    def __aiter__(self) -> Watch[V]:
        return self

    async def __anext__(self) -> Change[V]:
        if (change := await self.poll(None)) is None:
            raise StopAsyncIteration
        return change

    async def poll(self, timeout: float | None = 0.0) -> Change[V] | None:
        # A full buffer must not keep other tasks from running.
        await asyncio.sleep(0)
        with contextlib.suppress(Closed):
            return await self._wait(self._core.poll(timeout))
        return None

    async def _end(self) -> None:
        if self._opened is not None:
            await self._opened.close()
