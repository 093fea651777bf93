"""The observer of an election."""

from .._client import Client
from .._outage import OUTAGES, Outage
from .._runtime import Deadline
from .._watch import WatchCore
from ..codecs import BYTES
from ..errors import Compacted
from .holder import Contest, Holder, read_holder


class Observer:
    """The leaders of an election."""

    def __init__(self, client: Client, contest: Contest) -> None:
        self.leader: Holder | None = None
        self._client = client
        self._contest = contest
        self._outage = Outage(client, f"the observer of {contest.name!r}")
        self._changes: WatchCore[bytes] | None = None

    async def advance(self, timeout: float | None) -> bool:
        """Reads the first or the next :attr:`leader`. Returns ``False`` after ``timeout``."""
        if self._changes is None:
            # The first result has no substitute, so it gets at least the time of any other call.
            await self._begin(Deadline(max(Deadline(timeout).seconds, self._client.timeout)))
            return True

        previous = self.leader
        try:
            while self.leader == previous:
                if not await self._follow(self._changes, timeout):
                    return False
        except OUTAGES:
            return False
        return True

    def stop(self) -> None:
        """Ends the watch."""
        if self._changes is not None:
            self._changes.stop()

    async def close(self) -> None:
        """Ends the watch, and waits until its connection is closed."""
        if self._changes is not None:
            await self._changes.close()

    async def _begin(self, deadline: Deadline) -> None:
        # The watch comes first, so that no change after the read is missed.
        prefix = f"{self._contest.name}/"
        self._changes = WatchCore(self._client, "", prefix, BYTES, None, timeout=deadline.left())
        await self._changes.begin()
        await self._read_leader(deadline)

    async def _follow(self, changes: WatchCore[bytes], timeout: float | None) -> bool:
        """Handles the next change of a candidate. Returns ``False`` after ``timeout``."""
        try:
            change = await changes.poll(timeout)
        except Compacted:
            # Only the current leader matters, so the missed changes are no loss.
            await self._begin(Deadline(timeout))
            return True

        if change is None:
            return False
        if self.leader is None or change.key == self.leader.key:
            await self._read_leader(Deadline(timeout))
        return True

    async def _read_leader(self, deadline: Deadline) -> None:
        async def read() -> Holder | None:
            seconds = self._outage.request_seconds(deadline.left())
            return await read_holder(self._client, self._contest, seconds)

        self.leader = await self._outage.retry(read, deadline)
