"""A forked child shares nothing with its parent, whether or not Python's hooks have run."""

import subprocess
import sys

import pytest
from members import TIMEOUT

PRELUDE = """
import asyncio, contextlib, os, sys, time, traceback

# The package then misses each fork, as it does in a server that forks in C.
endpoints, prefix, how = sys.argv[1:]
if how == "missed":
    os.register_at_fork = lambda **_: None

from quorate import Cluster, DistDict, Lease, Lock, LockLost, aio

cluster = Cluster(endpoints, timeout=60)
d = DistDict(cluster, prefix=prefix)

def in_children(work, count=1):
    for number in range(count):
        if os.fork() == 0:
            try:
                work(number)
                os._exit(0)
            except BaseException:
                traceback.print_exc()
                os._exit(1)
    assert [os.wait()[1] for _ in range(count)] == [0] * count

def raises(kind, function):
    with contextlib.suppress(kind):
        function()
        raise AssertionError(f"no {kind.__name__}")
"""

PROGRAMS = {
    "connections": """
        d.update({str(number): f"value {number}" for number in range(4)})

        def read(number):
            for _ in range(200):
                assert d[str(number)] == f"value {number}"

        in_children(read, count=4)
        read(0)
    """,
    "sessions": """
        d.increment("n")
        in_children(lambda _: d.increment("n"), count=3)
        assert d.increment("n") == 5
    """,
    "event_loop": """
        loop, d = asyncio.new_event_loop(), aio.DistDict(endpoints, prefix=prefix)
        loop.run_until_complete(d.increment("n"))
        in_children(lambda _: asyncio.run(d.increment("n")), count=3)
        assert loop.run_until_complete(d.increment("n")) == 5
    """,
    "locks": """
        lock = Lock(cluster, prefix + "lock", ttl=600)

        def contend(_):
            assert not lock.is_held()
            d.fenced(lock)["written"] = "with the parent's token"
            raises(LockLost, lock.release)
            assert not lock.acquire(blocking=False)

        with lock, Lease(cluster, ttl=600) as lease:
            d.set("leased", "1", ttl=lease)
            in_children(contend)
            in_children(lambda _: lease.revoke())
            assert lock.holder().token == lock.token and "leased" in d

        in_children(lambda _: (lock.acquire(), lock.release()), count=2)
    """,
    "turns": """
        lock = Lock(cluster, prefix + "lock", ttl=600)
        with lock:
            if os.fork() == 0:
                with lock:
                    os._exit(0)
        assert os.wait()[1] == 0
    """,
    "watches": """
        def use(_):
            raises(RuntimeError, changes.poll)
            changes.close()

        with d.watch() as changes:
            in_children(use)
            d["a"] = "1"
            assert changes.poll(60).value == "1"
    """,
    "mirrors": """
        def wait_for(value):
            while mirror.get("a") != value:
                time.sleep(0.01)

        def follow(_):
            d["a"] = "child"
            wait_for("child")
            mirror.close()

        with d.mirror() as mirror:
            in_children(follow)
            d["a"] = "parent"
            wait_for("parent")
    """,
    "registrations": """
        with d.register("a", "1", ttl=600) as registration:
            registered = d.entry("a")
            in_children(lambda _: registration.close())
            assert d.entry("a") == registered

            in_children(lambda _: d.set("a", "2"))
            assert d["a"] == "2"
        assert "a" not in d
    """,
}

#: The child sleeps while its parent changes a key. Its first read must not return the old value.
IDLE_CHILD = """
    from quorate._mirror import core

    core._CATCH_UP_SECONDS = 60
    d["a"] = "old"
    mirror = d.mirror()
    asleep, wake = os.pipe()
    if os.fork() == 0:
        os.read(asleep, 1)
        os._exit(mirror["a"] != "new")

    d["a"] = "new"
    os.write(wake, b"!")
    assert os.wait()[1] == 0
"""


def run(program, members, prefix, how):
    source = f"{PRELUDE}\nif True:{program}"
    command = [sys.executable, "-c", source, ",".join(members.endpoints), prefix, how]
    subprocess.run(command, check=True, timeout=2 * TIMEOUT)


@pytest.mark.parametrize("how", ["hooked", "missed"])
@pytest.mark.parametrize("name", PROGRAMS)
def test_a_child_has_its_own(members, prefix, name, how):
    run(PROGRAMS[name], members, prefix, how)


def test_a_mirror_is_current_at_the_first_read_after_a_missed_fork(members, prefix):
    run(IDLE_CHILD, members, prefix, "missed")
