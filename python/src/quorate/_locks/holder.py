"""The holder of a lock, as a member reports it."""

from dataclasses import dataclass

from .. import _pairs
from .._client import Answer
from ..errors import LockBlocked


@dataclass(frozen=True)
class Holder:
    """The holder of a lock, or the leader of an election."""

    key: str
    value: str
    #: The fencing token, which increases with each holder.
    token: int


def holder_of(answer: Answer) -> Holder:
    """Returns the holder in a response. Raises :class:`LockBlocked` if its key is no claim."""
    if answer.status != 200:
        raise answer.refusal()

    # Such a key never expires, and no client will release it.
    key = _pairs.key_of(answer.body)
    if "lease" not in answer.body:
        text = (
            f"the key {key!r} has no lease, and blocks the lock or election for ever; delete "
            "that key, or choose a name that is not a prefix of your keys"
        )
        raise LockBlocked(text, key=key)

    value = _pairs.raw(answer.body, "value").decode(errors="surrogateescape")
    return Holder(key, value, answer.body["token"])
