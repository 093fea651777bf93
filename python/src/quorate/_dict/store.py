"""The requests of a dictionary."""

from collections.abc import AsyncIterable, Iterable, Iterator, Mapping
from enum import Enum
from typing import Any, NamedTuple, cast

from .. import _arguments, _pairs
from .._client import Answer, Client, is_refusal, path
from .._runtime import whole_seconds
from ..codecs import BYTES, JSON, TEXT, Codec
from ..errors import LockLost, QuorateError
from . import counter
from .entry import Entry, checked_revision
from .transaction import (
    NO_PAIRS,
    Committed,
    Encoder,
    Transaction,
    Ttl,
    pair_fields,
    send_fields,
    with_lease,
)

# A program that only reads and writes single keys needs none of these modules.
lazy import contextlib
lazy from .._batches import Loader
lazy from .._locks.lease import grant_lease
lazy from .._mirror.core import Listener, MirrorCore
lazy from .._queue.topic import refusal
lazy from .._queue.transactions import record_outcome
lazy from .._refusals import SPLIT, explain
lazy from .._registration import RegistrationCore
lazy from .._watch import WatchCore
lazy from .lookup import KEYS_MAX, Fields, lookup
lazy from .updates import pairs_of, split, take_atomic

#: The longest path of a request that a member accepts.
_PATH_LENGTH_MAX = 65_534
#: The longest time to live that a member accepts, in seconds.
_TTL_MAX = 9_000_000_000
_SMALLER_VALUE = "split the value, or store it elsewhere"


class _Token(Enum):
    """Sentinels that differ from every value."""

    #: A missing key is a ``KeyError``.
    RAISE = 0
    #: Another client removed the key first.
    GONE = 1


RAISE = _Token.RAISE


class Span(NamedTuple):
    """The keys of a listing: at most ``limit`` of those with ``prefix`` that follow ``after``."""

    prefix: str = ""
    after: str | None = None
    limit: int | None = None

    @staticmethod
    def checked(prefix: str, after: str | None, limit: int | None) -> Span:
        """Returns the span of a caller's arguments."""
        return Span(
            _arguments.text("prefix", prefix),
            None if after is None else _arguments.text("after", after),
            None if limit is None else _arguments.integer("limit", limit, 0),
        )


