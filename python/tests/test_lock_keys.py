"""A lock has one holder, whatever other clients do to the keys under its name."""

import asyncio
import contextlib
from concurrent.futures import ThreadPoolExecutor

import pytest
from loops import in_loop
from members import TIMEOUT, wait_for

import quorate
from quorate import (
    Compacted,
    Election,
    Lease,
    Lock,
    LockBlocked,
    LockLost,
    PermissionDenied,
    Unavailable,
    aio,
)
from quorate._watch import WatchCore

#: With this time to live, no keep-alive or expiry can reveal a loss.
HOUR = 3600


@pytest.fixture
def name(prefix):
    """The name of a lock whose queue is under ``lock/`` in the test's dictionary."""
    return f"{prefix}lock"


def delete(cluster, d):
    d.clear(prefix="lock/")


def revoke(cluster, d):
    (key,) = d.keys("lock/")
    cluster.call("DELETE", f"/lease/{key.removeprefix('lock/')}")


def delete_and_put_again(cluster, d):
    (key,) = d.keys("lock/")
    del d[key]
    d.set(key, "copy", ttl=HOUR)


@pytest.fixture(params=[delete, revoke, delete_and_put_again])
def take_away(request, cluster, d):
    return lambda: request.param(cluster, d)


def test_a_holder_notices_that_its_key_is_gone(cluster, name, take_away):
    with pytest.raises(LockLost), Lock(cluster, name, ttl=HOUR) as lock:
        take_away()
        assert lock.wait_lost(TIMEOUT) and not lock.is_held()


@in_loop
async def test_an_asynchronous_leader_notices_that_its_key_is_gone(members, name, take_away):
    async with aio.Election(members.endpoints, name, ttl=HOUR) as election:
        await election.campaign("a")
        take_away()
        assert await election.wait_lost(TIMEOUT) and not election.is_leader()


def test_a_release_notices_a_loss_before_the_watch(cluster, name, take_away, monkeypatch):
    monkeypatch.setattr("quorate._locks.acquisition._WATCH_DELAY_SECONDS", HOUR)
    with pytest.raises(LockLost), Lock(cluster, name, ttl=HOUR) as lock:
        take_away()
        assert lock.is_held()


@pytest.mark.parametrize("error", [Compacted, Unavailable, PermissionDenied])
def test_a_failed_watch_neither_ends_the_lock_nor_hides_a_loss(
    cluster, d, name, error, monkeypatch
):
    failures = []

    async def fail(watch):
        failures.append(watch)
        raise error("the watch has failed")

    monkeypatch.setattr(WatchCore, "begin", fail)
    monkeypatch.setattr("quorate._locks.acquisition._PAUSE_SECONDS", 0.01)
    with pytest.raises(LockLost), Lock(cluster, name, ttl=HOUR) as lock:
        wait_for(lambda: len(failures) > 2)
        assert lock.is_held()
        delete(cluster, d)
        assert lock.wait_lost(TIMEOUT)


def test_other_changes_do_not_end_a_leadership(cluster, d, name, monkeypatch):
    seen = []
    poll = WatchCore.poll

    async def record(watch, timeout):
        seen.append(await poll(watch, timeout))
        return seen[-1]

    monkeypatch.setattr(WatchCore, "poll", record)
    with Election(cluster, name, ttl=HOUR) as election:
        election.campaign("a")
        (key,) = d
        d[f"{key}0"] = "a key that begins like the leader's"
        del d[f"{key}0"]
        election.proclaim("b")
        wait_for(lambda: any(change and change.value == b"b" for change in seen))
        assert election.is_leader()


def test_the_successor_and_the_observers_follow_a_deletion(cluster, d, name):
    first, second = Election(cluster, name, ttl=HOUR), Election(cluster, name, ttl=HOUR)
    leaders = first.observe(TIMEOUT)
    with contextlib.closing(leaders), ThreadPoolExecutor() as pool, first, second:
        first.campaign("a")
        (key,) = d
        assert next(leaders).value == "a"
        campaign = pool.submit(second.campaign, "b", TIMEOUT)
        wait_for(lambda: len(d) == 2)

        del d[key]
        assert campaign.result() and next(leaders).value == "b"
        assert first.wait_lost(TIMEOUT) and not first.campaign("a", timeout=0)


