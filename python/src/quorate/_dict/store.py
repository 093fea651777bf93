"""The requests of a dictionary."""

import base64
import contextlib
from collections.abc import Iterable, Iterator, Mapping, Set
from enum import Enum
from types import MappingProxyType
from typing import Any, NamedTuple

from .. import _pairs
from .._client import Answer, Client, is_refusal, path
from .._locks.lease import LeaseCore, grant_lease
from .._queue.messages import Delivery, Send, milliseconds
from .._queue.topic import refusal
from .._queue.transactions import record_outcome
from .._runtime import Deadline, whole_seconds
from .._watch import WatchCore
from ..codecs import Codec
from ..errors import LockLost, QuorateError, Timeout
from . import counter

#: The lifetime of a key: whole seconds, a lease, or no limit.
Ttl = float | LeaseCore | None


class _Token(Enum):
    """Sentinels that differ from every value."""

    #: A missing key is a ``KeyError``.
    RAISE = 0
    #: Another client removed the key first.
    GONE = 1


RAISE = _Token.RAISE
#: The default of a transaction's ``set``, which differs from a result that happens to be empty.
NO_PAIRS: Mapping[str, Any] = MappingProxyType({})


class Entry[V]:
    """A value, and the revision that set it."""

    __slots__ = ("revision", "value")

    def __init__(self, value: V, revision: int) -> None:
        self.value = value
        self.revision = revision

    def __repr__(self) -> str:
        return f"Entry({self.value!r}, revision={self.revision})"

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Entry):
            return NotImplemented
        return bool(self.value == other.value) and self.revision == other.revision

    __hash__ = None  # type: ignore[assignment]


class Transaction(NamedTuple):
    """The arguments of :meth:`DistDict.transact`."""

    if_revisions: Mapping[str, int | None]
    if_values: Mapping[str, Any]
    set: Mapping[str, Any]
    delete: Iterable[str]
    #: A list, because ``marks_jobs`` has checked it.
    ack: Iterable[Delivery[Any]]
    send: Iterable[Send]
    ttl: Ttl
    keep_ttl: bool


