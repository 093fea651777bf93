"""Tests of transactions and of reads at a revision."""

import subprocess
from pathlib import Path
from typing import Any

import pytest
from members import Members

from quorate import Cluster, Compacted, DistDict, Entry, Lock, LockLost, Refused


def test_a_transaction_needs_all_its_conditions(d: DistDict[str]) -> None:
    first = d.transact(set={"a": "1", "b": ""})
    assert first is not None and d.entry("a") == Entry("1", first)
    cases: Any = [
        ({"a": first, "b": first - 1}, {"a": "1"}),
        ({"a": first, "b": None}, {"a": "1"}),
        ({"a": first}, {"a": "1", "b": "2"}),
        ({"a": first}, {"missing": ""}),
    ]
    for revisions, values in cases:
        failed = d.transact(if_revisions=revisions, if_values=values, set={"c": "3"}, delete=["a"])
        assert failed is None and dict(d) == {"a": "1", "b": ""}
    second = d.transact(
        if_revisions={"a": first, "c": None}, if_values={"b": ""}, set={"c": "3"}, delete=["a"]
    )
    assert d.snapshot() == ({"b": "", "c": "3"}, second)


def test_invalid_transactions_change_nothing(d: DistDict[str]) -> None:
    with pytest.raises(Refused, match="duplicate key"):
        d.transact(set={"a": "1"}, delete=["a"])
    with pytest.raises(Refused, match="too many operations"):
        d.transact(set={str(number): "" for number in range(129)})
    for size in 1_700_000, 2_500_000:
        with pytest.raises(Refused, match="too large"):
            d.transact(set={"a": "x" * size})
    with pytest.raises(TypeError):
        d.transact(delete="ab")
    assert not d


def test_a_transaction_is_fenced(cluster: Cluster, d: DistDict[str], prefix: str) -> None:
    lock = Lock(cluster, f"lock-{prefix}", ttl=600)
    with lock:
        fenced = d.fenced(lock)
        assert fenced.transact(set={"a": "1"}) is not None
        assert fenced.transact(if_values={"a": "0"}, set={"a": "2"}) is None
    with lock, pytest.raises(LockLost):
        fenced.transact(set={"a": "3"})
    assert d["a"] == "1"


def test_reads_at_a_revision(program: Path, members: Members, d: DistDict[str]) -> None:
    old = d.transact(set={"a": "1", "ab": "", "b": "2"})
    new = d.transact(set={"a": "3", "c": "4"}, delete=["b"])
    assert old is not None and new is not None
    assert [d.get(key, "none", revision=old) for key in "abc"] == ["1", "2", "none"]
    assert d.entry("ab", revision=new) == Entry("", old)
    assert d.snapshot("a", revision=old) == ({"a": "1", "ab": ""}, old)
    with pytest.raises(Refused, match="future revision"):
        d.get("a", revision=new + 1000)
    with pytest.raises(ValueError, match="at least 1"):
        d.get("a", revision=0)
    endpoints = ",".join(members.endpoints)
    subprocess.run([program, "compact", str(new), "--endpoints", endpoints], check=True)
    with pytest.raises(Compacted):
        d.snapshot(revision=old)
    assert d.get("a", revision=new) == "3"


def test_a_past_snapshot_has_all_pages(cluster: Cluster, d: DistDict[str], prefix: str) -> None:
    for start in range(0, 1100, 100):
        d.update({str(number): "x" for number in range(start, start + 100)})
    copy, revision = d.snapshot()
    d.clear()
    assert len(copy) == 1100 and d.snapshot(revision=revision) == (copy, revision)
    everything, _ = DistDict(cluster, codec="bytes").snapshot(revision=revision)
    assert everything[f"{prefix}999"] == b"x"
