"""The registration for asyncio."""

import warnings
from typing import Any

from .._local import Local
from .._registration import RegistrationCore
from ._base import Opened


class Registration[V = Any](Local, Opened[RegistrationCore]):
    """The asynchronous form of :class:`quorate.Registration`. A cancelled start leaves no key."""

    def __del__(self) -> None:
        # Unlike a watch or a mirror, a registration has no later call that would show the mistake.
        if not getattr(self, "_was_awaited", True):
            text = "register was never awaited, so it has set no key; use await or async with"
            warnings.warn(text, RuntimeWarning, stacklevel=1)

    async def set(self, value: V) -> None:
        """Changes the value. The key keeps its lease, so it still ends with the registration.

        :meth:`quorate.Registration.set` has the details.
        """
        await self._core.set(value)

    async def _end(self) -> None:
        if self._opened is not None:
            await self._opened.close()