class Store[V]:
    """The logic of both dictionary classes, which document it."""

    def __init__(
        self, client: Client, prefix: str, codec: Codec[V], fence: Mapping[str, str] = {}
    ) -> None:
        self.client = client
        self.codec = codec
        self._prefix = prefix
        self._fence = fence

    def fenced(self, fence: Mapping[str, str]) -> Store[V]:
        return Store(self.client, self._prefix, self.codec, fence)

    # One key.

    async def contains(self, key: object) -> bool:
        return isinstance(key, str) and await self._find(key) is not None

    async def entry(self, key: str, revision: int | None) -> Entry[V] | None:
        answer = await self._find(key, revision)
        if answer is None:
            return None
        return Entry(self.codec.read(_pairs.raw(answer.body, "value")), answer.revision)

    async def set(self, key: str, value: V, ttl: Ttl, keep_ttl: bool) -> None:
        if keep_ttl:
            await self.transact(Transaction({}, {}, {key: value}, (), (), (), ttl, keep_ttl))
        else:
            self._expect(await self._put(key, value, {}, ttl))

    async def increment(self, key: str, by: int, ttl: Ttl) -> int:
        if self._fence:
            raise TypeError(
                "the cluster cannot fence an increment; in a fenced view, read the key and use "
                "compare_and_set"
            )
        if isinstance(ttl, LeaseCore):
            raise TypeError(
                "the 'ttl' of increment must be seconds; to attach a counter to a Lease, create "
                "it with setdefault(..., ttl=lease)"
            )

        counter.check_codec(self.codec)
        return await counter.increment(self.client, self._full(key), by, ttl)

    async def delete(self, key: str) -> None:
        answer = await self._write("DELETE", self._path(key), {})
        if answer.status == 404:
            raise KeyError(key)
        self._expect(answer)

    async def ttl(self, key: str) -> int | None:
        found = await self._find(key)
        if found is None:
            raise KeyError(key)
        if "lease" not in found.body:
            return None
        answer = await self.client.call("GET", path("lease", found.body["lease"]))
        if answer.status == 404:
            # The lease ended between the two reads.
            return 0
        self._expect(answer)
        return int(answer.body["ttl"])

    async def setdefault(self, key: str, value: V, ttl: Ttl) -> V:
        answer = await self._put(key, value, {"if-none-match": "*"}, ttl)
        if answer.status == 412:
            return self.codec.read(_pairs.raw(answer.body, "value"))
        self._expect(answer)
        return value

    async def compare_and_set(
        self, key: str, value: V, revision: int | None, ttl: Ttl, keep_ttl: bool
    ) -> int | None:
        if keep_ttl:
            if not revision:
                raise ValueError(
                    f"the revision {revision} requires a missing key, and 'keep_ttl' an existing "
                    "one; pass 'ttl' to create the key"
                )
            txn = Transaction({key: revision}, {}, {key: value}, (), (), (), ttl, keep_ttl)
            return await self.transact(txn)

        condition = {"if-none-match": "*"} if revision is None else {"if-match": f'"{revision}"'}
        answer = await self._put(key, value, condition, ttl)
        if answer.status == 412:
            return None
        self._expect(answer)
        return answer.revision

    async def pop(self, key: str, default: Any = RAISE) -> Any:
        # The value is decoded first, so that a CodecError leaves the key in place.
        while (entry := await self.entry(key, None)) is not None:
            condition = {"if-match": f'"{entry.revision}"'}
            answer = await self._write("DELETE", self._path(key), {}, headers=condition)
            if answer.status not in (404, 412):
                self._expect(answer)
                return entry.value

        if default is RAISE:
            raise KeyError(key)
        return default

    # Many keys.

    async def count(self, prefix: str) -> int:
        query = {"prefix": self._with_prefix(prefix), "count_only": "true"}
        answer = await self.client.call("GET", "/kv", query=query)
        self._expect(answer)
        return int(answer.body["count"])

    def listing(self, prefix: str, **options: Any) -> _pairs.Listing:
        return _pairs.Listing(self.client, self._with_prefix(prefix), **options)

    def keys_of(self, page: _pairs.Page) -> list[str]:
        return [self._name(pair.key) for pair in page.pairs]

    def pairs_of(self, page: _pairs.Page) -> Iterator[tuple[str, V]]:
        return ((self._name(pair.key), self.codec.read(pair.value)) for pair in page.pairs)

    async def snapshot(self, prefix: str, revision: int | None) -> tuple[dict[str, V], int]:
        copy: dict[str, V] = {}
        listing = self.listing(prefix, revision=revision)
        while True:
            page = await listing.next()
            copy.update(self.pairs_of(page))
            if not listing.has_more:
                return copy, page.revision

    async def update(self, other: Any, keywords: Mapping[str, V]) -> None:
        merged = _merge(other, keywords)
        if not merged:
            return
        values = {self._full(key): self.codec.dump(value) for key, value in merged.items()}
        body, encoding = _pairs.all_encoded(values)
        answer = await self._write("PUT", "/kv", {"encoding": encoding}, body)
        self._expect(answer)

    async def transact(self, txn: Transaction) -> int | None:
        return await record_outcome(txn.ack, self._transact_with_ttl(txn))

    async def popitem(self) -> tuple[str, V]:
        while True:
            keys = self.keys_of(await self.listing("", values=False, limit=1).next())
            if not keys:
                raise KeyError("the dictionary is empty")

            # If another client removes this key first, try the next one.
            value = await self.pop(keys[0], _Token.GONE)
            if not isinstance(value, _Token):
                return keys[0], value

    async def clear(self, prefix: str | None) -> None:
        if prefix is None and not self._prefix:
            raise ValueError(
                "this dictionary has no prefix, so clear() would delete all keys of the cluster, "
                'including those of other programs; pass a prefix, or prefix="" to delete them all'
            )

        full = self._with_prefix("" if prefix is None else prefix)
        query = {"prefix": full} if full else {"prefix": "", "all": "true"}
        answer = await self._write("DELETE", "/kv", query)
        self._expect(answer)

    async def watch(self, prefix: str, since: int | None) -> WatchCore[V]:
        return await WatchCore(self.client, self._prefix, prefix, self.codec, since).begin()

    # Helpers.

    async def _transact_with_ttl(self, txn: Transaction) -> int | None:
        # The body comes first, so that an invalid argument leaves no lease behind.
        body = await self._prepare(txn)
        if txn.keep_ttl:
            return await self._transact_keeping_leases(body, list(txn.set))
        if txn.ttl is None or not txn.set:
            return await self._transact(body)
        if isinstance(txn.ttl, LeaseCore):
            return await self._transact(_with_lease(body, txn.ttl.id))

        lease = (await grant_lease(self.client, txn.ttl, has_deadline=True)).body["lease"]
        try:
            revision = await self._transact(_with_lease(body, lease))
        except QuorateError as error:
            # After any other error, the lease may have the keys, so it must stay.
            if is_refusal(error):
                await self._revoke(lease)
            raise

        if revision is None:
            await self._revoke(lease)
        return revision

    async def _transact_keeping_leases(self, body: dict[str, Any], keys: list[str]) -> int | None:
        """Puts each key with the lease that it has, unless another write comes in between.

        Members of 0.4 lack the parameter ``keep_ttl``. A fallback after their refusal could apply
        the write twice, because an earlier attempt may have reached a newer member.
        """
        deadline = Deadline(self.client.timeout)
        while True:
            found = {key: answer for key in keys if (answer := await self._find(key)) is not None}
            missing = [key for key in keys if key not in found]
            if not missing:
                revision = await self._transact(self._with_leases_of(found, body))
                if revision is not None:
                    return revision

            # The caller's own false condition is a result, and needs no retry.
            if body["if"] and await self._transact({"if": body["if"]}) is None:
                return None
            if missing:
                raise KeyError(missing[0])
            if deadline.left() <= 0:
                raise Timeout(
                    f"other clients kept changing the keys for {deadline.seconds:g} s, so the "
                    "write with 'keep_ttl' changed nothing; repeat it, or use increment to count"
                )

    def _with_leases_of(self, found: Mapping[str, Answer], body: dict[str, Any]) -> dict[str, Any]:
        """Returns a transaction whose puts keep the leases, if the keys are still as found."""
        conditions = list(body["if"])
        leases = {}
        for key, answer in found.items():
            is_unchanged = {**self._key(key), "revision": answer.revision}
            if is_unchanged not in conditions:
                conditions.append(is_unchanged)
            leases[is_unchanged["key_base64"]] = answer.body.get("lease")

        operations = []
        for operation in body["then"]:
            put = operation.get("put")
            lease = put and leases[put["key_base64"]]
            operations.append({"put": {**put, "lease": lease}} if lease else operation)

        return {**body, "if": conditions, "then": operations}

    async def _revoke(self, lease: str) -> None:
        """Revokes an unused lease, so that retries do not fill the quota."""
        with contextlib.suppress(QuorateError):
            await self.client.call("DELETE", path("lease", lease))

    async def _prepare(self, txn: Transaction) -> dict[str, Any]:
        """Returns the body of a transaction, and creates the topics of its messages."""
        if isinstance(txn.delete, str):
            raise TypeError(f"'delete' must be a collection of keys; use [{txn.delete!r}]")
        if txn.ttl is not None and txn.set is NO_PAIRS:
            raise TypeError(
                "'ttl' applies only to the keys in 'set', so nothing would expire; pass those "
                "keys, or let messages expire with Queue.configure(max_age=...)"
            )
        if txn.keep_ttl and txn.set is NO_PAIRS:
            raise TypeError("'keep_ttl' applies only to the keys in 'set'; pass those keys")
        if txn.keep_ttl and txn.ttl is not None:
            raise TypeError("'keep_ttl' keeps the expiry, and 'ttl' replaces it; pass one of them")

        body = {"if": self._conditions(txn), "then": self._operations(txn)}

        deliveries = list(txn.ack)
        if deliveries:
            body["ack"] = [{"topic": job.topic, "delivery": job.number} for job in deliveries]
        messages = list(txn.send)
        if sends := [_send(message) for message in messages]:
            body["send"] = sends

        for message in messages:
            if message._open is not None:
                await message._open()
        return body

    async def _transact(self, body: dict[str, Any]) -> int | None:
        answer = await self._write("POST", "/txn", {"encoding": "base64"}, body)
        if answer.status != 200:
            is_about_topics = "send" in body or ("ack" in body and answer.status != 507)
            raise refusal(answer) if is_about_topics else answer.refusal()
        if not answer.body["succeeded"]:
            return None
        return int(answer.body["revision"])

    def _conditions(self, txn: Transaction) -> list[dict[str, Any]]:
        conditions = []
        for key, revision in txn.if_revisions.items():
            conditions.append({**self._key(key), "revision": revision or 0})
        for key, value in txn.if_values.items():
            conditions.append({**self._key(key), "value": _base64(self.codec.dump(value))})
        return conditions

    def _operations(self, txn: Transaction) -> list[dict[str, Any]]:
        operations = [{"delete": self._key(key)} for key in txn.delete]
        for key, value in txn.set.items():
            put = {**self._key(key), "value": _base64(self.codec.dump(value))}
            operations.append({"put": put})
        return operations

    def _key(self, key: str) -> dict[str, Any]:
        return {"key_base64": _base64(self._full(key).encode(errors="surrogateescape"))}

    def _full(self, key: str) -> str:
        if not isinstance(key, str):
            raise TypeError(f"a key must be a str, not {type(key).__name__}")
        if not self._prefix + key:
            raise ValueError("a key must not be empty")
        return self._with_prefix(key)

    def _with_prefix(self, text: str) -> str:
        return _pairs.check_key(self._prefix + text)

    def _name(self, full: str) -> str:
        return full[len(self._prefix) :]

    def _path(self, key: str) -> str:
        return path("kv", self._full(key))

    async def _find(self, key: str, revision: int | None = None) -> Answer | None:
        # The empty key never exists, but looking it up is allowed.
        if key == "" and not self._prefix:
            return None
        query = {"encoding": "text", **_pairs.past(revision)}
        answer = await self.client.call("GET", self._path(key), query=query)
        if answer.status == 404:
            return None
        if answer.status == 406:
            # The value is not UTF-8, so request it as base64.
            query["encoding"] = "base64"
            answer = await self.client.call("GET", self._path(key), query=query)
            if answer.status == 404:
                return None
            self._expect(answer)
            answer.body["value_base64"] = answer.body.pop("value")
        self._expect(answer)
        return answer

    async def _write(
        self,
        method: str,
        target: str,
        query: Mapping[str, str],
        body: object | None = None,
        **options: Any,
    ) -> Answer:
        query = {**query, **self._fence}
        answer = await self.client.call(
            method, target, query=query, body=body, changes=True, **options
        )
        if answer.status == 423:
            raise LockLost(str(answer.refusal()))
        return answer

    async def _put(self, key: str, value: V, condition: Mapping[str, str], ttl: Ttl) -> Answer:
        text, encoding = _pairs.encoded(self.codec.dump(value))
        query = {"encoding": encoding}
        if isinstance(ttl, LeaseCore):
            query["lease"] = ttl.id
        elif ttl is not None:
            query["ttl"] = str(whole_seconds("ttl", ttl))
        body = {"value": text}
        answer = await self._write("PUT", self._path(key), query, body, headers=condition)
        if encoding == "base64" and "value" in answer.body:
            # The existing value is returned in the request's encoding.
            answer.body["value_base64"] = answer.body.pop("value")
        return answer

    @staticmethod
    def _expect(answer: Answer) -> None:
        if answer.status == 410:
            raise _pairs.compacted(answer)
        if answer.status != 200:
            raise answer.refusal()


