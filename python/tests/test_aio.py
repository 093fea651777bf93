"""Tests of the asyncio classes, and of their cancellation."""

import asyncio
import math
import os
import queue
import random
import subprocess
import sys
import threading
import time
from pathlib import Path
from typing import Any, Callable, Coroutine, Iterator, List, Set

import pytest
from loops import cancel, in_loop, until
from members import TIMEOUT, Members, wait_for

import quorate
from quorate import LockLost, QuorateError, Refused, aio
from quorate.aio._runtime import AsyncRuntime
from quorate._queue.topic import Topic
from quorate._session import INDEX

#: A time that no test waits for. An expiry can therefore not hide a claim or a delivery.
HOUR = 3600


def sockets() -> Set[str]:
    paths = (os.path.realpath(f"/proc/self/fd/{name}") for name in os.listdir("/proc/self/fd"))
    return {path for path in paths if "socket:" in path}


@pytest.fixture
def client(members: Members, caplog: pytest.LogCaptureFixture) -> Iterator[aio.Cluster]:
    """A cluster. After its end, the test must have left no thread, socket or logged error."""
    threads, before = set(threading.enumerate()), sockets()
    cluster = aio.Cluster(members.endpoints, timeout=TIMEOUT)
    yield cluster
    asyncio.run(cluster.close())
    wait_for(lambda: set(threading.enumerate()) <= threads)
    assert sockets() <= before
    assert not [record for record in caplog.get_records("call") if record.levelname == "ERROR"]


async def cancel_at_each_step(
    call: Callable[[], Coroutine[Any, Any, object]], check: Callable[[], Coroutine[Any, Any, None]]
) -> None:
    """Cancels a call later and later, and checks each time, until the call completes."""
    for step in range(1000):
        task = asyncio.ensure_future(call())
        await asyncio.wait([task], timeout=step**2 / 20_000)
        if task.done():
            task.result()
            return
        await cancel(task)
        await check()


def waits(client: aio.Cluster) -> int:
    """Returns the number of calls that `close` would interrupt."""
    return len(client._runtime.activities)


