"""Calls that write or read any number of keys or messages."""

import asyncio
import itertools

import pytest
from flavours import flavour  # noqa: F401
from members import Members

from quorate import Codec, CodecError, DistDict, Queue, Refused, Timeout, TopicFull, aio

LIMITS = {
    "default": [],
    "lowered": ["--max-txn-ops", "5", "--max-request-bytes", "20000"],
    "raised": ["--max-txn-ops", "1000", "--max-request-bytes", "4000000"],
}


@pytest.fixture(scope="module", params=LIMITS)
def limited(request, program, tmp_path_factory):
    """The name of some limits, and the endpoints of a member that has them."""
    members = Members(program, tmp_path_factory.mktemp("limited"), count=1)
    members.all[0]._command += LIMITS[request.param]
    try:
        members.start()
        yield request.param, members.endpoints
    finally:
        members.stop()


@pytest.mark.parametrize(("count", "size"), [(300, 0), (130, 15_000)])
def test_an_update_in_parts_meets_the_limits(call, limited, prefix, count, size):
    d = call.dict(limited[1], prefix=prefix)
    pairs = {f"{number:03}": "x" * size for number in range(count)}
    call(d.update(iter(pairs.items()), atomic=False))

    assert call(d.copy()) == pairs
    assert call(d.get_many(pairs)) == pairs


@pytest.mark.parametrize(("count", "size"), [(10_001, 0), (130, 15_000)])
def test_messages_in_parts_meet_the_limits_and_keep_their_order(call, limited, prefix, count, size):
    q = call.queue(limited[1], prefix, codec="text")
    messages = [str(number).ljust(size) for number in range(count)]
    assert call(q.put_many(iter(messages), atomic=False)) == count
    assert [message.message for message in call(q.peek(count + 1))] == messages


def test_only_the_members_decide_that_a_value_is_too_large(call, limited, prefix):
    name, endpoints = limited
    d = call.dict(endpoints, prefix=prefix)
    pairs = {"a": "", "b": "x" * 2_000_000, "c": ""}
    if name == "raised":
        call(d.update(pairs, atomic=False))
        assert call(d.copy()) == pairs
        return

    with pytest.raises(Refused, match="stored 1 of .* split the value") as refused:
        call(d.update(pairs, atomic=False))
    assert refused.value.stored == 1 and call(d.keys()) == ["a"]


def test_the_last_value_of_a_key_wins(call, members, prefix):
    d = call.dict(members.endpoints, prefix=prefix, codec="json")
    call(d.update(((str(number % 2), number) for number in range(300)), atomic=False))
    assert call(d.copy()) == {"0": 298, "1": 299}


def test_a_load_reads_only_one_batch_ahead(d):
    def pairs():
        for number in range(400):
            assert number % 50 or number - len(d) <= 128
            yield str(number), ""

    d.update(pairs(), atomic=False)


@pytest.mark.parametrize("stored", [0, 1, 200])
def test_the_items_before_a_bad_one_are_stored(call, members, prefix, stored):
    d, q = call.dict(members.endpoints, prefix=prefix), call.queue(members.endpoints, prefix)
    with pytest.raises(TypeError, match=f"stored {stored} of") as error:
        call(d.update([(str(n), n if n == stored else "") for n in range(300)], atomic=False))
    assert error.value.stored == call(d.count()) == stored

    with pytest.raises(ZeroDivisionError) as error:
        call(q.put_many((1 / (n - stored) for n in itertools.count()), atomic=False))
    assert error.value.stored == call(q.qsize()) == stored


def test_a_full_topic_says_how_many_were_stored(call, members, prefix):
    q = call.queue(members.endpoints, prefix, codec="bytes")
    call(q.configure(max_bytes=1_000_000))
    with pytest.raises(TopicFull, match="stored 6 of its items, counted from the first;") as full:
        call(q.put_many(itertools.repeat(b"x" * 100_000), atomic=False))
    assert full.value.stored == call(q.qsize()) == 6


def test_a_lost_response_leaves_its_batch_in_doubt(d, monkeypatch):
    async def time_out(pairs):
        raise Timeout("no answer", maybe_applied=True)

    monkeypatch.setattr(d._store, "_put_all", time_out)
    with pytest.raises(Timeout, match="stored 0 .* perhaps the next 2") as timeout:
        d.update({"a": "", "b": ""}, atomic=False)
    assert timeout.value.maybe_applied


@pytest.mark.parametrize("atomic", [True, False])
def test_only_asyncio_takes_an_asynchronous_iterable(members, cluster, d, prefix, atomic):
    async def pairs():
        for number in range(100 if atomic else 300):
            yield str(number), "x"

    async def load():
        async with aio.Cluster(members.endpoints) as shared:
            await aio.DistDict(shared, prefix=prefix).update(pairs(), atomic=atomic)
            await aio.Queue(shared, prefix).put_many(pairs(), atomic=atomic)

    q = Queue(cluster, prefix)
    for method in d.update, q.put_many:
        with pytest.raises(TypeError, match="quorate.aio"):
            method(pairs(), atomic=atomic)

    asyncio.run(load())
    assert len(d) == q.qsize() == (100 if atomic else 300)


def test_get_many_keeps_the_order_and_omits_missing_keys(call, members, prefix):
    d = call.dict(members.endpoints, prefix=prefix, codec="bytes")
    call(d.update({"a": b"\xff", "b": b"", "\udcff": b"text"}))
    found = call(d.get_many(iter(["b", "none", "\udcff", "a", "b"])))
    assert list(found.items()) == [("b", b""), ("\udcff", b"text"), ("a", b"\xff")]
    assert call(d.get_many([])) == {}


