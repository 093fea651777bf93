"""The holder of a lock, as a member reports it."""

from dataclasses import dataclass

from .. import _pairs
from .._client import Answer, Client, path
from ..errors import LockBlocked


@dataclass(frozen=True)
class Holder:
    """The holder of a lock, or the leader of an election."""

    key: str
    value: str
    #: The fencing token, which increases with each holder.
    token: int


async def read_holder(client: Client, name: str, timeout: float | None = None) -> Holder | None:
    """Returns the current holder, or ``None`` if the lock is free."""
    query = {"encoding": "text"}
    answer = await client.call("GET", path("lock", name), query=query, timeout=timeout)
    return None if answer.status == 404 else holder_of(answer)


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
