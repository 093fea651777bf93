"""A transaction compares and increments counters, and its TTL leaves no lease behind."""

import pickle
from concurrent.futures import ThreadPoolExecutor

import pytest

from quorate import DistDict, Lock, Queue, Refused

HOUR = 3600


@pytest.mark.parametrize(
    ("conditions", "holds"),
    [
        ({"at_least": {"five": 30}}, False),
        ({"at_most": {"five": 30}}, True),
        ({"at_least": {"five": 5}, "at_most": {"five": 5}}, True),
        ({"at_least": {"missing": 0}}, True),
        ({"at_least": {"missing": 1}}, False),
    ],
)
def test_a_condition_compares_numbers(package, members, d, prefix, conditions, holds):
    d.increment("five", 5)
    own = package.closing(package.module.DistDict(members.endpoints, prefix=prefix))

    assert (package.call(own.transact, **conditions, set={"order": "tea"}) is not None) == holds
    assert ("order" in d) == holds


def test_the_result_is_the_revision_and_has_the_sums(d):
    d["stock"] = "3"
    result = d.transact(increment={"stock": -1, "sold": 1}, set={"order": "tea"}, ttl=HOUR)

    assert result == d.entry("order").revision
    assert pickle.loads(pickle.dumps(result)).sums == {"stock": 2, "sold": 1}
    assert d.ttl("order") is not None and d.ttl("stock") is d.ttl("sold") is None


def test_threads_sell_exactly_their_stock(cluster, d, prefix):
    d.increment("stock", 50)
    jobs = Queue(cluster, prefix)

    def sell(number):
        order, job = {f"orders/{number}": "tea"}, jobs.message(number)
        return d.transact(at_least={"stock": 1}, increment={"stock": -1}, set=order, send=[job])

    with ThreadPoolExecutor(8) as threads:
        sales = [sale for sale in threads.map(sell, range(80)) if sale]

    assert sorted(sale.sums["stock"] for sale in sales) == list(range(50))
    assert d.count(prefix="orders/") == jobs.qsize() == 50


@pytest.mark.parametrize(
    ("arguments", "error", "text"),
    [
        ({"increment": {"text": 1}}, Refused, "text' is not a decimal"),
        ({"at_least": {"text": 1}}, Refused, "text' is not a decimal"),
        ({"increment": {"huge": 1}}, Refused, "would not fit"),
        ({"increment": {"order": 1}}, Refused, "only one of"),
        ({"increment": {"n": 1.5}}, TypeError, "'increment' must be an int"),
        ({"at_most": {"n": True}}, TypeError, "'at_most' must be an int"),
        ({"at_least": {"n": 2**63}}, ValueError, "64-bit"),
        ({"increment": ["n"]}, TypeError, "must be a mapping"),
    ],
)
def test_a_failure_changes_nothing(d, arguments, error, text):
    pairs = {"text": "007", "huge": str(2**63 - 1)}
    d.update(pairs)

    with pytest.raises(error, match=text):
        d.transact(set={"order": "tea"}, **arguments)
    assert d.copy() == pairs


def test_a_fenced_view_can_count(cluster, d, prefix):
    with Lock(cluster, prefix + "lock") as lock:
        assert d.fenced(lock).transact(increment={"n": 2}).sums == {"n": 2}


def test_a_rewritten_key_leaves_no_lease(single):
    with DistDict(single.endpoints) as d:
        for number in range(5):
            d.transact(set={"progress": str(number)}, ttl=HOUR)
        d.transact(if_revisions={"progress": None}, set={"other": ""}, ttl=HOUR)

        assert len(d._cluster.call("GET", "/lease").body["leases"]) == 1


def test_an_older_cluster_gets_a_lease_for_a_ttl_and_no_counter(d, monkeypatch):
    async def has_version_0_6():
        return False

    monkeypatch.setattr(d._store.client, "has_version_0_6", has_version_0_6)
    d.transact(set={"code": "1234"}, ttl=HOUR)
    assert 0 < d.ttl("code") <= HOUR

    with pytest.raises(Refused, match="upgrade finalize"):
        d.transact(increment={"n": 1})
