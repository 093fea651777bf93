"""Exceptions.

A missing key raises :class:`KeyError`, and an empty topic raises :class:`queue.Empty`. Other
failures raise a :class:`QuorateError`.
"""

import queue
from typing import Any


class QuorateError(Exception):
    """The base class of cluster and connection errors.

    After a call with ``atomic=False``, ``stored`` is the number of items that it has stored. The
    error's type then describes only the write that failed.
    """

    stored: int | None = None

    def __reduce__(self) -> tuple[Any, ...]:
        # The default calls the constructor without its keywords, which would break a process pool.
        return _blank, (type(self),), {**vars(self), "args": self.args}


def _blank(kind: type[QuorateError]) -> QuorateError:
    return kind.__new__(kind)


class Unavailable(QuorateError, ConnectionError):
    """No member could serve the call in time, and nothing was changed by it."""


class Timeout(QuorateError, TimeoutError):
    """The call timed out after it may have reached a member.

    If ``maybe_applied`` is true, the write may have been applied or may be applied later, so a
    read that does not show it proves nothing. Repeat it only if it is idempotent or conditional.
    """

    def __init__(self, text: str, *, maybe_applied: bool = False) -> None:
        super().__init__(text)
        self.maybe_applied = maybe_applied


class OutcomeUnknown(QuorateError):
    """The write was applied at most once, but the cluster no longer has its result.

    This happens only after a lost response. Ten thousand other clients have since displaced
    the session, the reply was too large to store, or the client has lost its access.
    """


class Refused(QuorateError, ValueError):
    """The cluster rejected the request, for example because of its size or an invalid name.

    ``kind`` is the cluster's name for the error, such as ``"TooManyTopics"``, if it has one.
    """

    def __init__(self, text: str, *, status: int, kind: str | None = None) -> None:
        super().__init__(text)
        self.status = status
        self.kind = kind


class TopicFull(Refused, queue.Full):
    """The topic or the cluster has no space for the messages, so none was sent."""


class DeliveryLost(QuorateError):
    """A transaction changed nothing, because a delivery that it acknowledges is no longer valid."""


class AccessDenied(QuorateError):
    """The base class of security errors. The call changed nothing, and was not retried."""


class TlsError(AccessDenied):
    """The members refused the client's certificate, or the client refused theirs."""


class AuthenticationFailed(AccessDenied):
    """The user, the password or the token is missing or wrong."""


class PermissionDenied(AccessDenied):
    """No role of the user allows the request."""


class Compacted(QuorateError):
    """The requested revision has been compacted.

    ``oldest`` is the oldest available revision, if the member reported it.
    """

    def __init__(self, text: str, *, oldest: int | None = None) -> None:
        super().__init__(text)
        self.oldest = oldest


class LockLost(QuorateError):
    """A lock or a leadership was lost, or a waiter has lost its place in the queue."""


class LockBlocked(QuorateError):
    """An ordinary key blocks a lock or an election. ``key`` is that key."""

    def __init__(self, text: str, *, key: str | None = None) -> None:
        super().__init__(text)
        self.key = key


class CodecError(QuorateError, ValueError):
    """The codec cannot decode a stored value or a message.

    ``data`` has its bytes, and ``key`` is the key of a value, without the dictionary's prefix.
    """

    def __init__(self, text: str, *, data: bytes | None = None, key: str | None = None) -> None:
        super().__init__(text)
        self.data = data
        self.key = key


class TopicNotFound(QuorateError, LookupError):
    """The topic does not exist."""


class JobTimeout(QuorateError):
    """A job exceeded its ``job_timeout``, so its worker has stopped. The text names the job.

    The job's thread may still run and hold its locks. End the process, and start a new one.
    """


class PermanentFailure(Exception):
    """A failure that no retry can fix. If a worker's handler raises it, the job is dead at once."""
