"""Tests that member failures neither lose nor duplicate writes."""

import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Dict

import pytest
from members import TIMEOUT, Members, wait_for

from quorate import DistDict, Timeout, Unavailable


def test_nothing_is_lost_and_nothing_is_done_twice(members: Members, d: DistDict[str]) -> None:
    """Several threads write while two leaders die, one after the other.

    Each increments a key by compare-and-set. A duplicated write or a wrong reply would make the
    count differ from the number of successful calls.
    """
    counted: Dict[str, int] = {}
    done = threading.Event()

    def count(name: str) -> None:
        counted[name] = 0
        d[name] = "0"
        while not done.is_set():
            entry = d.entry(name)
            assert entry is not None
            revision = d.compare_and_set(name, str(int(entry.value) + 1), entry.revision)
            # This key has one writer, so only a duplicated write could cause a conflict.
            assert revision is not None
            counted[name] += 1
            d[f"{name}/{counted[name]}"] = "x"

    with ThreadPoolExecutor() as pool:
        threads = [pool.submit(count, f"t{number}") for number in range(4)]
        try:
            for _ in range(2):
                wait_for_progress(counted, 4)
                killed = members.kill_leader()
                wait_for_progress(counted, 4)
                assert members.leader() is not killed
                members.start([killed])
        finally:
            done.set()
        for thread in threads:
            thread.result()
    for name, count_ in counted.items():
        assert d[name] == str(count_)
        assert d.count(f"{name}/") == count_


def test_a_paused_leader_is_left_for_another(members: Members, d: DistDict[str]) -> None:
    """A paused leader accepts connections but does not respond."""
    leader = members.leader()
    d["a"] = "1"
    leader.pause()
    try:
        d["a"] = "2"
        assert d["a"] == "2"
    finally:
        leader.resume()
    assert d["a"] == "2"


def test_a_watch_leaves_a_member_whose_silence_outlasts_the_timeout(
    members: Members, d: DistDict[str], prefix: str
) -> None:
    leader = members.leader()
    with DistDict(members.endpoints, prefix=prefix, timeout=4.0) as other, other.watch() as watch:
        leader.pause()
        try:
            d["a"] = "1"
            change = watch.poll(TIMEOUT)
        finally:
            leader.resume()
    assert change is not None and change.value == "1"


def test_without_a_majority_there_is_a_clear_error(program: Path, tmp_path: Path) -> None:
    members = Members(program, tmp_path)
    try:
        members.start()
        with DistDict(members.endpoints, timeout=2.0) as d:
            d["a"] = "1"
            for member in members.all[:2]:
                member.kill()
            with pytest.raises(Timeout) as error:
                d["a"] = "2"
            assert error.value.maybe_applied
            assert isinstance(error.value, TimeoutError)
            with pytest.raises(Timeout) as read:
                d["a"]
            assert not read.value.maybe_applied
            members.all[2].kill()
            with pytest.raises(Unavailable, match="refused"):
                d["a"] = "3"
            members.start()
            d["b"] = "1"
            assert d["b"] == "1"
            # The abandoned write was either applied before the members died, or never will be.
            assert d["a"] in ("1", "2")
    finally:
        members.stop()


def wait_for_progress(counted: Dict[str, int], threads: int) -> None:
    """Waits until every thread has made progress."""
    start = dict(counted)
    wait_for(
        lambda: (
            len(counted) == threads
            and all(start.get(name, 0) + 10 <= now for name, now in list(counted.items()))
        )
    )
