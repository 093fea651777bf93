#!/usr/bin/env python3
"""Measures quorate beside other Raft libraries, with synced logs and real sockets. Linux only."""

import argparse
import contextlib
import json
import os
import statistics
import sys
import tempfile
from collections import defaultdict
from dataclasses import dataclass
from pathlib import Path

from cluster import Cluster, Failure
from contestants import CONTESTANTS, PEERS, QUORATE, TARGET, Contestant
from rows import ROWS, Figures, Row

EXAMPLES = """examples:
  bench/run.py                                          every row, five times
  bench/run.py --only quorate --rows write:1024 --rounds 1"""

TABLES = {
    "rate": "Requests per second",
    "cpu": "CPU time of all members for one request, µs",
    "wait": "The p99.9 at a fixed rate, or the pause after a kill of the leader, ms",
    "p50": "Median latency, ms",
    "p99": "99th percentile of the latency, ms",
    "memory": "Peak memory of the largest member, MB",
    "snapshots": "Snapshots that each member has finished",
    "due": "Snapshots that were due at each member",
    "syncs": "Syncs of each member for one command",
    "others": "CPU time of all other processes and kernel threads, % of the machine",
}
# The figures that compare quorate with the best peer, and the function that finds that peer.
BEST = {"rate": max, "cpu": min, "wait": min, "p50": min, "p99": min, "memory": min}


@dataclass
class Options:
    rounds: int
    seconds: float
    members: int
    only: list[str]
    rows: list[str]
    data: Path
    json: Path | None
    no_build: bool


def parse_options() -> Options:
    parser = argparse.ArgumentParser(
        description=__doc__, epilog=EXAMPLES, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("--rounds", type=int, default=5, help="default: 5; 0 only builds")
    add("--seconds", type=float, default=3, help="the length of a short measurement; default: 3")
    add("--members", type=int, default=3, choices=[3, 5], help="default: 3")
    add("--only", nargs="+", choices=CONTESTANTS, default=list(CONTESTANTS), help="default: all")
    add("--rows", nargs="+", choices=ROWS, default=list(ROWS), metavar="ROW", help=" ".join(ROWS))
    add("--data", type=Path, default=TARGET / "data", help="a folder on the disk to test")
    add("--json", type=Path, help="append each measurement to this file, as one line")
    add("--no-build", action="store_true", help="run the programs of the last build")
    return Options(**vars(parser.parse_args()))


def measure(row: Row, contestant: Contestant, options: Options) -> Figures:
    options.data.mkdir(parents=True, exist_ok=True)
    try:
        with tempfile.TemporaryDirectory(dir=options.data) as data:
            folder = Path(data).resolve()
            cluster = Cluster(contestant, folder, options.members, row.snapshot_commands)
            with contextlib.closing(cluster):
                return row.run(cluster, options.seconds)
    finally:
        # Pay for the deletion now, and not during the next contestant's first syncs.
        directory = os.open(options.data, os.O_RDONLY)
        os.fsync(directory)
        os.close(directory)


def number(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def table_row(first: str, cells: list[str]) -> str:
    return f"| {first:19} |" + "".join(f" {cell:>10} |" for cell in cells)


def report(samples: dict[tuple[str, str], list[Figures]], options: Options) -> None:
    """Prints a table of medians for each figure."""
    for figure, title in TABLES.items():
        lines = []
        for row in options.rows:
            medians = {
                name: statistics.median(values)
                for name in options.only
                if (values := [each[figure] for each in samples[row, name] if figure in each])
            }
            cells = [number(medians[name]) if name in medians else "–" for name in options.only]

            peers = [medians[peer.name] for peer in PEERS if peer.name in medians]
            is_compared = figure in BEST and peers and QUORATE.name in medians
            ratio = f"{medians[QUORATE.name] / BEST[figure](peers):.2f}" if is_compared else "–"
            if medians:
                lines.append(table_row(row, [*cells, ratio]))

        if lines:
            rule = f"|{'-' * 21}|" + f"{'-' * 11}:|" * (len(options.only) + 1)
            print(f"\n{title}\n", table_row("", [*options.only, "÷ best"]), rule, *lines, sep="\n")


def main() -> int:
    options = parse_options()
    contestants = [CONTESTANTS[name] for name in options.only]
    if not options.no_build:
        for contestant in contestants:
            contestant.build()

    samples: dict[tuple[str, str], list[Figures]] = defaultdict(list)
    failures = 0
    for _ in range(options.rounds):
        for row in (ROWS[name] for name in options.rows):
            for contestant in filter(row.suits, contestants):
                try:
                    figures = measure(row, contestant, options)
                except Failure as failure:
                    print(f"FAILED: {contestant.name} in {row.name}: {failure}", flush=True)
                    failures += 1
                    continue

                samples[row.name, contestant.name].append(figures)
                text = "".join(f"  {name} {number(value):>7}" for name, value in figures.items())
                print(f"{row.name:20}{contestant.name:11}{text}", file=sys.stderr)
                if options.json:
                    with options.json.open("a") as file:
                        line = {"row": row.name, "contestant": contestant.name} | figures
                        print(json.dumps(line), file=file)

        # Each round begins with another contestant.
        contestants.append(contestants.pop(0))

    report(samples, options)
    if failures:
        print(f"\n{failures} measurements failed, and the medians lack them.")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
