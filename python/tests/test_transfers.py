"""Runs ``examples/transfers.py`` while its workers and the leaders are killed and paused.

``QUORATE_TRANSFER_JOBS`` (400) and ``QUORATE_TRANSFER_FAULTS`` (4) set the size of the run.
"""

import os
import signal
import subprocess
import sys
from collections import Counter
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Iterable, Iterator, Mapping

import pytest
from members import TIMEOUT, Members, wait_for

from quorate import Cluster, DistDict

EXAMPLE = Path(__file__).resolve().parents[1] / "examples" / "transfers.py"
TOPIC = "transfers"
PREFIX = "transfers/"
WORKERS = 4

#: The amounts of one payer are different powers of this base. Each digit of its debt therefore
#: counts the applications of one transfer, and no errors cancel.
BASE = 16
#: The most transfers of one payer. Its debt then fits into the 53 bits of any JSON reader.
DIGITS = 12
#: The number of receiving accounts. It is small, so that transactions conflict.
PAYEES = 31


@dataclass(frozen=True)
class Transfer:
    number: int
    payer: str
    payee: str
    amount: int


def plan(count: int) -> list[Transfer]:
    """Returns the transfers of a run. Consecutive ones have different payers."""
    payers = count // DIGITS + 1
    transfers = []
    for number in range(count):
        digit, payer = divmod(number, payers)
        transfers.append(Transfer(number, f"payer{payer}", f"payee{number % PAYEES}", BASE**digit))
    return transfers


def balances_after(transfers: Iterable[Transfer]) -> dict[str, int]:
    balances: Counter[str] = Counter()
    for transfer in transfers:
        balances[transfer.payer] -= transfer.amount
        balances[transfer.payee] += transfer.amount
    return dict(balances)


def check(transfers: list[Transfer], balances: Mapping[str, int]) -> None:
    """Fails unless each transfer was applied exactly once, to both of its accounts."""
    for transfer in transfers:
        count = -balances.get(transfer.payer, 0) // transfer.amount % BASE
        assert count == 1, f"transfer {transfer.number} was applied {count} times"

    assert balances == balances_after(transfers), "the balances do not match the transfers"


class Workers:
    """The processes of the example. They inherit the test's output."""

    def __init__(self, endpoints: list[str]) -> None:
        self._command = [sys.executable, str(EXAMPLE), *endpoints]
        self.all = [self.spawn() for _ in range(WORKERS)]

    def spawn(self) -> subprocess.Popen[bytes]:
        # A short time lets the others take over the job of a killed or paused worker soon.
        return subprocess.Popen(self._command, env={**os.environ, "TRANSFERS_ACK_WITHIN": "1"})

    def assert_running(self) -> None:
        codes = [process.poll() for process in self.all]
        assert codes == [None] * WORKERS, "a worker has exited by itself"


@pytest.fixture
def workers(members: Members, cluster: Cluster) -> Iterator[Workers]:
    created = cluster.call("PUT", "/topic", body={"topic": TOPIC}, changes=True)
    assert created.status == 200, created

    started = Workers(members.endpoints)
    yield started

    for process in started.all:
        process.kill()
        process.wait()


@contextmanager
def killed_worker(members: Members, workers: Workers, turn: int) -> Iterator[None]:
    # The first worker lives through the whole run.
    index = 1 + turn % (WORKERS - 1)
    workers.all[index].kill()
    workers.all[index].wait()

    yield
    workers.all[index] = workers.spawn()


@contextmanager
def paused_worker(members: Members, workers: Workers, turn: int) -> Iterator[None]:
    # Another worker finishes its job. It then resumes with a delivery that is no longer valid.
    process = workers.all[turn % WORKERS]
    process.send_signal(signal.SIGSTOP)

    yield
    process.send_signal(signal.SIGCONT)


@contextmanager
def killed_leader(members: Members, workers: Workers, turn: int) -> Iterator[None]:
    members.kill_leader()

    yield
    members.start()


@contextmanager
def paused_leader(members: Members, workers: Workers, turn: int) -> Iterator[None]:
    leader = members.leader()
    leader.pause()

    # Other tests share these members.
    try:
        yield
    finally:
        leader.resume()


FAULTS = [killed_worker, killed_leader, paused_leader, paused_worker]


def send(cluster: Cluster, transfers: list[Transfer]) -> None:
    messages = [
        {
            "id": str(transfer.number),
            "from": PREFIX + transfer.payer,
            "to": PREFIX + transfer.payee,
            "amount": transfer.amount,
        }
        for transfer in transfers
    ]
    body = {"topic": TOPIC, "messages": messages}
    answer = cluster.call("PUT", "/messages", body=body, changes=True)
    assert answer.status == 200, answer


def unfinished(cluster: Cluster) -> int:
    """Returns the number of jobs that are not acknowledged."""
    answer = cluster.call("GET", f"/topic/{TOPIC}", query={"details": "true"})
    assert answer.status == 200, answer
    return sum(int(answer.body[state]) for state in ("waiting", "delayed", "running"))


def test_each_transfer_is_applied_exactly_once(
    members: Members, cluster: Cluster, workers: Workers
) -> None:
    transfers = plan(int(os.environ.get("QUORATE_TRANSFER_JOBS", "400")))
    faults = int(os.environ.get("QUORATE_TRANSFER_FAULTS", "4"))

    # Each fault has its own jobs. It begins after the first of them, and lasts until the last.
    for number in range(faults):
        batch = transfers[number::faults]
        send(cluster, batch)
        wait_for(lambda: unfinished(cluster) < len(batch))

        turn, kind = divmod(number, len(FAULTS))
        with FAULTS[kind](members, workers, turn):
            wait_for(lambda: unfinished(cluster) == 0)
        workers.assert_running()

    # A resumed worker must try its old job before the check. A stop lets it finish that job.
    for process in workers.all:
        process.terminate()
    codes = [process.wait(TIMEOUT) for process in workers.all]

    # A worker that has just been replaced may have no signal handler yet.
    assert codes[0] == 0 and set(codes) <= {0, -signal.SIGTERM}, codes
    check(transfers, dict(DistDict(cluster, prefix=PREFIX, codec="json").items()))


def test_the_check_refuses_lost_doubled_and_torn_transfers() -> None:
    transfers = plan(30)
    check(transfers, balances_after(transfers))

    with pytest.raises(AssertionError, match="transfer 0 was applied 0 times"):
        check(transfers, balances_after(transfers[1:]))
    with pytest.raises(AssertionError, match="transfer 7 was applied 2 times"):
        check(transfers, balances_after([*transfers[:-1], transfers[7]]))
    with pytest.raises(AssertionError, match="the balances do not match"):
        check(transfers, {**balances_after(transfers), "payee0": 0})
