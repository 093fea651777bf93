"""Tests of the requests that the jobs of one worker share."""

import asyncio
import itertools
import random
import time

import pytest
from loops import cancel, in_loop, until
from members import TIMEOUT, wait_for

from quorate import Queue, aio
from quorate._queue.slots import Slots

each_kind = pytest.mark.parametrize("kind", ["threads", "asyncio"])


def work(kind, endpoints, topic, handle, **options):
    """Runs a worker until its topic is empty. In both kinds, `handle` may block."""
    if kind == "threads":
        with Queue(endpoints, topic, timeout=TIMEOUT) as q:
            q.work(handle, until_empty=True, **options)
        return

    async def main():
        async with aio.Queue(endpoints, topic, timeout=TIMEOUT) as q:
            await q.work(lambda job: asyncio.to_thread(handle, job), until_empty=True, **options)

    asyncio.run(main())


@in_loop
async def test_a_backlog_needs_one_request_for_each_round(model):
    async def handle(job):
        pass

    model.add(*[b"1"] * 80)
    async with aio.Queue(model.endpoint, "jobs") as q:
        await q.work(handle, concurrency=8, until_empty=True)

    acks = [len(body.get("ack", [])) for body in model.bodies("POST /take")]
    assert acks == [0, *[8] * 10, 0] and not model.bodies("POST /ack")


@each_kind
def test_one_request_acknowledges_the_jobs_that_ended_meanwhile(model, kind, monkeypatch):
    def handle(job):
        if job.id > 1:
            wait_for(model.acknowledged)

    # Jobs 2 to 4 end while the acknowledgement of job 1 has no reply.
    successes = itertools.count(1)
    on_succeeded = Slots.on_succeeded

    def count(slots, job):
        on_succeeded(slots, job)
        if next(successes) == 4:
            model.held.clear()

    monkeypatch.setattr(Slots, "on_succeeded", count)
    model.held.add("POST /ack")
    model.add(*[b"1"] * 4)
    work(kind, model.endpoint, "jobs", handle, concurrency=5)

    # A slow machine may repeat a request.
    requests = {tuple(body["deliveries"]) for body in model.bodies("POST /ack")}
    assert sorted(map(len, requests)) == [1, 3] and not model.running


@each_kind
def test_a_long_neighbour_delays_no_acknowledgement_and_no_job(model, kind):
    def handle(job):
        if job.id == 1:
            wait_for(lambda: len(model.acknowledged()) == 9)

    model.add(*[b"1"] * 10)
    work(kind, model.endpoint, "jobs", handle, concurrency=3)
    assert not model.waiting and not model.running and not model.bodies("POST /nack")


@each_kind
@pytest.mark.parametrize("can_combine", [False, True])
def test_a_worker_holds_no_more_jobs_than_it_has_slots(model, kind, can_combine):
    held = []

    def handle(job):
        time.sleep(random.Random(job.id).random() / 500)
        held.append(len(model.running))

    model.can_combine = can_combine
    model.add(*[b"1"] * 60)
    work(kind, model.endpoint, "jobs", handle, concurrency=4)

    assert len(held) == 60 and max(held) <= 4 and not model.running


@each_kind
def test_each_suspect_of_one_take_runs_alone(model, kind):
    steps = []

    def handle(job):
        finished = len(model.acknowledged())
        steps.append((job.data, finished))

    model.add(b"suspect", b"1", b"suspect", b"2")
    work(kind, model.endpoint, "jobs", handle, concurrency=3)
    assert steps == [(b"1", 0), (b"suspect", 1), (b"suspect", 2), (b"2", 3)]


@in_loop
async def test_a_cancellation_completes_the_acknowledgement_and_releases_its_take(model):
    async def handle(job):
        model.held.add("POST /take")

    model.add(b"1", b"2")
    async with aio.Queue(model.endpoint, "jobs") as q:
        worker = asyncio.ensure_future(q.work(handle))
        await until(lambda: model.acknowledged() and not model.waiting)
        await cancel(worker)
        model.held.clear()

    assert list(model.waiting.values()) == [b"2"] and not model.running
    assert [nack["unprocessed"] for nack in model.bodies("POST /nack")] == [True]


@pytest.mark.parametrize("error", [None, ValueError()])
@in_loop
async def test_a_job_that_ends_just_before_a_cancellation_keeps_its_result(model, error):
    async def handle(job):
        worker.cancel()
        if error:
            raise error

    model.add(b"1")
    async with aio.Queue(model.endpoint, "jobs") as q:
        worker = asyncio.ensure_future(q.work(handle))
        await asyncio.wait([worker])

    errors = [nack["error"] for nack in model.bodies("POST /nack")]
    assert (len(model.acknowledged()), errors) == ((0, ["ValueError"]) if error else (1, []))


@each_kind
def test_until_empty_includes_the_jobs_that_jobs_send(members, prefix, kind):
    done = []
    with Queue(members.endpoints, prefix, timeout=TIMEOUT) as q:

        def handle(job):
            done.append(job.message)
            if job.message < 4:
                q.put_many([job.message + 1] * 2)

        q.put(0)
        q.put(9, delay=3600)
        work(kind, members.endpoints, prefix, handle, concurrency=4)

        stats = q.stats()
    assert len(done) == 31 and (stats.waiting, stats.running, stats.delayed) == (0, 0, 1)
