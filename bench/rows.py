"""The rows of the benchmark. Each runs on a new cluster, and returns its figures by name."""

import contextlib
import os
import re
import time
from dataclasses import dataclass

from cluster import Cluster, Failure, Member, busy_seconds, wait_for
from contestants import Contestant

type Figures = dict[str, float]

WARM_MS = 400
# The rows that fill the log run this many times as long, so that they include several snapshots.
LONG_FACTOR = 4
# quorate's default. The peers count commands, so each gets the number that has this size.
SNAPSHOT_BYTES = 64 << 20
ENTRY_OVERHEAD_BYTES = 64


@dataclass(frozen=True, kw_only=True)
class Row:
    name: str
    value_bytes: int = 16
    keys: int = 100_000

    @property
    def snapshot_commands(self) -> int:
        return SNAPSHOT_BYTES // (self.value_bytes + ENTRY_OVERHEAD_BYTES)

    def suits(self, contestant: Contestant) -> bool:
        return contestant.is_raft

    def run(self, cluster: Cluster, seconds: float) -> Figures:
        raise NotImplementedError

    def pace(
        self, cluster: Cluster, leader: Member, rate: int, seconds: float, warm_ms: int = 0
    ) -> Figures:
        """Writes at a fixed rate from now on, and returns the p99.9."""
        leader.ask("pace", rate, self.keys, self.value_bytes, warm_ms, round(seconds * 1000))
        leader.hear()
        answered, *_, p999 = leader.hear().split()

        cluster.answered += int(answered)
        return {"wait": float(p999) / 1000}


@dataclass(frozen=True, kw_only=True)
class Throughput(Row):
    """Callers that each wait for their reply."""

    verb: str
    callers: int
    at_follower: bool = False

    @property
    def fills_log(self) -> bool:
        return self.verb == "write" and (self.callers >= 1024 or self.value_bytes >= 100_000)

    def suits(self, contestant: Contestant) -> bool:
        return not self.at_follower or self.verb in contestant.follower_verbs

    def run(self, cluster: Cluster, seconds: float) -> Figures:
        leader = cluster.leader()
        member = cluster.follower() if self.at_follower else leader
        cluster.fill(leader, self.keys if self.verb == "read" else 1, self.value_bytes)

        duration_ms = round(seconds * 1000 * (LONG_FACTOR if self.fills_log else 1))
        member.ask(self.verb, self.callers, self.keys, self.value_bytes, WARM_MS, duration_ms)
        began, cpu, busy = time.monotonic(), cluster.cpu_seconds(), busy_seconds()
        member.hear()
        elapsed = time.monotonic() - began
        cpu = cluster.cpu_seconds() - cpu
        busy = busy_seconds() - busy
        answered, rate, p50, p99, _ = map(float, member.hear().split())

        if self.verb == "write":
            cluster.answered += int(answered)
        cluster.check()
        if cluster.leader() is not leader:
            raise Failure("the leader changed")
        if not rate:
            raise Failure("no request was answered within the measurement")

        return {
            "rate": rate,
            "cpu": cpu / elapsed / rate * 1e6,
            "p50": p50 / 1000,
            "p99": p99 / 1000,
            "memory": max(each.peak_megabytes() for each in cluster.members),
            "snapshots": cluster.snapshots() / len(cluster.members),
            "due": cluster.answered // self.snapshot_commands,
            "others": max(0, busy - cpu) / elapsed / (os.cpu_count() or 1) * 100,
        }


@dataclass(frozen=True, kw_only=True)
class Snapshot(Row):
    """10,000 writes a second, while each member takes a snapshot of its whole map."""

    def run(self, cluster: Cluster, seconds: float) -> Figures:
        leader = cluster.leader()
        cluster.fill(leader, self.keys, self.value_bytes)
        cluster.check()

        # The filling has made one snapshot due. A request during that one would be ignored.
        wait_for("snapshot", lambda: all(int(each.ask("snapshots")) for each in cluster.members))
        time.sleep(1)
        before = cluster.snapshots()

        # Some libraries ignore the request unless a command follows their last snapshot.
        cluster.fill(leader, 1, self.value_bytes)
        cluster.check()
        for member in sorted(cluster.members, key=lambda each: each is leader):
            member.ask("snapshot")
        figures = self.pace(cluster, leader, 10_000, seconds)

        cluster.check()
        wait_for("snapshot", lambda: cluster.snapshots() >= before + len(cluster.members))
        return figures


