"""A mistake raises an error and changes nothing, and a list is complete."""

import asyncio
import collections

import pytest
from members import TIMEOUT, Members

from quorate import DistDict, Entry, Queue, aio

Record = collections.namedtuple("Record", "file user")

#: Each function receives a dictionary without a prefix, and a queue.
MISTAKES = {
    "clear_without_a_prefix": (lambda d, q: d.clear(), 'prefix=""'),
    "clear_with_an_unset_prefix": (lambda d, q: d.clear(prefix=None), 'prefix=""'),
    "clear_with_a_positional_prefix": (lambda d, q: d.clear(""), "positional"),
    "clear_with_a_false_prefix": (lambda d, q: d.clear(prefix=False), "str"),
    "bulk_update_with_an_option": (lambda d, q: d.update({"a": 1}, atomic=False, size=9), "'size'"),
    "put_with_a_positional_delay": (lambda d, q: q.put(1, 60), "delay=60"),
    "work_with_a_result": (lambda d, q: q.work(None), "must be a function"),
    "update_with_a_ttl": (lambda d, q: d.update({"code": 1234}, ttl=30), "transact"),
    "update_of_keywords_with_a_ttl": (lambda d, q: d.update(code=1234, ttl=30), "transact"),
    "send_with_a_ttl": (lambda d, q: d.transact(send=[q.message(1)], ttl=30), "max_age"),
    "update_with_keep_ttl": (lambda d, q: d.update({"code": 1234}, keep_ttl=True), "transact"),
    "send_with_keep_ttl": (lambda d, q: d.transact(send=[q.message(1)], keep_ttl=True), "'set'"),
    "set_with_two_expiries": (lambda d, q: d.set("a", 1, ttl=30, keep_ttl=True), "one of them"),
    "comparison_with_two_expiries": (
        lambda d, q: d.compare_and_set("a", 1, 7, ttl=30, keep_ttl=True),
        "one of them",
    ),
    "creation_with_keep_ttl": (lambda d, q: d.compare_and_set("a", 1, None, keep_ttl=True), "ttl"),
    "increment_by_a_bool": (lambda d, q: d.increment("a", True), "'by' must be an int, not bool"),
    "increment_by_a_float": (lambda d, q: d.increment("a", 1.0), "'by' must be an int"),
    "increment_by_a_string": (lambda d, q: d.increment("a", "1"), "'by' must be an int"),
    "increment_by_too_much": (lambda d, q: d.increment("a", 2**63), "64-bit"),
    "increment_by_too_little": (lambda d, q: d.increment("a", -(2**63) - 1), "64-bit"),
    "increment_with_a_ttl_of_zero": (lambda d, q: d.increment("a", ttl=0), "at least 1"),
    "increment_with_a_fractional_ttl": (lambda d, q: d.increment("a", ttl=1.5), "whole number"),
    "increment_of_the_empty_key": (lambda d, q: d.increment(""), "empty"),
    "update_of_one_pair": (lambda d, q: d.update(("id", "42")), "pairs"),
    "update_of_records": (lambda d, q: d.update([{"key": "a", "value": 1}]), "pairs"),
    "put_many_of_a_dict": (lambda d, q: q.put_many({"file": "a", "user": 7}), "use put"),
    "put_many_of_a_named_tuple": (lambda d, q: q.put_many(Record("a", 7)), "use put"),
    "put_many_of_a_string": (lambda d, q: q.put_many("job"), "use put"),
    "put_many_of_bytes": (lambda d, q: q.put_many(b"job"), "use put"),
    "put_many_of_a_bytearray": (lambda d, q: q.put_many(bytearray(b"job")), "use put"),
    "put_many_of_a_memoryview": (lambda d, q: q.put_many(memoryview(b"job")), "use put"),
    "deletion_of_a_string": (lambda d, q: d.transact(delete="key"), "collection"),
    "send_of_a_plain_message": (lambda d, q: d.transact(send={"file": "a"}), "Queue.message"),
    "peek_of_an_unknown_state": (lambda d, q: q.peek(state="failed"), "not a state"),
    "comparison_with_revision_zero": (lambda d, q: d.compare_and_set("a", 1, 0), "pass None"),
    "comparison_with_an_entry": (lambda d, q: d.compare_and_set("a", 1, Entry(1, 7)), "entry.rev"),
    "comparison_with_a_value": (lambda d, q: d.compare_and_set("a", 1, "old"), "'revision'"),
    "condition_with_a_value": (lambda d, q: d.transact(if_revisions={"a": "1"}), "'if_revisions'"),
    "transaction_of_a_list": (lambda d, q: d.transact(set=[("a", 1)]), "'set' must be a mapping"),
    "send_of_one_message": (lambda d, q: d.transact(send=q.message(1)), "'send'"),
    "read_at_a_float": (lambda d, q: d.get("a", revision=1.5), "'revision'"),
    "set_with_a_ttl_of_zero": (lambda d, q: d.set("a", 1, ttl=0), "'ttl' must be at least 1"),
    "set_with_an_endless_ttl": (lambda d, q: d.set("a", 1, ttl=1e12), "'ttl' must be at most"),
    "set_of_a_huge_key": (lambda d, q: d.set("a" * 70_000, 1), "key is too long"),
    "fence_of_a_name": (lambda d, q: d.fenced("report"), "'lock'"),
    "get_many_of_a_string": (lambda d, q: d.get_many("key"), "collection"),
    "get_many_of_numbers": (lambda d, q: d.get_many([7]), "must be a str"),
    "update_of_a_key_named_atomic": (lambda d, q: d.update(atomic=False), "key of that name"),
    "update_with_a_text_for_atomic": (lambda d, q: d.update({"a": 1}, atomic="no"), "'atomic'"),
    "update_in_parts_with_a_ttl": (lambda d, q: d.update({"a": 1}, atomic=False, ttl=9), "'ttl'"),
    "update_in_parts_of_one_pair": (lambda d, q: d.update(("id", "42"), atomic=False), "pairs"),
    "put_many_in_parts_of_a_dict": (lambda d, q: q.put_many({"a": 1}, atomic=False), "use put"),
    "put_many_of_a_number": (lambda d, q: q.put_many(7), "use put"),
    "put_many_with_a_text_for_atomic": (lambda d, q: q.put_many([1], atomic="no"), "'atomic'"),
    "take_of_a_fraction": (lambda d, q: q.take_many(1.5, ack_within=1), "'count'"),
    "ack_of_a_message": (lambda d, q: q.ack({"file": "a"}), "Delivery"),
    "ack_many_of_a_number": (lambda d, q: q.ack_many(7), "'deliveries'"),
    "negative_deliveries": (lambda d, q: q.configure(max_deliveries=-1), "'max_deliveries'"),
    "size_as_a_float": (lambda d, q: q.configure(max_bytes=1e6), "'max_bytes'"),
    "flag_as_a_text": (lambda d, q: q.configure(discard_dead="no"), "'discard_dead'"),
    "purge_of_a_negative_id": (lambda d, q: q.purge(ids=[-1]), "'ids'"),
    "peek_after_a_negative_id": (lambda d, q: q.peek(all_states=True, after_id=-1), "'after_id'"),
    "peek_of_two_selections": (lambda d, q: q.peek(state="dead", all_states=True), "one of them"),
}


