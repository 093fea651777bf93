"""Tests of the queue on a healthy cluster."""

import os
import queue
import subprocess
import sys
import threading
import time
from pathlib import Path
from typing import Any, List, Set

import pytest
from members import TIMEOUT, Members, wait_for

from quorate import (
    Cluster,
    Codec,
    CodecError,
    DeliveryLost,
    DistDict,
    Lease,
    Queue,
    Refused,
    TopicFull,
    TopicNotFound,
    TopicSettings,
)


@pytest.fixture
def q(cluster: Cluster, prefix: str) -> Queue[Any]:
    return Queue(cluster, prefix.rstrip("/"))


def test_first_in_first_out(q: Queue[Any]) -> None:
    assert q.empty() and q.qsize() == 0
    for number in range(3):
        q.put(number)
    assert q.qsize() == 3 and not q.empty()
    assert [q.get(), q.get_nowait(), q.get(block=False)] == [0, 1, 2]
    assert q.empty()


def test_an_empty_queue_raises_empty(q: Queue[Any]) -> None:
    with pytest.raises(queue.Empty):
        q.get_nowait()
    with pytest.raises(queue.Empty):
        q.get(block=False, timeout=60)
    begun = time.monotonic()
    with pytest.raises(queue.Empty):
        q.get(timeout=0.3)
    assert time.monotonic() - begun >= 0.3
    with pytest.raises(ValueError):
        q.get(timeout=-1)


def test_a_deleted_topic_is_not_waited_for(
    program: Path, members: Members, q: Queue[Any]
) -> None:
    assert q.empty()
    endpoints = ",".join(members.endpoints)
    subprocess.run([program, "topic", "delete", q.topic, "--endpoints", endpoints], check=True)
    with pytest.raises(TopicNotFound):
        q.get()


def test_get_waits_for_a_message(members: Members, q: Queue[Any]) -> None:
    """Waiting works on any member."""
    for endpoint in members.endpoints:
        with Queue([endpoint], q.topic) as other:
            got: List[Any] = []
            consumer = threading.Thread(target=lambda: got.append(other.get(timeout=TIMEOUT)))
            consumer.start()
            q.put(endpoint)
            consumer.join(TIMEOUT)
            assert got == [endpoint]


def test_each_message_is_given_to_one_consumer(q: Queue[Any]) -> None:
    got: List[Any] = []

    def consume() -> None:
        while (message := q.get(timeout=TIMEOUT)) is not None:
            got.append(message)

    consumers = [threading.Thread(target=consume) for _ in range(4)]
    for consumer in consumers:
        consumer.start()
    for number in range(60):
        q.put(number)
    for _ in consumers:
        q.put(None)
    for consumer in consumers:
        consumer.join(TIMEOUT)
    assert sorted(got) == list(range(60))


def test_the_queue_is_the_topic_of_its_name(cluster: Cluster, q: Queue[Any]) -> None:
    q.put("x")
    assert Queue(cluster, q.topic).get(timeout=TIMEOUT) == "x", "there already"
    for bad in ["", "x" * 256]:
        with pytest.raises(Refused):
            Queue(cluster, bad).put(1)
    odd = Queue(cluster, f"{q.topic}/ü?&#%2F ..")
    odd.put(1)
    assert odd.qsize() == 1 and odd.get() == 1


@pytest.mark.parametrize(
    "message", [None, False, 0, 2.5, "", "7", "ü\n", [], {"a": [1, "b"]}, 2**70]
)
def test_json_messages_come_back_as_they_went_in(q: Queue[Any], message: Any) -> None:
    q.put(message)
    back = q.get(timeout=TIMEOUT)
    assert back == message and type(back) is type(message)


def test_messages_of_other_kinds(cluster: Cluster, q: Queue[Any]) -> None:
    text = Queue(cluster, q.topic, codec="text")
    text.put("a")
    assert q.get() == "a"
    binary = Queue(cluster, q.topic, codec="bytes")
    binary.put(b"\0\xff")
    binary.put(b"")
    assert [binary.get(), binary.get()] == [b"\0\xff", b""]
    numbers: Queue[int] = Queue(
        cluster, q.topic, codec=Codec(lambda n: str(n).encode(), lambda b: int(b))
    )
    numbers.put(7)
    assert numbers.get() == 7
    q.put({"a": 1})
    assert text.get() == '{"a":1}'
    binary.put(b"\xff")
    with pytest.raises(CodecError) as error:
        text.get()
    assert error.value.data == b"\xff"
    with pytest.raises(TypeError):
        q.put(object())
    assert q.empty()


def test_a_message_is_redelivered_until_it_is_acknowledged(q: Queue[Any]) -> None:
    q.put({"build": 7})
    with pytest.raises(ValueError):
        q.take(ack_within=0)
    with pytest.raises(Refused):
        q.take(ack_within=25 * 3600)
    begun = time.monotonic()
    first = q.take(ack_within=0.2, block=False)
    second = q.take(ack_within=3600, timeout=TIMEOUT)
    assert time.monotonic() - begun >= 0.2
    assert first.message == second.message == {"build": 7}
    assert (first.count, second.count) == (1, 2)
    assert [q.extend(first, 1), q.ack(first), q.ack(second)] == [False, True, False]
    with pytest.raises(queue.Empty):
        q.take(ack_within=1, block=False)


