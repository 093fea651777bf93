"""The REST API, the dictionary and the queue have one rule for JSON."""

from typing import Any, Dict, List

import pytest

from quorate import Cluster, CodecError, DistDict, Queue
from quorate.codecs import JSON

#: Values that a reader could mistake for others.
VALUES: List[Any] = [
    *[7, 2.5, True, None, [], {"a": ["7"]}, "Ada", "", "ü\n", "7", " 7\n", "007", "1e400", "null"],
    *['"a"', '"ü"', '"\\"a\\""', '"', "{}", "{", "NaN", "[-Infinity]", "\ufeff7", "٧", "9" * 5000],
    *["9" * 5000 + "x", "[" * 5000 + "]" * 5000],
]
#: Stored texts, and their values.
TEXTS: Dict[str, Any] = {"Ada": "Ada", "7": 7, '"7"': "7", "[1]\n": [1], "NaN": "NaN", "": ""}


def rest(cluster: Cluster, method: str, path: str, **options: Any) -> Dict[str, Any]:
    answer = cluster.call(method, path, changes=method != "GET", **options)
    assert answer.status == 200, answer
    return answer.body


@pytest.mark.parametrize("writer", ["rest", "json", "text"])
def test_each_reads_what_the_others_wrote(cluster: Cluster, writer: str) -> None:
    name = f"written-by-{writer}"
    d = DistDict(cluster, prefix=name, codec="json")
    q = Queue(cluster, name)
    values = list(TEXTS.values()) if writer == "text" else VALUES
    pairs = {f"{index:02}": value for index, value in enumerate(values)}

    assert q.empty()
    if writer == "rest":
        rest(cluster, "PUT", "/kv", body={name + key: value for key, value in pairs.items()})
        rest(cluster, "PUT", "/messages", body={"topic": name, "messages": values})
        assert d.transact(if_values={key: pairs[key] for key in pairs if type(pairs[key]) is str})
    elif writer == "json":
        d.update(pairs)
        q.put_many(values)
    else:
        DistDict(cluster, prefix=name).update(zip(pairs, TEXTS))
        Queue(cluster, name, codec="text").put_many(list(TEXTS))

    listed = rest(cluster, "GET", "/kv", query={"prefix": name})["pairs"]
    peeked = rest(cluster, "GET", f"/messages/{name}", query={"max": "100"})["messages"]
    assert [pair["value"] for pair in listed] == values
    assert [message["message"] for message in peeked] == values
    assert list(d.values()) == values
    assert [message.message for message in q.peek(100)] == values


def test_the_default_codec_of_a_dictionary_keeps_each_text(d: DistDict[str]) -> None:
    texts = {str(index): value for index, value in enumerate(VALUES) if isinstance(value, str)}
    d.update(texts)
    assert dict(d.items()) == texts


def test_json_that_python_cannot_parse_is_not_returned_as_text() -> None:
    with pytest.raises(CodecError):
        JSON.read(b"[" * 1_000_000 + b"]" * 1_000_000)


def test_a_message_is_a_number_only_if_it_keeps_its_text(cluster: Cluster, prefix: str) -> None:
    refused = ["12e4567", "3.10", "1e3", "1E+16", "-0", "0.1000000000000000000001"]
    read = {"7": 7, "-2.5": -2.5, "1e+16": 1e16, "7\n": 7, "007": "007", "[3.10]": [3.1]}
    Queue(cluster, prefix, codec="text").put_many([*refused, *read])

    messages = Queue(cluster, prefix).peek(100)
    for message in messages[: len(refused)]:
        with pytest.raises(CodecError, match='codec="text"'):
            message.message
    assert [message.message for message in messages[len(refused) :]] == list(read.values())

    # Stored values depend on the rule of the dictionary.
    assert JSON.read(b"3.10") == 3.1


@pytest.mark.parametrize("stored", ['{"a": 1, "b": [2]}', "7\n", '"Ada"', "1e3", '"\\u00fc"'])
def test_a_condition_accepts_the_value_that_was_read(
    cluster: Cluster, d: DistDict[str], prefix: str, stored: str
) -> None:
    d.update({"k": stored, "one": " 1"})
    values = DistDict(cluster, prefix=prefix, codec="json")
    read = values["k"]

    for false in {"one": 2}, {"one": True}, {"missing": 1}:
        assert values.transact(if_values={"k": read, **false}, set={"done": 1}) is None
    assert values.transact(if_values={"k": read}, if_revisions={"one": None}) is None
    assert "done" not in d

    assert values.transact(if_values={"k": read, "one": 1}, set={"done": 1})
    assert d["done"] == "1"
