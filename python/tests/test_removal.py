"""A call that removes something either returns it, or leaves it in the cluster."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest
from members import TIMEOUT

from quorate import CodecError, DistDict, PermissionDenied, Queue, Timeout, Unavailable, aio

GETS = {
    "get": lambda q: q.get(),
    "get_nowait": lambda q: q.get_nowait(),
    "get_many": lambda q: q.get_many(1)[0].message,
}


@pytest.fixture(params=GETS)
def get(request):
    return GETS[request.param]


def replace_ack(q, monkeypatch, error, is_applied):
    """Makes each acknowledgement of a queue raise an error."""
    ack = q._topic.ack

    async def fail(numbers):
        if is_applied:
            await ack(numbers)
        raise error

    monkeypatch.setattr(q._topic, "ack", fail)


def contents(q):
    return [(job.data, job.state) for job in q.peek(10, all_states=True)]


def test_a_take_without_a_response_keeps_the_message(model, get, monkeypatch):
    monkeypatch.setattr("quorate._queue.topic._WAIT_SECONDS", 0.01)
    model.add(b"1")
    model.held.add("POST /take")
    with Queue(model.endpoint, "jobs", timeout=TIMEOUT) as q:
        q.put(2)
        q._cluster.timeout = 0.5
        with pytest.raises(Timeout):
            get(q)
    assert len(model.running) + len(model.waiting) == 2


@pytest.mark.parametrize("is_applied", [False, True])
def test_an_unknown_acknowledgement_returns_the_message(
    cluster, prefix, get, is_applied, monkeypatch, caplog
):
    q = Queue(cluster, prefix)
    q.put(1)
    replace_ack(q, monkeypatch, Timeout("no answer", maybe_applied=True), is_applied)
    assert get(q) == 1 and "may repeat" in caplog.text


@pytest.mark.parametrize("error", [Unavailable, PermissionDenied])
def test_a_failed_acknowledgement_keeps_the_message(cluster, prefix, get, error, monkeypatch):
    q = Queue(cluster, prefix)
    q.put(1)
    replace_ack(q, monkeypatch, error("failed"), is_applied=False)
    with pytest.raises(error):
        get(q)
    assert contents(q) == [(b"1", "running")]


@pytest.mark.parametrize("is_applied", [False, True])
def test_ctrl_c_in_the_acknowledgement_keeps_the_message(
    cluster, prefix, get, is_applied, monkeypatch
):
    q = Queue(cluster, prefix)
    q.put_many([1, 2])
    replace_ack(q, monkeypatch, KeyboardInterrupt(), is_applied)
    with pytest.raises(KeyboardInterrupt):
        get(q)
    assert [job.message for job in q.peek(10)] == ([2, 1] if is_applied else [1, 2])


@pytest.mark.parametrize("is_asyncio", [False, True])
def test_an_undecodable_message_is_dead_and_its_neighbours_wait(
    members, cluster, prefix, is_asyncio
):
    def get_many():
        if is_asyncio:
            return asyncio.run(aio.Queue(members.endpoints, prefix, timeout=TIMEOUT).get_many(10))
        return Queue(cluster, prefix).get_many(10)

    q = Queue(cluster, prefix, codec="bytes")
    q.put_many([b"1", b"\xff", b"2"])
    with pytest.raises(CodecError) as error:
        get_many()
    assert error.value.data == b"\xff"

    assert [job.message for job in get_many()] == [1, 2]
    assert contents(q) == [(b"\xff", "dead")]
    assert "cannot decode" in q.peek(state="dead")[0].last_error


def test_a_pop_keeps_a_value_that_it_cannot_decode(cluster, d, prefix):
    binary = DistDict(cluster, prefix=prefix, codec="bytes")
    binary["k"] = b"\xff"
    for pop in lambda: d.pop("k"), lambda: d.pop("k", None), d.popitem:
        with pytest.raises(CodecError):
            pop()
        assert binary["k"] == b"\xff"


def test_a_pop_returns_the_value_that_it_has_removed(d, monkeypatch):
    rivals = iter([lambda: d.set("k", "new"), lambda: None, lambda: d.__delitem__("k")])
    entry = d._store.entry

    async def read_before_a_rival(key, revision):
        found = await entry(key, revision)
        next(rivals, lambda: None)()
        return found

    monkeypatch.setattr(d._store, "entry", read_before_a_rival)
    d["k"] = "old"
    assert d.pop("k") == "new"
    d["k"] = "for the rival"
    assert d.pop("k", None) is None


def test_concurrent_pops_share_no_pair(d):
    d.update({str(number): "x" for number in range(20)})
    with ThreadPoolExecutor(4) as pool:
        pairs = list(pool.map(lambda _: d.popitem(), range(20)))
    assert len(set(pairs)) == 20 and not d
