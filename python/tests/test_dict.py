"""Tests of the dictionary on a healthy cluster."""

import threading
from typing import Any, List

import pytest
from members import Members

from quorate import Cluster, Codec, CodecError, DistDict, Entry, Refused


def test_a_key_is_set_read_and_removed(d: DistDict[str]) -> None:
    d["a"] = "b"
    assert d["a"] == "b"
    assert "a" in d and len(d) == 1 and list(d) == ["a"]
    del d["a"]
    assert "a" not in d and len(d) == 0 and list(d) == []


def test_all_who_use_the_cluster_see_the_same(
    members: Members, d: DistDict[str], prefix: str
) -> None:
    d["a"] = "1"
    for endpoint in members.endpoints:
        with DistDict([endpoint]) as other:
            assert other[f"{prefix}a"] == "1"


def test_a_missing_key_is_an_error_or_a_default(
    cluster: Cluster, d: DistDict[str], prefix: str
) -> None:
    with pytest.raises(KeyError) as error:
        d["nobody"]
    assert error.value.args == ("nobody",)
    with pytest.raises(KeyError):
        del d["nobody"]
    assert d.get("nobody") is None and d.get("nobody", "x") == "x"
    lenient = DistDict(cluster, prefix=prefix, missing=None)
    assert lenient["nobody"] is None
    assert "nobody" not in lenient and lenient.get("nobody", "x") == "x"
    with pytest.raises(KeyError):
        del lenient["nobody"]
    with pytest.raises(KeyError):
        lenient.pop("nobody")


def test_the_empty_value_is_a_value(d: DistDict[str]) -> None:
    d["a"] = ""
    assert d["a"] == "" and "a" in d and d.pop("a") == ""


def test_keys_may_have_any_letters(cluster: Cluster, d: DistDict[str]) -> None:
    keys = [
        ".",
        "..",
        "a/../b",
        "/",
        "//x",
        "ü€😀",
        "a b",
        "%2F",
        "a?b#c",
        "+",
        "a\nb",
        "\0",
        "'\"\\",
    ]
    for number, key in enumerate(keys):
        d[key] = str(number)
    assert [d[key] for key in keys] == [str(number) for number in range(len(keys))]
    assert list(d) == sorted(keys, key=str.encode)
    for key in keys:
        del d[key]
    assert len(d) == 0
    bare = DistDict(cluster)
    for key in ["..", "/", "//", "%"]:
        bare[key] = key
        assert bare.pop(key) == key


def test_invalid_keys_and_values_are_rejected(cluster: Cluster, d: DistDict[str]) -> None:
    with pytest.raises(TypeError):
        d[1] = "x"  # type: ignore[index]
    with pytest.raises(TypeError, match="codec"):
        d["a"] = 1  # type: ignore[assignment]
    nothing: object = 1
    assert nothing not in d
    bare = DistDict(cluster)
    with pytest.raises(ValueError):
        bare[""] = "x"
    with pytest.raises(KeyError):
        bare[""]
    assert "" not in bare


def test_setdefault_sets_only_what_is_not_there(d: DistDict[str]) -> None:
    assert d.setdefault("a", "first") == "first"
    assert d.setdefault("a", "second") == "first"
    assert d["a"] == "first"