@pytest.mark.parametrize("mistake", MISTAKES)
def test_a_mistake_sends_no_request(model, mistake):
    call, fix = MISTAKES[mistake]
    with pytest.raises((TypeError, ValueError), match=fix):
        call(DistDict(model.endpoint, codec="json"), Queue(model.endpoint, "jobs"))

    d, q = aio.DistDict(model.endpoint, codec="json"), aio.Queue(model.endpoint, "jobs")
    with pytest.raises((TypeError, ValueError), match=fix):
        asyncio.run(call(d, q))
    assert not model.heard


def test_a_key_may_be_named_ttl(d):
    d.update({"ttl": "30"})
    assert d["ttl"] == "30" and d.ttl("ttl") is None


def test_clear_removes_what_it_names(program, tmp_path):
    members = Members(program, tmp_path, count=1)
    try:
        members.start()
        with DistDict(members.endpoints, timeout=TIMEOUT) as whole:
            whole.update({"app/old/1": "", "app/new": "", "old/1": "", "other": ""})
            app = DistDict(whole._cluster, prefix="app/")
            app.clear(prefix="old/")
            assert list(whole) == ["app/new", "old/1", "other"]
            app.clear(prefix="")
            whole.clear(prefix="old/")
            assert list(whole) == ["other"]
            whole.clear(prefix="")
            assert not whole
    finally:
        members.stop()


def ids_of(messages):
    return [message.id for message in messages]


@pytest.mark.parametrize("sizes", [[400_000] * 5, [60_000, 1_000_000, 1], [0] * 10_001], ids=len)
def test_a_peek_returns_as_many_messages_as_asked(cluster, prefix, sizes):
    q = Queue(cluster, prefix, codec="bytes")

    def send(delay):
        messages = [b"x" * size for size in sizes]
        batch_max = 10_000 if len(sizes) > 100 else 1
        ids = []
        for start in range(0, len(messages), batch_max):
            ids += q.put_many(messages[start : start + batch_max], delay=delay)
        return ids

    delayed = send(delay=3600)
    waiting = send(delay=0)
    for count in len(sizes) - 1, 2**40:
        assert ids_of(q.peek(count)) == waiting[:count]
        assert ids_of(q.peek(count, state="delayed")) == delayed[:count]
        assert ids_of(q.peek(count, all_states=True, after_id=delayed[-1])) == waiting[:count]
    q.delete()


def test_a_long_peek_is_in_delivery_order_and_repeats_nothing(cluster, prefix):
    q = Queue(cluster, prefix, codec="bytes")
    first, *others = (q.put(b"x" * 400_000) for _ in range(6))
    q.nack(q.take(ack_within=3600))
    assert ids_of(q.peek(10)) == [*others, first]
    q.delete()


@pytest.mark.parametrize(
    "create, fix",
    [
        (lambda: DistDict("settings/"), "prefix='settings/'"),
        (lambda: DistDict(aio.Cluster()), "aio.Cluster"),
        (lambda: aio.Lease(30), "ttl=30"),
    ],
)
def test_a_wrong_first_argument_names_its_fix(create, fix):
    with pytest.raises((TypeError, ValueError), match=fix):
        create()


def test_a_registration_without_await_warns():
    with pytest.warns(RuntimeWarning, match="never awaited"):
        aio.DistDict().register("a", "1")
