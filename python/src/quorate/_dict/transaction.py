"""The arguments of a transaction, the body that they become, and its result."""

from collections.abc import Callable, Iterable, Mapping
from types import MappingProxyType
from typing import Any, NamedTuple

from .. import _arguments, _pairs
from ..codecs import Codec
from . import counter
from .entry import checked_revision

# A program that only reads and writes single keys needs none of these modules.
lazy from .._locks.lease import LeaseCore
lazy from .._queue.messages import Delivery, Send, milliseconds
lazy from .lookup import key_field

#: The lifetime of a key: whole seconds, a lease, or no limit.
type Ttl = int | LeaseCore | None

# A named tuple evaluates its annotations, which would load the queue without these aliases.
type _Jobs = Iterable[Delivery[Any]]
type _Messages = Iterable[Send]

#: The default of a transaction's ``set``, which differs from a result that happens to be empty.
NO_PAIRS: Mapping[str, Any] = MappingProxyType({})


class Committed(int):
    """The revision after a transaction whose conditions have held.

    ``sums`` has the new value of each counter in ``increment``, by its key.
    """

    sums: dict[str, int]


class Transaction(NamedTuple):
    """The arguments of :meth:`DistDict.transact`."""

    if_revisions: Mapping[str, int | None] = NO_PAIRS
    if_values: Mapping[str, Any] = NO_PAIRS
    at_least: Mapping[str, int] = NO_PAIRS
    at_most: Mapping[str, int] = NO_PAIRS
    set: Mapping[str, Any] = NO_PAIRS
    increment: Mapping[str, int] = NO_PAIRS
    delete: Iterable[str] = ()
    #: A list, because ``marks_jobs`` has checked it.
    ack: _Jobs = ()
    send: _Messages = ()
    ttl: Ttl = None
    keep_ttl: bool = False

    def check(self) -> None:
        """Raises :class:`TypeError` for arguments that have the wrong form, or do not combine."""
        _arguments.keys("delete", self.delete)
        for name in "if_revisions", "if_values", "at_least", "at_most", "set", "increment":
            if not hasattr(getattr(self, name), "items"):
                raise TypeError(f"{name!r} must be a mapping, such as {name}={{key: ...}}")
        if not isinstance(self.send, Iterable):
            raise TypeError("'send' must be a collection, such as send=[queue.message(...)]")

        if self.ttl is not None and self.set is NO_PAIRS:
            raise TypeError(
                "'ttl' applies only to the keys in 'set', so nothing would expire; pass those "
                "keys, let a counter expire with increment(key, ttl=...), or let messages expire "
                "with Queue.configure(max_age=...)"
            )
        if self.keep_ttl and self.set is NO_PAIRS:
            raise TypeError("'keep_ttl' applies only to the keys in 'set'; pass those keys")
        if self.keep_ttl and self.ttl is not None:
            raise TypeError("'keep_ttl' keeps the expiry, and 'ttl' replaces it; pass one of them")

    def counters(self) -> list[str]:
        """Returns the keys that the transaction treats as counters."""
        return list({**self.at_least, **self.at_most, **self.increment})

    def result(self, response: Mapping[str, Any]) -> Committed:
        """Converts the response to a transaction whose conditions have held."""
        committed = Committed(response["revision"])

        # The increments are the first operations.
        counters = enumerate(self.increment)
        committed.sums = {key: response["results"][at]["value"] for at, key in counters}
        return committed


class Encoder:
    """Builds the lists of ``POST /txn`` for one dictionary. ``full`` adds its prefix to a key."""

    def __init__(self, full: Callable[[str], str], codec: Codec[Any]) -> None:
        self._full = full
        self._codec = codec

    def conditions(self, txn: Transaction, values: Mapping[str, bytes]) -> list[dict[str, Any]]:
        """Returns the conditions. ``values`` has the bytes for the keys in ``if_values``."""
        conditions = []
        for key, revision in txn.if_revisions.items():
            required = checked_revision("if_revisions", revision) if revision else 0
            conditions.append({**self._key(key), "revision": required})

        for key, data in values.items():
            conditions.append(pair_fields(self._full(key), data))

        for name, relation in ("at_least", ">="), ("at_most", "<="):
            for key, bound in getattr(txn, name).items():
                number = counter.number(name, bound)
                conditions.append({**self._key(key), "is": relation, "value": number})
        return conditions

    def operations(self, txn: Transaction) -> list[dict[str, Any]]:
        operations = []
        for key, by in txn.increment.items():
            number = counter.number("increment", by)
            operations.append({"increment": {**self._key(key), "by": number}})

        operations += [{"delete": self._key(key)} for key in txn.delete]
        for key, value in txn.set.items():
            operations.append({"put": pair_fields(self._full(key), self._codec.write(value))})
        return operations

    def _key(self, key: str) -> dict[str, Any]:
        return key_field(self._full(key))


def pair_fields(key: str, value: bytes) -> dict[str, Any]:
    """Returns the fields that name a key and its value."""
    return {**key_field(key), "value": _pairs.in_base64(value)}


def with_lease(body: dict[str, Any], lease: str) -> dict[str, Any]:
    """Attaches each put of a transaction to a lease."""
    for operation in body["then"]:
        if "put" in operation:
            operation["put"]["lease"] = lease
    return body


def send_fields(message: Send) -> dict[str, Any]:
    """Returns the element of the list ``send`` for a message."""
    if not isinstance(message, Send):
        raise TypeError("'send' must be a collection of results of Queue.message")
    if message._error is not None:
        raise message._error

    fields: dict[str, Any] = {"topic": message.topic, "message": _pairs.in_base64(message.data)}
    if message.delay:
        fields["delay_ms"] = milliseconds("delay", message.delay)
    return fields
