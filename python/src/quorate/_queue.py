"""A queue stored in a cluster."""

from __future__ import annotations

import base64
import binascii
import math
import queue
import time
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any, Callable, Generic, Literal, Optional, TypeVar, Union, overload

from . import _cancel
from ._cluster import Answer, Cluster, Endpoints, path
from .codecs import JSON, Codec, named
from .errors import CodecError, PermissionDenied, TopicNotFound

V = TypeVar("V")

#: The maximum time that one request waits for a message.
_WAIT_SECONDS = 5.0


@dataclass(frozen=True)
class Delivery(Generic[V]):
    """A message that awaits :meth:`Queue.ack`."""

    #: The unique number of this delivery.
    number: int
    #: The number of deliveries of the message, including this one.
    count: int
    _decode: Callable[[], V] = field(repr=False, compare=False)

    @cached_property
    def message(self) -> V:
        """The decoded message. After a :class:`CodecError`, you can still acknowledge it."""
        return self._decode()


class Queue(Generic[V]):
    """A replicated queue whose ``put`` and ``get`` work as in :class:`queue.Queue`.

    >>> q = Queue(["127.0.0.1:2379", "127.0.0.1:22379", "127.0.0.1:32379"], "jobs")  # doctest: +SKIP
    >>> q.put({"build": 7})  # doctest: +SKIP
    >>> q.get()  # doctest: +SKIP
    {'build': 7}

    Messages are delivered in FIFO order, each once and to one consumer, even if members or
    connections fail. :meth:`get` removes a message, so it is lost if its consumer crashes. Use
    :meth:`take` and :meth:`ack` to prevent that. There is no ``task_done`` or ``join``.

    - ``topic``: the queue's name, 1 to 255 bytes. A missing topic is created.
    - ``codec``: the message encoding. ``"json"`` and ``"text"`` store plain JSON. ``"bytes"`` and a
      :class:`Codec` store a base64 string.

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
        self._cluster = (
            endpoints if isinstance(endpoints, Cluster) else Cluster(endpoints, timeout=timeout)
        )
        self._topic = topic
        self._codec: Codec[V] = named(codec)
        # Text and JSON messages need no base64.
        self._is_json = codec in ("json", "text")
        try:
            answer = self._cluster.call("PUT", "/topic", body={"topic": topic}, changes=True)
        except PermissionDenied:
            # A user who may only read can still query the length of an existing topic.
            return
        # Status 409 means that the topic already exists.
        if answer.status not in (200, 409) or "quorate-session" in answer.headers:
            raise answer.refusal()

    def __repr__(self) -> str:
        return f"<Queue {self._topic!r} of {self._cluster!r}>"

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
        return self._topic

    def put(self, item: V, block: bool = True, timeout: Optional[float] = None) -> None:
        """Appends a message.

        A queue is never full, so ``block`` is ignored. ``timeout`` overrides the queue's timeout.
        """
        self._append(self._dump(item), timeout)

    def _append(self, message: Any, timeout: Optional[float]) -> None:
        body = {"topic": self._topic, "message": message}
        answer = self._cluster.call("PUT", "/message", body=body, changes=True, timeout=timeout)
        if answer.status == 404:
            raise TopicNotFound(f"topic {self._topic!r} no longer exists; create a new Queue")
        if answer.status != 200:
            raise answer.refusal()

    def put_nowait(self, item: V) -> None:
        """Appends a message, like :meth:`put`."""
        self.put(item)

    def get(self, block: bool = True, timeout: Optional[float] = None) -> V:
        """Removes and returns the oldest message, waiting for one if necessary.

        Raises :class:`queue.Empty` after ``timeout`` seconds, or immediately if ``block`` is false.
        Raises :class:`TopicNotFound` if the topic is deleted during the wait.
        """
        return self._load(self._next(block, timeout, None).body.get("message"))

    def take(
        self, *, ack_within: float, block: bool = True, timeout: Optional[float] = None
    ) -> Delivery[V]:
        """Returns the oldest message for processing. It waits and raises like :meth:`get`.

        Unless :meth:`ack` follows within ``ack_within`` seconds, the message is delivered again.
        """
        return self._delivery(self._next(block, timeout, ack_within))

    def ack(self, delivery: Delivery[V]) -> bool:
        """Removes a message that :meth:`take` returned.

        Returns ``False`` if the delivery has expired, was acknowledged, or its topic was deleted.
        """
        body = {"topic": self._topic, "delivery": delivery.number}
        answer = self._cluster.call("POST", "/ack", body=body, changes=True)
        if answer.status not in (200, 404):
            raise answer.refusal()
        return answer.status == 200

    def _delivery(self, answer: Answer) -> Delivery[V]:
        body, message = answer.body, answer.body.get("message")
        return Delivery(body["delivery"], body["delivery_count"], lambda: self._load(message))

    def _put_back(self, answer: Answer) -> None:
        """Appends a message that was taken for a cancelled call."""
        self._append(answer.body.get("message"), None)
        if "delivery" in answer.body:
            # The copy is stored first, so that a crash in between loses nothing.
            self.ack(self._delivery(answer))

    def _next(self, block: bool, timeout: Optional[float], ack_within: Optional[float]) -> Answer:
        query = {}
        if ack_within is not None:
            if not 0 < ack_within < math.inf:
                raise ValueError("'ack_within' must be a positive number")
            query["ack_within_ms"] = str(math.ceil(1000 * ack_within))
        if timeout is not None and timeout < 0:
            raise ValueError("'timeout' must be a non-negative number")
        end = None if timeout is None else time.monotonic() + timeout
        while True:
            _cancel.check()
            left = _WAIT_SECONDS if end is None else max(0.0, end - time.monotonic())
            wait = min(left, _WAIT_SECONDS) if block else 0.0
            answer = self._take(wait, query)
            if answer.status == 200:
                return answer
            if answer.status != 404:
                raise answer.refusal()
            if not block or (left <= wait and end is not None):
                raise queue.Empty
            _cancel.check()
            # Empty and deleted topics both return 404. qsize() raises if the topic was deleted.
            self.qsize()

    def get_nowait(self) -> V:
        """Removes and returns the oldest message, or raises :class:`queue.Empty`."""
        return self.get(block=False)

    def qsize(self) -> int:
        """Returns the number of messages."""
        answer = self._cluster.call("GET", path("topic", self._topic))
        if answer.status == 404:
            raise TopicNotFound(f"topic {self._topic!r} no longer exists; create a new Queue")
        if answer.status != 200:
            raise answer.refusal()
        return int(answer.body["length"])

    def empty(self) -> bool:
        """Returns whether the queue is empty."""
        return self.qsize() == 0

    def full(self) -> bool:
        """Returns ``False``, because a queue has no maximum size."""
        return False

    def _take(self, wait: float, query: dict[str, str]) -> Answer:
        if wait > 0:
            query = {**query, "wait_ms": str(math.ceil(1000 * wait))}
        target = path("message", self._topic)
        return self._cluster.call("GET", target, query=query, changes=True, waits=wait)

    def _dump(self, item: V) -> Any:
        stored = self._codec.dump(item)
        if not self._is_json:
            return base64.b64encode(stored).decode()
        # The codec has validated the item. Decode it again for the JSON request body.
        return JSON.load(stored) if self._codec is JSON else stored.decode()

    def _load(self, message: Any) -> V:
        if self._codec is JSON:
            return message  # type: ignore[no-any-return]
        try:
            if not isinstance(message, str):
                raise TypeError(f"it is {type(message).__name__}")
            stored = message.encode() if self._is_json else base64.b64decode(message, validate=True)
        except (TypeError, binascii.Error) as error:
            raise CodecError(f"the codec cannot decode the message: {error}") from error
        return self._codec.read(stored)
