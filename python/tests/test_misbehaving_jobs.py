"""One table of misbehaving jobs, against real processes of all four workers.

Each handler connects to the test, sends its job's id and count, and obeys the action in the reply.
The test therefore decides the order of events. The handlers are in ``workers``, and in
``testing/e2e/examples/obedient_worker.rs``.

A row has a short ``ack_within`` or ``job_timeout`` only if it waits for that time. Such a row also
passes if a slow machine lets a good job exceed it.

In the rows with an outage, the worker reaches the cluster through relays, and the test does not.
"""

import contextlib
import os
import select
import signal
import socket
import subprocess
import sys
import time
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, Callable, Dict, Iterator, List, Optional, Set

import pytest
from members import TIMEOUT, Members, wait_for
from relay import Mode, Relay

from quorate import Delivery, Queue

PYTHON_KINDS = ["threads", "asyncio"]
KINDS = [*PYTHON_KINDS, "rust", "exec"]
HERE = Path(__file__).resolve().parent
HOUR = 3600


@dataclass(frozen=True)
class Row:
    """A misbehaviour, its settings, and its expected result."""

    play: Callable[[Cell], None]
    #: A part of the bad job's ``last_error``, and the exceptions for some kinds of worker.
    error: Optional[str] = None
    error_of: Dict[str, str] = field(default_factory=dict)
    #: The reason why the bad job is dead at the end. By default, it is gone.
    dead_reason: Optional[str] = None
    max_deliveries: int = 0
    concurrency: int = 1
    ack_within: int = HOUR
    job_timeout: int = HOUR
    #: The number of relays, of which the first is open. Without any, the worker has no outage.
    relays: int = 0
    #: The timeout of the worker's calls.
    timeout: int = 15


@dataclass(frozen=True)
class Run:
    """A handler that waits for its action."""

    id: int
    count: int
    connection: socket.socket


