"""A held lock, which ends as soon as its key is gone.

A lease outlives the deletion of its keys, so keep-alives cannot tell that the next client holds the
lock. A watch of the key does. The lease belongs to this acquisition alone, so its end is the only
record of a loss.
"""

from .. import _pairs
from .._client import Answer, Client, path
from .._watch import WatchCore
from ..codecs import BYTES
from ..errors import AccessDenied, QuorateError
from .holder import holder_of
from .lease import LeaseCore

#: The time after which the watch begins. A shorter acquisition saves its connection.
_WATCH_DELAY_SECONDS = 0.05
#: The pause after a failed watch, and the interval at which a watch checks its lease.
_PAUSE_SECONDS = 1.0


class Acquisition:
    """One turn as the holder of a lock."""

    def __init__(self, client: Client, name: str, lease: LeaseCore, granted: Answer) -> None:
        self.lease = lease
        self.holder = holder_of(granted)
        self._client = client
        self._name = name
        #: The last revision at which the key is known to have held the lock.
        self._revision: int = granted.body["revision"]
        self._changes: WatchCore[bytes] | None = None
        self._is_ending = False
        self._guard = client.runtime.spawn(self._guard_key, "quorate-lock")

    def stop(self) -> None:
        """Stops watching the key. The caller must revoke the lease."""
        self._is_ending = True
        if self._changes is not None:
            self._changes.stop()
        self._guard.cancel()

    async def end(self, is_checked: bool) -> bool:
        """Releases the lock. If ``is_checked``, returns whether it was held until this call."""
        has_lasted = self.lease.is_alive()
        self.stop()

        # The watch may lag, so only a read proves that the key has lasted.
        try:
            if is_checked and has_lasted:
                has_lasted = not await self._is_gone()
        except QuorateError:
            # Without an answer, the local clock decides.
            pass
        finally:
            await self.lease.revoke()
        return has_lasted

    async def _guard_key(self) -> None:
        """Ends the lease once the key is gone."""
        pause = _WATCH_DELAY_SECONDS
        while not await self.lease.wait_lost(pause) and not self._is_ending:
            if await self._detect_loss():
                await self._client.runtime.clean_up(self.lease.revoke).result()
            pause = _PAUSE_SECONDS

    async def _detect_loss(self) -> bool:
        """Waits for a loss. Returns ``False`` after an outage, or once the acquisition ends."""
        try:
            return await self._watch()
        except QuorateError:
            # The watch may have missed the deletion, for example after a compaction.
            pass

        try:
            return not self._is_ending and await self._is_gone()
        except AccessDenied:
            # This client could never learn of a deletion, so it must not rely on the lock.
            return True
        except QuorateError:
            return False

    async def _watch(self) -> bool:
        """Returns whether the key was deleted before the acquisition ended."""
        key = self.holder.key
        since = self._revision + 1
        # The start does not wait for an outage, because the lease may end meanwhile.
        self._changes = changes = WatchCore(self._client, "", key, BYTES, since, timeout=0)
        try:
            await changes.begin()
            while self.lease.is_alive() and not self._is_ending:
                change = await changes.poll(_PAUSE_SECONDS)
                if change is not None and change.is_removal and change.key == key:
                    return True
            return False
        finally:
            changes.stop()

    async def _is_gone(self) -> bool:
        """Reads the current holder, and returns whether that is not this acquisition."""
        timeout = min(self.lease.ttl, self._client.timeout)
        answer = await self._client.call("GET", path("lock", self._name), timeout=timeout)
        if answer.status == 404:
            return True
        if answer.status != 200:
            raise answer.refusal()

        # A key that was deleted and put again has another token.
        is_own_key = _pairs.key_of(answer.body) == self.holder.key
        if not is_own_key or answer.body["token"] != self.holder.token:
            return True

        self._revision = answer.body["revision"]
        return False
