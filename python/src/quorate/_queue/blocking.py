"""A queue stored in a cluster."""

from __future__ import annotations

import inspect
from typing import (
    Any,
    Callable,
    Generic,
    Iterable,
    List,
    Literal,
    Optional,
    Tuple,
    TypeVar,
    Union,
    overload,
)

from .._cluster import Cluster, Endpoints, connect
from .._runtime.blocking import run
from ..codecs import Codec
from .messages import Delivery, Message, Send, TopicSettings, TopicStats
from .topic import Take, Topic
from .worker import Stop, Worker

V = TypeVar("V")


class Queue(Generic[V]):
    """A replicated queue whose ``put`` and ``get`` work as in :class:`queue.Queue`.

    >>> q = Queue(["127.0.0.1:2379", "127.0.0.1:22379", "127.0.0.1:32379"], "jobs")  # doctest: +SKIP
    >>> q.put({"build": 7})  # doctest: +SKIP
    >>> q.get()  # doctest: +SKIP
    {'build': 7}

    Messages are delivered in FIFO order, each once and to one consumer, even if members or
    connections fail. :meth:`get` removes a message, so it is lost if its consumer crashes. Use
    :meth:`work`, or :meth:`take` and :meth:`ack`, to prevent that. There is no ``task_done``.

    - ``topic``: the queue's name, 1 to 255 bytes. A missing topic is created.
    - ``codec``: the message encoding. The topic stores exactly the codec's bytes.

    This class is thread-safe.
    """

    @overload
    def __init__(
        self: Queue[Any],
        endpoints: Endpoints,
        topic: str,
        *,
        codec: Literal["json"] = ...,
        timeout: float = ...,
    ) -> None: ...
    @overload
    def __init__(
        self: Queue[str],
        endpoints: Endpoints,
        topic: str,
        *,
        codec: Literal["text"],
        timeout: float = ...,
    ) -> None: ...
    @overload
    def __init__(
        self: Queue[bytes],
        endpoints: Endpoints,
        topic: str,
        *,
        codec: Literal["bytes"],
        timeout: float = ...,
    ) -> None: ...
    @overload
    def __init__(
        self: Queue[V],
        endpoints: Endpoints,
        topic: str,
        *,
        codec: Codec[V],
        timeout: float = ...,
    ) -> None: ...

    def __init__(
        self,
        endpoints: Endpoints,
        topic: str,
        *,
        codec: Union[str, Codec[Any]] = "json",
        timeout: float = 15.0,
    ) -> None:
        self._is_owner = not isinstance(endpoints, Cluster)
        self._cluster = connect(endpoints, timeout)
        self._topic: Topic[V] = Topic(self._cluster._client, topic, codec)
        run(self._topic.open())

    def __repr__(self) -> str:
        return f"<Queue {self.topic!r} of {self._cluster!r}>"

    def __enter__(self) -> Queue[V]:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Closes the connections, unless they belong to a shared :class:`Cluster`."""
        if self._is_owner:
            self._cluster.close()

    @property
    def topic(self) -> str:
        """The name of the topic."""
        return self._topic.name

    # Producers.

    def put(
        self, item: V, block: bool = True, timeout: Optional[float] = None, *, delay: float = 0.0
    ) -> int:
        """Appends a message, which consumers receive after ``delay`` seconds. Returns its id.

        A full topic raises :class:`TopicFull` at once, so ``block`` is ignored. ``timeout``
        overrides the queue's timeout.
        """
        return run(self._topic.put([item], delay, timeout))[0]

    def put_nowait(self, item: V) -> int:
        """Appends a message, like :meth:`put`."""
        return self.put(item)

    def put_many(self, items: Iterable[V], *, delay: float = 0.0) -> List[int]:
        """Atomically appends up to 10,000 messages. Returns their ids."""
        return run(self._topic.put(items, delay, None))

    def message(self, item: V, *, delay: float = 0.0) -> Send:
        """Encodes a message for the ``send`` of :meth:`DistDict.transact`. It sends nothing."""
        return self._topic.prepare(item, delay)

    # Consumers.

    def get(self, block: bool = True, timeout: Optional[float] = None) -> V:
        """Removes and returns the oldest message, waiting for one if necessary.

        Raises :class:`queue.Empty` after ``timeout`` seconds, or immediately if ``block`` is false.
        Raises :class:`TopicNotFound` if the topic is deleted during the wait. If the message cannot
        be decoded, the :class:`CodecError` has its bytes.
        """
        return self.get_many(1, block, timeout)[0].message

    def get_nowait(self) -> V:
        """Removes and returns the oldest message, or raises :class:`queue.Empty`."""
        return self.get(block=False)

    def get_many(
        self, count: int, block: bool = True, timeout: Optional[float] = None
    ) -> List[Message[V]]:
        """Removes and returns up to ``count`` messages. It waits for one, like :meth:`get`."""
        return self._topic.messages(run(self._topic.next(Take(count), block, timeout)))

    def take(
        self, *, ack_within: float, block: bool = True, timeout: Optional[float] = None
    ) -> Delivery[V]:
        """Returns the oldest message for processing. It waits and raises like :meth:`get`.

        Unless :meth:`ack` follows within ``ack_within`` seconds, the message is delivered again.
        """
        return self.take_many(1, ack_within=ack_within, block=block, timeout=timeout)[0]

    def take_many(
        self, count: int, *, ack_within: float, block: bool = True, timeout: Optional[float] = None
    ) -> List[Delivery[V]]:
        """Returns up to ``count`` messages for processing. It waits for one, like :meth:`take`."""
        received = run(self._topic.next(Take(count, ack_within), block, timeout))
        return self._topic.deliveries(received)

    def ack(self, delivery: Delivery[V]) -> bool:
        """Removes a message that :meth:`take` returned.

        Returns ``False`` if the delivery is invalid: it has ended, or its message was taken again.
        """
        return not self.ack_many([delivery])

    def ack_many(self, deliveries: Iterable[Delivery[V]]) -> List[Delivery[V]]:
        """Acknowledges several deliveries. Returns the invalid ones."""
        return run(self._topic.settle(deliveries, self._topic.ack))

    def extend(self, delivery: Delivery[V], ack_within: float) -> bool:
        """Allows ``ack_within`` seconds from now. Returns whether the delivery was valid."""
        return not self.extend_many([delivery], ack_within)

    def extend_many(
        self, deliveries: Iterable[Delivery[V]], ack_within: float
    ) -> List[Delivery[V]]:
        """Extends several deliveries. Returns the invalid ones."""
        return run(self._topic.extend(deliveries, ack_within))

    def nack(self, delivery: Delivery[V], *, delay: float = 0.0) -> bool:
        """Gives back a failed message. Returns whether the delivery was valid.

        After ``delay`` seconds, the message waits behind all others.
        """
        return not self.nack_many([delivery], delay=delay)

    def nack_many(
        self, deliveries: Iterable[Delivery[V]], *, delay: float = 0.0
    ) -> List[Delivery[V]]:
        """Gives back several failed messages. Returns the invalid deliveries."""
        return run(self._topic.give_back(deliveries, delay=delay))

    def release(self, delivery: Delivery[V]) -> bool:
        """Gives back an unprocessed message. Returns whether the delivery was valid.

        The message keeps its place, and this delivery does not count.
        """
        return not self.release_many([delivery])

    def release_many(self, deliveries: Iterable[Delivery[V]]) -> List[Delivery[V]]:
        """Gives back several unprocessed messages. Returns the invalid deliveries."""
        return run(self._topic.give_back(deliveries, is_unprocessed=True))

    def work(
        self,
        handler: Callable[[Delivery[V]], object],
        *,
        ack_within: float = 30.0,
        concurrency: int = 1,
        backoff: Tuple[float, float] = (1.0, 300.0),
        stop: Optional[Stop] = None,
    ) -> None:
        """Calls ``handler`` for each job, and extends the job's time while it runs.

        If the handler returns, the job is acknowledged. If it raises, the job is given back with a
        delay. The handler may also end the delivery itself, for example in a transaction. The
        worker survives outages, and reports failures to the logger ``quorate``.

        - ``ack_within``: the seconds after which the job of a crashed worker returns.
        - ``concurrency``: the number of threads, including the calling one.
        - ``backoff``: the first and the longest delay. It doubles with each delivery.
        - ``stop``: an event. Once it is set, the running jobs finish, and the call returns.
        """
        if inspect.iscoroutinefunction(handler):
            raise TypeError("the handler is asynchronous; use quorate.aio.Queue")

        async def handle(delivery: Delivery[V]) -> None:
            result = handler(delivery)
            if inspect.iscoroutine(result):
                result.close()
                raise TypeError("the handler is asynchronous; use quorate.aio.Queue")

        run(Worker(self._topic, handle, ack_within, backoff, stop).run(concurrency))

    # The topic.

    def peek(
        self, count: int = 1, *, all_states: bool = False, after_id: int = 0
    ) -> List[Message[V]]:
        """Returns up to ``count`` messages that a take would return, without removing them.

        With ``all_states``, it lists all messages by their ids, beginning after ``after_id``.
        """
        return run(self._topic.peek(count, all_states, after_id))

    def qsize(self) -> int:
        """Returns the number of waiting messages."""
        return run(self._topic.length())

    def empty(self) -> bool:
        """Returns whether no message is waiting."""
        return self.qsize() == 0

    def stats(self) -> TopicStats:
        """Returns the numbers of messages in each state, their size, and the settings."""
        return run(self._topic.stats())

    def configure(
        self,
        *,
        max_deliveries: Optional[int] = None,
        dead_letter_topic: Optional[str] = None,
        max_bytes: Optional[int] = None,
        max_age: Optional[float] = None,
    ) -> TopicSettings:
        """Changes the given settings, and returns all. ``0`` or ``""`` restores a default.

        - ``max_deliveries``: the deliveries after which a message becomes a dead letter.
        - ``dead_letter_topic``: their topic. With ``max_deliveries``, the default is ``NAME.dead``.
        - ``max_bytes``: the total size above which ``put`` raises :class:`TopicFull`.
        - ``max_age``: the seconds after which a message becomes a dead letter. Without a
          dead-letter topic, the message is discarded.
        """
        changes = TopicSettings(max_deliveries, dead_letter_topic, max_bytes, max_age)
        return run(self._topic.configure(changes))

    def redrive(self, count: Optional[int] = None) -> int:
        """Moves all dead letters, or up to ``count``, back to this topic. Returns their number."""
        return run(self._topic.redrive(count))

    def delete(self) -> int:
        """Deletes the topic. Returns the number of messages that it had."""
        return run(self._topic.delete())