@pytest.mark.parametrize("can_read_past", [True, False], ids=["0.6", "0.5"])
def test_get_many_reads_one_revision(members, d, prefix, monkeypatch, can_read_past):
    pairs = {f"{number:03}": "old" for number in range(300)}
    d.update(pairs, atomic=False)
    send = d._store.client.call
    paths = []

    async def send_before_a_rival(method, path, **options):
        paths.append(path)
        if not can_read_past and "'revision'" in str(options.get("body")):
            options["body"] = {"an unknown field": 0}

        answer = await send(method, path, **options)
        with DistDict(members.endpoints, prefix=prefix) as rival:
            rival.transact(set={"000": "new", "200": "new", "created": "new"}, delete=["299"])
        return answer

    monkeypatch.setattr(d._store.client, "call", send_before_a_rival)
    assert d.get_many([*pairs, "created", "missing"]) == pairs
    assert (paths == ["/txn"] * 3) == can_read_past


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({"limit": 0}, []),
        ({"limit": 2}, ["", "a"]),
        ({"after": ""}, ["a", "b/1", "b/2", "c"]),
        ({"after": "b", "limit": 2}, ["b/1", "b/2"]),
        ({"after": "c", "limit": 9}, []),
        ({"prefix": "b/", "after": "a"}, ["b/1", "b/2"]),
        ({"prefix": "b/", "after": "b/1"}, ["b/2"]),
        ({"prefix": "b/", "after": "z"}, []),
    ],
)
def test_a_listing_has_a_start_and_a_limit(call, members, d, prefix, options, expected):
    keys = ["", "a", "b/1", "b/2", "c"]
    d.update({key: key for key in keys})

    listed = call.dict(members.endpoints, prefix=prefix)
    assert call(listed.keys(**options)) == call(listed.values(**options)) == expected
    assert call(listed.items(**options)) == [(key, key) for key in expected]

    assert len(d.keys(**options)) == len(expected)
    assert [key for key in keys if key in d.keys(**options)] == expected
    assert [key for key in keys if (key, key) in d.items(**options)] == expected


def test_a_limit_may_span_pages(d):
    keys = [f"{number:04}" for number in range(1200)]
    d.update(dict.fromkeys(keys, ""), atomic=False)
    assert list(d.keys(after="0009", limit=1100)) == keys[10:1110]


@pytest.mark.parametrize("options", [{"limit": -1}, {"limit": "10"}, {"after": 7}])
def test_a_listing_names_its_bad_argument(call, model, options):
    with pytest.raises((TypeError, ValueError), match=repr(*options)):
        call(call.dict(model.endpoint).items(**options))


READS = {
    "get": lambda d: d.get("logo"),
    "entry": lambda d: d.entry("logo"),
    "get_many": lambda d: d.get_many(["logo"]),
    "setdefault": lambda d: d.setdefault("logo", ""),
    "pop": lambda d: d.pop("logo"),
    "popitem": lambda d: d.popitem(),
    "values": lambda d: d.values(),
    "snapshot": lambda d: d.snapshot(),
}


@pytest.mark.parametrize("read", READS)
def test_a_codec_error_names_the_key(call, members, cluster, prefix, read):
    DistDict(cluster, prefix=prefix, codec="bytes")["logo"] = b"\x80"
    with pytest.raises(CodecError, match="'logo'") as error:
        call(READS[read](call.dict(members.endpoints, prefix=prefix)))
    assert (error.value.key, error.value.data) == ("logo", b"\x80")


def test_a_codec_must_write_bytes(cluster, prefix):
    with pytest.raises(TypeError, match="'dump' must return bytes, not str"):
        DistDict(cluster, prefix=prefix, codec=Codec(str, int))["a"] = 7


KEYS = dict.fromkeys(map(str, range(129)), "")
LARGE = ["x" * 900_000] * 2
REFUSALS = {
    "many_keys": (lambda d, q: d.update(KEYS), "128.*atomic=False"),
    "large_keys": (lambda d, q: d.update(zip("ab", LARGE, strict=True)), "1.5 MiB.*atomic=False"),
    "large_value": (lambda d, q: d.set("a", "x" * 2_000_000), "1.5 MiB.*split the value"),
    "many_deletions": (lambda d, q: d.transact(delete=KEYS), "128.*split the transaction"),
    "many_sends": (lambda d, q: d.transact(send=[q.message(1)] * 10_001), "10000.*split"),
    "many_messages": (lambda d, q: q.put_many([1] * 10_001), "10000.*atomic=False"),
    "large_messages": (lambda d, q: q.put_many(LARGE), "1.5 MiB.*atomic=False"),
    "large_message": (lambda d, q: q.put("x" * 1_000_000), "1000000.*elsewhere"),
    "long_delay": (lambda d, q: q.put(1, delay=1e18), "'delay'.*365"),
    "long_take": (lambda d, q: q.take(ack_within=1e18), "'ack_within'.*86400"),
    "long_age": (lambda d, q: q.configure(max_age=1e18), "'max_age'.*365"),
    "many_ids": (lambda d, q: q.purge(ids=range(10_001)), "'ids'.*10000"),
}


@pytest.mark.parametrize("refusal", REFUSALS)
def test_a_refusal_states_the_limit_and_the_fix(call, members, prefix, refusal):
    d, q = call.dict(members.endpoints, prefix=prefix), call.queue(members.endpoints, prefix)
    request, text = REFUSALS[refusal]
    with pytest.raises(Refused, match=text):
        call(request(d, q))
