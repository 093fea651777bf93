"""Tests of the rule that a job's timeout ends a Python worker."""

import asyncio
import os
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Callable, Iterator, List

import pytest
from loops import in_loop
from members import TIMEOUT, wait_for
from model import Model

from quorate import Delivery, JobTimeout, Queue, aio
from quorate._queue.handlers import Attempt

KINDS = ["threads", "asyncio"]


@pytest.fixture(autouse=True)
def own_handler() -> Iterator[None]:
    """Handles SIGTERM, because a worker would otherwise end the process of the tests."""
    before = signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    yield
    signal.signal(signal.SIGTERM, before)


@pytest.fixture
def expiry(monkeypatch: pytest.MonkeyPatch) -> Iterator[threading.Event]:
    """An event at which job 1 reaches its time limit. All other jobs keep their real limits."""
    expiry = threading.Event()
    real_advance = Attempt.advance

    def advance(attempt: Attempt, step_seconds: float) -> float:
        if attempt.delivery.id == 1 and expiry.is_set():
            return float("inf")
        return real_advance(attempt, step_seconds)

    monkeypatch.setattr(Attempt, "advance", advance)
    monkeypatch.setattr("quorate._queue.worker._POLL_SECONDS", 0.02)
    yield expiry
    expiry.set()


def work(kind: str, model: Model, handle: Callable[[Delivery[Any]], None], slots: int) -> None:
    """Runs a worker whose handler blocks a thread. It does not wait for that thread at the end."""
    if kind == "threads":
        with Queue(model.endpoint, "jobs", timeout=TIMEOUT) as q:
            q.work(handle, concurrency=slots)
        return

    pool = ThreadPoolExecutor(slots)

    async def handle_in_task(job: Delivery[Any]) -> None:
        await asyncio.get_running_loop().run_in_executor(pool, handle, job)

    try:
        q_in_loop = aio.Queue(model.endpoint, "jobs", timeout=TIMEOUT)
        asyncio.run(q_in_loop.work(handle_in_task, concurrency=slots))
    finally:
        pool.shutdown(wait=False)


def test_a_task_that_has_timed_out_can_clean_up(model: Model) -> None:
    steps: List[str] = []

    async def handle(job: Delivery[Any]) -> None:
        try:
            await asyncio.Event().wait()
        finally:
            # The cleanup lasts beyond the report, which is the worker's last step.
            while not model.bodies("POST /nack"):
                await asyncio.sleep(0.01)
            await asyncio.sleep(0.2)
            steps.append("cleaned up")

    async def main() -> None:
        with pytest.raises(JobTimeout):
            await aio.Queue(model.endpoint, "jobs", timeout=TIMEOUT).work(handle, job_timeout=0.05)
        steps.append("worker ended")

    model.add(b"hangs")
    asyncio.run(main())

    assert steps == ["cleaned up", "worker ended"]


@pytest.mark.parametrize("unstarted", ["in_flight", "suspect"])
@pytest.mark.parametrize("kind", KINDS)
def test_a_timeout_stops_the_worker_and_fails_only_its_job(
    model: Model, expiry: threading.Event, kind: str, unstarted: str
) -> None:
    has_worker_ended = threading.Event()
    begun: List[str] = []

    def handle(job: Delivery[Any]) -> None:
        begun.append(job.message)
        if job.message == "hangs":
            has_worker_ended.wait(TIMEOUT)
        if job.message != "neighbour":
            return

        # The third slot gets a job that cannot begin yet. Its take has no reply, or it waits
        # until it can run alone.
        wait_for(lambda: "hangs" in begun)
        if unstarted == "in_flight":
            model.held.add("POST /take")
        model.add(unstarted.encode())
        wait_for(lambda: len(model.running) == 3)

        expiry.set()
        wait_for(lambda: len(model.bodies("POST /nack")) > 0)
        model.add(b"later")
        model.held.clear()

    model.add(b"hangs", b"neighbour")
    with pytest.raises(JobTimeout, match="job 1 of 'jobs' exceeded its job_timeout of 1800 s"):
        work(kind, model, handle, slots=3)
    has_worker_ended.set()

    failure, *releases = model.bodies("POST /nack")
    assert "job_timeout" in failure["error"] and not failure["unprocessed"]
    assert releases and all(release["unprocessed"] for release in releases)
    assert sorted(begun) == ["hangs", "neighbour"] and len(model.acknowledged()) == 1
    assert set(model.waiting.values()) == {unstarted.encode(), b"later"} and not model.running