class Cell:
    """A topic with one bad job and two good ones, and its worker."""

    def __init__(self, row: Row, kind: str, program: Path, members: Members, folder: Path) -> None:
        self.row = row
        self.cleanup = contextlib.ExitStack()
        self.output = folder / "output.txt"
        self._kind = kind
        self._program = program
        self._endpoints = ",".join(members.endpoints)

        self.q = self.cleanup.enter_context(Queue(self._endpoints, folder.name, timeout=TIMEOUT))
        self.q.configure(max_deliveries=row.max_deliveries)
        self.bad, *self.good = self.q.put_many(["bad", "good", "good"])
        self.succeeded: Set[int] = set()
        self.last_error: Optional[str] = None
        self.ends_at_timeout = kind in PYTHON_KINDS and row.job_timeout < HOUR
        self.restarts = 0

        self.relays = [Relay(members.endpoints[0]) for _ in range(row.relays)]
        for relay in self.relays:
            self.cleanup.callback(relay.close)
        if self.relays:
            self.relays[0].switch(Mode.OPEN)
            self._endpoints = ",".join(relay.endpoint for relay in self.relays)

    def start(self) -> None:
        # With a new port, no handler of an earlier process can connect.
        self._listener = self.cleanup.enter_context(socket.create_server(("127.0.0.1", 0)))
        command = self._command(self._listener.getsockname()[1])
        env = {**os.environ, "QUORATE_ENDPOINTS": self._endpoints}
        with self.output.open("ab") as output:
            self.process = subprocess.Popen(command, env=env, stdout=output, stderr=output)
        self.cleanup.callback(self.process.wait)
        self.cleanup.callback(self.process.kill)

    def _command(self, port: int) -> List[str]:
        row = self.row
        if self._kind == "exec":
            options = f"--concurrency {row.concurrency} --backoff 1ms --max-backoff 1ms"
            options += f" --ack-within {row.ack_within}s --job-timeout {row.job_timeout}s"
            options += f" --command-timeout {row.timeout}s"
            program = str(self._program)
            script = ["bash", str(HERE / "workers/obedient.sh"), str(port), program]
            return [program, "take", self.q.topic, *options.split(), "--exec", "--", *script]

        numbers = map(str, [port, row.concurrency, row.ack_within, row.job_timeout, row.timeout])
        if self._kind == "rust":
            return [str(rust_worker(self._program)), self.q.topic, *numbers]
        handlers = str(HERE / "workers/obedient.py")
        return [sys.executable, handlers, self._kind, self.q.topic, *numbers]

    def poll(self, seconds: float) -> Optional[Run]:
        """Returns the next handler that begins within this time."""
        if not select.select([self._listener], [], [], seconds)[0]:
            return None

        connection = self.cleanup.enter_context(self._listener.accept()[0])
        connection.settimeout(TIMEOUT)
        # A handler that has reached its time limit may have sent nothing.
        numbers = connection.recv(100).split()
        return Run(int(numbers[0]), int(numbers[1]), connection) if numbers else None

    def runs(self) -> Iterator[Run]:
        """Yields the handlers as they begin, until all jobs are gone or dead."""
        end = time.monotonic() + TIMEOUT
        while True:
            if self.process.poll() is not None:
                assert self.ends_at_timeout and self.process.returncode == 1, "the worker has ended"
                self.restarts += 1
                self.start()

            assert time.monotonic() < end, f"jobs remain: {self.q.peek(10, all_states=True)}"
            if run := self.poll(0.05):
                yield run
                continue

            # A late acknowledgement can still remove a good job that is dead.
            left = {(job.id, job.state) for job in self.q.peek(10, all_states=True)}
            if left <= {(self.bad, "dead")}:
                return

    def reply(self, run: Run, action: str) -> None:
        run.connection.sendall(f"{action}\n".encode())
        if action == "succeed":
            self.succeeded.add(run.id)

    def record_error(self) -> None:
        for job in self.q.peek(10, all_states=True):
            if job.id == self.bad:
                self.last_error = job.last_error

    def send_first_signal(self, number: int) -> None:
        self.process.send_signal(number)
        wait_for(lambda: "the running jobs" in self.output.read_text())

    @contextlib.contextmanager
    def outage(self, mode: Mode) -> Iterator[None]:
        """Begins an outage. It ends after the block, once a whole call of the worker has failed."""
        warnings = self.output.read_text().count("retrying")
        self.relays[0].switch(mode)
        yield
        wait_for(lambda: self.output.read_text().count("retrying") > warnings)
        self.relays[0].switch(Mode.OPEN)

    def wait_until_taken(self, job_id: int) -> None:
        wait_for(lambda: self.q.peek(ids=[job_id])[0].count > 0)

    def take_as_rival(self, job_id: int) -> Delivery[str]:
        """Takes one job once its delivery has expired, and leaves the others."""
        others = []
        while (rival := self.q.take(ack_within=HOUR, timeout=TIMEOUT)).id != job_id:
            others.append(rival)
        self.q.release_many(others)
        return rival

    def check(self) -> None:
        """Lets the remaining jobs succeed, and checks the invariants of all rows."""
        self.good.append(self.q.put("the proof that the worker still works"))
        for run in self.runs():
            self.reply(run, "succeed")
        assert self.succeeded >= set(self.good), "a good job is lost"

        left = {job.id: job.dead_reason for job in self.q.peek(10, all_states=True)}
        assert left == ({self.bad: self.row.dead_reason} if self.row.dead_reason else {})

        self.record_error()
        if self.row.error is not None:
            assert self.row.error_of.get(self._kind, self.row.error) in (self.last_error or "")

        # If a delivery has expired by chance, its repetition must not wait for an action.
        self._listener.close()
        self.process.terminate()
        assert self.process.wait(TIMEOUT) == 0


def rust_worker(program: Path) -> Path:
    for folder in program.parent, HERE.parents[1] / "target/debug":
        if (path := folder / "examples/obedient_worker").is_file():
            return path
    raise FileNotFoundError("the Rust worker is missing; run cargo test --workspace --no-run")


def always(action: str, attempts: int, cell: Cell) -> None:
    """Lets the bad job do the same in each attempt."""
    ids = []
    for run in cell.runs():
        ids.append(run.id)
        cell.reply(run, action if run.id == cell.bad else "succeed")
    assert sorted(ids) == [cell.bad] * attempts + cell.good


def hang(cell: Cell) -> None:
    """Occupies the only slot with the first attempt."""
    for run in cell.runs():
        cell.record_error()
        cell.reply(run, "hang" if (run.id, run.count) == (cell.bad, 1) else "succeed")
    assert cell.bad in cell.succeeded
    assert (cell.restarts > 0) == cell.ends_at_timeout


def block(cell: Cell) -> None:
    """Blocks the worker until a rival has its job. Only the late acknowledgement can end it."""
    run = next(cell.runs())
    cell.reply(run, "block")

    cell.last_error = cell.take_as_rival(run.id).last_error
    run.connection.close()


