"""Messages, their encoding, and the descriptions of topics."""

import binascii
import math
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any, Literal

from .._runtime import check_seconds
from ..codecs import _MESSAGE_JSON, JSON, Codec, named
from ..errors import CodecError
from .progress import Progress

State = Literal["waiting", "delayed", "running", "dead"]

#: The longest time in a request. A member refuses it with the limit of its argument.
_MILLISECONDS_MAX = 2**53


@dataclass(frozen=True)
class Message[V]:
    """A message of a topic."""

    topic: str
    #: The id, which is unique in the topic, and never changes.
    id: int
    #: The exact bytes.
    data: bytes = field(repr=False)
    #: The cluster's time when it was sent, in seconds since 1970, if that is known.
    sent_at: float | None
    #: The number of its deliveries since it was sent or redriven, including a running one.
    count: int
    #: Its state. Only a peek sets it.
    state: State | None
    #: The text of its last failure, which survives a redrive.
    last_error: str | None
    #: ``"max_deliveries"``, ``"max_age"`` or ``"permanent_failure"``, if it is dead.
    dead_reason: str | None
    _decode: Callable[[Message[V]], V] = field(repr=False, compare=False)

    @cached_property
    def message(self) -> V:
        """The decoded message. After a :class:`CodecError`, :attr:`data` is still available."""
        return self._decode(self)


@dataclass(frozen=True)
class Delivery[V](Message[V]):
    """A message that awaits :meth:`Queue.ack`.

    A handler can pass its job to another process of the same host, as with a process pool, and
    wait for it. The worker learns of that process's transactions through a temporary file. If a
    copy cannot reach that file, ``transact`` raises :class:`RuntimeError` and changes nothing.
    """

    #: The unique number of this delivery.
    number: int
    #: True if the job may have killed its last worker.
    _must_run_exclusively: bool = field(default=False, repr=False, compare=False)
    _progress: Progress = field(default_factory=Progress, repr=False, compare=False)


@dataclass(frozen=True)
class Send:
    """A message for :meth:`DistDict.transact`, which :meth:`Queue.message` returns."""

    topic: str
    data: bytes = field(repr=False)
    delay: float = 0.0
    #: Creates the topic if its queue has not been used yet.
    _open: Callable[[], Awaitable[None]] | None = field(default=None, repr=False, compare=False)
    #: The error that the transaction raises, because the message or its delay is invalid.
    _error: Exception | None = field(default=None, repr=False, compare=False)


@dataclass(frozen=True)
class TopicSettings:
    """The settings of a topic, as in :meth:`Queue.configure`. ``None`` is the default."""

    max_deliveries: int | None = None
    max_bytes: int | None = None
    max_age: float | None = None
    discard_dead: bool | None = None


@dataclass(frozen=True)
class TopicStats:
    """The numbers of a topic's messages in each state, their size, and its settings."""

    topic: str
    waiting: int
    delayed: int
    running: int
    dead: int
    #: The total size of the messages, which ``max_bytes`` limits.
    bytes: int
    #: The bytes of the quota that the topic uses.
    usage: int
    #: The age of the oldest message that is not dead, in seconds, if it is known.
    oldest_age: float | None
    settings: TopicSettings


class Format[V]:
    """A codec for messages."""

    def __init__(self, codec: str | Codec[Any]) -> None:
        #: The codec that the user has chosen.
        self.chosen = named(codec)
        self._codec: Codec[V] = _MESSAGE_JSON if self.chosen is JSON else self.chosen

    def dump(self, item: V) -> bytes:
        return self._codec.write(item)

    def load(self, message: Message[V]) -> V:
        try:
            return self._codec.load(message.data)
        except Exception as error:
            # Whatever a custom codec raises, the caller needs one type of error, with the bytes.
            text = (
                f"cannot decode message {message.id} of topic {message.topic!r}: {error}; choose "
                "the codec it was written with, or use the bytes in this error's 'data'"
            )
            raise CodecError(text, data=message.data) from error


def describe(error: BaseException) -> str:
    """Returns the type and the text of an exception, even if its ``__str__`` fails."""
    try:
        text = str(error)
    except Exception:
        text = ""
    return f"{type(error).__name__}: {text}" if text else type(error).__name__


def milliseconds(name: str, seconds: float) -> int:
    """Converts an argument, and rounds it up."""
    if not 0 <= check_seconds(name, seconds) < math.inf:
        raise ValueError(f"{name!r} must be a non-negative number of seconds")
    return math.ceil(min(1000 * seconds, _MILLISECONDS_MAX))


def message_of[V](
    of: Mapping[str, Any], topic: str, decode: Callable[[Message[V]], V]
) -> Message[V]:
    """Returns a message of a response."""
    return Message(**_message_fields(of, topic, decode))


def delivery_of[V](
    of: Mapping[str, Any], topic: str, decode: Callable[[Message[V]], V]
) -> Delivery[V]:
    """Returns a delivery of a response."""
    fields = _message_fields(of, topic, decode)
    fields["number"] = of["delivery"]
    fields["_must_run_exclusively"] = of.get("run_exclusively", False)
    fields["_progress"] = Progress()

    # A worker needs one for each job, and a frozen class's constructor makes a call for each field.
    delivery: Delivery[V] = object.__new__(Delivery)
    object.__setattr__(delivery, "__dict__", fields)
    return delivery


def _message_fields(of: Mapping[str, Any], topic: str, decode: object) -> dict[str, Any]:
    encoded = of["message"] if "message" in of else of["message_base64"]
    return {
        "topic": topic,
        "id": of["id"],
        "data": binascii.a2b_base64(encoded),
        "sent_at": of.get("sent_at"),
        "count": of.get("delivery_count", 0),
        "state": of.get("state"),
        "last_error": of.get("last_error"),
        "dead_reason": of.get("dead_reason"),
        "_decode": decode,
    }


def settings_of(of: Mapping[str, Any]) -> TopicSettings:
    age_ms = of.get("max_age_ms")
    return TopicSettings(
        max_deliveries=of.get("max_deliveries") or None,
        max_bytes=of.get("max_bytes") or None,
        max_age=age_ms / 1000 if age_ms else None,
        discard_dead=of.get("discard_dead") or None,
    )


def stats_of(of: Mapping[str, Any]) -> TopicStats:
    names = "topic", "waiting", "delayed", "running", "dead", "bytes", "usage", "oldest_age"
    fields = {name: of[name] for name in names}
    return TopicStats(**fields, settings=settings_of(of.get("settings") or {}))