@in_loop
async def test_a_thousand_cancelled_gets_lose_no_message(
    members: Members, client: aio.Cluster, prefix: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    returned: List[object] = []
    nack = Topic.nack

    async def record(topic: Topic[Any], taken: List[int], options: Any) -> List[int]:
        returned.extend(taken)
        return await nack(topic, taken, options)

    monkeypatch.setattr(Topic, "nack", record)
    sent: List[int] = []
    received: List[int] = []
    cancelled, goal = 0, math.inf

    async def consume(seed: int) -> None:
        nonlocal cancelled
        rng, q = random.Random(seed), aio.Queue(client, prefix)
        while cancelled < goal:
            get = asyncio.ensure_future(q.get())
            # With few messages, most calls wait. A new message races with the cancellations.
            if len(sent) - len(received) < 4:
                sent.append(len(sent))
                await q.put(sent[-1])
            await asyncio.wait([get], timeout=rng.choice([0, 0.002, 0.02, 0.1]) * rng.random())
            get.cancel()
            try:
                received.append(await get)
            except asyncio.CancelledError:
                cancelled += 1
        await q.close()

    async def kill_leader() -> None:
        nonlocal goal
        await until(lambda: cancelled >= 500)
        await asyncio.to_thread(members.kill_leader)
        goal = cancelled + 500

    await asyncio.gather(kill_leader(), *(consume(seed) for seed in range(16)))
    q = aio.Queue(client, prefix)
    received += [await q.get_nowait() for _ in range(await q.qsize())]
    assert sorted(received) == sent
    assert len(returned) >= 20, "too few cancellations met a delivery"


@in_loop
async def test_a_message_for_a_cancelled_call_keeps_its_place(
    client: aio.Cluster, prefix: str
) -> None:
    q = aio.Queue(client, prefix, codec="bytes")
    ids = await q.put_many([b"\xff", b"second", b"third"])

    async def check() -> None:
        await q.close()
        assert (await q.stats()).running == 0

    await cancel_at_each_step(q.get, check)
    await cancel_at_each_step(lambda: q.take(ack_within=HOUR), check)
    delivery = await q.take(ack_within=HOUR, block=False)
    assert (delivery.id, delivery.message, delivery.count) == (ids[2], b"third", 1)
    with pytest.raises(queue.Empty):
        await q.get(timeout=0.01)


@pytest.mark.usefixtures("many_sockets")
@in_loop
async def test_idle_consumers_need_no_threads_and_no_log_entries(
    program: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("quorate._queue.topic._WAIT_SECONDS", 1.0)

    # The timers of other tests would write to the log of the shared cluster.
    members = Members(program, tmp_path, count=1)
    try:
        members.start()
        async with aio.Queue(members.endpoints, "idle", timeout=TIMEOUT) as q:
            assert await q.empty()
            index = (await q._client.call("GET", "/status")).headers[INDEX]
            with pytest.raises(queue.Empty):
                await q.get(timeout=0.05)
            for _ in range(5):
                with pytest.raises(asyncio.TimeoutError):
                    await asyncio.wait_for(q.get(), 0.05)

            gets = [asyncio.ensure_future(q.get()) for _ in range(1000)]
            done, _ = await asyncio.wait(gets, timeout=2.5)
            assert not done and threading.active_count() < 10
            assert (await q._client.call("GET", "/status")).headers[INDEX] == index

            await q.put_many(range(1000))
            assert sorted(await asyncio.gather(*gets)) == list(range(1000))
    finally:
        members.stop()


@in_loop
async def test_waiting_calls_delay_nothing_and_end_at_once(
    client: aio.Cluster, prefix: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("quorate._queue.topic._WAIT_SECONDS", TIMEOUT)
    q, d = aio.Queue(client, prefix), aio.DistDict(client, prefix=prefix)
    assert await q.empty()
    gets = [asyncio.ensure_future(q.get()) for _ in range(200)]
    await until(lambda: waits(client) == 200)
    begun = time.monotonic()
    await asyncio.gather(*(d.set(str(number), "x") for number in range(100)))
    await q.put("one")
    (done,), waiting = await asyncio.wait(gets, return_when=asyncio.FIRST_COMPLETED)
    assert done.result() == "one"
    await cancel(waiting.pop())
    await q.close()
    for error in await asyncio.gather(*waiting, return_exceptions=True):
        assert isinstance(error, QuorateError) and "closed" in str(error)
    assert time.monotonic() - begun < TIMEOUT / 2
    # No abandoned request takes a later message, so the order is unchanged.
    for number in range(3):
        await q.put(number)
    assert [await q.get_nowait() for _ in range(3)] == [0, 1, 2]


@in_loop
async def test_a_frozen_cluster_blocks_neither_the_loop_nor_a_cancellation(
    members: Members, client: aio.Cluster, prefix: str
) -> None:
    q = aio.Queue(client, prefix)
    await q.put("kept")
    for member in members.all:
        member.pause()
    try:
        for call in q.get(), aio.DistDict(client).count():
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(call, 0.05)
    finally:
        for member in members.all:
            member.resume()
    assert await q.get_nowait() == "kept"


def test_an_exit_without_close_loses_no_message(members: Members, prefix: str) -> None:
    script = """if True:
        import asyncio, sys
        from quorate import aio

        async def main():
            q = aio.Queue(sys.argv[1])
            await q.put("kept")
            get = asyncio.ensure_future(q.get())
            await asyncio.sleep(0)
            while not get.done() and await q.qsize():
                pass
            if not get.cancel():
                await q.put(get.result())

        asyncio.run(main())
    """
    env = {**os.environ, "QUORATE_ENDPOINTS": ",".join(members.endpoints)}
    subprocess.run([sys.executable, "-c", script, prefix], env=env, check=True, timeout=TIMEOUT)
    with quorate.Queue(members.endpoints, prefix, timeout=TIMEOUT) as q:
        assert q.get_nowait() == "kept" and q.stats().bytes == 0


def test_a_process_that_dies_after_a_cancellation_holds_no_message(
    members: Members, prefix: str
) -> None:
    script = """if True:
        import asyncio, contextlib, sys
        from quorate import aio

        async def main():
            q = aio.Queue(sys.argv[1])
            await q.empty()
            with contextlib.suppress(asyncio.TimeoutError):
                await asyncio.wait_for(q.get(), 1)

            # The loop is blocked from here on, so no cleanup can run.
            print("cancelled", flush=True)
            sys.stdin.read()

        asyncio.run(main())
    """
    env = {**os.environ, "QUORATE_ENDPOINTS": ",".join(members.endpoints)}
    command, pipe = [sys.executable, "-c", script, prefix], subprocess.PIPE
    with quorate.Queue(members.endpoints, prefix, timeout=TIMEOUT) as q:
        with subprocess.Popen(command, env=env, stdin=pipe, stdout=pipe) as consumer:
            assert consumer.stdout is not None and consumer.stdout.readline() == b"cancelled\n"
            q.put_many(["first", "second"])
            consumer.kill()

        delivery = q.take(ack_within=HOUR, block=False)
        assert (delivery.message, delivery.count) == ("first", 1)


@in_loop
async def test_a_cleanup_survives_a_cancellation_before_its_first_step() -> None:
    runtime = AsyncRuntime()
    has_run = asyncio.Event()

    async def work() -> None:
        has_run.set()

    runtime.clean_up(work).cancel()
    while runtime.cleanups:
        await asyncio.wait(runtime.cleanups)
    assert has_run.is_set()


@in_loop
async def test_a_transaction_creates_the_topic_of_an_unused_queue(
    client: aio.Cluster, prefix: str
) -> None:
    q = aio.Queue(client, prefix)
    assert await aio.DistDict(client, prefix=prefix).transact(send=[q.message("first")])
    assert await q.get() == "first"


@in_loop
async def test_a_cancelled_acquisition_leaves_no_claim(
    client: aio.Cluster, cluster: quorate.Cluster, prefix: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("quorate._locks.waiter._WAIT_SECONDS", TIMEOUT)
    claims = quorate.DistDict(cluster, prefix=f"{prefix}lock/")
    first, second = (aio.Lock(client, f"{prefix}lock", ttl=HOUR) for _ in range(2))
    async with first:
        queued = asyncio.ensure_future(second.acquire())
        local = asyncio.ensure_future(first.acquire())
        await until(lambda: len(claims) == 2 and waits(client) == 2)
        begun = time.monotonic()
        await cancel(queued)
        await cancel(local)
        await until(lambda: len(claims) == 1)
        assert time.monotonic() - begun < TIMEOUT / 2
        for step in range(20):
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(second.acquire(), step / 2000)
            await second.close()
            assert len(claims) == 1 and first.is_held()

    async def check() -> None:
        assert await second.acquire(blocking=False)
        await second.release()

    await cancel_at_each_step(second.acquire, check)
    await cancel(asyncio.ensure_future(second.wait_lost()))
    await second.release()
    assert not claims and await first.holder() is None


@in_loop
async def test_tasks_share_a_lock(members: Members, client: aio.Cluster, prefix: str) -> None:
    lock = aio.Lock(members.endpoints, f"{prefix}lock", ttl=HOUR)
    d = aio.DistDict(client, prefix=prefix, codec="json")

    async def increment() -> aio.DistDict[Any]:
        async with lock:
            await d.fenced(lock).set("count", await d.get("count", 0) + 1)
            return d.fenced(lock)

    stale, *_ = await asyncio.gather(*(increment() for _ in range(5)))
    with pytest.raises(LockLost):
        await stale.set("count", 0)
    assert await d.get("count") == 5


@in_loop
async def test_elections(client: aio.Cluster, prefix: str) -> None:
    async with aio.Election(client, prefix, ttl=HOUR) as election:
        leaders = election.observe()
        assert await leaders.__anext__() is None
        assert await election.campaign("a")
        leader = await leaders.__anext__()
        assert leader is not None and (leader.value, leader.token) == ("a", election.token)
        # The campaign is cancelled first. It could end while the loop cancels the other calls.
        calls = election.campaign("b"), leaders.__anext__(), election.wait_lost()
        tasks = [asyncio.ensure_future(call) for call in calls]
        await asyncio.sleep(0)
        for task in tasks:
            await cancel(task)
        assert election.is_leader(), "the leadership is older than the cancelled call"
    assert await election.leader() is None


@in_loop
async def test_a_cancelled_watch_loses_no_change(
    client: aio.Cluster, cluster: quorate.Cluster, prefix: str
) -> None:
    d = aio.DistDict(client, prefix=prefix, codec="json")
    blocking = quorate.DistDict(cluster, prefix=prefix, codec="json")
    async with d.watch() as changes:
        for number in range(20):
            poll = asyncio.ensure_future(changes.poll(None))
            await until(lambda: waits(client) == 1)
            # The loop is blocked, so the change arrives before the task can resume.
            blocking["k"] = number
            if number % 2:
                await asyncio.sleep(0)
            await cancel(poll)
            assert (await changes.__anext__()).value == number
        assert await changes.poll(0.01) is None
        last = asyncio.ensure_future(changes.poll(None))
        await until(lambda: waits(client) == 1)
    assert await last is None and [change async for change in changes] == []


@in_loop
async def test_the_dictionary(client: aio.Cluster, prefix: str) -> None:
    d = aio.DistDict(client, prefix=prefix)
    await d.update({"a": "1"}, b="2")
    _, old = await d.snapshot()
    assert await d.transact(if_values={"a": "1", "b": "0"}, delete=["a"]) is None
    new = await d.transact(if_revisions={"a": old, "c": None}, set={"c": "3"}, delete=["a"])
    assert await d.entry("c") == quorate.Entry("3", new or 0)
    assert (await d.get("a"), await d.get("a", revision=old)) == (None, "1")
    assert await d.snapshot(revision=old) == ({"a": "1", "b": "2"}, old)
    with pytest.raises(Refused, match="future revision"):
        await d.entry("a", revision=old + 1000)
    assert [key async for key in d] == ["b", "c"]
    assert [pair async for pair in d.items("c")] == [("c", "3")]
    assert [value async for value in d.values()] == ["2", "3"]
    assert await d.compare_and_set("c", "4", new) and await d.setdefault("c", "5") == "4"
    assert (await d.pop("c"), await d.pop("c", 0), await d.popitem()) == ("4", 0, ("b", "2"))
    with pytest.raises(KeyError):
        await d.delete("b")
    async with aio.Lease(client, ttl=HOUR) as lease:
        await d.set("e", "", ttl=lease)
        assert await d.contains("e") and await d.ttl("e") and not await lease.wait_lost(0.01)
    assert await d.count() == 0 and not lease.is_alive()


@pytest.mark.parametrize("name", aio.__all__)
def test_each_blocking_method_has_an_asynchronous_form(name: str) -> None:
    missing = set(dir(getattr(quorate, name))) - set(dir(getattr(aio, name)))
    # `keys` and `items` replace the two iterators.
    known = {"call", "timeout", "iterate", "pairs"}
    assert {method for method in missing if not method.startswith("_")} <= known