def test_an_undecodable_message_can_be_acknowledged(cluster: Cluster, q: Queue[Any]) -> None:
    Queue(cluster, q.topic, codec="bytes").put(b"\xff")
    texts = Queue(cluster, q.topic, codec="text")
    delivery = texts.take(ack_within=3600)
    with pytest.raises(CodecError):
        _ = delivery.message
    assert texts.ack(delivery)


@pytest.mark.parametrize("data", [b"test", b"123", b'"aGVsbG8="', b"\0\xff\n"])
def test_bytes_stay_bytes(program: Path, members: Members, q: Queue[Any], data: bytes) -> None:
    command = [str(program), "--endpoints", ",".join(members.endpoints)]
    with Queue(members.endpoints, q.topic, codec="bytes") as binary:
        assert binary.empty()
        subprocess.run([*command, "send", q.topic], input=data, check=True)
        assert binary.get(timeout=TIMEOUT) == data
        binary.put(data)
        assert subprocess.check_output([*command, "take", q.topic, "--raw"]) == data


def test_batches_have_ids(cluster: Cluster, q: Queue[Any]) -> None:
    a = q.put("a")
    assert (q.put_many(["b", "c", "d"]), q.put_many([])) == ([a + 1, a + 2, a + 3], [])
    assert [(message.id, message.message) for message in q.peek(2)] == [(a, "a"), (a + 1, "b")]
    first, second = q.take_many(2, ack_within=3600)
    assert q.ack(first) and q.extend_many([first, second], 3600) == [first]
    assert q.ack_many([first, second]) == [first]
    assert [message.id for message in q.get_many(10)] == [a + 2, a + 3]
    assert q.topic in [stats.topic for stats in cluster.topics()]
    q.put("e")
    assert q.delete() == 1
    assert Queue(cluster, q.topic).put("new") > a + 4


def test_ids_find_their_own_messages_or_none(q: Queue[Any]) -> None:
    # One reply has no space for both large messages.
    finished, running = q.put_many(["finished", "r" * 600_000])
    delayed = q.put("d" * 600_000, delay=3600)
    q.get()
    q.take(ack_within=3600)

    found = q.peek(ids=[delayed, finished, running, 0])
    assert [(job.id, job.state) for job in found] == [(delayed, "delayed"), (running, "running")]
    assert q.peek(ids=[finished]) == q.peek(ids=[]) == []
    with pytest.raises(ValueError, match="omit the other arguments"):
        q.peek(state="dead", ids=[running])


def test_delays_and_returns(q: Queue[Any]) -> None:
    q.put("late", delay=3600)
    q.put_many(["a", "b"])
    assert q.release(q.take(ack_within=3600))
    again = q.take(ack_within=3600)
    assert (again.message, again.count) == ("a", 1) and q.nack(again)
    assert q.take(ack_within=3600).message == "b"

    stats = q.stats()
    assert (stats.waiting, stats.delayed, stats.running) == (1, 1, 1)
    states = [message.state for message in q.peek(10, all_states=True)]
    assert states == ["delayed", "waiting", "running"]

    begun = time.monotonic()
    assert q.nack(q.take(ack_within=3600), delay=0.2) and q.get(timeout=TIMEOUT) == "a"
    assert time.monotonic() - begun >= 0.2


def test_a_delay_passes_while_the_cluster_is_down(program: Path, tmp_path: Path) -> None:
    members = Members(program, tmp_path, count=1)
    try:
        members.start()
        with Queue(members.endpoints, "jobs", timeout=TIMEOUT) as q:
            q.put("overdue", delay=2)
            members.stop()
            time.sleep(2)
            members.start()

            # If only running time counted, this message would be due first.
            q.put("later", delay=0.1)
            assert q.get(timeout=TIMEOUT) == "overdue"
    finally:
        members.stop()


def test_a_dead_job_keeps_its_id_and_its_error(q: Queue[Any]) -> None:
    assert q.configure(max_deliveries=1) == TopicSettings(max_deliveries=1)
    a, b, c = q.put_many(["a", "b", "c"])
    assert q.nack(q.take(ack_within=3600), error="busy")
    assert not q.nack_many(q.take_many(2, ack_within=3600), error="invalid", permanent=True)

    dead = [(job.id, job.dead_reason, job.last_error) for job in q.peek(2, state="dead")]
    assert dead == [(a, "max_deliveries", "busy"), (b, "permanent_failure", "invalid")]
    assert [job.id for job in q.peek(10, state="dead", after_id=b)] == [c]

    assert (q.stats().dead, q.redrive(ids=[]), q.redrive(ids=[b])) == (3, 0, 1)
    job = q.take(ack_within=3600)
    assert (job.id, job.count, job.dead_reason, job.last_error) == (b, 1, None, "invalid")
    assert q.redrive() == 2

    assert q.configure(discard_dead=True).discard_dead
    assert q.nack(job) and q.stats().dead == 0
    assert q.configure(max_deliveries=0, discard_dead=False) == TopicSettings()


