"""Whatever waits survives an outage, unless its caller's timeout ends first."""

import shutil
import time

import pytest
from members import TIMEOUT, free_ports, wait_for

from quorate import Compacted, DistDict, Election, Lock, Timeout, Unavailable

#: The timeout of the clients that wait. Each outage lasts longer.
SHORT = 0.5
HOUR = 3600


def connect(package, members):
    """Returns a cluster with a short timeout, which a member has answered."""
    cluster = package.open(package.module.Cluster, members.endpoints, timeout=SHORT)
    wait_for(lambda: package.call(cluster.leader) is not None)
    return cluster


def waiters(caplog):
    """Returns those who have logged an outage."""
    lines = [record.getMessage() for record in caplog.records if record.name == "quorate"]
    return sorted(line.split(" waits for")[0] for line in lines if " waits for" in line)


def test_watches_and_observers_survive(single, package, caplog):
    cluster = connect(package, single)
    d = package.module.DistDict(cluster)
    running = package.open(d.watch, "a")
    leaders = package.module.Election(cluster, "running").observe()
    assert package.next(leaders).result(TIMEOUT) is None

    single.stop()
    starting = package.start(d.watch, "ab")
    first_leader = package.next(package.module.Election(cluster, "starting").observe())
    wait_for(lambda: len(waiters(caplog)) == 4)
    assert package.call(running.poll, 0.01) is None

    single.start()
    started = package.closing(starting.result(TIMEOUT))
    assert first_leader.result(TIMEOUT) is None
    with DistDict(single.endpoints) as writer, Election(single.endpoints, "running") as election:
        writer["ab"] = "1"
        election.campaign("a")
        assert package.call(running.poll, TIMEOUT).key == "ab"
        assert package.call(started.poll, TIMEOUT).key == "ab"
        assert package.next(leaders).result(TIMEOUT).value == "a"

    assert waiters(caplog).count("the watch of 'a'") == 1


def test_waiters_whose_leases_ran_out_queue_again(single, package, caplog):
    cluster = connect(package, single)
    lock = package.module.Lock(cluster, "lock", ttl=2)
    standby = package.module.Election(cluster, "standby", ttl=2)
    leader = package.module.Election(cluster, "leader", ttl=2)

    with DistDict(single.endpoints) as d:
        holders = [Lock(single.endpoints, name, ttl=HOUR) for name in ("lock", "standby")]
        assert all(holder.acquire() for holder in holders)
        assert package.call(leader.campaign, "a")
        waits = [package.start(lock.acquire), package.start(standby.campaign, "a")]
        wait_for(lambda: len(d) == 5)
        before = set(d)

        caplog.clear()
        single.stop()
        waits.append(package.start(leader.campaign, "b"))
        assert package.call(leader.wait_lost, TIMEOUT)
        wait_for(lambda: len(waiters(caplog)) >= 3)
        # The other two leases may have been renewed a little later.
        waiting = [each._core._waiter._lease for each in (lock, standby)]
        wait_for(lambda: all(lease.has_run_out() for lease in waiting))

        cluster._client.timeout = TIMEOUT
        single.start()
        wait_for(lambda: len(set(d) - before) == 3)
        assert len(d) == 5 and not waits[0].done() and not waits[1].done()

        for holder in holders:
            holder.release()
        assert [wait.result(TIMEOUT) for wait in waits] == [True, True, True]
        assert lock.is_held() and standby.is_leader() and leader.is_leader()

    assert waiters(caplog).count("the contender for 'lock'") == 1
    for end in lock.release, standby.resign, leader.resign:
        package.call(end)


def test_a_callers_timeout_applies_in_an_outage(single, package, monkeypatch):
    monkeypatch.setattr("quorate._outage._REQUEST_SECONDS_MIN", 0.1)
    cluster = package.open(package.module.Cluster, single.endpoints, timeout=HOUR)
    election = package.module.Election(cluster, "election")
    lock = package.module.Lock(cluster, "lock", timeout=0.1)
    leaders = election.observe(0.1)
    assert package.next(leaders).result(TIMEOUT) is None
    hasty = package.module.Lock(connect(package, single), "lock")

    single.stop()
    assert package.call(election.campaign, "a", 0.1) is False
    assert package.call(lock.acquire) is False
    with pytest.raises(Timeout, match=r"not acquired within 0\.1 s: no member could be reached"):
        package.call(getattr(lock, "__enter__", None) or lock.__aenter__)
    assert package.next(leaders).result(TIMEOUT) == "end"

    # False would say that another client holds the lock.
    with pytest.raises(Unavailable):
        package.call(hasty.acquire, blocking=False)


def test_a_wait_revokes_the_lease_that_an_outage_left_behind(single, package):
    lock = package.module.Lock(connect(package, single), "lock", ttl=HOUR)
    with Lock(single.endpoints, "lock", ttl=HOUR), DistDict(single.endpoints) as d:
        began = time.monotonic()
        wait = package.start(lock.acquire, timeout=1)
        wait_for(lambda: len(d) == 2 or began + 1 < time.monotonic())
        single.stop()
        assert wait.result(TIMEOUT) is False
        single.start()

    assert package.call(lock.acquire, timeout=TIMEOUT / 2)
    package.call(lock.release)


STARTS = {
    "watch": lambda module, cluster: module.DistDict(cluster).watch(),
    "acquire": lambda module, cluster: module.Lock(cluster, "a").acquire(),
    "campaign": lambda module, cluster: module.Election(cluster, "a").campaign("a", HOUR),
}


def test_a_wrong_address_is_an_error(package):
    (port,) = free_ports(1)
    cluster = package.open(package.module.Cluster, f"127.0.0.1:{port}", timeout=0.05)
    calls = [package.start(start, package.module, cluster) for start in STARTS.values()]
    calls.append(package.next(package.module.Election(cluster, "a").observe()))

    for call in calls:
        with pytest.raises(Unavailable, match=str(port)):
            call.result(TIMEOUT)


def test_a_watch_notices_that_the_revision_went_back(single, package, tmp_path):
    d = package.module.DistDict(connect(package, single))
    with DistDict(single.endpoints) as writer:
        writer["a"] = "1"
    watch = package.open(d.watch)

    single.stop()
    shutil.rmtree(tmp_path / "n1")
    single.start()
    with pytest.raises(Compacted, match="went back from 2 to 1"):
        package.call(watch.poll, TIMEOUT)
