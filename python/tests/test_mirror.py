"""A mirror shows whole revisions, and follows its cluster through every failure."""

import queue
import shutil
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from members import TIMEOUT, wait_for
from test_watch import compact

from quorate import CodecError, DistDict, PermissionDenied
from quorate._watch import reader


@pytest.fixture
def mirrored(package, members, prefix):
    return package.closing(package.module.DistDict(members.endpoints, prefix=prefix))


def test_a_mirror_follows_its_dictionary(package, mirrored, d):
    d.update({"b": "1", "c": "1"})
    changed = queue.Queue()
    mirror = package.open(mirrored.mirror, on_change=changed.put)
    assert mirror == {"b": "1", "c": "1"} and mirror.get("a") is None and 7 not in mirror

    revision = d.transact(set={"a": "", "b": "2"}, delete=["c"])
    assert changed.get(timeout=TIMEOUT) == {"a", "b", "c"}
    assert list(mirror.items()) == [("a", ""), ("b", "2")] and list(mirror) == ["a", "b"]
    assert len(mirror) == 2 and "2" in mirror.values() and mirror.revision >= revision
    with pytest.raises(TypeError):
        mirror["a"] = "1"

    package.call(mirror.close)
    assert mirror.copy() == {"a": "", "b": "2"}


def test_a_reader_never_sees_half_a_revision(package, mirrored, d):
    def keys(round_):
        return [f"{round_ % 2}/{number}" for number in range(60)]

    d.update(dict.fromkeys(keys(0), "0"))
    mirror = package.open(mirrored.mirror)
    rounds = 30

    def read():
        end = time.monotonic() + TIMEOUT
        values = []
        while values[:1] != [str(rounds)] and time.monotonic() < end:
            values = list(mirror.values())
            assert len(mirror) == len(values) == 60 and len(set(values)) == 1

    interval = sys.getswitchinterval()
    sys.setswitchinterval(1e-6)
    try:
        with ThreadPoolExecutor() as pool:
            reading = pool.submit(read)
            for round_ in range(1, rounds + 1):
                d.transact(set=dict.fromkeys(keys(round_), str(round_)), delete=keys(round_ - 1))
            reading.result()
    finally:
        sys.setswitchinterval(interval)


def test_a_mirror_keeps_its_values_in_an_outage(single, package, caplog):
    with DistDict(single.endpoints) as d:
        d["a"] = "1"
        mirrored = package.closing(package.module.DistDict(single.endpoints, timeout=0.5))
        mirror = package.open(mirrored.mirror)

        caplog.clear()
        single.stop()
        wait_for(lambda: "the mirror of '' waits" in caplog.text)
        assert mirror == {"a": "1"} and mirror.confirmed_at < time.time() - 0.4

        returned_at = time.time()
        mirrored._store.client.timeout = TIMEOUT
        single.start()
        d["a"] = "2"
        wait_for(lambda: mirror["a"] == "2" and mirror.confirmed_at > returned_at)
    assert caplog.text.count(" waits ") == 1


def test_a_stream_without_heartbeats_is_confirmed(package, mirrored, d, monkeypatch):
    monkeypatch.setattr("quorate._mirror.core._PROBE_SECONDS", 0.2)
    monkeypatch.setattr(reader, "Confirmation", lambda revision, time: None)
    mirror = package.open(mirrored.mirror)
    began_at = time.time()

    wait_for(lambda: d.increment("a") and mirror.confirmed_at > began_at)


def test_a_mirror_reloads_after_a_compaction(package, mirrored, members, d, monkeypatch):
    may_connect = threading.Event()
    open_stream = reader.Reader._open

    async def open_late(self, endpoint):
        if not may_connect.is_set():
            raise OSError("the network is cut")
        return await open_stream(self, endpoint)

    monkeypatch.setattr(reader.Reader, "_open", open_late)
    d["old"] = "1"
    changed = queue.Queue()
    mirror = package.open(mirrored.mirror, on_change=changed.put)
    del d["old"]
    compact(members, d.transact(set={"new": "1"}))

    may_connect.set()
    assert changed.get(timeout=TIMEOUT) == {"old", "new"} and mirror == {"new": "1"}
    d["new"] = "2"
    wait_for(lambda: mirror["new"] == "2")


def test_a_mirror_reloads_if_the_revision_went_back(single, package, tmp_path):
    with DistDict(single.endpoints) as d:
        for key in "abc":
            d[key] = "1"
    mirror = package.open(package.closing(package.module.DistDict(single.endpoints)).mirror)

    single.stop()
    shutil.rmtree(tmp_path / "n1")
    single.start()
    with DistDict(single.endpoints) as d:
        d["z"] = "1"
    wait_for(lambda: mirror == {"z": "1"})


def test_a_bad_value_affects_only_its_key(package, mirrored, cluster, prefix, caplog):
    raw = DistDict(cluster, prefix=prefix, codec="bytes")
    raw.update({"a": b"\xff", "b": b"1"})
    mirror = package.open(mirrored.mirror)
    raw.update({"b": b"\xfe", "c": b"1"})
    wait_for(lambda: mirror.get("c") == "1")

    for read in lambda: mirror["a"], lambda: mirror.get("b"), mirror.copy:
        with pytest.raises(CodecError, match="the value of '[ab]'"):
            read()
    assert list(mirror) == ["a", "b", "c"] and caplog.text.count("cannot decode") == 2

    raw.update({"a": b"2", "b": b"2"})
    wait_for(lambda: mirror.revision >= raw.entry("a").revision)
    assert mirror == {"a": "2", "b": "2", "c": "1"}


def test_a_mirror_outlasts_a_loss_of_access(package, mirrored, d, monkeypatch, caplog):
    denials = []
    open_stream = reader.Reader._open

    async def deny(self, endpoint):
        if len(denials) < 3:
            denials.append(endpoint)
            raise PermissionDenied("permission denied")
        return await open_stream(self, endpoint)

    monkeypatch.setattr("quorate._mirror.core._PAUSE_SECONDS", 0.01)
    monkeypatch.setattr(reader.Reader, "_open", deny)
    mirror = package.open(mirrored.mirror)
    d["a"] = "1"

    wait_for(lambda: "a" in mirror)
    assert caplog.text.count("keeps its old values") == 1


def test_on_change_may_fail_and_may_close_its_mirror(package, mirrored, d, caplog):
    closed = threading.Event()

    def on_change(keys):
        if keys == {"a"}:
            raise ValueError("a bug")
        mirror.close()
        closed.set()

    async def on_change_async(keys):
        if keys == {"a"}:
            raise ValueError("a bug")
        await mirror.close()
        closed.set()

    is_async = package.module.__name__ == "quorate.aio"
    mirror = package.open(mirrored.mirror, on_change=on_change_async if is_async else on_change)
    d["a"] = "1"
    d["b"] = "1"
    assert closed.wait(TIMEOUT) and "a bug" in caplog.text

    with pytest.raises(TypeError, match="'on_change' must be a function"):
        package.call(mirrored.mirror, on_change="flags/")
    with pytest.raises(TypeError, match="plain def"):
        d.mirror(on_change=on_change_async)
