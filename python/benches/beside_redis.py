"""Compares the Python client with redis-py and Dramatiq, and prints a table.

    source .ci/tools && fetch_redis
    pip install './python[bench]'
    QUORATE_BINARY=target/release/quorate python python/benches/beside_redis.py

quorate has three members. Redis is one server that syncs each write, so it has no replicas to wait
for. The data is in a temporary folder below `target`, which must be on a real disk.
`BENCH_ROUNDS` (5) sets the number of rounds, in which the two products take turns.
"""

import contextlib
import functools
import itertools
import os
import socket
import statistics
import subprocess
import tempfile
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import dramatiq
import redis
from dramatiq.brokers.redis import RedisBroker

import quorate

TARGET = Path(__file__).resolve().parents[2] / "target"
HOST = "127.0.0.1"
WORKER_THREADS = 8
#: The longest wait for a server to start, in seconds.
START_SECONDS_MAX = 30


@dataclass(frozen=True)
class Servers:
    members: list[str]
    redis_port: int


@dataclass(frozen=True)
class Load:
    """A number of operations, each with a payload of `size` bytes."""

    count: int
    size: int
    threads: int


@dataclass(frozen=True)
class Sample:
    per_second: float
    #: The CPU time of this process for each operation, without that of the servers.
    cpu_micros: float


type Measure = Callable[[Servers, Load], Sample]


def timed(load: Load, work: Callable[[], object]) -> Sample:
    started = time.perf_counter()
    cpu_started = time.process_time()
    work()

    seconds = time.perf_counter() - started
    cpu_seconds = time.process_time() - cpu_started
    return Sample(load.count / seconds, 1e6 * cpu_seconds / load.count)


