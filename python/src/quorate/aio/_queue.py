"""The queue for asyncio."""

import asyncio
import itertools
from collections.abc import Awaitable, Callable, Iterable
from typing import Any, Literal, overload

from .._batches import Source
from .._handles import restore, state_of
from .._queue import removal
from .._queue.messages import Delivery, Message, Send, State, TopicSettings, TopicStats
from .._queue.options import JOB_SECONDS, Options, Stop
from .._queue.topic import Nack, Take, check_block, endpoints_and_topic
from ..codecs import Codec
from ..errors import QuorateError
from ._base import WORKER, ClusterUser, Endpoints
from ._polls import AsyncTopic
from ._worker import TaskWorker


class Queue[V = Any](ClusterUser):
    """The asynchronous form of :class:`quorate.Queue`.

    If ``get`` or ``take`` is cancelled, its message keeps its place. ``get`` therefore acknowledges
    its message in the background, after it has returned it. ``close`` waits for that.

    A message can thus arrive twice, if the process dies just after ``get`` has returned it.
    """

    @overload
    def __init__(
        self, endpoints: Endpoints = ..., topic: str = ..., *,
        codec: Literal["json"] = ..., timeout: float = ...,
    ) -> None: ...
    @overload
    def __init__(
        self: Queue[str], endpoints: Endpoints = ..., topic: str = ..., *,
        codec: Literal["text"], timeout: float = ...,
    ) -> None: ...
    @overload
    def __init__(
        self: Queue[bytes], endpoints: Endpoints = ..., topic: str = ..., *,
        codec: Literal["bytes"], timeout: float = ...,
    ) -> None: ...
    @overload
    def __init__(
        self, endpoints: Endpoints = ..., topic: str = ..., *,
        codec: Codec[V], timeout: float = ...,
    ) -> None: ...

    def __init__(
        self, endpoints: Endpoints = None, topic: str | None = None, *, codec: Any = "json",
        timeout: float = 15.0,
    ) -> None:
        endpoints, topic = endpoints_and_topic(endpoints, topic)
        super().__init__(endpoints, timeout)
        self._attach(topic, codec)

    def __getstate__(self) -> dict[str, Any]:
        return state_of(self, _topic=self._topic.settings())

    def __setstate__(self, state: dict[str, Any]) -> None:
        restore(self, state)
        self._attach(*state["_topic"])

    def _attach(self, topic: str, codec: str | Codec[V]) -> None:
        self._topic: AsyncTopic[V] = AsyncTopic(self._client, self._runtime, topic, codec)

    @property
    def topic(self) -> str:
        """The name of the topic."""
        return self._topic.name

    async def put(
        self, item: V, block: bool = True, timeout: float | None = None, *, delay: float = 0.0
    ) -> int:
        """Sends a message, which workers receive after ``delay`` seconds. Returns its id.

        :meth:`quorate.Queue.put` has the details.
        """
        check_block(block)
        return (await self._topic.put([item], delay, timeout))[0]

    async def put_nowait(self, item: V) -> int:
        """Sends a message, like :meth:`put`."""
        return await self.put(item)

    @overload
    async def put_many(
        self, items: Source[V], *, delay: float = ..., atomic: Literal[True] = ...
    ) -> list[int]: ...
    @overload
    async def put_many(
        self, items: Source[V], *, delay: float = ..., atomic: Literal[False]
    ) -> int: ...
    @overload
    async def put_many(
        self, items: Source[V], *, delay: float = ..., atomic: bool
    ) -> list[int] | int: ...
    async def put_many(
        self, items: Source[V], *, delay: float = 0.0, atomic: bool = True
    ) -> list[int] | int:
        """Sends several messages. ``items`` may also be an asynchronous iterable."""
        return await self._topic.put_many(items, delay, atomic)

    def message(self, item: V, *, delay: float = 0.0) -> Send:
        """Encodes a message for the ``send`` of :meth:`DistDict.transact`. It sends nothing.

        :meth:`quorate.Queue.message` has the details.
        """
        return self._topic.prepare(item, delay)

    async def get(self, block: bool = True, timeout: float | None = None) -> V:
        """Removes and returns the oldest message, waiting for one if necessary.

        :meth:`quorate.Queue.get` has the details.
        """
        (message,) = await self.get_many(1, block, timeout)
        return message.message

    async def get_nowait(self) -> V:
        """Removes and returns the oldest message, or raises :class:`queue.Empty`."""
        return await self.get(block=False)

    async def get_many(
        self, count: int, block: bool = True, timeout: float | None = None
    ) -> list[Message[V]]:
        """Removes and returns up to ``count`` messages. It waits for one, like :meth:`get`."""
        taken = await self._wait(removal.take(self._topic, count, block, timeout))
        attempts = itertools.count()

        async def acknowledge() -> None:
            try:
                await taken.acknowledge(is_repeated=next(attempts) > 0)
            except QuorateError as error:
                taken.warn_of_repetition(error)

        # Nothing is awaited from here on. A cancellation during the acknowledgement would lose
        # the messages, because the cluster may already have removed them.
        self._runtime.clean_up(acknowledge)
        return list(taken.messages.values())

    async def take(
        self, *, ack_within: float, block: bool = True, timeout: float | None = None
    ) -> Delivery[V]:
        """Returns the oldest message for processing. It waits and raises like :meth:`get`.

        :meth:`quorate.Queue.take` has the details.
        """
        return (await self.take_many(1, ack_within=ack_within, block=block, timeout=timeout))[0]

    async def take_many(
        self, count: int, *, ack_within: float, block: bool = True, timeout: float | None = None
    ) -> list[Delivery[V]]:
        """Returns up to ``count`` messages for processing. It waits for one, like :meth:`take`."""
        received = await self._wait(self._topic.next(Take(count, ack_within), block, timeout))
        return self._topic.deliveries(received)

    async def ack(self, delivery: Delivery[V]) -> bool:
        """Removes a message that :meth:`take` returned.

        :meth:`quorate.Queue.ack` has the details.
        """
        return not await self.ack_many([delivery])

    async def ack_many(self, deliveries: Iterable[Delivery[V]]) -> list[Delivery[V]]:
        """Acknowledges several deliveries. Returns the invalid ones."""
        return await self._topic.settle(deliveries, self._topic.ack)

    async def extend(self, delivery: Delivery[V], ack_within: float) -> bool:
        """Sets a new visibility timeout, from now. Returns whether the delivery was valid."""
        return not await self.extend_many([delivery], ack_within)

    async def extend_many(
        self, deliveries: Iterable[Delivery[V]], ack_within: float
    ) -> list[Delivery[V]]:
        """Extends several deliveries. Returns the invalid ones."""
        return await self._topic.extend(deliveries, ack_within)

    async def nack(
        self, delivery: Delivery[V], *, delay: float = 0.0, error: str = "", permanent: bool = False
    ) -> bool:
        """Reports that a delivery has failed. Returns whether the delivery was valid.

        :meth:`quorate.Queue.nack` has the details.
        """
        return not await self.nack_many([delivery], delay=delay, error=error, permanent=permanent)

    async def nack_many(
        self,
        deliveries: Iterable[Delivery[V]],
        *,
        delay: float = 0.0,
        error: str = "",
        permanent: bool = False,
    ) -> list[Delivery[V]]:
        """Reports that several deliveries have failed. Returns the invalid deliveries."""
        return await self._topic.give_back(deliveries, Nack(delay, error, permanent))

    async def release(self, delivery: Delivery[V]) -> bool:
        """Releases an unprocessed message. Returns whether the delivery was valid.

        :meth:`quorate.Queue.release` has the details.
        """
        return not await self.release_many([delivery])

    async def release_many(self, deliveries: Iterable[Delivery[V]]) -> list[Delivery[V]]:
        """Releases several unprocessed messages. Returns the invalid deliveries."""
        return await self._topic.give_back(deliveries, Nack(is_unprocessed=True))

    async def work(
        self,
        handler: Callable[[Delivery[V]], Awaitable[object]],
        *,
        ack_within: float = 30.0,
        concurrency: int = 1,
        backoff: tuple[float, float] = (1.0, 300.0),
        job_timeout: float | None = JOB_SECONDS,
        stop: Stop | None = None,
        until_empty: bool = False,
    ) -> None:
        """Awaits ``handler`` for each job, in ``concurrency`` tasks.

        ``stop`` or a signal lets the running jobs finish. A cancellation cancels them, and gives
        them back without a failure.

        A job is also cancelled after ``job_timeout`` seconds, but that cannot stop a thread of
        ``asyncio.to_thread``. So the worker then raises :class:`quorate.JobTimeout` or ends the
        process, as :meth:`quorate.Queue.work` does.

        ``stop`` is an ``asyncio.Event``. A signal stops all workers of the main thread's loop, but
        no other task, so a larger program should install its own handlers. It should also catch the
        timeout's exception inside ``asyncio.run``, whose end would wait for the hung thread.
        """
        options = Options(ack_within, concurrency, backoff, job_timeout, stop, until_empty)
        worker = TaskWorker(self._topic, handler, options)

        outer = WORKER.get()
        WORKER.set(asyncio.current_task())
        try:
            await self._wait(worker.run())
        finally:
            WORKER.set(outer)

    async def peek(
        self,
        count: int = 1,
        *,
        state: State | None = None,
        all_states: bool = False,
        after_id: int = 0,
        ids: Iterable[int] | None = None,
    ) -> list[Message[V]]:
        """Returns up to ``count`` messages that a take would return, without removing them.

        :meth:`quorate.Queue.peek` has the details.
        """
        return await self._topic.peek(count, state, all_states, after_id, ids)

    async def qsize(self) -> int:
        """Returns the number of waiting messages."""
        return await self._topic.length()

    async def empty(self) -> bool:
        """Returns whether no message is waiting."""
        return await self.qsize() == 0

    async def stats(self) -> TopicStats:
        """Returns the numbers of messages in each state, their size, and the settings."""
        return await self._topic.stats()

    async def configure(
        self,
        *,
        max_deliveries: int | None = None,
        max_bytes: int | None = None,
        max_age: float | None = None,
        discard_dead: bool | None = None,
    ) -> TopicSettings:
        """Changes the given settings, and returns all. ``0`` or ``False`` restores a default.

        :meth:`quorate.Queue.configure` has the details.
        """
        changes = TopicSettings(max_deliveries, max_bytes, max_age, discard_dead)
        return await self._topic.configure(changes)

    async def redrive(self, *, count: int | None = None, ids: Iterable[int] | None = None) -> int:
        """Moves dead letters back to the waiting state, and returns their number.

        :meth:`quorate.Queue.redrive` has the details.
        """
        return await self._topic.redrive(count, ids)

    async def purge(self, state: State | None = None, ids: Iterable[int] | None = None) -> int:
        """Removes messages, and returns their number. The settings and the workers stay.

        :meth:`quorate.Queue.purge` has the details.
        """
        return await self._topic.purge(state, ids)

    async def delete(self) -> int:
        """Deletes the topic. Returns the number of messages that it had.

        :meth:`quorate.Queue.delete` has the details.
        """
        return await self._topic.delete()
