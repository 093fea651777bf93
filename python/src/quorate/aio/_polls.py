"""Takes that a cancellation cannot separate from their messages.

A consumer waits with ``POST /wait``, which takes nothing, so a cancellation there has no effect on
the topic. The take itself is short. It runs in its own task, and asks for an acknowledgement. If
its caller is cancelled, the take finishes, and its messages are released.

Invariants:

- A delivery is either returned to a caller or released. If the process dies, it expires.
- A take begins after the releases of its object, so a single consumer sees the topic's order.
"""

import asyncio
from typing import Any

from .._client import Call, Client
from .._queue.topic import LOG, Nack, Received, Take, Topic
from .._runtime import Deadline
from ..codecs import Codec
from ..errors import QuorateError
from ._runtime import AsyncRuntime, Job, persist

#: The wait of a take. Unlike a take without a wait, it writes nothing if the topic is empty.
_SHORTEST_WAIT_SECONDS = 0.001


class AsyncTopic[V](Topic[V]):
    """The topic of one queue object."""

    def __init__(
        self, client: Client, runtime: AsyncRuntime, name: str, codec: str | Codec[Any]
    ) -> None:
        super().__init__(client, name, codec)
        self._runtime = runtime
        #: True if the topic was empty at the last request. The next call then begins by waiting.
        self._is_idle = False
        #: The tasks that release messages, or may have to.
        self._releases: set[asyncio.Task[Any]] = set()

    async def poll(self, take: Take, wait: float) -> Received:
        """Takes messages, and waits up to ``wait`` seconds for them."""
        deadline = Deadline(wait)
        must_wait = self._is_idle and wait > 0

        while True:
            # A release may refill the topic, so a wait must not report an empty one before it.
            if self._releases:
                await asyncio.wait(self._releases)
            if must_wait and not await self.wait(max(deadline.left(), 0.0)):
                return []

            received = await self._take_now(take)
            self._is_idle = not received
            if received or deadline.left() <= 0:
                return received
            must_wait = True

    async def _take_now(self, take: Take) -> Received:
        call = self.take_call(take, _SHORTEST_WAIT_SECONDS)
        job = Job(lambda: self._receive(call), "quorate-take")
        job.task.add_done_callback(lambda _: call.end())

        try:
            return await job.result()
        except asyncio.CancelledError:
            if call.sent == 0:
                job.cancel()

            release = self._runtime.clean_up(lambda: self._release(job.task)).task
            self._releases.add(release)
            release.add_done_callback(self._releases.discard)
            raise

    async def _receive(self, call: Call) -> Received:
        try:
            return await self.receive(call)
        except asyncio.CancelledError:
            if call.sent == 0:
                return []

        # The end of `asyncio.run` has cancelled the request. Only a retry reveals what it took.
        return await persist(lambda: self.receive(call))

    async def _release(self, take: asyncio.Task[Received]) -> None:
        await asyncio.wait([take])

        # If a failed take has succeeded nevertheless, its delivery expires.
        if take.cancelled() or take.exception() is not None:
            return

        numbers = [fields["delivery"] for fields in take.result()]
        try:
            await self.nack(numbers, Nack(is_unprocessed=True))
        except QuorateError as error:
            LOG.warning("the message of a cancelled call returns only when it expires: %s", error)
