"""A cluster of real processes, each of which can be killed and started again."""

import os
import signal
import socket
import subprocess
import time
from pathlib import Path
from typing import Callable, Iterable, List, Optional

from quorate import Cluster

#: A timeout that is long enough for a busy machine.
TIMEOUT = 60.0
_READY = "ready to serve client requests"


def binary() -> Optional[Path]:
    """Returns ``QUORATE_BINARY`` if it is set, and otherwise cargo's latest build."""
    named = os.environ.get("QUORATE_BINARY")
    if named:
        path = Path(named)
        if not path.is_file():
            raise FileNotFoundError(f"QUORATE_BINARY={named}: there is no such file")
        return path
    target = Path(__file__).resolve().parents[2] / "target"
    built = [path for kind in ("debug", "release") if (path := target / kind / "quorate").is_file()]
    return max(built, key=lambda path: path.stat().st_mtime, default=None)


#: These ports are below the ephemeral range, so outgoing connections cannot occupy them.
_PORTS = range(12_000, 30_000)
#: A test reserves a TCP port by holding the same UDP port: see ``testing/harness/src/ports.rs``.
_signs: List[socket.socket] = []


def free_ports(count: int) -> List[int]:
    """Reserves and returns distinct unused ports."""
    # Concurrent test processes start at different offsets.
    start = os.getpid() * 131 % len(_PORTS)
    free: List[int] = []
    for step in range(len(_PORTS)):
        port = _PORTS[(start + step) % len(_PORTS)]
        sign = socket.socket(type=socket.SOCK_DGRAM)
        try:
            sign.bind(("127.0.0.1", port))
        except OSError:
            sign.close()
            continue
        with socket.socket() as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                sign.close()
                continue
        _signs.append(sign)
        free.append(port)
        if len(free) == count:
            return free
    raise AssertionError("no port is free")


class Member:
    """A member's command line and process."""

    def __init__(self, command: List[str], port: int, output: Path) -> None:
        self.endpoint = f"127.0.0.1:{port}"
        self._command = command
        self._output = output
        self._process: Optional[subprocess.Popen[bytes]] = None

    def start(self) -> None:
        assert self._process is None, "the member is already running"

        # Most real members use the threaded runtime. Two cores would give them the other one.
        env = {"TOKIO_WORKER_THREADS": "3", **os.environ}
        with self._output.open("ab") as output:
            self._process = subprocess.Popen(self._command, env=env, stdout=output, stderr=output)

    def wait_until_ready(self) -> None:
        """Waits for the ready message in the process's output."""
        end = time.monotonic() + TIMEOUT
        while time.monotonic() < end:
            assert self._process is not None and self._process.poll() is None, self.read_output()
            if _READY in self.read_output():
                return
            time.sleep(0.02)
        raise AssertionError(f"{self.endpoint} is not ready: {self.read_output()}")

    def kill(self) -> None:
        """``kill -9``."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            self._process = None
            self._output.write_bytes(b"")

    def pause(self) -> None:
        assert self._process is not None
        self._process.send_signal(signal.SIGSTOP)

    def resume(self) -> None:
        assert self._process is not None
        self._process.send_signal(signal.SIGCONT)

    def read_output(self) -> str:
        return self._output.read_text(errors="replace")

    def is_running(self) -> bool:
        return self._process is not None


class Members:
    """The members of a test cluster."""

    def __init__(self, program: Path, directory: Path, count: int = 3) -> None:
        ports = free_ports(2 * count)
        clients, peers = ports[:count], ports[count:]
        names = [f"n{number + 1}" for number in range(count)]
        urls = [f"http://127.0.0.1:{port}" for port in peers]
        together = ",".join(f"{name}={url}" for name, url in zip(names, urls))
        self.all: List[Member] = []
        for name, client, url in zip(names, clients, urls):
            command = [str(program), "serve", "--name", name, "--data-dir", str(directory / name)]
            command += ["--listen-client-urls", f"http://127.0.0.1:{client}"]
            command += ["--listen-peer-urls", url, "--initial-advertise-peer-urls", url]
            command += ["--initial-cluster", together, "--initial-cluster-token", "python"]
            self.all.append(Member(command, client, directory / f"{name}.txt"))

    @property
    def endpoints(self) -> List[str]:
        return [member.endpoint for member in self.all]

    def start(self, which: Optional[Iterable[Member]] = None) -> None:
        started = [member for member in which or self.all if not member.is_running()]
        for member in started:
            member.start()
        for member in started:
            member.wait_until_ready()

    def leader(self) -> Member:
        """Returns the member that reports being the leader."""
        end = time.monotonic() + TIMEOUT
        with Cluster(self.endpoints) as cluster:
            while time.monotonic() < end:
                leader = cluster.leader()
                for member in self.all:
                    if member.endpoint == leader:
                        return member
                time.sleep(0.02)
        raise AssertionError("no leader was elected")

    def kill_leader(self) -> Member:
        leader = self.leader()
        leader.kill()
        return leader

    def stop(self) -> None:
        for member in self.all:
            member.kill()


def wait_for(condition: Callable[[], bool]) -> None:
    """Polls until the condition holds."""
    end = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < end, "timed out waiting for the condition"
        time.sleep(0.01)
