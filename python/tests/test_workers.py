"""Tests of the details of Python's workers. ``test_misbehaving_jobs.py`` covers all workers."""

import asyncio
import contextlib
import contextvars
import functools
import os
import signal
import socket
import subprocess
import sys
import threading
import time
from typing import Any, Iterator, List

import pytest
from loops import cancel, in_loop, until
from members import TIMEOUT, wait_for
from model import Model

from quorate import Delivery, DistDict, Queue, QuorateError, aio
from quorate._queue.handlers import Attempt
from quorate._queue.signals import INTERRUPTION_SECONDS
from quorate.aio._runtime import persist
from quorate.aio._worker import Tasks


@pytest.fixture
def q(model: Model) -> Iterator[Queue[Any]]:
    with Queue(model.endpoint, "jobs", timeout=TIMEOUT) as q:
        yield q


@pytest.fixture(autouse=True)
def short_polls(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate._queue.worker._POLL_SECONDS", 0.02)


def test_a_worker_replaces_only_default_handlers_and_restores_them(
    model: Model, q: Queue[Any]
) -> None:
    seen = []

    def own(*_: object) -> None:
        pass

    def handle(job: Delivery[Any]) -> None:
        seen.append(signal.getsignal(signal.SIGINT))
        os.kill(os.getpid(), signal.SIGTERM)

    before = signal.signal(signal.SIGINT, own)
    try:
        # The second worker must not remember the signal of the first.
        for _ in range(2):
            model.add(b"1")
            q.work(handle)
            assert signal.getsignal(signal.SIGTERM) == signal.SIG_DFL
    finally:
        signal.signal(signal.SIGINT, before)
    assert seen == [own, own] and not model.running


@in_loop
async def test_one_signal_stops_all_workers_of_a_loop(model: Model) -> None:
    async with aio.Queue(model.endpoint, "jobs") as q:
        first, *others = [asyncio.ensure_future(q.work(q.ack)) for _ in range(3)]
        await until(lambda: model.polls)
        await cancel(first)

        assert signal.getsignal(signal.SIGTERM) != signal.SIG_DFL
        signal.raise_signal(signal.SIGTERM)
        await asyncio.gather(*others)
    assert signal.getsignal(signal.SIGTERM) == signal.SIG_DFL


def test_the_forked_child_of_a_job_has_the_default_handlers(model: Model) -> None:
    script = """if True:
        import os, signal, sys, quorate

        def handle(job):
            if os.fork() == 0:
                signal.raise_signal(signal.SIGTERM)
                os._exit(0)
            os._exit(os.WTERMSIG(os.wait()[1]))

        quorate.Queue(sys.argv[1], "jobs").work(handle)
    """
    model.add(b"1")
    status = subprocess.call([sys.executable, "-c", script, model.endpoint], timeout=TIMEOUT)
    assert status == signal.SIGTERM


def test_jobs_reuse_their_thread_and_see_the_context(model: Model, q: Queue[Any]) -> None:
    stop = threading.Event()
    tenant: contextvars.ContextVar[str] = contextvars.ContextVar("tenant")
    seen = []

    def handle(job: Delivery[Any]) -> None:
        seen.append((threading.current_thread(), tenant.get(None)))
        tenant.set("changed")
        if job.message == 2:
            stop.set()

    model.add(b"1", b"2")
    tenant.set("shop")
    q.work(handle, job_timeout=None, stop=stop)

    thread = seen[0][0]
    thread.join(TIMEOUT)
    assert seen == [(thread, "shop")] * 2 and not thread.is_alive()


class Unprintable(Exception):
    def __str__(self) -> str:
        raise RuntimeError


@pytest.mark.parametrize("is_asyncio", [False, True])
def test_any_exception_fails_only_its_job(model: Model, q: Queue[Any], is_asyncio: bool) -> None:
    stop = threading.Event()
    errors = {
        "KeyboardInterrupt": KeyboardInterrupt(),
        "GeneratorExit": GeneratorExit(),
        "CancelledError": asyncio.CancelledError(),
        "Unprintable": Unprintable(),
        "OSError: \\udcff": OSError("\udcff"),
        "OSError: ".ljust(512, "x"): OSError("x" * 10_000),
    }

    def handle(job: Delivery[Any]) -> None:
        if job.message in errors:
            raise errors[job.message]
        stop.set()

    async def handle_in_task(job: Delivery[Any]) -> None:
        handle(job)

    q.put_many([*errors, "good"])
    if is_asyncio:
        asyncio.run(aio.Queue(model.endpoint, "jobs").work(handle_in_task, stop=stop))
    else:
        q.work(handle, stop=stop)
    assert [nack["error"] for nack in model.bodies("POST /nack")] == list(errors)
    assert len(model.acknowledged()) == 1


@pytest.mark.parametrize(
    "outcomes, reports",
    [
        ("refused", ["POST /nack"]),
        ("unknown", ["POST /nack"]),
        ("false refused", ["POST /nack"]),
        ("refused false", ["POST /nack"]),
        ("applied refused", []),
    ],
)
def test_the_last_transaction_decides_the_report(
    model: Model, q: Queue[Any], outcomes: str, reports: List[str]
) -> None:
    stop = threading.Event()
    statuses = {"refused": 400, "unknown": 503}

    def handle(job: Delivery[Any]) -> None:
        stop.set()
        for outcome in outcomes.split():
            model.failing = {"POST /txn": (statuses[outcome], "")} if outcome in statuses else {}
            timeout = 0.1 if outcome == "unknown" else TIMEOUT
            with DistDict(model.endpoint, timeout=timeout) as d, contextlib.suppress(QuorateError):
                d.transact(if_revisions={"k": 1} if outcome == "false" else {}, ack=[job])

    model.add(b"1")
    q.work(handle, stop=stop)
    assert [route for route, _ in model.heard if route.endswith("ack")] == reports


@pytest.mark.parametrize("event", ["none", "stop", "loss"])
@in_loop
async def test_a_suspect_job_waits_until_it_is_exclusive(model: Model, event: str) -> None:
    stop = asyncio.Event()
    steps = []

    def extensions(number: int) -> int:
        return sum(number in body["deliveries"] for body in model.bodies("POST /extend"))

    async def handle(job: Delivery[Any]) -> None:
        steps.append(job.message)
        if job.message == "first":
            model.add(b"suspect")
            await until(lambda: len(model.running) == 2)
            suspect = max(model.running)
            await until(lambda: extensions(suspect) >= 2)
            model.add(b"last")
            if event == "stop":
                stop.set()
            elif event == "loss":
                del model.running[suspect]
            steps.append("ends")
        elif job.message == "suspect":
            before = extensions(job.number)
            await until(lambda: extensions(job.number) >= before + 2)
            steps.append("alone" if len(model.running) == len(model.waiting) == 1 else "shared")
        else:
            stop.set()

    model.add(b"first")
    async with aio.Queue(model.endpoint, "jobs") as q:
        await q.work(handle, ack_within=0.03, concurrency=2, stop=stop)

    rest = {"none": ["suspect", "alone", "last"], "stop": [], "loss": ["last"]}
    assert steps == ["first", "ends", *rest[event]] and not model.running
    assert all(nack["unprocessed"] for nack in model.bodies("POST /nack"))


@in_loop
async def test_a_plain_function_never_repeats_its_job(model: Model) -> None:
    stop = asyncio.Event()

    def plain(job: Delivery[Any]) -> Any:
        stop.set()

    model.add(b"1")
    async with aio.Queue(model.endpoint, "jobs") as q:
        for handler in plain, functools.partial(plain):
            with pytest.raises(TypeError, match="use async def"):
                await q.work(handler, stop=stop)
        assert not model.heard

        await q.work(lambda job: plain(job), stop=stop)
    assert model.bodies("POST /ack")


@in_loop
async def test_a_handler_may_close_its_queue(model: Model) -> None:
    stop = asyncio.Event()
    q = aio.Queue(model.endpoint, "jobs")

    async def handle(job: Delivery[Any]) -> None:
        await q.close()
        stop.set()

    model.add(b"1")
    async with q:
        await q.work(handle, stop=stop)
    assert model.bodies("POST /ack")


def test_the_end_of_the_loop_gives_the_jobs_back(model: Model) -> None:
    begun = []
    running_during_cleanup = []
    q = aio.Queue(model.endpoint, "t")

    async def handle(job: Delivery[Any]) -> None:
        begun.append(job)
        try:
            await asyncio.Event().wait()
        finally:
            # A worker that did not wait would give the job back during this request.
            await persist(lambda: q.extend(job, 30))
            running_during_cleanup.append(job.number in model.running)

    async def main() -> object:
        worker = asyncio.ensure_future(q.work(handle, concurrency=3))
        await until(lambda: len(begun) == 3)
        return worker

    model.add(b"1", b"2", b"3")
    asyncio.run(main())
    assert len(model.waiting) == 3 and running_during_cleanup == [True] * 3
    assert all(nack["interrupted"] and not nack["error"] for nack in model.bodies("POST /nack"))


@in_loop
async def test_a_job_that_is_cancelled_before_its_first_step_is_unprocessed(
    model: Model, monkeypatch: pytest.MonkeyPatch
) -> None:
    real_start = Tasks.start

    def start(tasks: Tasks, attempts: List[Attempt]) -> None:
        real_start(tasks, attempts)
        lane = asyncio.current_task()
        assert lane is not None and lane.cancel() and tasks.running[attempts[0]].cancel()

    monkeypatch.setattr(Tasks, "start", start)
    model.add(b"1")
    async with aio.Queue(model.endpoint, "jobs") as q:
        with pytest.raises(asyncio.CancelledError):
            await q.work(q.ack)
    assert [nack["unprocessed"] for nack in model.bodies("POST /nack")] == [True]


@pytest.mark.parametrize("is_asyncio", [False, True])
def test_the_log_names_the_worker_and_each_long_job_once(
    model: Model,
    q: Queue[Any],
    is_asyncio: bool,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    stop = threading.Event()
    caplog.set_level("INFO", "quorate")

    def handle(job: Delivery[Any]) -> None:
        if job.message == "long":
            monkeypatch.setattr("quorate._queue.worker._LONG_JOB_SECONDS", 0)
            wait_for(lambda: "a minute" in caplog.text)
            extensions = len(model.bodies("POST /extend"))
            wait_for(lambda: len(model.bodies("POST /extend")) > extensions + 5)
            stop.set()

    q.put_many(["short", "long"])
    if is_asyncio:
        work = aio.Queue(model.endpoint, "jobs").work
        asyncio.run(work(lambda job: asyncio.to_thread(handle, job), ack_within=0.06, stop=stop))
    else:
        q.work(handle, ack_within=0.06, stop=stop)

    process = f"process {os.getpid()} on {socket.gethostname()}"
    assert [(record.levelname, record.message) for record in caplog.records] == [
        ("INFO", f"taking the jobs of 'jobs' in {process}"),
        ("WARNING", f"job 2 of 'jobs' has run for a minute in {process}"),
    ]


@pytest.mark.parametrize("is_answered", [False, True])
def test_a_second_signal_ends_the_process_before_its_job_waits_again(
    model: Model, is_answered: bool
) -> None:
    script = """if True:
        import sys, threading, quorate
        from quorate._queue import signals

        signals._COPY_SECONDS = 0
        queue = quorate.Queue(sys.argv[1], "jobs", timeout=3600)
        queue.work(lambda job: print(flush=True) or threading.Event().wait())
    """
    model.add(b"1")
    if not is_answered:
        model.held.add("POST /nack")

    command = [sys.executable, "-c", script, model.endpoint]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as worker:
        assert worker.stdout is not None and worker.stdout.readline() == b"\n"
        worker.terminate()
        assert b"finishing the running jobs" in worker.stdout.readline()
        worker.terminate()
        assert worker.wait(TIMEOUT) == 128 + signal.SIGTERM

    nack = model.bodies("POST /nack")[0]
    assert nack["interrupted"] and nack["delay_ms"] == 1000 * INTERRUPTION_SECONDS


def test_an_invalid_transaction_grants_no_lease(model: Model, q: Queue[Any]) -> None:
    invalid: Any = object()
    with pytest.raises(TypeError):
        DistDict(q._cluster).transact(set={"result": invalid}, ttl=3600)
    assert not [route for route, _ in model.heard if "/lease" in route]


def test_the_two_signals_of_the_program_timeout_count_as_one(model: Model) -> None:
    script = """if True:
        import os, signal, sys, threading, quorate
        from quorate._queue import signals

        def handle(job):
            for _ in range(2):
                os.kill(os.getpid(), signal.SIGTERM)
                is_handled.acquire()

        def on_signal(number, frame, handle_signal=signals._on_signal):
            handle_signal(number, frame)
            is_handled.release()

        is_handled = threading.Semaphore(0)
        signals._on_signal = on_signal
        signals._COPY_SECONDS = 3600
        quorate.Queue(sys.argv[1], "jobs").work(handle)
    """
    model.add(b"1")
    assert subprocess.call([sys.executable, "-c", script, model.endpoint], timeout=TIMEOUT) == 0
    assert model.bodies("POST /ack")


@in_loop
async def test_a_blocked_loop_does_not_use_up_the_time_of_a_neighbour(model: Model) -> None:
    stop = asyncio.Event()
    has_begun = asyncio.Event()

    async def handle(job: Delivery[Any]) -> None:
        if job.id == 1:
            await has_begun.wait()
            time.sleep(3.2)
            stop.set()
        else:
            has_begun.set()
            await stop.wait()
            await asyncio.sleep(1.2)

    model.add(b"blocks", b"waits")
    async with aio.Queue(model.endpoint, "jobs") as q:
        await q.work(handle, concurrency=2, job_timeout=3, stop=stop)
    assert len(model.acknowledged()) == 2


def test_a_generator_does_not_acknowledge_its_job(model: Model, q: Queue[Any]) -> None:
    stop = threading.Event()

    def handle(job: Delivery[Any]) -> Iterator[None]:
        stop.set()
        return (None for _ in range(1))

    model.add(b"1")
    q.work(handle, stop=stop)
    assert "generator" in model.bodies("POST /nack")[0]["error"]