def _merge[V](other: Any, keywords: Mapping[str, V]) -> dict[str, V]:
    """Returns the pairs of an update, and rejects the mistakes that ``dict`` would accept."""
    # The caller may mean an expiry or a key, and either guess would store the wrong data.
    for name in "ttl", "keep_ttl":
        if name in keywords:
            raise TypeError(
                f"update has no {name!r}; for keys that expire, use transact(set={{...}}, "
                f"{name}=...), and for a key of that name, use update({{{name!r}: ...}})"
            )
    if hasattr(other, "keys"):
        return dict(other, **keywords)

    # A string or a dictionary of length two would pass for a pair.
    pairs = list(other)
    if any(isinstance(pair, (str, bytes, Mapping, Set)) for pair in pairs):
        raise TypeError("update needs a mapping or (key, value) pairs; use set for a single key")
    return dict(pairs, **keywords)


def _with_lease(body: dict[str, Any], lease: str) -> dict[str, Any]:
    """Attaches each put of a transaction to a lease."""
    for operation in body["then"]:
        if "put" in operation:
            operation["put"]["lease"] = lease
    return body


def _send(message: Send) -> dict[str, Any]:
    if not isinstance(message, Send):
        raise TypeError("'send' must be a collection of results of Queue.message")
    if message._error is not None:
        raise message._error

    fields: dict[str, Any] = {"topic": message.topic, "message": _base64(message.data)}
    if message.delay:
        fields["delay_ms"] = milliseconds("delay", message.delay)
    return fields


def _base64(data: bytes) -> str:
    return base64.b64encode(data).decode()
