"""Messages, their encoding, and the descriptions of topics."""

from __future__ import annotations

import base64
import json
import math
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any, Awaitable, Callable, Dict, Generic, Mapping, Optional, TypeVar, Union

from ..codecs import JSON, TEXT, Codec, named
from ..errors import CodecError

V = TypeVar("V")


@dataclass(frozen=True)
class DeadLetter:
    """The origin of a message in a dead-letter topic."""

    topic: str
    #: The id in that topic.
    id: int
    #: The number of deliveries in that topic.
    count: int
    #: ``"max_deliveries"`` or ``"max_age"``.
    reason: str


@dataclass(frozen=True)
class Message(Generic[V]):
    """A message of a topic."""

    topic: str
    #: The id, which is unique in the topic.
    id: int
    #: The exact bytes.
    data: bytes = field(repr=False)
    #: The cluster's time when it was first sent, in seconds since 1970, if that is known.
    sent_at: Optional[float]
    #: The number of its deliveries, including a running one. Only a take or a full peek sets it.
    count: int
    #: ``"waiting"``, ``"delayed"`` or ``"running"``. Only a peek with ``all_states`` sets it.
    state: Optional[str]
    dead_letter: Optional[DeadLetter]
    _decode: Callable[[Message[V]], V] = field(repr=False, compare=False)

    @cached_property
    def message(self) -> V:
        """The decoded message. After a :class:`CodecError`, :attr:`data` is still available."""
        return self._decode(self)


@dataclass
class Progress:
    """The client's knowledge of a delivery."""

    #: True once the delivery was acknowledged, given back or found to be invalid.
    is_settled: bool = False


@dataclass(frozen=True)
class Delivery(Message[V]):
    """A message that awaits :meth:`Queue.ack`."""

    #: The unique number of this delivery.
    number: int
    _progress: Progress = field(default_factory=Progress, repr=False, compare=False)


@dataclass(frozen=True)
class Send:
    """A message for :meth:`DistDict.transact`, which :meth:`Queue.message` returns."""

    topic: str
    data: bytes = field(repr=False)
    delay: float = 0.0
    #: Creates the topic if its queue has not been used yet.
    _open: Optional[Callable[[], Awaitable[None]]] = field(default=None, repr=False, compare=False)


@dataclass(frozen=True)
class TopicSettings:
    """The settings of a topic, as in :meth:`Queue.configure`. ``None`` is the default."""

    max_deliveries: Optional[int] = None
    dead_letter_topic: Optional[str] = None
    max_bytes: Optional[int] = None
    max_age: Optional[float] = None


@dataclass(frozen=True)
class TopicStats:
    """The numbers of a topic's messages in each state, their size, and its settings."""

    topic: str
    waiting: int
    delayed: int
    running: int
    #: The number of this topic's messages in its dead-letter topic.
    dead: int
    #: The total size of the messages, which ``max_bytes`` limits.
    bytes: int
    #: The bytes of the quota that the topic uses.
    usage: int
    #: The age of the oldest message in seconds, if it is known.
    oldest_age: Optional[float]
    settings: TopicSettings


class Format(Generic[V]):
    """A codec for messages."""

    def __init__(self, codec: Union[str, Codec[Any]]) -> None:
        self._codec: Codec[V] = named(codec)
        self._is_json = self._codec is JSON

    def dump(self, item: V) -> bytes:
        return self._codec.dump(item)

    def load(self, message: Message[V]) -> V:
        data = message.data
        try:
            return self._load_json(data) if self._is_json else self._codec.load(data)
        except Exception as error:
            # Whatever a custom codec raises, the caller needs the bytes of a removed message.
            text = (
                f"cannot decode message {message.id} of topic {message.topic!r}: {error}; choose "
                "the codec it was written with, or use the bytes in this error's 'data'"
            )
            raise CodecError(text, data=message.data) from error

    @staticmethod
    def _load_json(data: bytes) -> Any:
        """Returns text that is not JSON as a string, as ``GET /message`` does."""
        text = TEXT.load(data)
        try:
            return json.loads(text)
        except ValueError:
            return text


def milliseconds(name: str, seconds: float) -> int:
    """Converts an argument, and rounds it up."""
    if not 0 <= seconds < math.inf:
        raise ValueError(f"{name!r} must be a non-negative number of seconds")
    return math.ceil(1000 * seconds)


def message_fields(of: Mapping[str, Any]) -> Dict[str, Any]:
    """Returns the arguments of :class:`Message` that a response has."""
    origin = of.get("dead_letter")
    if origin is not None:
        origin = DeadLetter(
            origin["topic"], origin["id"], origin["delivery_count"], origin["reason"]
        )

    encoded = of["message"] if "message" in of else of["message_base64"]
    return {
        "id": of["id"],
        "data": base64.b64decode(encoded),
        "sent_at": of.get("sent_at"),
        "count": of.get("delivery_count", 0),
        "state": of.get("state"),
        "dead_letter": origin,
    }


def settings_of(of: Mapping[str, Any]) -> TopicSettings:
    age_ms = of.get("max_age_ms")
    return TopicSettings(
        max_deliveries=of.get("max_deliveries") or None,
        dead_letter_topic=of.get("dead_letter_topic") or None,
        max_bytes=of.get("max_bytes") or None,
        max_age=age_ms / 1000 if age_ms else None,
    )


def stats_of(of: Mapping[str, Any]) -> TopicStats:
    names = "topic", "waiting", "delayed", "running", "dead", "bytes", "usage", "oldest_age"
    fields = {name: of[name] for name in names}
    return TopicStats(**fields, settings=settings_of(of.get("settings") or {}))
