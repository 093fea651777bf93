"""A dictionary, a message queue, locks and elections over a quorate cluster.

>>> from quorate import DistDict, Queue
>>> d = DistDict(["127.0.0.1:2379", "127.0.0.1:22379", "127.0.0.1:32379"])  # doctest: +SKIP
>>> d["a"] = "b"  # doctest: +SKIP
"""

from .codecs import Codec
from .errors import (
    AccessDenied,
    AuthenticationFailed,
    CodecError,
    Compacted,
    DeliveryLost,
    JobTimeout,
    LockBlocked,
    LockLost,
    OutcomeUnknown,
    PermanentFailure,
    PermissionDenied,
    QuorateError,
    Refused,
    Timeout,
    TlsError,
    TopicFull,
    TopicNotFound,
    Unavailable,
)
lazy from ._cluster import Cluster
lazy from ._dict import DistDict
lazy from ._dict.entry import Entry
lazy from ._dict.transaction import Committed
lazy from ._locks import Election, Holder, Lease, Lock
lazy from ._mirror import Mirror
lazy from ._queue.blocking import Queue
lazy from ._queue.messages import Delivery, Message, Send, TopicSettings, TopicStats
lazy from ._registration import Registration
lazy from ._watch import Change, Watch

__version__ = "0.5.0"

__all__ = [
    "AccessDenied",
    "AuthenticationFailed",
    "Change",
    "Cluster",
    "Codec",
    "CodecError",
    "Committed",
    "Compacted",
    "Delivery",
    "DeliveryLost",
    "DistDict",
    "Election",
    "Entry",
    "Holder",
    "JobTimeout",
    "Lease",
    "Lock",
    "LockBlocked",
    "LockLost",
    "Message",
    "Mirror",
    "OutcomeUnknown",
    "PermanentFailure",
    "PermissionDenied",
    "Queue",
    "QuorateError",
    "Refused",
    "Registration",
    "Send",
    "Timeout",
    "TlsError",
    "TopicFull",
    "TopicNotFound",
    "TopicSettings",
    "TopicStats",
    "Unavailable",
    "Watch",
]
