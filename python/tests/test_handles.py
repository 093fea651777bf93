"""A dictionary, a queue and an error can be passed to another process."""

import copy
import multiprocessing
import pickle
from concurrent.futures import ProcessPoolExecutor

import pytest
from flavours import flavour  # noqa: F401

from quorate import Codec, DistDict, Lock, Queue, errors

COPIES = {
    "pickle": lambda original: pickle.loads(pickle.dumps(original)),
    "deepcopy": copy.deepcopy,
    "copy": copy.copy,
}
CODECS = {
    "text": ("text", "7"),
    "json": ("json", "seven"),
    "bytes": ("bytes", b"\xff"),
    "custom": (Codec(pickle.dumps, pickle.loads), {7}),
}


@pytest.mark.parametrize("how", COPIES)
@pytest.mark.parametrize("name", CODECS)
def test_a_copy_uses_the_same_keys_and_topic(call, members, prefix, how, name):
    codec, value = CODECS[name]
    d = call.dict(members.endpoints, prefix=prefix, codec=codec)
    q = call.queue(members.endpoints, prefix, codec=codec)
    call(d.set("first", value))
    call(q.put(value))

    call(call.owning(COPIES["pickle"](d)).set("second", value))
    call(call.owning(COPIES[how](q)).put(value))
    assert call(d.copy()) == {"first": value, "second": value}

    first, second = call(q.peek(2))
    assert first.data == second.data


@pytest.mark.parametrize("duplicate", [copy.copy, copy.deepcopy])
def test_a_dictionary_refuses_a_copy_that_would_change_the_cluster(call, duplicate):
    with pytest.raises(TypeError, match=r"use d\.copy\(\)"):
        duplicate(call.dict("127.0.0.1:1"))


def test_a_pickle_keeps_its_result_for_missing_keys(cluster, prefix):
    with COPIES["pickle"](DistDict(cluster, prefix=prefix, missing=None)) as lenient:
        assert lenient["a"] is None
    with COPIES["pickle"](DistDict(cluster, prefix=prefix)) as strict, pytest.raises(KeyError):
        strict["a"]


def test_a_type_argument_need_not_be_picklable(cluster, prefix):
    class Job(dict):
        pass

    with COPIES["pickle"](Queue[Job](cluster, prefix)) as q:
        assert q.topic == prefix


def test_a_fenced_view_refuses_to_be_pickled(cluster, d, prefix):
    with Lock(cluster, f"{prefix}lock") as lock, pytest.raises(TypeError, match="fenced view"):
        pickle.dumps(d.fenced(lock))


def test_a_process_pool_writes_and_returns_errors(d):
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        pool.submit(d.set, "a", "from the pool").result()
        with pytest.raises(errors.Refused) as refused:
            pool.submit(d.increment, "a").result()
    assert d["a"] == "from the pool" and refused.value.kind == "NotAnInteger"


@pytest.mark.parametrize(
    "error",
    [
        errors.Unavailable("text"),
        errors.Timeout("text", maybe_applied=True),
        errors.TopicFull("text", status=507),
        errors.CodecError("text", data=b"", key="a"),
    ],
    ids=repr,
)
def test_an_error_survives_pickling(error):
    copied = COPIES["pickle"](error)
    assert (type(copied), str(copied), vars(copied)) == (type(error), "text", vars(error))
