"""Tests of increments."""

import pickle
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from loops import in_loop
from members import TIMEOUT, wait_for

from quorate import Codec, DistDict, Lease, Lock, Refused, aio

HOUR = 3600
DECIMAL = Codec(lambda number: b"%d" % number, int)
OTHER_CODECS = {
    "binary": Codec(lambda number: number.to_bytes(2), int.from_bytes),
    "float": Codec(lambda number: repr(number).encode(), float),
    "hexadecimal": Codec(lambda number: b"%x" % number, lambda data: int(data, 16)),
    "pickle": Codec(pickle.dumps, pickle.loads),
}


@pytest.mark.parametrize("key", ["hits", "a/../b c?%ü"])
def test_a_missing_key_counts_as_zero(cluster, d, prefix, key):
    assert [d.increment(key), d.increment(key, 10), d.increment(key, by=-12)] == [1, 11, -1]
    assert DistDict(cluster)[prefix + key] == "-1"
    assert d.ttl(key) is None


@pytest.mark.parametrize(
    "codec, zero, five",
    [("text", "0", "5"), ("json", 0, 5), ("bytes", b"0", b"5"), (DECIMAL, 0, 5)],
)
def test_a_codec_writes_and_reads_a_counter(cluster, prefix, codec, zero, five):
    d = DistDict(cluster, prefix=prefix, codec=codec)
    d["hits"] = zero
    assert d.increment("hits", 5) == 5
    assert d["hits"] == five


@pytest.mark.parametrize("name", OTHER_CODECS)
def test_a_codec_with_another_format_is_refused(model, name):
    with pytest.raises(TypeError, match='codec="json"'):
        DistDict(model.endpoint, codec=OTHER_CODECS[name]).increment("hits")
    assert not model.heard


@pytest.mark.parametrize("value", ["seven", "7", "007", "", 7.0, True, 2**63])
def test_another_value_stays_unchanged(cluster, prefix, value):
    d = DistDict(cluster, prefix=prefix, codec="json")
    d["hits"] = value
    before = d.entry("hits")

    with pytest.raises(Refused, match="hits' is not a decimal") as refused:
        d.increment("hits")
    assert refused.value.kind == "NotAnInteger"
    assert d.entry("hits") == before


@pytest.mark.parametrize("limit, step", [(2**63 - 1, 1), (-(2**63), -1)])
def test_an_overflow_changes_nothing(d, limit, step):
    assert d.increment("hits", limit) == limit

    with pytest.raises(Refused, match=f"by={step}") as refused:
        d.increment("hits", step)
    assert refused.value.kind == "Overflow"
    assert d["hits"] == str(limit)


def test_only_a_key_without_an_expiry_gets_the_ttl(d):
    d.increment("new", ttl=HOUR)
    d.increment("new", ttl=10 * HOUR)
    d.increment("new")
    assert 0 < d.ttl("new") <= HOUR

    d["old"] = "0"
    d.increment("old", ttl=HOUR)
    assert 0 < d.ttl("old") <= HOUR


def test_a_counter_ends_with_its_lease(cluster, d):
    with Lease(cluster, ttl=HOUR) as lease:
        with pytest.raises(TypeError, match="setdefault"):
            d.increment("hits", ttl=lease)

        d.setdefault("hits", "0", ttl=lease)
        assert d.increment("hits") == 1
    assert "hits" not in d


def test_a_fenced_view_refuses_an_increment(cluster, d, prefix):
    with Lock(cluster, f"lock-{prefix}", ttl=HOUR) as lock, pytest.raises(TypeError, match="fence"):
        d.fenced(lock).increment("hits")
    assert "hits" not in d


def test_a_retry_counts_once(cluster, d, monkeypatch):
    execute = cluster._client.execute

    async def lose_the_first_response(call):
        await execute(call)
        return await execute(call)

    monkeypatch.setattr(cluster._client, "execute", lose_the_first_response)
    assert [d.increment("hits", ttl=HOUR), d.increment("hits")] == [1, 2]
    assert d["hits"] == "2"


def test_each_sum_is_returned_once_although_the_leader_dies(members, d):
    sums = []
    done = threading.Event()

    def count():
        while not done.is_set():
            sums.append(d.increment("hits"))

    def wait_for_progress():
        goal = len(sums) + 50
        wait_for(lambda: len(sums) >= goal)

    with ThreadPoolExecutor() as pool:
        threads = [pool.submit(count) for _ in range(4)]
        try:
            wait_for_progress()
            members.kill_leader()
            wait_for_progress()
        finally:
            done.set()
        for thread in threads:
            thread.result()

    assert sorted(sums) == list(range(1, int(d["hits"]) + 1))


@in_loop
async def test_asyncio_increments(members, prefix):
    async with aio.DistDict(members.endpoints, prefix=prefix, codec="json", timeout=TIMEOUT) as d:
        assert await d.increment("hits", 2, ttl=HOUR) == 2
        assert await d.increment("hits") == await d.get("hits") == 3
        assert await d.ttl("hits")
