"""Tests of the queue on a healthy cluster."""

from __future__ import annotations

import queue
import subprocess
import threading
import time
from pathlib import Path
from typing import Any, List

import pytest
from members import TIMEOUT, Members

from quorate import Cluster, Codec, CodecError, Queue, Refused, TopicNotFound


@pytest.fixture
def q(cluster: Cluster, prefix: str) -> Queue[Any]:
    return Queue(cluster, prefix.rstrip("/"))


def test_first_in_first_out(q: Queue[Any]) -> None:
    assert q.empty() and q.qsize() == 0 and not q.full()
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
    assert 0.3 <= time.monotonic() - begun < 10
    with pytest.raises(ValueError):
        q.get(timeout=-1)


def test_a_deleted_topic_is_not_waited_for(
    program: Path, members: Members, q: Queue[Any]
) -> None:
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
            Queue(cluster, bad)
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
    with pytest.raises(CodecError):
        text.get()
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
    assert [q.ack(first), q.ack(second), q.ack(second)] == [False, True, False]
    with pytest.raises(queue.Empty):
        q.take(ack_within=1, block=False)


def test_an_undecodable_message_can_be_acknowledged(cluster: Cluster, q: Queue[Any]) -> None:
    q.put(7)
    texts = Queue(cluster, q.topic, codec="text")
    delivery = texts.take(ack_within=3600)
    with pytest.raises(CodecError):
        _ = delivery.message
    assert texts.ack(delivery)
