"""The tests of the service. Run them with pytest."""

import contextlib
import json
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import pytest
import scheduler
import web
import worker

from quorate import DeliveryLost, testing


@pytest.fixture(autouse=True)
def cluster() -> Iterator[testing.LocalCluster]:
    with testing.cluster() as cluster:
        yield cluster


def test_a_report_is_written_once() -> None:
    worker.servers["web1"] = "127.0.0.1:8000"
    job = testing.delivery(60)

    worker.write_report(job)
    assert worker.results["60"] == ["web1"]

    with pytest.raises(DeliveryLost):
        worker.write_report(job)


def test_the_worker_runs_all_jobs() -> None:
    worker.reports.put_many([60, 120])
    worker.reports.work(worker.write_report, until_empty=True)
    assert set(worker.results) == {"60", "120"}


@pytest.mark.parametrize("hosts", [1, 3])
def test_each_missed_tick_is_sent_once(hosts: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scheduler, "PERIOD", 1000)
    first = int(time.time()) - 2000
    scheduler.schedule["report"] = first

    for _ in range(hosts):
        scheduler.start()
    scheduler.ticks.work(scheduler.on_tick, concurrency=hosts, until_empty=True)

    assert [job.message for job in scheduler.reports.peek(9)] == [first, first + 1000, first + 2000]
    assert [tick.message for tick in scheduler.ticks.peek(9, all_states=True)] == [first + 3000]


def test_a_start_repairs_a_purged_schedule() -> None:
    scheduler.start()
    due = scheduler.schedule["report"]
    scheduler.ticks.purge()

    scheduler.start()
    assert [tick.message for tick in scheduler.ticks.peek(9, all_states=True)] == [due]


def test_a_tick_repairs_a_deleted_schedule() -> None:
    scheduler.on_tick(testing.delivery(0, topic="ticks"))

    due = scheduler.schedule["report"]
    assert [tick.message for tick in scheduler.ticks.peek(9, all_states=True)] == [due]


def test_a_failed_report_does_not_stop_the_schedule() -> None:
    scheduler.schedule["report"] = 0
    scheduler.on_tick(testing.delivery(0))
    worker.reports.work(lambda job: 1 / 0, backoff=(600, 600), until_empty=True)

    scheduler.on_tick(scheduler.ticks.take(ack_within=60))
    assert worker.reports.stats().delayed == 1
    assert worker.reports.get() == scheduler.PERIOD


def test_the_service_survives_an_outage(
    cluster: testing.LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("REPORT_PERIOD", "1")
    web.flags["pirates"] = True

    with program("web.py", "web1"), program("worker.py"):
        with program("scheduler.py"), program("scheduler.py"):
            wait_until(lambda: "web1" in web.servers and len(worker.results) > 0)
            address = web.servers["web1"]

            with cluster.outage():
                assert page(address)["greeting"] == "Ahoy"
                # The schedule misses some ticks.
                time.sleep(2)

            web.flags["pirates"] = False
            expected = {"greeting": "Hello", "servers": {"web1": address}}
            wait_until(lambda: page(address) == expected)

            returned_at = time.time()
            wait_until(lambda: scheduler.schedule["report"] > returned_at)

        # The ids of a topic are consecutive, so a new message counts all earlier ones.
        end = scheduler.schedule["report"]
        sent = worker.reports.put(0, delay=3600) - 1
        wait_until(lambda: set(worker.results) == {str(due) for due in range(end - sent, end)})


@contextlib.contextmanager
def program(name: str, *arguments: str) -> Iterator[None]:
    """Runs a part of the service, which finds the cluster in its environment."""
    with subprocess.Popen([sys.executable, Path(__file__).with_name(name), *arguments]) as process:
        try:
            yield
            assert process.poll() is None, f"{name} has ended"
        finally:
            process.terminate()


def page(address: str) -> Any:
    with contextlib.closing(HTTPConnection(address, timeout=60)) as connection:
        connection.request("GET", "/")
        return json.load(connection.getresponse())


def wait_until(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline, "the condition is still false"
        time.sleep(0.05)
