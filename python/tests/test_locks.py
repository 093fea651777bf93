"""Tests of expiring keys, leases, locks and elections."""

import contextlib
import os
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Callable, List

import pytest
from members import TIMEOUT, Members, wait_for

from quorate import Cluster, DistDict, Election, Lease, Lock, LockLost, Refused, Timeout
from quorate._client import Answer, Call


@pytest.fixture
def name(prefix: str) -> str:
    """The name of a lock whose queue is under ``lock/`` in the test's dictionary."""
    return f"{prefix}lock"


def revoke_holder(cluster: Cluster, name: str) -> None:
    lease = cluster.call("GET", f"/lock/{name}").body["lease"]
    assert cluster.call("DELETE", f"/lease/{lease}").status == 200


def test_a_ttl_may_be_a_whole_float(cluster: Cluster, d: DistDict[str], name: str) -> None:
    calls: List[Callable[[float], object]] = [
        lambda ttl: d.set("a", "1", ttl=ttl),
        lambda ttl: d.setdefault("b", "1", ttl=ttl),
        lambda ttl: d.compare_and_set("c", "1", None, ttl=ttl),
        lambda ttl: d.transact(set={"d": "1"}, ttl=ttl),
    ]
    for call in calls:
        with pytest.raises(ValueError, match="ttl 1.5: must be a whole number of seconds"):
            call(1.5)
        call(600.0)
    assert all(d.ttl(key) in range(500, 602) for key in "abcd")

    with Lease(cluster, ttl=600.0) as lease, Lock(cluster, name, ttl=600.0):
        assert lease.ttl == 600


def test_keys_expire_unless_they_are_rewritten(d: DistDict[str]) -> None:
    d.set("kept", "1", ttl=1)
    d["kept"] = "2"
    with d.watch() as changes:
        d.set("a", "1", ttl=1)
        assert d.setdefault("b", "1", ttl=1) == "1"
        assert d.compare_and_set("c", "1", None, ttl=1)
        seen = [changes.poll(TIMEOUT) for _ in range(6)]
    assert {change.key for change in seen if change and change.is_removal} == {"a", "b", "c"}
    assert dict(d) == {"kept": "2"} and d.ttl("kept") is None
    with pytest.raises(KeyError):
        d.ttl("a")
    with pytest.raises(ValueError, match="at least 1"):
        d.set("a", "1", ttl=0)


def test_keys_end_with_their_lease(cluster: Cluster, d: DistDict[str]) -> None:
    with Lease(cluster, ttl=600) as lease:
        d.set("a", "1", ttl=lease)
        assert d.ttl("a") in range(500, 602)
    assert "a" not in d and not lease.is_alive()
    with pytest.raises(Refused, match="has expired or was revoked"):
        d.set("a", "1", ttl=lease)


def test_a_timeout_leaves_the_queue(members: Members, d: DistDict[str], name: str) -> None:
    other = Lock(members.endpoints, name, timeout=0.05)
    with Lock(members.endpoints, name, value="7") as lock:
        assert not other.acquire(blocking=False) and not lock.acquire(timeout=0.01)
        with pytest.raises(Timeout), other:
            pass
        holder = other.holder()
        assert holder and (holder.value, holder.token) == ("7", lock.token)
        assert lock.is_held() and not other.is_held() and len(d) == 1
    assert lock.holder() is None
    with pytest.raises(RuntimeError):
        lock.release()
    with other:
        assert other.token > holder.token
        holder = lock.holder()
        assert holder and holder.value == f"{socket.gethostname()}, process {os.getpid()}"


