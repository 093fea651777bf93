"""Tests of updates that keep the expiry."""

from unittest.mock import Mock

import pytest
from loops import in_loop
from members import TIMEOUT

from quorate import DistDict, Entry, Lease, Lock, LockLost, Queue, aio

HOUR = 3600

#: Each function sets the key `a` to "new".
UPDATES = {
    "set": lambda d: d.set("a", "new", keep_ttl=True),
    "compare_and_set": lambda d: d.compare_and_set(
        "a", "new", d.entry("a").revision, keep_ttl=True
    ),
    "transact": lambda d: d.transact(set={"a": "new"}, keep_ttl=True),
}


@pytest.fixture
def before_write(cluster, monkeypatch):
    """A list of functions, of which one runs before each transaction."""
    functions = []
    execute = cluster._client.execute

    async def interfere(call):
        if functions and call.target.startswith("/txn"):
            functions.pop(0)()
        return await execute(call)

    monkeypatch.setattr(cluster._client, "execute", interfere)
    return functions


def lease_of(d, key):
    return d._cluster.call("GET", f"/kv/{d._prefix}{key}").body.get("lease")


@pytest.mark.parametrize("ttl", [HOUR, None])
@pytest.mark.parametrize("update", UPDATES)
def test_an_update_keeps_the_lease(d, update, ttl):
    d.set("a", "old", ttl=ttl)
    lease = lease_of(d, "a")
    assert (lease is None) == (ttl is None)

    UPDATES[update](d)
    assert d["a"] == "new" and lease_of(d, "a") == lease


def test_each_key_of_a_transaction_keeps_its_own_lease(cluster, prefix):
    d = DistDict(cluster, prefix=prefix, codec="bytes")
    d.update({"permanent": b"", "deleted": b""})
    d.set("timed", b"\xff", ttl=HOUR)
    with Lease(cluster, ttl=HOUR) as lease:
        d.set("leased", b"", ttl=lease)
        values = dict.fromkeys(["permanent", "timed", "leased"], b"\xfe")
        revision = d.transact(set=values, delete=["deleted"], keep_ttl=True)
        assert d.snapshot() == (values, revision)

    assert list(d) == ["permanent", "timed"]
    assert d.ttl("permanent") is None and d.ttl("timed")


def test_a_missing_key_is_not_created(d):
    revision = d.transact(set={"a": "old", "gone": "old"})
    del d["gone"]

    with pytest.raises(KeyError, match="'gone'"):
        d.set("gone", "new", keep_ttl=True)
    with pytest.raises(KeyError, match="'gone'"):
        d.transact(if_values={"a": "old"}, set={"a": "new", "gone": "new"}, keep_ttl=True)
    assert d.compare_and_set("gone", "new", revision, keep_ttl=True) is None
    assert d.transact(if_values={"gone": "old"}, set={"gone": "new"}, keep_ttl=True) is None
    assert dict(d) == {"a": "old"}


def test_a_false_condition_changes_nothing(d):
    revision = d.transact(set={"a": "old"}, ttl=HOUR)
    assert d.compare_and_set("a", "new", revision - 1, keep_ttl=True) is None
    assert d.transact(if_values={"b": ""}, set={"a": "new"}, keep_ttl=True) is None
    assert d.entry("a") == Entry("old", revision)


def test_the_lease_of_a_concurrent_write_is_kept(d, before_write):
    d.update({"a": "old", "mode": "open"})
    before_write.append(lambda: d.set("a", "other", ttl=HOUR))

    assert d.transact(if_values={"mode": "open"}, set={"a": "new"}, keep_ttl=True)
    assert d["a"] == "new" and d.ttl("a")


def test_a_key_that_expires_during_the_update_stays_deleted(cluster, d, before_write):
    with Lease(cluster, ttl=HOUR) as lease:
        d.set("a", "old", ttl=lease)
        before_write.append(lease.revoke)
        with pytest.raises(KeyError):
            d.set("a", "new", keep_ttl=True)
    assert "a" not in d


def test_an_update_is_one_request(cluster, d, monkeypatch):
    d.set("a", "old", ttl=HOUR)
    execute = Mock(wraps=cluster._client.execute)
    monkeypatch.setattr(cluster._client, "execute", execute)

    d.set("a", "new", keep_ttl=True)
    assert execute.call_count == 1


@pytest.mark.parametrize("update", UPDATES)
def test_an_update_is_fenced(cluster, d, prefix, update):
    d.set("a", "old", ttl=HOUR)
    with Lock(cluster, f"lock-{prefix}", ttl=HOUR) as lock:
        fenced = d.fenced(lock)
        fenced.set("a", "held", keep_ttl=True)

    with pytest.raises(LockLost):
        UPDATES[update](fenced)
    assert d["a"] == "held"


def test_an_update_can_acknowledge_and_send(cluster, d, prefix):
    q = Queue(cluster, prefix)
    q.put("first")
    job = q.take(ack_within=HOUR)
    d["a"] = "old"

    assert d.transact(set={"a": "new"}, ack=[job], send=[q.message("second")], keep_ttl=True)
    assert [message.message for message in q.peek(9, all_states=True)] == ["second"]
    q.delete()


@in_loop
async def test_asyncio_keeps_the_expiry(members, prefix):
    async with aio.DistDict(members.endpoints, prefix=prefix, timeout=TIMEOUT) as d:
        await d.set("a", "1", ttl=HOUR)
        await d.set("a", "2", keep_ttl=True)
        revision = await d.transact(set={"a": "3"}, keep_ttl=True)
        assert await d.compare_and_set("a", "4", revision, keep_ttl=True)
        assert await d.get("a") == "4" and await d.ttl("a")
