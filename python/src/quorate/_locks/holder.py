"""The holder of a lock, as a member reports it."""

import contextlib
from dataclasses import dataclass

from .. import _pairs
from .._client import Answer, Client, path
from ..errors import LockBlocked

#: The number of lease ids. Some clients write an id with a sign, and others without one.
_IDS = 2**64


@dataclass(frozen=True)
class Holder:
    """The holder of a lock, or the leader of an election."""

    key: str
    value: str
    #: The fencing token, which increases with each holder.
    token: int


@dataclass(frozen=True)
class Contest:
    """A lock or an election."""

    #: The prefix of the contenders' keys, without its final slash.
    name: str
    is_election: bool


async def read_holder(
    client: Client, contest: Contest, timeout: float | None = None
) -> Holder | None:
    """Returns the current holder, or ``None``. Raises :class:`LockBlocked` for any other key."""
    query = {"encoding": "text"}
    answer = await client.call("GET", path("lock", contest.name), query=query, timeout=timeout)
    if answer.status == 404:
        return None
    holder = holder_of(answer)

    # Such a key never expires, and no client will release it.
    key = holder.key
    if "lease" not in answer.body:
        text = (
            f"the key {key!r} has no lease, and blocks the lock or election for ever; delete "
            "that key, or choose a name that is not a prefix of your keys"
        )
        raise LockBlocked(text, key=key)

    # Other recipes for locks name their keys freely, so a lock waits for any key with a lease.
    # An election would publish that key's value as the leader's.
    if contest.is_election and not _is_claim(key, answer.body["lease"]):
        text = (
            f"the key {key!r} blocks the election, because it lies below its name but is not a "
            "candidate; choose a name that is not a prefix of your keys"
        )
        raise LockBlocked(text, key=key)
    return holder


def holder_of(answer: Answer) -> Holder:
    """Returns the holder in a response."""
    if answer.status != 200:
        raise answer.refusal()

    value = _pairs.raw(answer.body, "value").decode(errors="surrogateescape")
    return Holder(_pairs.key_of(answer.body), value, answer.body["token"])


def _is_claim(key: str, lease: str) -> bool:
    """Returns whether a key ends with the id of its lease, as the key of each contender does."""
    # Most of etcd's clients write the id in hexadecimal, but that of Node.js in decimal.
    for base in 16, 10:
        with contextlib.suppress(ValueError):
            if int(key.rpartition("/")[2], base) % _IDS == int(lease, 16) % _IDS:
                return True
    return False
