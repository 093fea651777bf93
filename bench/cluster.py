"""The processes of one contestant.

A contestant is a program `PROGRAM ID DIRECTORY SNAPSHOT_COMMANDS ADDRESS…` that runs one member.
It exits at the end of its standard input, and until then answers these lines:

    leader                                    the id of the leader, or 0
    applied                                   the number of commands that it has applied
    digest                                    a hash of its map
    snapshot                                  0, once it has requested a snapshot
    snapshots                                 the number of snapshots that it has written
    fill KEYS BYTES                           KEYS, once it has written each key
    write|read CALLERS KEYS BYTES WARM_MS MS  `begin`, `end`, and then
    pace PER_SECOND KEYS BYTES WARM_MS MS     `ANSWERED PER_SECOND P50_µs P99_µs P999_µs`
"""

import contextlib
import os
import queue
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from contestants import Contestant

PATIENCE_SECONDS = 60
SYNC_CALLS = "fsync,fdatasync"


class Failure(Exception):
    pass


def wait_for[T](what: str, probe: Callable[[], T | None], pause: float = 0.02) -> T:
    deadline = time.monotonic() + PATIENCE_SECONDS
    while not (result := probe()):
        if time.monotonic() > deadline:
            raise Failure(f"no {what} after {PATIENCE_SECONDS} s")
        time.sleep(pause)
    return result


class Member:
    def __init__(self, command: list[str], folder: Path, log: Path) -> None:
        self.command = command
        self.folder = folder
        self.log = log
        self.start()

    def start(self) -> None:
        with self.log.open("a") as errors:
            self.process = subprocess.Popen(
                self.command,
                cwd=self.folder,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=errors,
                text=True,
            )
        self.lines: queue.SimpleQueue[str | None] = queue.SimpleQueue()
        threading.Thread(target=collect, args=(self.process, self.lines), daemon=True).start()

    def hear(self) -> str:
        with contextlib.suppress(queue.Empty):
            if (line := self.lines.get(timeout=PATIENCE_SECONDS)) is not None:
                return line
        raise Failure(f"a member does not answer: {self.log.read_text()[-400:].strip()}")

    def ask(self, *words: object) -> str:
        with contextlib.suppress(BrokenPipeError):
            print(*words, file=self.process.stdin, flush=True)
        return self.hear()

    def cpu_seconds(self) -> float:
        # This is the clock that clock_getcpuclockid(3) returns.
        return time.clock_gettime((~self.process.pid << 3) | 2)

    def peak_megabytes(self) -> float:
        status = Path(f"/proc/{self.process.pid}/status").read_text()
        return int(status.split("VmHWM:")[1].split()[0]) * 1024 / 1e6

    @contextlib.contextmanager
    def traced(self, output: Path, delay_ms: float = 0) -> Iterator[None]:
        """Lets strace write each sync to `output`, and delay it."""
        command = ["strace", "-fqq", "-o", str(output), "-e", f"trace={SYNC_CALLS}"]
        if delay_ms:
            command += ["-e", f"inject={SYNC_CALLS}:delay_enter={round(delay_ms * 1000)}"]

        status = Path(f"/proc/{self.process.pid}/status")
        with subprocess.Popen([*command, "-p", str(self.process.pid)]) as tracer:
            try:
                wait_for("strace", lambda: f"TracerPid:\t{tracer.pid}\n" in status.read_text())
                yield
            finally:
                tracer.send_signal(signal.SIGINT)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()


def collect(process: subprocess.Popen[str], lines: queue.SimpleQueue[str | None]) -> None:
    for line in process.stdout or ():
        lines.put(line.strip())
    lines.put(None)


def free_addresses(count: int) -> list[str]:
    with contextlib.ExitStack() as stack:
        servers = [socket.create_server(("127.0.0.1", 0)) for _ in range(count)]
        return [f"127.0.0.1:{stack.enter_context(server).getsockname()[1]}" for server in servers]


def busy_seconds() -> float:
    """Returns the CPU time of the whole machine, with what its hypervisor has taken."""
    ticks = [int(word) for word in Path("/proc/stat").read_text().split()[1:9]]
    return (sum(ticks) - ticks[3] - ticks[4]) / os.sysconf("SC_CLK_TCK")


class Cluster:
    def __init__(self, contestant: Contestant, data: Path, size: int, snapshot_commands: int):
        self.contestant = contestant
        self.data = data
        # The commands that any member has answered.
        self.answered = 0

        addresses = free_addresses(size)
        self.members: list[Member] = []
        for number in range(1, size + 1):
            words = [contestant.program, number, data / str(number), snapshot_commands, *addresses]
            member = Member(list(map(str, words)), contestant.folder, data / f"{number}.log")
            self.members.append(member)

    def close(self) -> None:
        for member in self.members:
            member.kill()

    def leader(self) -> Member:
        def agreed() -> int | None:
            ids = {int(member.ask("leader")) for member in self.members}
            return ids.pop() if len(ids) == 1 else None

        return self.members[wait_for("leader", agreed) - 1]

    def follower(self) -> Member:
        leader = self.leader()
        return next(member for member in self.members if member is not leader)

    def fill(self, leader: Member, keys: int, value_bytes: int) -> None:
        self.answered += int(leader.ask("fill", keys, value_bytes))

    def check(self) -> None:
        """Checks that each member has applied each answered command once, and has the same map."""
        if not self.contestant.is_raft:
            return

        def is_settled() -> bool:
            return all(int(member.ask("applied")) == self.answered for member in self.members)

        wait_for(f"agreement on {self.answered} applied commands", is_settled)
        if len({member.ask("digest") for member in self.members}) != 1:
            raise Failure("the members have different maps")

    def snapshots(self) -> int:
        return sum(int(member.ask("snapshots")) for member in self.members)

    def cpu_seconds(self) -> float:
        return sum(member.cpu_seconds() for member in self.members)