def timed_calls(load: Load, call: Callable[[str], object]) -> Sample:
    """Calls a function from the load's threads. Each thread uses its number as the key."""

    def repeat(thread: int) -> None:
        for _ in range(load.count // load.threads):
            call(str(thread))

    with ThreadPoolExecutor(load.threads) as pool:
        return timed(load, lambda: list(pool.map(repeat, range(load.threads))))


def quorate_set(servers: Servers, load: Load) -> Sample:
    value = "x" * load.size
    with quorate.DistDict[str](servers.members, codec="text") as keys:
        return timed_calls(load, lambda key: keys.set(key, value))


def redis_set(servers: Servers, load: Load) -> Sample:
    value = "x" * load.size
    with redis.Redis(HOST, servers.redis_port) as keys:
        return timed_calls(load, lambda key: keys.set(key, value))


def quorate_get(servers: Servers, load: Load) -> Sample:
    with quorate.DistDict[str](servers.members, codec="text") as keys:
        keys["read"] = "x" * load.size
        return timed_calls(load, lambda _: keys["read"])


def redis_get(servers: Servers, load: Load) -> Sample:
    with redis.Redis(HOST, servers.redis_port, decode_responses=True) as keys:
        keys.set("read", "x" * load.size)
        return timed_calls(load, lambda _: keys.get("read"))


class Countdown:
    """A job's handler that does nothing, except to report the last job."""

    def __init__(self, count: int) -> None:
        self.finished = threading.Event()
        self._remaining = itertools.count(count - 1, -1)

    def handle(self, _job: object) -> None:
        if next(self._remaining) == 0:
            self.finished.set()


def quorate_jobs(servers: Servers, load: Load) -> Sample:
    countdown = Countdown(load.count)
    with quorate.Queue[str](servers.members, uuid.uuid4().hex) as jobs:
        jobs.put_many(itertools.repeat("x" * load.size, load.count), atomic=False)

        def work() -> None:
            jobs.work(countdown.handle, concurrency=load.threads, stop=countdown.finished)

        return timed(load, work)


def dramatiq_jobs(servers: Servers, load: Load) -> Sample:
    countdown = Countdown(load.count)
    broker = RedisBroker(host=HOST, port=servers.redis_port, middleware=[])
    declare = dramatiq.actor(broker=broker, queue_name=f"q{uuid.uuid4().hex}")
    actor = declare(countdown.handle)
    for _ in range(load.count):
        actor.send("x" * load.size)

    # The stop waits for this timeout, so the default of a second would count against Dramatiq.
    worker = dramatiq.Worker(broker, worker_threads=load.threads, worker_timeout=50)

    def work() -> None:
        worker.start()
        countdown.finished.wait()
        worker.stop()

    return timed(load, work)


ROWS: list[tuple[str, Load, Measure, Measure]] = [
    ("jobs", Load(10_000, 100, WORKER_THREADS), quorate_jobs, dramatiq_jobs),
    ("jobs", Load(400, 100_000, WORKER_THREADS), quorate_jobs, dramatiq_jobs),
    ("get", Load(3_200, 100, 1), quorate_get, redis_get),
    ("set", Load(1_600, 100, 1), quorate_set, redis_set),
    ("set", Load(3_200, 100, 16), quorate_set, redis_set),
    ("set", Load(200, 100_000, 1), quorate_set, redis_set),
]


def free_ports(count: int) -> list[int]:
    with contextlib.ExitStack() as stack:
        listeners = [stack.enter_context(socket.create_server((HOST, 0))) for _ in range(count)]
        return [listener.getsockname()[1] for listener in listeners]


@contextlib.contextmanager
def listening(command: list[str], port: int) -> Iterator[None]:
    """Runs a server during the block, which begins once the server accepts connections."""
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as server:
        try:
            deadline = time.monotonic() + START_SECONDS_MAX
            while not is_open(port):
                if server.poll() is not None or time.monotonic() > deadline:
                    raise RuntimeError(f"the server did not start; try it alone: {command}")
                time.sleep(0.01)
            yield
        finally:
            server.kill()


def is_open(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((HOST, port)) == 0


@contextlib.contextmanager
def running_servers() -> Iterator[Servers]:
    redis_port, *ports = free_ports(7)
    client_ports = ports[:3]
    peer_urls = [f"http://{HOST}:{port}" for port in ports[3:]]
    cluster = ",".join(f"n{number}={url}" for number, url in enumerate(peer_urls))

    with contextlib.ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory(dir=TARGET))

        for number, port in enumerate(client_ports):
            command = [os.environ.get("QUORATE_BINARY", "quorate"), "serve", f"--name=n{number}"]
            command += [f"--data-dir={folder}/n{number}", f"--initial-cluster={cluster}"]
            command += [f"--listen-peer-urls={peer_urls[number]}"]
            command += [f"--listen-client-urls=http://{HOST}:{port}"]
            stack.enter_context(listening(command, port))

        command = ["redis-server", "--bind", HOST, "--port", str(redis_port), "--dir", folder]
        command += ["--appendonly", "yes", "--appendfsync", "always"]
        stack.enter_context(listening(command, redis_port))

        yield Servers([f"{HOST}:{port}" for port in client_ports], redis_port)


def median(samples: list[Sample]) -> Sample:
    rate = statistics.median(sample.per_second for sample in samples)
    cpu = statistics.median(sample.cpu_micros for sample in samples)
    return Sample(rate, cpu)


def main() -> None:
    rounds = int(os.environ.get("BENCH_ROUNDS", "5"))
    show = functools.partial(print, sep=" | ", flush=True)
    show("| work", "bytes", "threads", "quorate /s", "peer /s", "ratio", "CPU µs", "peer CPU µs |")
    show("|---|--:|--:|--:|--:|--:|--:|--:|")

    with running_servers() as servers:
        for name, load, measure_ours, measure_peer in ROWS:
            our_samples: list[Sample] = []
            peer_samples: list[Sample] = []
            for _ in range(rounds):
                our_samples.append(measure_ours(servers, load))
                peer_samples.append(measure_peer(servers, load))

            ours = median(our_samples)
            peer = median(peer_samples)
            rates = [f"{ours.per_second:,.0f}", f"{peer.per_second:,.0f}"]
            ratio = f"{ours.per_second / peer.per_second:.2f}"
            times = [f"{ours.cpu_micros:.0f}", f"{peer.cpu_micros:.0f} |"]
            show(f"| {name}", f"{load.size:,}", load.threads, *rates, ratio, *times)


if __name__ == "__main__":
    main()
