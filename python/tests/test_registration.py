"""A registered key lasts as long as its registration, and never displaces a successor."""

import pickle

import pytest
from members import TIMEOUT, wait_for

from quorate import DistDict, Lock, Refused, _registration
from quorate._runtime.blocking import run

HOUR = 3600


@pytest.fixture
def services(package, members, prefix, monkeypatch):
    """A dictionary whose registrations of an hour check their keys very often."""
    monkeypatch.setattr(_registration, "_INTERVAL", 0.02 / HOUR)
    return package.closing(package.module.DistDict(members.endpoints, prefix=prefix))


def test_a_key_lasts_until_its_registration_is_closed(package, services, d):
    d["a"] = "a predecessor"
    registration = package.open(services.register, "a", "1")
    assert d["a"] == "1" and d.ttl("a") <= 11

    package.call(registration.close)
    assert "a" not in d


@pytest.mark.parametrize("loss", ["deletion", "revocation"])
def test_a_lost_key_returns(package, services, cluster, d, prefix, loss):
    registration = package.open(services.register, "a", "1", ttl=HOUR)
    for _ in range(2):
        if loss == "deletion":
            del d["a"]
        else:
            listed = cluster.call("GET", "/kv", query={"prefix": prefix}).body["pairs"]
            cluster.call("DELETE", f"/lease/{listed[0]['lease']}")
        wait_for(lambda: d.get("a") == "1")

    package.call(registration.close)
    assert "a" not in d


UPDATES = {
    "registration": lambda services, registration: registration.set("new"),
    "set": lambda services, _: services.set("a", "new"),
    "keep_ttl": lambda services, _: services.set("a", "new", keep_ttl=True),
    "transact": lambda services, _: services.transact(set={"a": "new"}, keep_ttl=True),
}


@pytest.mark.parametrize("update", UPDATES)
def test_an_update_keeps_the_lease_and_returns_after_a_loss(package, services, d, update):
    registration = package.open(services.register, "a", "old", ttl=HOUR)
    package.call(UPDATES[update], services, registration)
    assert d["a"] == "new" and d.ttl("a")

    del d["a"]
    wait_for(lambda: "a" in d)
    assert d["a"] == "new"

    package.call(registration.close)
    assert "a" not in d
    with pytest.raises(RuntimeError, match="is closed"):
        package.call(registration.set, "late")

    package.call(services.set, "a", "permanent")
    assert d.ttl("a") is None


def test_a_key_returns_with_the_update_of_another_client(package, services, d):
    registration = package.open(services.register, "a", "old", ttl=HOUR)
    d.set("a", "new", keep_ttl=True)
    wait_for(lambda: registration._core._value.data == b"new")

    del d["a"]
    wait_for(lambda: "a" in d)
    assert d["a"] == "new"


def test_no_write_of_its_dictionary_takes_a_key_from_its_lease(package, services, d):
    package.open(services.register, "a", "old", ttl=HOUR)
    entry = d.entry("a")
    for write in [
        lambda: services.set("a", "new", ttl=HOUR),
        lambda: services.update({"a": "new"}),
        lambda: services.update({"a": "new"}, atomic=False),
        lambda: services.transact(set={"a": "new"}),
        lambda: services.compare_and_set("a", "new", entry.revision),
    ]:
        with pytest.raises(ValueError, match="'a' is registered"):
            package.call(write)
    assert d.entry("a") == entry


def test_a_successor_keeps_the_key(package, services, d):
    first = package.open(services.register, "a", "first", ttl=HOUR)
    with d.watch() as changes, d.register("a", "second", ttl=HOUR):
        assert changes.poll(TIMEOUT).value == "second"
        assert changes.poll(0.2) is None
    wait_for(lambda: d.get("a") == "first")

    with d.register("a", "third", ttl=HOUR):
        revision = d.entry("a").revision
        package.call(first.close)
        assert d.entry("a").revision == revision


def test_a_key_outlasts_an_outage_without_a_gap(single, package, caplog):
    services = package.closing(package.module.DistDict(single.endpoints, timeout=0.5))
    registration = package.open(services.register, "a", "1", ttl=5)
    (lease,) = registration._core._leases

    with DistDict(single.endpoints) as d, d.watch() as changes:
        single.stop()
        wait_for(lambda: not lease.is_alive() and "waits for the cluster" in caplog.text)
        services._store.client.timeout = TIMEOUT
        single.start()
        assert changes.poll(TIMEOUT).value == "1"

        wait_for(lambda: lease.is_deleted)
        assert d["a"] == "1"
        package.call(registration.close)
        assert "a" not in d


@pytest.mark.filterwarnings("ignore:Sending a large body")
def test_a_failed_start_leaves_no_lease(single, package):
    cluster = package.open(package.module.Cluster, single.endpoints)
    services = package.module.DistDict(cluster)
    mistakes = [
        (TypeError, "must be a str", ("a", 7), {}),
        (ValueError, "whole number", ("a", "1"), {"ttl": 0.5}),
        (ValueError, "must not be empty", ("", "1"), {}),
        (Refused, "large|exceeds", ("a", "x" * 2_000_000), {}),
    ]
    for error, text, arguments, options in mistakes:
        with pytest.raises(error, match=text):
            package.call(services.register, *arguments, **options)

    with DistDict(single.endpoints) as d:
        assert d._cluster.call("GET", "/lease").body["leases"] == []
        with Lock(single.endpoints, "lock") as lock, pytest.raises(TypeError, match="fenced"):
            d.fenced(lock).register("a", "1")


def test_objects_with_threads_or_tasks_refuse_to_be_pickled(package, services, members):
    module = package.module
    objects = [
        module.Lock("report"),
        module.Election("scheduler"),
        lease := package.call(module.Lease, members.endpoints),
        package.open(services.watch),
        package.open(services.mirror),
        package.open(services.register, "a", "1"),
    ]
    for each in objects:
        with pytest.raises(TypeError, match=f"this {type(each).__name__} belongs to its process"):
            pickle.dumps(each)
    package.call(getattr(lease, "close", lease.revoke))


def test_a_key_returns_with_the_newest_of_two_overlapping_updates(d, monkeypatch):
    monkeypatch.setattr(_registration, "_INTERVAL", 1)
    write = _registration.RegistrationCore._write

    with d.register("a", "first", ttl=HOUR) as registration:

        async def write_and_be_overtaken(*arguments):
            monkeypatch.setattr(_registration.RegistrationCore, "_write", write)
            answer = await write(*arguments)
            registration.set("newer")
            return answer

        monkeypatch.setattr(_registration.RegistrationCore, "_write", write_and_be_overtaken)
        registration.set("older")

        assert d.pop("a") == "newer"
        run(registration._core._restore())
        assert d["a"] == "newer"
