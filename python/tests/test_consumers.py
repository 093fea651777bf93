"""Tests of cancellations, workers and encodings, with a model that controls each reply."""

import asyncio
import itertools
import threading
from datetime import timedelta
from typing import Any, Callable, Iterator, List

import pytest
from loops import cancel, in_loop, until
from members import TIMEOUT, wait_for
from model import Model

from quorate import Codec, CodecError, Delivery, DistDict, Queue, QuorateError, aio
from quorate._queue.failures import backoff_seconds


@pytest.fixture
def q(model: Model) -> Iterator[Queue[Any]]:
    with Queue(model.endpoint, "jobs", timeout=TIMEOUT) as q:
        yield q


@pytest.mark.parametrize("kind", [Queue, aio.Queue])
def test_a_queue_needs_only_its_name_and_sends_nothing(
    model: Model, kind: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("QUORATE_ENDPOINTS", model.endpoint)
    for q in kind("jobs"), kind(topic="jobs"), kind(None, "jobs"), kind(model.endpoint, "jobs"):
        assert q.topic == "jobs" and model.endpoint in repr(q._topic.client)
    assert not model.heard
    with pytest.raises(TypeError, match="the topic is missing"):
        kind([model.endpoint])


def test_an_argument_of_the_wrong_type_is_explained(q: Queue[Any]) -> None:
    hour: Any = timedelta(hours=1)
    calls: List[Callable[[], object]] = [
        lambda: Queue("jobs", timeout=hour),
        lambda: q.put(1, delay=hour),
        lambda: q.put(1, timeout=hour),
        lambda: q.get(timeout=hour),
        lambda: q.configure(max_age=hour),
        lambda: q.work(print, ack_within=hour),
        lambda: q.work(print, job_timeout=hour),
        lambda: q.work(print, backoff=(1, hour)),
        lambda: DistDict(q._cluster).set("k", "v", ttl=hour),
        lambda: DistDict(q._cluster).transact(set={"k": "v"}, ttl=hour),
    ]
    for call in calls:
        with pytest.raises(TypeError, match="must be a number of seconds.*total_seconds"):
            call()

    pair: Any = ("localhost", 2379)
    with pytest.raises(TypeError, match="such as '127.0.0.1:2379'"):
        Queue([pair], "jobs")

    untyped: Any = q
    for backoff in 5, (5,):
        with pytest.raises(TypeError, match=r"longest delay, such as \(1, 300\)"):
            untyped.work(print, backoff=backoff)
    for state in 1, [1]:
        with pytest.raises(TypeError, match=r"'dead'; to select by id, use ids=\["):
            untyped.purge(state)
    with pytest.raises(ValueError, match="'failed' is not a state; use one of 'waiting'"):
        untyped.purge("failed")
    for method in untyped.purge, untyped.redrive:
        for ids in 1, "1", b"1", ["1"], [True]:
            with pytest.raises(TypeError, match=r"integers, such as ids=\["):
                method(ids=ids)

    # A positional argument would look like an id.
    untyped_aio: Any = aio.Queue("jobs")
    for method in untyped.redrive, untyped_aio.redrive:
        with pytest.raises(TypeError, match="positional"):
            method(7)


def test_a_consumer_starts_without_a_creation(model: Model) -> None:
    model.failing["PUT /topic"] = 507, "database space exceeded"
    model.add(b"not JSON")
    with Queue(model.endpoint, "jobs") as q:
        assert q.get() == "not JSON" and not model.bodies("PUT /topic")


def test_only_the_first_transmission_is_a_first_attempt(model: Model, q: Queue[Any]) -> None:
    model.failing["POST /take"] = 503, "no leader"
    model.add(b"1")
    consumer = threading.Thread(target=q.get)
    consumer.start()
    wait_for(lambda: len(model.bodies("POST /take")) > 1)
    model.failing.clear()
    consumer.join()
    first, *retries = model.bodies("POST /take")
    assert first["first_attempt"] and not any("first_attempt" in retry for retry in retries)


def test_a_codec_error_has_the_bytes(model: Model) -> None:
    def load(data: bytes) -> bytes:
        raise EOFError

    model.add(b"kept")
    with Queue(model.endpoint, "jobs", codec=Codec(bytes, load)) as q:
        with pytest.raises(CodecError) as error:
            q.get()
    assert error.value.data == b"kept"


@in_loop
async def test_a_cancellation_at_any_step_loses_no_message(model: Model) -> None:
    async with aio.Queue(model.endpoint, "jobs") as q:
        for steps in itertools.count():
            model.add(b"1")
            model.held.add("POST /take")
            get = asyncio.ensure_future(q.get())
            await until(lambda: model.running)

            model.held.clear()
            for _ in range(steps):
                # Blocking the loop lets the reply arrive, so that each step makes progress.
                threading.Event().wait(0.005)
                await asyncio.sleep(0)
            if get.done():
                break

            await cancel(get)
            await q.close()
            assert not model.running and list(model.waiting.values()) == [b"1"]
            model.waiting.clear()
    assert steps > 1 and get.result() == 1 and not model.running and not model.waiting


@in_loop
async def test_get_does_not_wait_for_its_acknowledgement(model: Model) -> None:
    model.add(b"1")
    model.held.add("POST /ack")
    q = aio.Queue(model.endpoint, "jobs")
    assert await q.get() == 1
    close = asyncio.ensure_future(q.close())
    await until(lambda: model.bodies("POST /ack"))
    assert not close.done()
    model.held.clear()
    await close


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_the_end_of_the_loop_completes_the_cleanup(model: Model, is_cancelled: bool) -> None:
    async def main() -> None:
        q = aio.Queue(model.endpoint, "jobs")
        if not is_cancelled:
            await q.get()
            return
        model.held.add("POST /take")
        get = asyncio.ensure_future(q.get())
        await until(lambda: model.running)
        get.cancel()
        model.held.clear()

    model.add(b"1")
    asyncio.run(main())
    assert not model.running and len(model.waiting) == is_cancelled


@in_loop
async def test_a_cancelled_wait_leaves_no_take_behind(model: Model) -> None:
    async with aio.Queue(model.endpoint, "jobs") as q:
        for waits in range(5):
            get = asyncio.ensure_future(q.get())
            await until(lambda: len(model.bodies("POST /wait")) > waits)
            await cancel(get)
            await until(lambda: not model.polls)
        assert len(model.bodies("POST /take")) == 1
        await q.put_many([1, 2, 3])
        assert [await q.get(), await q.get_nowait(), await q.get()] == [1, 2, 3]


@in_loop
async def test_a_refused_release_leaves_the_message_to_expire(
    model: Model, caplog: pytest.LogCaptureFixture
) -> None:
    model.failing["POST /nack"] = 400, "the request is refused"
    model.held.add("POST /take")
    model.add(b"1")
    async with aio.Queue(model.endpoint, "jobs") as q:
        get = asyncio.ensure_future(q.get())
        await until(lambda: model.running)
        await cancel(get)
        model.held.clear()
    assert model.running and "expires" in caplog.text


@pytest.mark.usefixtures("many_sockets")
@in_loop
async def test_a_thousand_consumers_wait_without_threads(model):
    # No wait is answered, so each one that the model hears belongs to another consumer.
    model.held.add("POST /wait")

    async with aio.Queue(model.endpoint, "jobs", timeout=TIMEOUT) as q:
        gets = [asyncio.ensure_future(q.get()) for _ in range(1000)]
        await until(lambda: len(model.bodies("POST /wait")) >= 1000)
        assert threading.active_count() < 10

        await asyncio.gather(*map(cancel, gets))


def test_a_worker_extends_acknowledges_and_gives_back(model: Model, q: Queue[Any]) -> None:
    stop = threading.Event()

    def handle(job: Delivery[Any]) -> None:
        if job.message == "slow":
            wait_for(lambda: len(model.bodies("POST /extend")) >= 2)
        elif job.message == "bad":
            raise ValueError("the job fails")
        elif job.message == "transaction":
            DistDict(q._cluster).transact(ack=[job])
        else:
            stop.set()

    q.put_many(["slow", "bad", "transaction", "last", "untouched"])
    q.work(handle, ack_within=0.03, stop=stop)
    (nack,) = model.bodies("POST /nack")
    assert 500 <= nack["delay_ms"] <= 1000 and not nack["unprocessed"]
    assert len(model.acknowledged()) == 2
    assert not model.running and list(model.waiting.values()) == [b'"untouched"']


def test_a_worker_survives_an_outage_and_releases_at_a_stop(
    model: Model, caplog: pytest.LogCaptureFixture
) -> None:
    stop = threading.Event()
    handled: List[object] = []
    model.failing["POST /take"] = 503, "no leader"
    model.held.add("POST /take")
    with Queue(model.endpoint, "jobs", timeout=0.5) as q:
        worker = threading.Thread(target=lambda: q.work(handled.append, stop=stop))
        worker.start()
        wait_for(lambda: "retrying" in caplog.text)
        q._cluster.timeout = TIMEOUT
        model.add(b"1")
        model.failing.clear()
        wait_for(lambda: bool(model.running))
        stop.set()
        model.held.clear()
        worker.join()
    assert not handled and model.waiting and model.bodies("POST /nack")[0]["unprocessed"]


def test_a_worker_ends_with_a_permanent_error(model: Model, q: Queue[Any]) -> None:
    model.failing["POST /take"] = 403, "permission denied"
    with pytest.raises(QuorateError, match="permission denied"):
        q.work(print, concurrency=3)
    with pytest.raises(TypeError, match="asynchronous"):
        q.work(asyncio.sleep)  # type: ignore[arg-type]


@pytest.mark.parametrize("is_cancelled", [False, True])
@in_loop
async def test_an_asynchronous_worker_stops(model: Model, is_cancelled: bool) -> None:
    stop = asyncio.Event()

    async def handle(job: Delivery[Any]) -> None:
        await stop.wait()

    model.add(b"1", b"2", b"3", b"4")
    async with aio.Queue(model.endpoint, "jobs") as q:
        worker = asyncio.ensure_future(q.work(handle, ack_within=0.03, concurrency=3, stop=stop))
        await until(lambda: model.bodies("POST /extend"))
        assert len(model.bodies("POST /extend")[0]["deliveries"]) == 3
        if is_cancelled:
            await cancel(worker)
        else:
            stop.set()
            await worker
    assert not model.running and len(model.waiting) == (4 if is_cancelled else 1)


def test_the_backoff_doubles_up_to_its_limit() -> None:
    for count, longest in (1, 1), (2, 2), (4, 8), (10, 300), (2**31, 300):
        assert longest / 2 <= backoff_seconds(count, 1, 300) <= longest
