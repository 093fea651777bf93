"""The registration for asyncio."""

from .._local import Local
from .._registration import RegistrationCore
from ._base import Opened


class Registration(Local, Opened[RegistrationCore]):
    """The asynchronous form of :class:`quorate.Registration`. A cancelled start leaves no key."""

    async def _end(self) -> None:
        if self._opened is not None:
            await self._opened.close()