def test_a_waiter_without_a_key_never_joins_the_holder(cluster, d, name):
    with ThreadPoolExecutor() as pool, Lock(cluster, name, ttl=HOUR) as lock:
        waiter = pool.submit(Lock(cluster, name, ttl=HOUR).acquire, timeout=TIMEOUT)

        # Between two of its requests, a waiter merely joins the queue again.
        own_key = lock.holder().key

        def delete_waiter():
            d.transact(delete=[key for key in d if not own_key.endswith(key)])
            return waiter.done()

        wait_for(delete_waiter)
        assert isinstance(waiter.exception(), LockLost) and lock.is_held()


BLOCKED_CALLS = {
    "acquire": lambda package, *place: package.Lock(*place).acquire(timeout=TIMEOUT),
    "acquire_at_once": lambda package, *place: package.Lock(*place).acquire(blocking=False),
    "holder": lambda package, *place: package.Lock(*place).holder(),
    "campaign": lambda package, *place: package.Election(*place).campaign("a", TIMEOUT),
    "leader": lambda package, *place: package.Election(*place).leader(),
}


@pytest.mark.parametrize("call", BLOCKED_CALLS)
def test_a_key_without_a_lease_is_an_error(members, cluster, d, name, call):
    d["lock/config"] = "not a leader"
    with pytest.raises(LockBlocked, match="lock/config' has no lease") as error:
        BLOCKED_CALLS[call](quorate, cluster, name)
    assert error.value.key == f"{name}/config"

    with pytest.raises(LockBlocked):
        asyncio.run(BLOCKED_CALLS[call](aio, members.endpoints, name))
    assert list(d) == ["lock/config"]


@pytest.mark.parametrize("call", ["campaign", "leader"])
def test_a_registration_is_no_leader(cluster, d, name, call):
    with d.register("lock/1", "not a leader", ttl=HOUR):
        with pytest.raises(LockBlocked, match="lock/1' blocks the election"):
            BLOCKED_CALLS[call](quorate, cluster, name)
        assert list(d) == ["lock/1"]


@pytest.mark.parametrize("spelling", ["{:x}", "{:020X}", "{:d}", "nested/{:x}"])
def test_the_claim_of_another_client_is_a_leader(cluster, d, name, spelling):
    with quorate.Lease(cluster, ttl=HOUR) as lease:
        d.set("lock/" + spelling.format(int(lease.id, 16)), "other", ttl=lease)
        assert Election(cluster, name).leader().value == "other"
        assert not Election(cluster, name).campaign("ours", timeout=0)


def test_a_key_without_a_lease_is_an_error_once_it_is_the_oldest(cluster, d, name, monkeypatch):
    monkeypatch.setattr("quorate._locks.waiter._WAIT_SECONDS", 0.05)
    leaders = Election(cluster, name).observe(TIMEOUT)
    with contextlib.closing(leaders), ThreadPoolExecutor() as pool:
        with Lock(cluster, name, ttl=HOUR, value="a"):
            d["lock/config"] = "not a leader"
            waiter = pool.submit(Lock(cluster, name).acquire, timeout=TIMEOUT)
            wait_for(lambda: len(d) == 3)
            assert next(leaders).value == "a"

        assert isinstance(waiter.exception(), LockBlocked)
        with pytest.raises(LockBlocked):
            next(leaders)


@pytest.mark.parametrize("kind", ["Lock", "Election"])
def test_a_lock_needs_only_its_name(package, members, name, kind, monkeypatch):
    monkeypatch.setenv("QUORATE_ENDPOINTS", ",".join(members.endpoints))
    create = getattr(package.module, kind)
    with Lock(members.endpoints, name, value="a"):
        for contender in create(name), create(name=name, ttl=5):
            read = contender.holder if kind == "Lock" else contender.leader
            assert package.call(read).value == "a"

    with pytest.raises(TypeError, match=f"the name is missing; use {kind}"):
        create(members.endpoints)


def test_a_lock_waits_for_any_key_with_a_lease(cluster, d, name):
    lock = Lock(cluster, name)
    with Lease(cluster, ttl=HOUR) as lease:
        d.set("lock/another-recipe", "", ttl=lease)
        assert not lock.acquire(blocking=False)
    with lock:
        assert lock.is_held()
