"""The process of ``quorate dev``, in a temporary directory.

Invariant: the server is in the process group of a *guard*, a shell that waits for the end of its
input. The kernel closes that pipe however the tests end, and the guard then kills its group.
"""

import contextlib
import importlib.metadata
import os
import re
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

#: The distribution that contains the server.
_WHEEL = "quorate-server"
#: The longest wait for a start. It suits a busy machine.
_START_SECONDS = 60.0
_POLL_SECONDS = 0.005
#: The number of the server's last lines that an error shows.
_LINES_SHOWN = 20
#: The line that ``quorate dev`` prints once all members serve.
_READY = re.compile(r"^ *export QUORATE_ENDPOINTS=(\S+)\n", re.MULTILINE)
#: The timers of a single member. Several members would lose their leader on a busy machine.
_QUICK_ELECTION = ["--election-timeout=100ms", "--heartbeat-interval=10ms"]
#: The script of the guard. Its argument is the directory.
_GUARD = 'read -r _; command -p rm -rf "$1"; kill -KILL 0'


class Server:
    """A ``quorate dev`` that keeps its data and its ports across restarts."""

    def __init__(self, binary: Path, directory: Path, group: int, members: int) -> None:
        self._binary = binary
        self._directory = directory
        self._group = group
        self._members = members
        self._process: subprocess.Popen[bytes] | None = None
        self._held_ports = contextlib.ExitStack()
        #: The members' addresses, which the first start chooses.
        self.endpoints: list[str] = []

    def start(self) -> None:
        """Starts the process unless it runs, and waits until all members are ready."""
        if self._process is not None:
            return

        self._held_ports.close()
        log = self._directory / "log"
        with log.open("wb") as output:
            self._process = subprocess.Popen(
                [self._binary, "dev", *self._options()],
                env=_environment(),
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                process_group=self._group,
            )

        self.endpoints = _wait_for_endpoints(self._binary, self._process, log)
        self._hold_unused_ports()

    def kill(self) -> None:
        """Ends the process, as a crash would."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            self._process = None
            self._hold_unused_ports()

    def close(self) -> None:
        self.kill()
        self._held_ports.close()

    def _hold_unused_ports(self) -> None:
        """Keeps the system from giving a port to a connection, which would prevent a restart."""
        # Each peer port is one higher. A single member binds it only during its start.
        for port in [client + offset for client in self._client_ports() for offset in (0, 1)]:
            holder = self._held_ports.enter_context(socket.socket())
            holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)

            # The bind fails while a member listens at the port.
            with contextlib.suppress(OSError):
                holder.bind(("127.0.0.1", port))

    def _client_ports(self) -> list[int]:
        return [int(endpoint.rpartition(":")[2]) for endpoint in self.endpoints]

    def _options(self) -> list[str]:
        ports = ",".join(map(str, self._client_ports()))
        return [
            f"--client-ports={ports}" if ports else "--free-ports",
            f"--members={self._members}",
            f"--data-dir={self._directory / 'data'}",
            *(_QUICK_ELECTION if self._members == 1 else []),
        ]


@contextlib.contextmanager
def running(members: int) -> Iterator[Server]:
    """Starts a server, and waits until it is ready. The end of the block leaves nothing of it."""
    binary = find_binary()

    with tempfile.TemporaryDirectory(prefix="quorate-") as directory, _guard(directory) as group:
        server = Server(binary, Path(directory), group, members)
        try:
            server.start()
            yield server
        finally:
            server.close()


def find_binary() -> Path:
    """Returns the server's program."""
    if named := os.environ.get("QUORATE_BINARY"):
        if found := shutil.which(named):
            return Path(found).absolute()
        raise FileNotFoundError(f"QUORATE_BINARY={named} is not a program; correct or unset it")

    # An environment that is not activated has its commands outside the PATH.
    with contextlib.suppress(importlib.metadata.PackageNotFoundError):
        if found_in_wheel := _find_in(importlib.metadata.distribution(_WHEEL)):
            return found_in_wheel

    if found := shutil.which("quorate"):
        return Path(found).absolute()
    raise FileNotFoundError(
        f"a cluster needs the server, which runs on Linux and macOS; install the wheel {_WHEEL} "
        "(the extra quorate-client[server]), put quorate on the PATH, or set QUORATE_BINARY"
    )


def _find_in(wheel: importlib.metadata.Distribution) -> Path | None:
    # After `pip install --target`, the program is beside the metadata, but the record has a path
    # two folders above. Another program may lie there.
    recorded = [str(file) for file in wheel.files or [] if file.match("bin/quorate")]
    for file in ["bin/quorate", *recorded]:
        path = Path(str(wheel.locate_file(file)))
        if path.is_file():
            return path.resolve()
    return None


@contextlib.contextmanager
def _guard(directory: str) -> Iterator[int]:
    """Starts a guard, and yields its process group. Ctrl-C in a terminal does not reach that."""
    command = ["/bin/sh", "-c", _GUARD, "quorate-guard", directory]
    with subprocess.Popen(command, stdin=subprocess.PIPE, process_group=0) as guard:
        try:
            yield guard.pid
        finally:
            # If the binary is a script, the server may be its child.
            os.killpg(guard.pid, signal.SIGKILL)


def _environment() -> dict[str, str]:
    """Returns the environment without the settings of a real member, or of its supervisor."""
    settings = ("QUORATE_", "ETCD_", "ETCDCTL_", "NOTIFY_SOCKET")
    return {name: value for name, value in os.environ.items() if not name.startswith(settings)}


def _wait_for_endpoints(binary: Path, process: subprocess.Popen[bytes], log: Path) -> list[str]:
    deadline = time.monotonic() + _START_SECONDS
    while True:
        # The status comes first, so that the output of a process that has ended is complete.
        status = process.poll()
        output = log.read_text(errors="replace")

        if status is not None:
            raise _failure(binary, f"has ended with status {status}", output)
        if ready := _READY.search(output):
            return ready[1].split(",")
        if time.monotonic() > deadline:
            raise _failure(binary, f"is not ready after {_START_SECONDS:g} s", output)
        time.sleep(_POLL_SECONDS)


def _failure(binary: Path, problem: str, output: str) -> RuntimeError:
    last_lines = "\n".join(output.splitlines()[-_LINES_SHOWN:]) or "(nothing)"
    return RuntimeError(
        f"cannot start a cluster: {binary} {problem}. It must be quorate 0.5 or later; to choose "
        f"another program, set QUORATE_BINARY. Its last output was:\n{last_lines}"
    )
