"""A watch can deliver whole revisions, wherever its connection ends."""

import itertools

import pytest
from members import TIMEOUT, wait_for

from quorate import CodecError, DistDict
from quorate._watch import reader


@pytest.fixture
def watched(package, members, prefix):
    return package.closing(package.module.DistDict(members.endpoints, prefix=prefix))


def keys_of(package, batches):
    return [change.key for change in package.next(batches).result(TIMEOUT)]


class CutStream:
    """A stream that ends after a number of changes."""

    def __init__(self, stream, changes):
        self._stream = stream
        self._left = changes
        self.interrupt = stream.interrupt
        self.close = stream.close

    async def read(self):
        if self._left == 0:
            return b""

        kept = b""
        for line in (await self._stream.read()).splitlines(keepends=True):
            if self._left > 0:
                kept += line
                self._left -= b'"put"' in line
        return kept


def test_a_batch_is_one_revision(package, watched, d):
    batches = package.open(watched.watch).batches()
    d.update({"a": "1", "b": "1"})
    d["c"] = "1"
    d.clear()

    assert [keys_of(package, batches) for _ in range(3)] == [["a", "b"], ["c"], ["a", "b", "c"]]


def test_a_resumed_watch_loses_nothing(package, watched, d):
    watch = package.open(watched.watch)
    d.update({"a": "1", "b": "1"})
    d.update({"c": "1", "d": "1"})
    batch = package.next(watch.batches()).result(TIMEOUT)

    resumed = package.open(watched.watch, since=batch[0].revision + 1)
    assert keys_of(package, resumed.batches()) == ["c", "d"]
    assert package.next(resumed.batches(0.01)).result(TIMEOUT) == "end"


def test_a_revision_is_whole_after_cut_connections(package, watched, d, monkeypatch):
    open_stream = reader.Reader._open
    lengths = itertools.count(1)

    async def cut(self, endpoint):
        return CutStream(await open_stream(self, endpoint), next(lengths))

    monkeypatch.setattr(reader.Reader, "_open", cut)
    batches = package.open(watched.watch).batches()
    d.transact(set=dict.fromkeys("cadb", "1"))
    d.transact(set=dict.fromkeys("zy", "1"))

    assert [keys_of(package, batches) for _ in range(2)] == [list("cadb"), list("zy")]


def test_a_revision_may_exceed_the_buffer(package, watched, d, monkeypatch):
    monkeypatch.setattr(reader, "_AHEAD_MAX", 3)
    watch = package.open(watched.watch)
    for keys in "abcdefg", "hij", "klmn":
        d.update(dict.fromkeys(keys, "1"))
    wait_for(lambda: len(watch._core._reader.events) == 3)

    batches = watch.batches()
    assert ["".join(keys_of(package, batches)) for _ in range(3)] == ["abcdefg", "hij", "klmn"]


@pytest.mark.parametrize("is_marked", [False, True])
def test_a_batch_needs_a_heartbeat_only_without_the_members_mark(
    package, watched, d, monkeypatch, is_marked
):
    if is_marked:
        monkeypatch.setattr(reader, "_HEARTBEAT_MS", 60_000)
        monkeypatch.setattr(reader, "_SILENCE_SECONDS", 120)
    else:
        monkeypatch.setattr(reader, "_HEARTBEAT_MS", 100)
        monkeypatch.setattr(reader, "_HEADERS", {})

    watch = package.open(watched.watch)
    d.update({"a": "1", "b": "1"})
    assert keys_of(package, watch.batches()) == ["a", "b"]
    assert not is_marked or watch._core._reader.confirmation is None


def test_a_bad_value_does_not_lose_its_revision(package, watched, cluster, prefix):
    watch = package.open(watched.watch)
    DistDict(cluster, prefix=prefix, codec="bytes").update({"a": b"\xff", "b": b"1"})

    with pytest.raises(CodecError, match="'a'"):
        keys_of(package, watch.batches())
    with pytest.raises(CodecError, match="'a'"):
        package.call(watch.poll)
    assert keys_of(package, watch.batches()) == ["b"]


def test_closing_ends_the_batches(package, watched):
    watch = package.open(watched.watch)
    batch = package.next(watch.batches())
    package.call(watch.close)
    assert batch.result(TIMEOUT) == "end"