@in_loop
async def test_the_limit_cancels_a_job_unless_it_has_finished(model: Model) -> None:
    was_cancelled = asyncio.Event()

    async def handle(job: Delivery[Any]) -> None:
        if job.message == "blocks":
            time.sleep(0.05)
            return
        try:
            await asyncio.Event().wait()
        finally:
            was_cancelled.set()

    model.add(b"blocks", b"hangs")
    async with aio.Queue(model.endpoint, "jobs") as q:
        with pytest.raises(JobTimeout, match="job 2 "):
            await q.work(handle, job_timeout=0.01)
    assert was_cancelled.is_set()
    assert len(model.acknowledged()) == len(model.bodies("POST /nack")) == 1


#: The start of each program. Its hung threads belong to pools, so an orderly exit never ends.
PRELUDE = """
import asyncio, os, signal, sys, threading
from concurrent.futures import ThreadPoolExecutor
from quorate import JobTimeout, Queue, aio

def hang(job):
    ThreadPoolExecutor().submit(threading.Event().wait).result()

async def hang_in_task(job):
    await asyncio.to_thread(threading.Event().wait)

def threads():
    Queue("jobs").work(hang, job_timeout=0.2)

async def tasks():
    await aio.Queue("jobs").work(hang_in_task, job_timeout=0.2)
"""


def run_program(model: Model, source: str) -> subprocess.CompletedProcess[str]:
    env = {**os.environ, "QUORATE_ENDPOINTS": model.endpoint, "PYTHONUNBUFFERED": ""}
    command = [sys.executable, "-c", PRELUDE + source]
    return subprocess.run(command, env=env, capture_output=True, text=True, timeout=TIMEOUT)


@pytest.mark.parametrize("call", ["threads()", "asyncio.run(tasks())"])
def test_a_worker_that_handles_sigterm_ends_the_process(model: Model, call: str) -> None:
    model.add(b"1")
    ended = run_program(model, f"print('buffered'); {call}")

    assert ended.returncode == 1 and ended.stdout == "buffered\n"
    assert "ending the process: job 1 of 'jobs'" in ended.stderr
    assert "job_timeout" in model.bodies("POST /nack")[0]["error"]


@pytest.mark.parametrize("reason", ["timeout", "signals"])
def test_the_subprocesses_of_a_job_end_with_their_worker(model: Model, reason: str) -> None:
    # Each process inherits the pipe of the output, which therefore ends only with the last one.
    source = f"""if True:
        import subprocess
        from quorate._queue import signals

        def handle(job):
            with subprocess.Popen("(sleep 90 & wait) & wait", shell=True, start_new_session=True):
                while {reason == "signals"}:
                    os.kill(os.getpid(), signal.SIGTERM)
                    threading.Event().wait(0.05)

        signals._COPY_SECONDS = 0
        Queue("jobs").work(handle, job_timeout={0.5 if reason == "timeout" else None})
    """
    model.add(b"1")

    # The worker shares its process group with this process, which survives.
    assert run_program(model, source).returncode == (1 if reason == "timeout" else 143)


def test_a_blocked_stream_does_not_prevent_the_exit(model: Model) -> None:
    source = """if True:
        from quorate._queue import signals

        signals._FLUSH_SECONDS = 0.1
        unread, full = os.pipe()
        sys.stdout = open(full, "w")
        Queue("jobs").work(lambda job: print("x" * 10_000_000), job_timeout=0.2)
    """
    model.add(b"1")
    assert run_program(model, source).returncode == 1
    assert model.bodies("POST /nack")


def test_a_worker_on_another_thread_leaves_the_process_to_its_program(model: Model) -> None:
    source = """if True:
        async def main():
            # This worker handles SIGTERM, but receives no job.
            stop = asyncio.Event()
            idle = aio.Queue("127.0.0.1:1", "idle", timeout=0.1)
            worker = asyncio.ensure_future(idle.work(hang_in_task, stop=stop))
            try:
                await asyncio.to_thread(threads)
            except JobTimeout:
                stop.set()
                await worker
                os._exit(7)

        asyncio.run(main())
    """
    model.add(b"1")
    assert run_program(model, source).returncode == 7


def test_all_workers_of_a_loop_finish_their_jobs_before_the_exit(model: Model) -> None:
    source = """if True:
        from quorate._queue import signals

        async def main():
            has_begun = asyncio.Event()

            async def outlast_the_other_worker(job):
                has_begun.set()
                while not signals._listeners[0].exit_reason or len(signals._listeners) > 1:
                    await asyncio.sleep(0.002)

            patient = asyncio.ensure_future(aio.Queue("jobs").work(outlast_the_other_worker))
            await has_begun.wait()
            await asyncio.gather(patient, tasks())

        asyncio.run(main())
    """
    model.add(b"finishes", b"hangs", b"later")
    ended = run_program(model, source)

    assert ended.returncode == 1 and "ending the process: job 2 " in ended.stderr
    assert len(model.acknowledged()) == len(model.bodies("POST /nack")) == 1
    assert list(model.waiting.values()) == [b"later"]