def kill(cell: Cell) -> None:
    """Kills the process with as many good jobs as the worker runs beside the bad one."""
    for first in cell.runs():
        # In the later deliveries, a correct worker starts no neighbour, so the wait is short.
        seconds = 5 if first.count < cell.row.max_deliveries or first.count == 1 else 0.2
        together = [first]
        while len(together) < cell.row.concurrency and (neighbour := cell.poll(seconds)):
            together.append(neighbour)

        if bad := next((run for run in together if run.id == cell.bad), None):
            cell.reply(bad, "kill")
            assert cell.process.wait(TIMEOUT) == -signal.SIGKILL
            cell.start()
        else:
            for run in together:
                cell.reply(run, "succeed")


def signal_once(number: int, cell: Cell) -> None:
    running = [next(cell.runs()), next(cell.runs())]
    cell.send_first_signal(number)
    for run in running:
        cell.reply(run, "succeed")

    assert cell.process.wait(TIMEOUT) == 0 and "Traceback" not in cell.output.read_text()
    assert [(job.state, job.count) for job in cell.q.peek(10, all_states=True)] == [("waiting", 0)]
    cell.start()


def signal_twice(cell: Cell) -> None:
    # The job receives no action. If it were killed before it read one, its connection would reset.
    run = next(cell.runs())
    cell.send_first_signal(signal.SIGINT)
    cell.process.terminate()

    assert cell.process.wait(TIMEOUT) != 0
    assert run.connection.recv(1) == b"", "the job has outlived its worker"

    (job,) = cell.q.peek(ids=[run.id])
    if cell.row.max_deliveries != 1:
        assert (job.count, job.last_error) == (0, None)
        cell.good.append(run.id)
    cell.start()


def purge(cell: Cell) -> None:
    run = next(cell.runs())
    assert cell.q.purge(ids=[run.id]) == 1
    cell.reply(run, "fail")


def end_in_outage(action: str, cell: Cell) -> None:
    """Ends the bad job while all members refuse connections. It must not run again."""
    run = next(cell.runs())
    with cell.outage(Mode.DOWN):
        cell.reply(run, action)

    for other in cell.runs():
        assert other.id != run.id
        cell.reply(other, "succeed")


def lose_combined_answer(cell: Cell) -> None:
    """Loses the answer to the write that acknowledges one job and takes the next."""
    run = next(cell.runs())
    with cell.outage(Mode.MUTE):
        cell.reply(run, "succeed")
        cell.wait_until_taken(cell.good[0])


def send_to_idle_worker(mode: Mode, cell: Cell) -> None:
    for run in cell.runs():
        cell.reply(run, "succeed")
    with cell.outage(mode):
        cell.good.append(cell.q.put("good"))


def lose_job_before_answer(cell: Cell) -> None:
    """Lets a rival have a job before its worker learns of the take."""
    run = next(cell.runs())
    with cell.outage(Mode.MUTE):
        cell.reply(run, "succeed")
        cell.wait_until_taken(cell.good[0])
        rival = cell.take_as_rival(cell.good[0])

    run = next(cell.runs())
    assert run.id != rival.id, "the job runs beside its rival"
    cell.reply(run, "succeed")
    cell.q.release(rival)


def stop_in_outage(cell: Cell) -> None:
    run = next(cell.runs())
    cell.send_first_signal(signal.SIGTERM)
    with cell.outage(Mode.DOWN):
        cell.reply(run, "succeed")

    assert cell.process.wait(TIMEOUT) == 0 and not cell.q.peek(ids=[run.id])
    cell.start()


def stop_in_endless_outage(cell: Cell) -> None:
    run = next(cell.runs())
    cell.send_first_signal(signal.SIGTERM)
    cell.relays[0].switch(Mode.DOWN)
    cell.reply(run, "succeed")

    assert cell.process.wait(TIMEOUT) == 0 and "may run again" in cell.output.read_text()
    cell.relays[0].switch(Mode.OPEN)
    cell.start()


def silence_member(cell: Cell) -> None:
    """Expects an extension at the other member, long before the worker's timeout."""
    silent, other = cell.relays
    run = next(cell.runs())
    silent.switch(Mode.MUTE)
    other.switch(Mode.OPEN)

    wait_for(lambda: other.has_heard)
    silent.switch(Mode.OPEN)
    cell.reply(run, "succeed")


def in_outage(play: Callable[[Cell], None], *arguments: Any, **settings: Any) -> Row:
    return Row(play, *arguments, **{"relays": 1, "timeout": 1, **settings})