def test_release_distinguishes_a_revocation_from_a_retry(
    members: Members, cluster: Cluster, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    network = Cluster(members.endpoints)
    execute = network._client.execute

    async def repeat(call: Call) -> Answer:
        """Loses the first response to each deletion."""
        if call.method == "DELETE":
            await execute(call)
        return await execute(call)

    monkeypatch.setattr(network._client, "execute", repeat)
    with network, Lock(network, name, ttl=600):
        pass
    with pytest.raises(LockLost), Lock(cluster, name, ttl=600):
        revoke_holder(cluster, name)


def test_a_lost_lock_cannot_write(cluster: Cluster, d: DistDict[str], name: str) -> None:
    lock = Lock(cluster, name, ttl=3)
    assert lock.acquire()
    fenced = d.fenced(lock)
    fenced["a"] = "1"
    assert fenced.setdefault("a", "2") == "1"
    revoke_holder(cluster, name)
    assert lock.wait_lost(TIMEOUT)
    with pytest.raises(LockLost):
        lock.release()
    writes: List[Callable[[], object]] = [
        lambda: fenced.set("a", "2"),
        lambda: fenced.setdefault("b", "2"),
        lambda: fenced.update(a="2"),
        lambda: fenced.pop("a"),
        lambda: fenced.__delitem__("a"),
        fenced.clear,
    ]
    # A new acquisition does not validate the old view.
    with lock:
        for write in writes:
            with pytest.raises(LockLost):
                write()
    assert dict(d) == {"a": "1"}


def test_a_holder_notices_a_loss_before_its_successor_begins(
    members: Members, cluster: Cluster, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    network = Cluster(members.endpoints)
    execute = network._client.execute
    is_cut = False

    async def fail(call: Call) -> Answer:
        """Delays one keep-alive response, and blocks the next request."""
        nonlocal is_cut
        if not call.target.endswith("keep-alive"):
            return await execute(call)
        if is_cut:
            wait_for(lambda: not is_cut)
            raise Timeout("the network is cut")
        is_cut = True
        answer = await execute(call)
        time.sleep(0.8)
        return answer

    monkeypatch.setattr(network._client, "execute", fail)
    with network:
        with pytest.raises(LockLost, match="was lost"), Lock(network, name, ttl=2) as lock:
            with Lock(cluster, name, timeout=TIMEOUT):
                assert not lock.is_held()
        is_cut = False


def test_a_lock_outlives_a_silent_leader(members: Members, cluster: Cluster, name: str) -> None:
    with Lock(cluster, name, ttl=6) as lock:
        leader = members.leader()
        leader.pause()
        try:
            assert not lock.wait_lost(6.5)
        finally:
            leader.resume()
        holder = lock.holder()
        assert holder and holder.token == lock.token


def test_waiters_keep_their_order_across_a_leader_failure(
    members: Members, cluster: Cluster, d: DistDict[str], name: str
) -> None:
    def append(letter: str) -> None:
        with Lock(cluster, name, timeout=TIMEOUT) as lock:
            d.fenced(lock)["order"] += letter

    with ThreadPoolExecutor() as pool, Lock(cluster, name) as first:
        waiters = []
        for letter in "bcde":
            waiters.append(pool.submit(append, letter))
            wait_for(lambda: d.count("lock/") == 1 + len(waiters))
        members.kill_leader()
        d.fenced(first)["order"] = "a"
    for waiter in waiters:
        waiter.result()
    assert dict(d) == {"order": "abcde"}


def test_an_election_continues_across_a_leader_failure(
    members: Members, cluster: Cluster, d: DistDict[str], name: str
) -> None:
    first, second = Election(cluster, name), Election(cluster, name)
    leaders = Election(cluster, name).observe(TIMEOUT)
    values = (leader and leader.value for leader in leaders)
    with contextlib.closing(leaders), ThreadPoolExecutor() as pool, first, second:
        assert next(values) is None
        assert first.campaign("a") and next(values) == "a"
        token = first.token
        assert not second.campaign("b", timeout=0)
        campaign = pool.submit(second.campaign, "b", TIMEOUT)
        wait_for(lambda: len(d) == 2)
        members.kill_leader()
        first.proclaim("a2")
        assert next(values) == "a2"
        assert first.campaign("a3") and next(values) == "a3"
        assert first.token == token and not second.is_leader()
        first.resign()
        assert campaign.result() and next(values) == "b" and second.token > token

        revoke_holder(cluster, name)
        with pytest.raises(LockLost):
            second.proclaim("b2")
        assert next(values) is None and not second.is_leader()
        assert second.campaign("b3", TIMEOUT) and next(values) == "b3"
    assert first.leader() is None
