"""The mirror for asyncio."""

import inspect
from collections.abc import Callable

from .._local import Local
from .._mirror.core import Listener, MirrorCore, check_on_change
from .._mirror.values import Reads, Values
from ._base import Opened


class Mirror[V](Local, Opened[MirrorCore[V]], Reads[V]):
    """The asynchronous form of :class:`quorate.Mirror`. Its reads need no ``await``."""

    @property
    def _values(self) -> Values[V]:
        core = self._core
        if not core.process.is_current():
            raise RuntimeError(
                "the task of this Mirror runs in the parent process, so its values would become "
                "stale; create the mirror after the fork"
            )
        return core.values

    async def _end(self) -> None:
        if self._opened is not None and self._opened.process.is_current():
            await self._opened.close()


def async_listener(on_change: Callable[[set[str]], object] | None) -> Listener | None:
    """Returns the listener that calls ``on_change`` in the mirror's task, and awaits its result."""
    check_on_change(on_change)
    if on_change is None:
        return None

    async def listen(keys: set[str]) -> None:
        result = on_change(keys)
        if inspect.isawaitable(result):
            await result

    return listen