class Store[V]:
    """The logic of both dictionary classes, which document it."""

    def __init__(self, client: Client, prefix: str, codec: Codec[V]) -> None:
        self.client = client
        self.codec = codec
        self._prefix = _arguments.text("prefix", prefix)
        self._fence: Mapping[str, str] = {}
        #: The open registrations of this dictionary and its fenced views, by their full keys.
        self._registrations: dict[str, RegistrationCore] = {}
        # Other codecs may write bytes that are not UTF-8, which would need a second request.
        self._encoding = "text" if codec is TEXT or codec is JSON else "base64"

    def fenced(self, fence: Mapping[str, str]) -> Store[V]:
        view = Store(self.client, self._prefix, self.codec)
        view._fence = fence
        view._registrations = self._registrations
        return view

    def settings(self) -> tuple[str, Codec[V]]:
        """Returns the prefix and the codec, from which another process builds its store."""
        if self._fence:
            raise TypeError(
                "a fenced view cannot be pickled, because its lock belongs to this "
                "process; pass the dictionary itself, and let the other process take the lock"
            )
        return self._prefix, self.codec

    # One key.

    async def contains(self, key: object) -> bool:
        return isinstance(key, str) and await self._find(key) is not None

    async def entry(self, key: str, revision: int | None) -> Entry[V] | None:
        answer = await self._find(key, revision)
        if answer is None:
            return None
        return Entry(self._value(key, answer.body), answer.revision)

    async def get(self, key: str, default: Any, revision: int | None = None) -> Any:
        answer = await self._find(key, revision)
        return default if answer is None else self._value(key, answer.body)

    async def set(self, key: str, value: V, ttl: Ttl, keep_ttl: bool) -> None:
        if keep_ttl:
            await self.transact(Transaction(set={key: value}, ttl=ttl, keep_ttl=True))
        elif (registration := self._registration_of(key)) and ttl is None and not self._fence:
            await registration.set(value)
        else:
            self._check_unregistered(key)
            self._expect(await self._put(key, value, {}, ttl))

    async def increment(self, key: str, by: int, ttl: Ttl) -> int:
        if self._fence:
            raise TypeError(
                "the cluster fences only a transaction's increment; in a fenced view, use "
                "transact(increment={key: by})"
            )
        if ttl is not None and not isinstance(ttl, int):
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
            return self._value(key, answer.body)
        self._expect(answer)
        return value

    async def compare_and_set(
        self, key: str, value: V, revision: int | None, ttl: Ttl, keep_ttl: bool
    ) -> int | None:
        if revision is not None:
            revision = checked_revision("revision", revision)
        if keep_ttl:
            if revision is None:
                raise ValueError(
                    "the revision None requires a missing key, and 'keep_ttl' an existing "
                    "one; pass 'ttl' to create the key"
                )
            txn = Transaction({key: revision}, set={key: value}, ttl=ttl, keep_ttl=True)
            return await self.transact(txn)

        self._check_unregistered(key)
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

    async def get_many(self, keys: Iterable[str]) -> dict[str, V]:
        found = await self._lookup(_arguments.keys("keys", keys))
        return {key: self._value(key, fields) for key, fields in found.items()}

    async def count(self, prefix: str, after: str | None = None) -> int:
        query = {"prefix": self._with_prefix(prefix), "count_only": "true"}
        if start := self._after(after):
            query["after"] = start

        answer = await self.client.call("GET", "/kv", query=query)
        self._expect(answer)
        return int(answer.body["count"])

    def listing(self, prefix: str, after: str | None = None, **options: Any) -> _pairs.Listing:
        full = self._with_prefix(prefix)
        return _pairs.Listing(self.client, full, after=self._after(after), **options)

    def keys_of(self, page: _pairs.Page) -> list[str]:
        return [self._name(pair.key) for pair in page.pairs]

    def pairs_of(self, page: _pairs.Page) -> Iterator[tuple[str, V]]:
        for pair in page.pairs:
            key = self._name(pair.key)
            yield key, self.codec.read(pair.value, key)

    async def snapshot(self, prefix: str, revision: int | None) -> tuple[dict[str, V], int]:
        copy: dict[str, V] = {}
        listing = self.listing(prefix, revision=revision)
        while True:
            page = await listing.next()
            copy.update(self.pairs_of(page))
            if not listing.has_more:
                return copy, page.revision

    async def update(self, other: Any, keywords: dict[str, Any]) -> None:
        is_atomic = take_atomic(keywords, has_source=other is not NO_PAIRS)
        pairs = pairs_of(other, keywords)
        if not is_atomic:
            await Loader(self._encode_pair, _pair_size, self._put_all, KEYS_MAX).load(pairs)
            return

        if isinstance(pairs, AsyncIterable):
            pairs = [pair async for pair in pairs]
        await self._put_all([self._encode_pair(pair) for pair in pairs])

    async def transact(self, txn: Transaction) -> Committed | None:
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

    async def mirror(self, listener: Listener | None) -> MirrorCore[V]:
        return await MirrorCore(self.client, self._prefix, self.codec, listener).begin()

    async def register(self, key: str, value: V, ttl: float) -> RegistrationCore:
        if self._fence:
            raise TypeError(
                "a registration would outlast the lock of this fenced view; register the key in "
                "the dictionary itself"
            )
        core = RegistrationCore(self.client, self._full(key), self.codec, ttl, self._registrations)
        return await core.begin(value)

    # Helpers.

    async def _lookup(self, keys: Iterable[str]) -> dict[str, Fields]:
        """Returns those of the keys that exist, at a single revision."""
        # The empty key never exists, but looking it up is allowed.
        names = {self._full(key): key for key in keys if key != "" or self._prefix}

        async def read_at(full: str, revision: int) -> Fields | None:
            answer = await self._find(names[full], revision)
            return None if answer is None else answer.body

        found = await lookup(self.client, list(names), read_at)
        return {names[full]: fields for full, fields in found.items()}

    def _registration_of(self, key: str) -> RegistrationCore | None:
        return self._registrations.get(self._full(key)) if self._registrations else None

    def _check_unregistered(self, key: str) -> None:
        """Refuses a write that would take a registered key from its lease."""
        if self._registration_of(key) is not None:
            raise ValueError(
                f"{key!r} is registered, and this write would make it outlast its registration; "
                "use the Registration's set, or transact(set=..., keep_ttl=True)"
            )

    def _encode_pair(self, pair: Any) -> tuple[str, bytes]:
        key, value = split(pair)
        self._check_unregistered(key)
        return self._full(key), self.codec.write(value)

    async def _put_all(self, pairs: list[tuple[str, bytes]]) -> None:
        """Sets keys, which have their full names, in one write."""
        values = dict(pairs)
        if not values:
            return

        if _is_utf8("".join(values)):
            body, encoding = _pairs.all_encoded(values)
            answer = await self._write("PUT", "/kv", {"encoding": encoding}, body)
        else:
            # Only a transaction can name a key in base64.
            puts = [{"put": pair_fields(key, value)} for key, value in values.items()]
            answer = await self._write("POST", "/txn", {"encoding": "base64"}, {"then": puts})

        if answer.status != 200:
            raise explain(answer, SPLIT if len(values) > 1 else _SMALLER_VALUE)

    async def _transact_with_ttl(self, txn: Transaction) -> Committed | None:
        # The body comes first, so that an invalid argument leaves no lease behind.
        body = await self._prepare(txn)
        if txn.ttl is None or not txn.set:
            return await self._transact(txn, body, {"keep_ttl": "true"} if txn.keep_ttl else {})
        if not isinstance(txn.ttl, int):
            return await self._transact(txn, with_lease(body, txn.ttl.id), {})
        if await self.client.has_version_0_6():
            return await self._transact(txn, body, {"ttl": str(txn.ttl)})

        # Until an upgrade is finalized, the keys need a lease of their own.
        lease = (await grant_lease(self.client, txn.ttl, has_deadline=True)).body["lease"]
        try:
            revision = await self._transact(txn, with_lease(body, lease), {})
        except QuorateError as error:
            # After any other error, the lease may have the keys, so it must stay.
            if is_refusal(error):
                await self._revoke(lease)
            raise

        if revision is None:
            await self._revoke(lease)
        return revision

    async def _first_missing(self, keys: list[str]) -> KeyError:
        """Returns the error for a write with ``keep_ttl``, whose refusal does not name the key."""
        if len(keys) > 1:
            # The user may lack the permission to read, and the key may have returned.
            with contextlib.suppress(QuorateError):
                for key in keys:
                    if not await self.contains(key):
                        return KeyError(key)
        return KeyError(*keys)

    async def _revoke(self, lease: str) -> None:
        """Revokes an unused lease, so that retries do not fill the quota."""
        with contextlib.suppress(QuorateError):
            await self.client.call("DELETE", path("lease", lease))

    async def _prepare(self, txn: Transaction) -> dict[str, Any]:
        """Returns the body of a transaction, and creates the topics of its messages."""
        txn.check()
        if txn.counters():
            counter.check_codec(self.codec)
        if not txn.keep_ttl:
            for key in txn.set:
                self._check_unregistered(key)

        encoder = Encoder(self._full, self.codec)
        values = {key: self.codec.write(value) for key, value in txn.if_values.items()}
        body = {"if": encoder.conditions(txn, values), "then": encoder.operations(txn)}

        deliveries = list(txn.ack)
        if deliveries:
            body["ack"] = [{"topic": job.topic, "delivery": job.number} for job in deliveries]
        messages = list(txn.send)
        if sends := [send_fields(message) for message in messages]:
            body["send"] = sends

        for message in messages:
            if message._open is not None:
                await message._open()
        return body

    async def _transact(
        self, txn: Transaction, body: dict[str, Any], expiry: Mapping[str, str]
    ) -> Committed | None:
        if txn.counters() and not await self.client.has_version_0_6():
            raise counter.needs_upgrade()

        query = {"encoding": "base64", **expiry}
        answer = await self._write("POST", "/txn", query, body)
        while answer.body.get("succeeded") is False and await self._respell_values(txn, body):
            answer = await self._write("POST", "/txn", query, body)

        if answer.kind == "KeyNotFound":
            raise await self._first_missing(list(txn.set))
        if answer.kind in counter.FAILURES:
            raise counter.txn_refusal(answer, [self._full(key) for key in txn.counters()])
        if answer.status != 200:
            is_about_topics = "send" in body or ("ack" in body and answer.status != 507)
            fix = "split the transaction, or use update or put_many with atomic=False"
            raise refusal(answer, fix) if is_about_topics else explain(answer, fix)
        if not answer.body["succeeded"]:
            return None

        revision = txn.result(answer.body)
        for key, value in txn.set.items():
            if registration := self._registration_of(key):
                registration.on_written(self.codec.write(value), revision)
        return revision

    async def _respell_values(self, txn: Transaction, body: dict[str, Any]) -> bool:
        """Gives the conditions on values the stored bytes, if those decode to the same values.

        The cluster compares bytes, but another client may have written the same JSON with a space.
        Returns whether the transaction has changed, so that it may now succeed.
        """
        if not txn.if_values or self.codec is TEXT or self.codec is BYTES:
            return False

        stored = await self._lookup(txn.if_values)
        values = {}
        for key, value in txn.if_values.items():
            data = _pairs.raw(stored[key], "value") if key in stored else None
            if data is None or not self.codec._is_form_of(data, value):
                return False
            values[key] = data

        conditions = Encoder(self._full, self.codec).conditions(txn, values)
        has_changed: bool = conditions != body["if"]
        body["if"] = conditions
        return has_changed

    def _full(self, key: str) -> str:
        if not isinstance(key, str):
            raise TypeError(f"a key must be a str, not {type(key).__name__}")
        full = self._prefix + key
        if not full:
            raise ValueError("a key must not be empty")
        return _pairs.check_key(full)

    def _with_prefix(self, prefix: str) -> str:
        return _pairs.check_key(self._prefix + _arguments.text("prefix", prefix))

    def _after(self, key: str | None) -> str:
        return "" if key is None else _pairs.check_key(self._prefix + key)

    def _name(self, full: str) -> str:
        return full[len(self._prefix) :]

    def _path(self, key: str) -> str:
        target = path("kv", self._full(key))
        if len(target) > _PATH_LENGTH_MAX:
            raise ValueError("the key is too long: it must fit into a URL of 64 KiB; use its hash")
        return target

    def _value(self, key: str, fields: Mapping[str, Any]) -> V:
        if self.codec is TEXT and "value" in fields:
            return cast("V", fields["value"])
        return self.codec.read(_pairs.raw(fields, "value"), key)

    async def _find(self, key: str, revision: int | None = None) -> Answer | None:
        # The empty key never exists, but looking it up is allowed.
        if key == "" and not self._prefix:
            return None
        target = self._path(key)
        query = {"encoding": self._encoding, **_pairs.past(revision)}
        answer = await self.client.call("GET", target, query=query)
        if answer.status == 406:
            # The value is not UTF-8, so request it as base64.
            query["encoding"] = "base64"
            answer = await self.client.call("GET", target, query=query)
        if answer.status == 404:
            return None

        self._expect(answer)
        if query["encoding"] == "base64":
            answer.body["value_base64"] = answer.body.pop("value")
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
            raise LockLost(
                "the lock of this fenced view was lost or released, so nothing was written; "
                "acquire it again, and call fenced for a new view"
            )
        return answer

    async def _put(self, key: str, value: V, condition: Mapping[str, str], ttl: Ttl) -> Answer:
        data = self.codec.write(value)
        text = data.decode() if self._encoding == "text" else _pairs.in_base64(data)

        query = {"encoding": self._encoding}
        if isinstance(ttl, int):
            query["ttl"] = str(ttl)
        elif ttl is not None:
            query["lease"] = ttl.id

        body = {"value": text}
        answer = await self._write("PUT", self._path(key), query, body, headers=condition)
        if self._encoding == "base64" and "value" in answer.body:
            # The existing value is returned in the request's encoding.
            answer.body["value_base64"] = answer.body.pop("value")
        return answer

    @staticmethod
    def _expect(answer: Answer) -> None:
        if answer.status == 410:
            raise _pairs.compacted(answer)
        if answer.status != 200:
            raise explain(answer, _SMALLER_VALUE)


def ttl_of(ttl: float) -> int:
    """Returns the argument ``ttl`` as whole seconds."""
    return _arguments.integer("ttl", whole_seconds("ttl", ttl), 1, _TTL_MAX)


def fence_of(lock: Any) -> Mapping[str, str]:
    """Returns the fence of the argument ``lock``."""
    core = getattr(lock, "_core", None)
    if core is None or not hasattr(core, "fence"):
        raise TypeError(f"'lock' must be a Lock or an Election, not {type(lock).__name__}")
    return cast(Mapping[str, str], core.fence())


def _pair_size(pair: tuple[str, bytes]) -> int:
    return len(pair[0]) + len(pair[1])


def _is_utf8(text: str) -> bool:
    try:
        text.encode()
    except UnicodeEncodeError:
        return False
    return True
