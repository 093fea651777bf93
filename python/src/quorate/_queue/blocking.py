"""A message queue stored in a cluster."""

import contextlib
from collections.abc import AsyncIterable, Callable, Iterable
from typing import Any, Literal, overload

from .._cluster import Cluster, Endpoints, connect
from .._handles import restore, state_of
from .._runtime.blocking import run
from ..codecs import Codec
from . import removal
from .handlers import Threads
from .messages import Delivery, Message, Send, State, TopicSettings, TopicStats
from .options import JOB_SECONDS, Options, Stop
from .topic import Nack, Take, Topic, check_block, endpoints_and_topic
from .worker import Worker


class Queue[V = Any]:
    """A topic (message queue) whose ``put`` and ``get`` work as in :class:`queue.Queue`.

    >>> q = Queue("jobs")  # doctest: +SKIP
    >>> q.put({"build": 7})  # doctest: +SKIP
    >>> q.get()  # doctest: +SKIP
    {'build': 7}

    Messages are delivered in FIFO order, and to one worker at a time, even if members or
    connections fail. Once :meth:`get` has returned a message, the topic no longer has it. To keep
    it until its work is done, use :meth:`work`, or :meth:`take` and :meth:`ack`. There is no
    ``task_done``.

    - ``endpoints``: the members or a :class:`Cluster`, as in ``Queue(members, "jobs")``. The
      default is ``QUORATE_ENDPOINTS``. A single argument is the topic.
    - ``topic``: the topic's name, 1 to 255 bytes. The first call creates a missing topic.
    - ``codec``: the message encoding. The topic stores exactly the codec's bytes.

    This class is thread-safe. It can be pickled for another process, which uses the same topic.
    """

    @overload
    def __init__(
        self,
        endpoints: Endpoints = ...,
        topic: str = ...,
        *,
        codec: Literal["json"] = ...,
        timeout: float = ...,
    ) -> None: ...
    @overload
    def __init__(
        self: Queue[str],
        endpoints: Endpoints = ...,
        topic: str = ...,
        *,
        codec: Literal["text"],
        timeout: float = ...,
    ) -> None: ...
    @overload
    def __init__(
        self: Queue[bytes],
        endpoints: Endpoints = ...,
        topic: str = ...,
        *,
        codec: Literal["bytes"],
        timeout: float = ...,
    ) -> None: ...
    @overload
    def __init__(
        self,
        endpoints: Endpoints = ...,
        topic: str = ...,
        *,
        codec: Codec[V],
        timeout: float = ...,
    ) -> None: ...

    def __init__(
        self,
        endpoints: Endpoints = None,
        topic: str | None = None,
        *,
        codec: str | Codec[Any] = "json",
        timeout: float = 15.0,
    ) -> None:
        endpoints, topic = endpoints_and_topic(endpoints, topic)
        self._is_owner = not isinstance(endpoints, Cluster)
        self._cluster = connect(endpoints, timeout)
        self._topic: Topic[V] = Topic(self._cluster._client, topic, codec)

    def __repr__(self) -> str:
        return f"<Queue {self.topic!r} of {self._cluster!r}>"

    def __getstate__(self) -> dict[str, Any]:
        return state_of(self, _topic=self._topic.settings())

    def __setstate__(self, state: dict[str, Any]) -> None:
        restore(self, state)
        self._topic = Topic(self._cluster._client, *state["_topic"])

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
        self, item: V, block: bool = True, timeout: float | None = None, *, delay: float = 0.0
    ) -> int:
        """Sends a message, which workers receive after ``delay`` seconds. Returns its id.

        A full topic raises :class:`TopicFull` at once, so ``block`` is ignored. ``timeout``
        overrides the queue's timeout.

        After a :class:`Timeout` with ``maybe_applied``, a second call may send the message twice.
        For a send that is safe to repeat, use :meth:`DistDict.transact` with a condition.
        """
        check_block(block)
        return run(self._topic.put([item], delay, timeout))[0]

    def put_nowait(self, item: V) -> int:
        """Sends a message, like :meth:`put`."""
        return self.put(item)

    @overload
    def put_many(
        self, items: Iterable[V], *, delay: float = ..., atomic: Literal[True] = ...
    ) -> list[int]: ...
    @overload
    def put_many(
        self, items: Iterable[V], *, delay: float = ..., atomic: Literal[False]
    ) -> int: ...
    @overload
    def put_many(
        self, items: Iterable[V], *, delay: float = ..., atomic: bool
    ) -> list[int] | int: ...
    def put_many(
        self, items: Iterable[V], *, delay: float = 0.0, atomic: bool = True
    ) -> list[int] | int:
        """Atomically sends up to 10,000 messages, and returns their ids.

        Together, they must fit into the members' ``--max-request-bytes`` (default 1.5 MiB).

        With ``atomic=False``, it sends any number of messages in their order, with several writes
        and constant memory, and returns their number. After a failure, the exception's ``stored``
        counts the messages that were sent.

        After :class:`OutcomeUnknown`, or a :class:`Timeout` with ``maybe_applied``, the batch that
        follows the ``stored`` messages may have been sent too.
        """
        if isinstance(items, AsyncIterable):
            raise TypeError("only quorate.aio.Queue can send the items of an asynchronous iterable")
        return run(self._topic.put_many(items, delay, atomic))

    def message(self, item: V, *, delay: float = 0.0) -> Send:
        """Encodes a message for the ``send`` of :meth:`DistDict.transact`. It sends nothing.

        If the message cannot be encoded, that transaction raises the error.
        """
        return self._topic.prepare(item, delay)

    # Consumers.

    def get(self, block: bool = True, timeout: float | None = None) -> V:
        """Removes and returns the oldest message, waiting for one if necessary.

        Raises :class:`queue.Empty` after ``timeout`` seconds, or immediately if ``block`` is false.
        Raises :class:`TopicNotFound` if the topic is deleted during the wait.

        The call takes the message, and then acknowledges it. If it raises an exception, the message
        stays in the topic, although an interrupted take uses up one of its deliveries. One that
        cannot be decoded becomes a dead letter, and raises :class:`CodecError`. If the
        acknowledgement has an unknown outcome, the call returns the message, which may then be
        delivered again.

        If Ctrl-C interrupts the acknowledgement, the call gives the message back. A message that
        was already removed is sent again, with a new id.
        """
        return self.get_many(1, block, timeout)[0].message

    def get_nowait(self) -> V:
        """Removes and returns the oldest message, or raises :class:`queue.Empty`."""
        return self.get(block=False)

    def get_many(
        self, count: int, block: bool = True, timeout: float | None = None
    ) -> list[Message[V]]:
        """Removes and returns up to ``count`` messages. It waits for one, like :meth:`get`."""
        return run(removal.remove(self._topic, count, block, timeout))

    def take(
        self, *, ack_within: float, block: bool = True, timeout: float | None = None
    ) -> Delivery[V]:
        """Returns the oldest message for processing. It waits and raises like :meth:`get`.

        ``ack_within`` is the visibility timeout in seconds. Unless :meth:`ack` follows within that
        time, the message is delivered again.
        """
        return self.take_many(1, ack_within=ack_within, block=block, timeout=timeout)[0]

    def take_many(
        self, count: int, *, ack_within: float, block: bool = True, timeout: float | None = None
    ) -> list[Delivery[V]]:
        """Returns up to ``count`` messages for processing. It waits for one, like :meth:`take`."""
        received = run(self._topic.next(Take(count, ack_within), block, timeout))
        return self._topic.deliveries(received)

    def ack(self, delivery: Delivery[V]) -> bool:
        """Removes a message that :meth:`take` returned.

        A late call counts too. Returns ``False`` if the delivery was nacked, or if its message
        was redriven or is gone.
        """
        return not self.ack_many([delivery])

    def ack_many(self, deliveries: Iterable[Delivery[V]]) -> list[Delivery[V]]:
        """Acknowledges several deliveries. Returns the invalid ones."""
        return run(self._topic.settle(deliveries, self._topic.ack))

    def extend(self, delivery: Delivery[V], ack_within: float) -> bool:
        """Sets a new visibility timeout, from now. Returns whether the delivery was valid."""
        return not self.extend_many([delivery], ack_within)

    def extend_many(
        self, deliveries: Iterable[Delivery[V]], ack_within: float
    ) -> list[Delivery[V]]:
        """Extends several deliveries. Returns the invalid ones."""
        return run(self._topic.extend(deliveries, ack_within))

    def nack(
        self, delivery: Delivery[V], *, delay: float = 0.0, error: str = "", permanent: bool = False
    ) -> bool:
        """Reports that a delivery has failed. Returns whether the delivery was valid.

        After ``delay`` seconds, the message waits behind all others. With ``permanent``, it is dead
        at once. ``error`` becomes its ``last_error``.
        """
        return not self.nack_many([delivery], delay=delay, error=error, permanent=permanent)

    def nack_many(
        self,
        deliveries: Iterable[Delivery[V]],
        *,
        delay: float = 0.0,
        error: str = "",
        permanent: bool = False,
    ) -> list[Delivery[V]]:
        """Reports that several deliveries have failed. Returns the invalid deliveries."""
        return run(self._topic.give_back(deliveries, Nack(delay, error, permanent)))

    def release(self, delivery: Delivery[V]) -> bool:
        """Releases an unprocessed message. Returns whether the delivery was valid.

        The message keeps its place, and this delivery does not count.
        """
        return not self.release_many([delivery])

    def release_many(self, deliveries: Iterable[Delivery[V]]) -> list[Delivery[V]]:
        """Releases several unprocessed messages. Returns the invalid deliveries."""
        return run(self._topic.give_back(deliveries, Nack(is_unprocessed=True)))

    def work(
        self,
        handler: Callable[[Delivery[V]], object],
        *,
        ack_within: float = 30.0,
        concurrency: int = 1,
        backoff: tuple[float, float] = (1.0, 300.0),
        job_timeout: float | None = JOB_SECONDS,
        stop: Stop | None = None,
        until_empty: bool = False,
    ) -> None:
        """Calls ``handler`` for each job, and extends its visibility timeout while it runs.

        If the handler returns, the job is acknowledged. If it raises, the job is nacked with a
        delay, or is dead after :class:`PermanentFailure`. The handler may also end the delivery
        itself, with :meth:`ack` or in a transaction. If it returns although its last transaction
        with the job has not succeeded, the attempt fails. From the fifth delivery on, the job is
        then dead, unless that transaction has met an outage.

        The worker survives outages. It reports its start, its failures and each job that has run
        for a minute to the logger ``quorate``.

        - ``ack_within``: the visibility timeout in seconds. A crashed worker's job reruns after it.
        - ``concurrency``: the number of jobs that run at once. None runs on the calling thread.
        - ``backoff``: the first and the longest delay. It doubles with each delivery.
        - ``job_timeout``: the seconds after which a job fails and the worker ends, or ``None``.
        - ``stop``: an event. Once it is set, the running jobs finish, and the call returns.
        - ``until_empty``: whether to return once the worker has no job and no message is waiting.
          Delayed messages stay in the topic, including those of failed jobs.

        On the main thread, SIGINT and SIGTERM act like ``stop``, unless the program handles them
        itself. A second signal gives the running jobs back without a failure, and ends the process.

        Python cannot stop a thread. So after a job's timeout, the worker takes no more jobs, lets
        the others finish, and raises :class:`JobTimeout`. If the worker handles SIGTERM, it logs
        that error and ends the process with status 1 instead. Let a service manager restart it.

        Before the worker ends the process, it kills all descendants of the process, so that no
        subprocess of a job runs on beside that job's next attempt.

        That exit runs neither ``finally`` blocks nor ``atexit`` functions, because an orderly exit
        would wait for the hung thread. To clean up first, handle SIGTERM yourself, catch the
        exception, and then call ``os._exit(1)``.

        A handler that holds the GIL for longer than ``ack_within`` keeps the worker from extending
        its jobs, so another worker may repeat them. Ctrl-C also reaches a handler's subprocesses,
        unless they were started with ``start_new_session=True``.
        """
        options = Options(ack_within, concurrency, backoff, job_timeout, stop, until_empty)
        with contextlib.closing(Threads(handler)) as threads:
            run(Worker(self._topic, threads, options).run())

    # The topic.

    def peek(
        self,
        count: int = 1,
        *,
        state: State | None = None,
        all_states: bool = False,
        after_id: int = 0,
        ids: Iterable[int] | None = None,
    ) -> list[Message[V]]:
        """Returns up to ``count`` messages that a take would return, without removing them.

        With ``all_states``, or a ``state`` other than ``"waiting"``, it lists those messages by
        their ids, beginning after ``after_id``.

        It returns fewer only if there are no more. A long list needs several requests, so it is not
        atomic.

        With ``ids``, it returns those messages in any state, and omits the ones that are gone. Each
        id needs a request.
        """
        return run(self._topic.peek(count, state, all_states, after_id, ids))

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
        max_deliveries: int | None = None,
        max_bytes: int | None = None,
        max_age: float | None = None,
        discard_dead: bool | None = None,
    ) -> TopicSettings:
        """Changes the given settings, and returns all. ``0`` or ``False`` restores a default.

        - ``max_deliveries``: the deliveries after which a message is dead.
        - ``max_bytes``: the total size above which ``put`` raises :class:`TopicFull`.
        - ``max_age``: the seconds after which a message is dead.
        - ``discard_dead``: whether to remove each message that would become dead.
        """
        changes = TopicSettings(max_deliveries, max_bytes, max_age, discard_dead)
        return run(self._topic.configure(changes))

    def redrive(self, *, count: int | None = None, ids: Iterable[int] | None = None) -> int:
        """Moves dead letters back to the waiting state, and returns their number.

        It selects all of them, unless ``count`` or ``ids`` limits the selection.
        """
        return run(self._topic.redrive(count, ids))

    def purge(self, state: State | None = None, ids: Iterable[int] | None = None) -> int:
        """Removes messages, and returns their number. The settings and the workers stay.

        It selects all messages, unless ``state`` or ``ids`` limits the selection. With only
        ``state``, it removes 10,000 messages at a time, and ends even if producers keep sending.
        Every other purge is atomic.

        A purge does not interrupt a handler that is already running.
        """
        return run(self._topic.purge(state, ids))

    def delete(self) -> int:
        """Deletes the topic. Returns the number of messages that it had.

        Existing objects for this topic then raise :class:`TopicNotFound`. To empty a topic, use
        :meth:`purge`.
        """
        return run(self._topic.delete())