def test_one_of_many_threads_wins_a_setdefault(d: DistDict[str]) -> None:
    results: List[str] = []
    threads = [
        threading.Thread(target=lambda me=str(me): results.append(d.setdefault("lock", me)))
        for me in range(8)
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert len(results) == 8 and set(results) == {d["lock"]}


def test_pop_gives_what_was_there(d: DistDict[str]) -> None:
    d["a"] = "1"
    assert d.pop("a") == "1"
    with pytest.raises(KeyError):
        d.pop("a")
    assert d.pop("a", "none") == "none"
    d.update({"b": "2", "a": "1"})
    assert [d.popitem(), d.popitem()] == [("a", "1"), ("b", "2")]
    with pytest.raises(KeyError):
        d.popitem()


def test_compare_and_set_is_for_whoever_read_the_newest(d: DistDict[str]) -> None:
    assert d.entry("a") is None
    first = d.compare_and_set("a", "1", None)
    assert first is not None and d.entry("a") == Entry("1", first)
    assert d.compare_and_set("a", "2", None) is None
    second = d.compare_and_set("a", "2", first)
    assert second is not None and first < second
    assert d.compare_and_set("a", "3", first) is None
    assert d["a"] == "2"


def test_update_is_one_step(d: DistDict[str]) -> None:
    d.update({"a": "1", "b": "2"}, c="3")
    d.update([("c", "4")])
    d.update()
    assert dict(d) == {"a": "1", "b": "2", "c": "4"}
    assert len({entry.revision for key in "ab" if (entry := d.entry(key))}) == 1
    with pytest.raises(Refused, match="128"):
        d.update({f"k{number}": "x" for number in range(129)})
    assert len(d) == 3, "all or nothing"


def test_listings_go_by_prefix(d: DistDict[str]) -> None:
    d.update({"a/1": "1", "a/2": "2", "b/1": "3", "a": "0"})
    assert list(d.keys("a/")) == ["a/1", "a/2"]
    assert list(d.items("a/")) == [("a/1", "1"), ("a/2", "2")]
    assert list(d.values("b")) == ["3"]
    assert len(d.keys("a/")) == len(d.items("a/")) == len(d.values("a/")) == 2
    assert "a/1" in d.keys("a/") and "b/1" not in d.keys("a/")
    assert ("a/1", "1") in d.items() and ("a/1", "2") not in d.items()
    assert "3" in d.values() and "9" not in d.values()
    assert d.count("a") == 3
    assert d == {"a": "0", "a/1": "1", "a/2": "2", "b/1": "3"}


def test_prefixes_isolate_dictionaries(cluster: Cluster, prefix: str) -> None:
    one: DistDict[str] = DistDict(cluster, prefix=f"{prefix}one/")
    other: DistDict[str] = DistDict(cluster, prefix=f"{prefix}other/")
    one["a"] = "1"
    other["a"] = "2"
    one.clear()
    assert dict(one) == {} and dict(other) == {"a": "2"}


def test_an_iteration_reads_one_revision(d: DistDict[str]) -> None:
    """Writes between the pages of an iteration are not visible."""
    for begin in range(0, 2400, 120):
        d.update({f"{number:04}": "old" for number in range(begin, begin + 120)})
    pairs = d.pairs()
    seen = [next(pairs)]
    d.update({f"{number:04}": "new" for number in range(2300, 2400)})
    del d["2000"]
    d["0000x"] = "new"
    seen.extend(pairs)
    assert seen == [(f"{number:04}", "old") for number in range(2400)]
    copy, revision = d.snapshot()
    assert len(copy) == 2400 and copy["2399"] == "new"
    assert revision >= max(entry.revision for entry in [d.entry("0000x")] if entry)
    d.clear()


def test_large_values_make_smaller_parts(d: DistDict[str]) -> None:
    value = "x" * 1_000_000
    for number in range(20):
        d[f"{number:02}"] = value
    assert [(key, len(value)) for key, value in d.pairs()] == [
        (f"{number:02}", 1_000_000) for number in range(20)
    ]
    d.clear()


def test_what_is_too_large_is_refused(d: DistDict[str]) -> None:
    with pytest.raises(Refused) as error:
        d["a"] = "x" * 3_000_000
    assert error.value.status == 413
    assert "a" not in d


@pytest.mark.parametrize(
    "value",
    [
        None,
        True,
        7,
        2.5,
        "7",
        "",
        "null",
        "ü\n",
        [1, [2]],
        {"a": {"b": None}},
        2**70,
        "\ud800\udc00",
    ],
)
def test_json_comes_back_as_it_went_in(cluster: Cluster, prefix: str, value: Any) -> None:
    d = DistDict(cluster, prefix=prefix, codec="json")
    value = "😀" if value == "\ud800\udc00" else value
    d["a"] = value
    back = d["a"]
    assert back == value and type(back) is type(value)
    assert d.setdefault("a", 1) == value and d.pop("a") == value


def test_bytes_come_back_as_they_went_in(cluster: Cluster, prefix: str) -> None:
    d = DistDict(cluster, prefix=prefix, codec="bytes")
    all_of_them = bytes(range(256))
    d["a"] = all_of_them
    d.update({"b": b"text", "c": b"\xff"})
    assert dict(d) == {"a": all_of_them, "b": b"text", "c": b"\xff"}
    assert d["a"] == all_of_them and d.setdefault("a", b"") == all_of_them
    assert d.setdefault("a", b"\xff") == all_of_them and d.setdefault("b", b"\xff") == b"text"
    assert d.pop("a") == all_of_them
    text = DistDict(cluster, prefix=prefix)
    assert text["b"] == "text"
    with pytest.raises(CodecError):
        text["c"]
    with pytest.raises(CodecError):
        dict(text)
    with pytest.raises(CodecError):
        DistDict(cluster, prefix=prefix, codec="json")["c"]


def test_a_codec_of_ones_own(cluster: Cluster, prefix: str) -> None:
    numbers: Codec[int] = Codec(lambda n: n.to_bytes(8, "big"), lambda b: int.from_bytes(b, "big"))
    d = DistDict(cluster, prefix=prefix, codec=numbers)
    d["a"] = 2**63
    assert d["a"] + 1 == 2**63 + 1
    with pytest.raises(ValueError, match="text, json, bytes"):
        DistDict(cluster, codec="yaml")  # type: ignore[call-overload]


def test_the_leader_is_found(members: Members, cluster: Cluster) -> None:
    assert cluster.leader() == members.leader().endpoint
