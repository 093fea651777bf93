"""Tests that watches deliver every change once and in order, despite failures."""

import subprocess
import threading
from typing import List, Tuple

import pytest
from members import TIMEOUT, Members, binary

from quorate import Change, Compacted, DistDict, Watch


def take(watch: Watch[str], count: int) -> List[Tuple[str, object]]:
    """Returns the next changes."""
    changes = [watch.poll(TIMEOUT) for _ in range(count)]
    return [(change.key, change.value) for change in changes if change is not None]


def test_changes_are_seen_as_they_happen(d: DistDict[str]) -> None:
    with d.watch() as watch:
        assert watch.poll(0) is None
        d["a"] = "1"
        d["a"] = "2"
        del d["a"]
        assert take(watch, 3) == [("a", "1"), ("a", "2"), ("a", None)]
        assert watch.poll(0.1) is None


def test_a_change_says_what_it_was(d: DistDict[str]) -> None:
    with d.watch() as watch:
        revision = d.compare_and_set("a", "", None)
        d.pop("a")
        first, second = watch.poll(TIMEOUT), watch.poll(TIMEOUT)
    assert first == Change("a", "", revision or 0, is_removal=False)
    assert second is not None and second.is_removal and second.revision > first.revision


def test_only_keys_with_the_prefix_are_seen(d: DistDict[str]) -> None:
    with d.watch("b/") as watch:
        d.update({"a": "1", "b/1": "1", "b/2": "2", "c": "3"})
        assert take(watch, 2) == [("b/1", "1"), ("b/2", "2")]
        d.clear()
        assert take(watch, 2) == [("b/1", None), ("b/2", None)]


def test_a_copy_is_kept_up_to_date(d: DistDict[str]) -> None:
    """A snapshot and the later changes reproduce the current state."""
    d.update({"a": "1", "b": "1"})
    copy, revision = d.snapshot()
    d["a"] = "2"
    del d["b"]
    d["c"] = "1"
    with d.watch(since=revision + 1) as watch:
        for _ in range(3):
            change = watch.poll(TIMEOUT)
            assert change is not None
            if change.value is None:
                del copy[change.key]
            else:
                copy[change.key] = change.value
    assert copy == dict(d) == {"a": "2", "c": "1"}


def test_a_watch_outlives_its_members(members: Members, d: DistDict[str]) -> None:
    """Repeated leader failures neither lose nor duplicate the changes of multi-key writes."""
    rounds = 2
    written: List[Tuple[str, object]] = []
    with d.watch() as watch:
        for number in range(rounds):
            for step in range(20):
                value = f"{number} {step}"
                d.update({key: value for key in "abc"})
                written.extend((key, value) for key in "abc")
                if step == 10:
                    killed = members.kill_leader()
            members.start([killed])
        d.clear()
        written.extend((key, None) for key in "abc")
        assert take(watch, len(written)) == written
        assert watch.poll(0.1) is None


def test_compaction_is_reported(d: DistDict[str], members: Members) -> None:
    d["a"] = "1"
    first = d.entry("a")
    assert first is not None
    d["a"] = "2"
    second = d.entry("a")
    assert second is not None
    compact(members, second.revision)
    with pytest.raises(Compacted) as error:
        d.watch(since=first.revision)
    assert error.value.oldest == second.revision
    with d.watch(since=second.revision) as watch:
        assert take(watch, 1) == [("a", "2")]


def test_closing_wakes_waiters(d: DistDict[str]) -> None:
    watch = d.watch()
    seen: List[object] = []
    reader = threading.Thread(target=lambda: seen.extend(watch))
    reader.start()
    watch.close()
    reader.join(TIMEOUT)
    assert not reader.is_alive() and seen == []
    assert watch.poll(None) is None


def compact(members: Members, revision: int) -> None:
    """Compacts with the command line, because the REST API has no such call."""
    program = binary()
    assert program is not None
    endpoints = ",".join(members.endpoints)
    subprocess.run(
        [str(program), "compact", str(revision), "--endpoints", endpoints],
        check=True,
        capture_output=True,
        timeout=TIMEOUT,
    )