def test_a_redrive_reaches_each_job_although_the_first_ones_fail_again(
    q: Queue[Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail_waiting_jobs() -> List[int]:
        jobs = q.take_many(10, ack_within=3600)
        q.nack_many(jobs, permanent=True)
        return [job.id for job in jobs]

    ids = q.put_many(range(5))
    assert fail_waiting_jobs() == ids

    redriven: List[int] = []
    write = q._topic._write

    async def write_and_fail(method: str, route: str, **options: Any) -> Any:
        body = await write(method, route, **options)
        if route == "/redrive":
            redriven.extend(fail_waiting_jobs())
        return body

    monkeypatch.setattr("quorate._queue.topic._REDRIVE_MAX", 2)
    monkeypatch.setattr(q._topic, "_write", write_and_fail)
    assert q.redrive() == 5 and redriven == ids


def test_a_purge_removes_only_its_selection(q: Queue[Any]) -> None:
    settings = q.configure(max_deliveries=3)
    ids = q.put_many(range(4))
    q.put_many(range(2), delay=3600)
    running = q.take(ack_within=3600)

    assert (q.purge(ids=[]), q.purge("waiting", ids=iter([])), q.purge("dead", ids)) == (0, 0, 0)
    assert (q.purge(ids=ids[-1:]), q.purge("delayed"), q.purge()) == (1, 2, 3)
    assert not q.ack(running) and q.stats().settings == settings


def test_a_purge_by_state_is_repeated_but_ends_while_a_producer_sends(
    q: Queue[Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    q.put_many(range(10_000))
    q.put("last")
    topic = q._topic.name
    write = q._topic._write

    async def write_and_send(method: str, route: str, **options: Any) -> Any:
        body = await write(method, route, **options)
        if route == "/purge":
            await write("PUT", "/messages", body={"topic": topic, "messages": [0] * 10_000})
        return body

    monkeypatch.setattr(q._topic, "_write", write_and_send)
    assert q.purge("waiting") == 20_000


def test_a_result_expires(cluster: Cluster, d: DistDict[str], q: Queue[Any]) -> None:
    def leases() -> Set[str]:
        return set(map(str, cluster.call("GET", "/lease").body["leases"]))

    q.put("job")
    job = q.take(ack_within=3600)
    assert d.transact(set={"long": "1"}, ack=[job], ttl=3600) and d.ttl("long")

    before = leases()
    assert d.transact(if_revisions={"long": None}, set={"long": "2"}, ttl=3600) is None
    with pytest.raises(DeliveryLost):
        d.transact(set={"long": "3"}, ack=[job], ttl=3600)
    assert leases() <= before, "a failed transaction has left its lease"

    with Lease(cluster, ttl=3600) as lease:
        assert d.transact(set={"short": "1"}, ttl=lease)
    assert dict(d) == {"long": "1"}


def test_a_full_topic_fails_only_its_producers(cluster: Cluster, q: Queue[Any]) -> None:
    q.configure(max_bytes=100)
    q.put("x" * 80)
    with pytest.raises(TopicFull) as error:
        q.put("x" * 80)
    assert isinstance(error.value, queue.Full)
    assert Queue(cluster, q.topic).get_nowait() == "x" * 80


def test_a_transaction_ends_a_job_once(d: DistDict[str], q: Queue[Any]) -> None:
    q.put("first")
    job = q.take(ack_within=3600)
    sends = [q.message("next")]
    assert d.transact(if_revisions={"k": 1}, ack=[job], send=sends) is None and q.empty()
    assert d.transact(set={"k": "1"}, ack=[job], send=sends)
    with pytest.raises(DeliveryLost):
        d.transact(set={"k": "2"}, ack=[job], send=sends)
    assert d["k"] == "1" and [message.message for message in q.get_many(10)] == ["next"]


def test_the_example_applies_each_transfer_once(members: Members, cluster: Cluster) -> None:
    transfers = Queue(cluster, "transfers")
    for target in "bank/a", "bank/b":
        job = {"from": "bank/a", "to": target, "amount": 2}
        transfers.put_many({"id": f"{target}{number}", **job} for number in range(20))

    example = Path(__file__).resolve().parents[1] / "examples/transfers.py"
    command = [sys.executable, str(example), *members.endpoints]
    with subprocess.Popen(command, env={**os.environ, "TRANSFERS_ACK_WITHIN": "2"}) as worker:
        try:
            wait_for(lambda: transfers.stats().bytes == 0)
        finally:
            worker.terminate()
    assert worker.returncode == 0
    assert transfers.delete() == 0
    assert DistDict(cluster, prefix="bank/", codec="json").snapshot()[0] == {"a": -40, "b": 40}