TABLE = {
    "fails": Row(
        partial(always, "fail", 2), "no such customer", {"exec": "3"},
        dead_reason="max_deliveries", max_deliveries=2, concurrency=2,
    ),
    "fails_permanently": Row(
        partial(always, "give-up", 1), "no such customer", {"exec": "65"},
        dead_reason="permanent_failure",
    ),
    "exits": Row(
        partial(always, "exit", 2), "SystemExit", {"rust": "the job exits", "exec": "SIGKILL"},
        dead_reason="max_deliveries", max_deliveries=2,
    ),
    "ignores_a_refused_transaction": Row(
        partial(always, "transact", 2), "transaction",
        dead_reason="max_deliveries", max_deliveries=2,
    ),
    "hangs": Row(hang, "job_timeout", {"exec": "--job-timeout"}, job_timeout=1),
    "blocks_the_worker": Row(block, "expired", ack_within=1),
    "kills_the_process": Row(
        kill, "expired",
        dead_reason="max_deliveries", max_deliveries=3, concurrency=3, ack_within=1,
    ),
    "kills_the_process_in_its_only_delivery": Row(
        kill, "expired",
        dead_reason="max_deliveries", max_deliveries=1, concurrency=3, ack_within=1,
    ),
    "meets_sigint": Row(partial(signal_once, signal.SIGINT), concurrency=2),
    "meets_sigterm": Row(partial(signal_once, signal.SIGTERM), concurrency=2),
    "meets_two_signals": Row(signal_twice, max_deliveries=2),
    "meets_two_signals_in_its_only_delivery": Row(
        signal_twice, "interrupted", dead_reason="max_deliveries", max_deliveries=1,
    ),
    "is_purged": Row(purge),
    "succeeds_in_an_outage": in_outage(partial(end_in_outage, "succeed")),
    "fails_in_an_outage": in_outage(
        partial(end_in_outage, "fail"), "no such customer", {"exec": "3"},
        dead_reason="max_deliveries", max_deliveries=1,
    ),
    "fails_permanently_in_an_outage": in_outage(
        partial(end_in_outage, "give-up"), "no such customer", {"exec": "65"},
        dead_reason="permanent_failure",
    ),
    "loses_the_answer_to_an_ack_and_take": in_outage(lose_combined_answer, max_deliveries=1),
    "loses_the_answer_to_a_take": in_outage(
        partial(send_to_idle_worker, Mode.MUTE), max_deliveries=1,
    ),
    "loses_its_delivery_before_the_answer": in_outage(lose_job_before_answer, ack_within=1),
    "meets_an_unexpected_error": in_outage(partial(send_to_idle_worker, Mode.PAGE)),
    "stops_in_an_outage": in_outage(stop_in_outage),
    "stops_in_an_endless_outage": in_outage(stop_in_endless_outage, ack_within=2),
    "meets_a_silent_member": in_outage(silence_member, relays=2, timeout=HOUR, ack_within=3),
}


def run_cell(cell: Cell) -> None:
    with cell.cleanup:
        cell.start()
        try:
            cell.row.play(cell)
            cell.check()
        except Exception as error:
            raise AssertionError(f"the worker's output:\n{cell.output.read_text()}") from error


@pytest.fixture(scope="module")
def results(
    request: pytest.FixtureRequest,
    program: Path,
    shared: Members,
    tmp_path_factory: pytest.TempPathFactory,
) -> Iterator[Dict[str, Future[None]]]:
    """The selected cells by the names of their tests. They mostly wait, so several run at once."""
    shared.start()
    # A shell's background job ignores SIGINT, and the workers would inherit that.
    inherited = signal.signal(signal.SIGINT, signal.default_int_handler)

    with ThreadPoolExecutor(2 * len(KINDS)) as pool:
        futures = {}
        for test in request.session.items:
            if isinstance(test, pytest.Function) and test.function is test_a_job:
                row, kind = (str(test.callspec.params[name]) for name in ("row", "kind"))
                folder = tmp_path_factory.mktemp(f"{row}-{kind}")
                cell = Cell(TABLE[row], kind, program, shared, folder)
                futures[test.name] = pool.submit(run_cell, cell)

        yield futures
        pool.shutdown(cancel_futures=True)
    signal.signal(signal.SIGINT, inherited)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("row", TABLE)
def test_a_job(
    row: str, kind: str, request: pytest.FixtureRequest, results: Dict[str, Future[None]]
) -> None:
    results[request.node.name].result()