@dataclass(frozen=True, kw_only=True)
class CatchUp(Row):
    """10,000 writes a second, while a follower starts that has missed a write of each key."""

    def run(self, cluster: Cluster, seconds: float) -> Figures:
        leader = cluster.leader()
        follower = cluster.follower()
        cluster.fill(leader, 1, self.value_bytes)
        cluster.check()

        follower.kill()
        cluster.fill(leader, self.keys, self.value_bytes)
        follower.start()
        figures = self.pace(cluster, leader, 10_000, seconds)

        cluster.check()
        return figures


@dataclass(frozen=True, kw_only=True)
class SlowDisk(Row):
    """1,000 writes a second, while each sync of the leader takes 50 ms longer."""

    def run(self, cluster: Cluster, seconds: float) -> Figures:
        leader = cluster.leader()
        cluster.fill(leader, 1, self.value_bytes)

        with leader.traced(cluster.data / "syncs", delay_ms=50):
            # strace stops each thread while it attaches.
            figures = self.pace(cluster, leader, 1_000, seconds, WARM_MS)
        cluster.check()
        return figures


@dataclass(frozen=True, kw_only=True)
class Failover(Row):
    """The time from `kill -9` of the leader until its successor has answered a write."""

    def run(self, cluster: Cluster, seconds: float) -> Figures:
        leader = cluster.leader()
        cluster.fill(leader, self.keys, self.value_bytes)
        cluster.check()

        def successor() -> Member | None:
            survivors = (each for each in enumerate(cluster.members, 1) if each[1] is not leader)
            return next((each for id, each in survivors if int(each.ask("leader")) == id), None)

        began = time.monotonic()
        leader.kill()
        cluster.fill(wait_for("new leader", successor, pause=0.001), 1, self.value_bytes)
        pause = time.monotonic() - began

        cluster.members.remove(leader)
        cluster.check()
        return {"wait": pause * 1000}


@dataclass(frozen=True, kw_only=True)
class Syncs(Row):
    """The syncs of a member for each command of a single writer."""

    def suits(self, contestant: Contestant) -> bool:
        return True

    def run(self, cluster: Cluster, seconds: float) -> Figures:
        leader = cluster.leader()
        cluster.fill(leader, 1, self.value_bytes)
        outputs = [cluster.data / f"syncs-{number}" for number in range(len(cluster.members))]

        with contextlib.ExitStack() as stack:
            for member, output in zip(cluster.members, outputs, strict=True):
                stack.enter_context(member.traced(output))
            leader.ask("write", 1, self.keys, self.value_bytes, 0, 500)
            leader.hear()
            answered = int(leader.hear().split()[0])

        cluster.answered += answered
        cluster.check()
        syncs = sum(len(re.findall(r"sync\(", output.read_text())) for output in outputs)
        if syncs < answered * (len(outputs) // 2 + 1):
            raise Failure(f"{syncs} syncs cannot have stored {answered} commands on a majority")
        return {"syncs": syncs / answered / len(outputs)}


def writers(callers: int, value_bytes: int = 16, at_follower: bool = False) -> Row:
    size = f":{value_bytes // 1000}KB" if value_bytes >= 1000 else ""
    return Throughput(
        name=f"write:{callers}{size}{'@follower' if at_follower else ''}",
        verb="write",
        callers=callers,
        at_follower=at_follower,
        value_bytes=value_bytes,
        # With 100,000 large values, each member would hold 10 GB.
        keys=1000 if value_bytes > 10_000 else 100_000,
    )


def readers(callers: int, at_follower: bool = False) -> Row:
    name = f"read:{callers}{'@follower' if at_follower else ''}"
    return Throughput(name=name, verb="read", callers=callers, at_follower=at_follower)


ROWS = {
    row.name: row
    for row in [
        *(writers(callers, size) for callers in (1, 64) for size in (16, 1000, 100_000)),
        writers(1024),
        writers(1024, at_follower=True),
        writers(1024, 1000),
        writers(16_384),
        readers(1),
        readers(1024),
        readers(1024, at_follower=True),
        Snapshot(name="snapshot", keys=1_000_000),
        CatchUp(name="catch-up", keys=300_000),
        SlowDisk(name="slow-disk"),
        Failover(name="failover", keys=1000),
        Syncs(name="syncs"),
    ]
}
