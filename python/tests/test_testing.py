"""The tools for the tests of a user's code."""

import asyncio
import gc
import os
import re
import signal
import socket
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path

import pytest
from members import wait_for
from packaging.requirements import Requirement

import quorate
from quorate import Cluster, DeliveryLost, DistDict, Queue, QuorateError, Unavailable, aio, testing
from quorate.testing import _server

PROJECT = Path(__file__).parents[1]


@pytest.fixture
def temporary(tmp_path, monkeypatch):
    """The folder in which clusters have their directories."""
    folder = tmp_path / "temporary"
    folder.mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(folder))
    monkeypatch.setenv("TMPDIR", str(folder))
    return folder


def script(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(0o755)
    return path


def is_listening(endpoint):
    host, port = endpoint.split(":")
    with socket.socket() as caller:
        return caller.connect_ex((host, int(port))) == 0


# The cluster.


@pytest.mark.parametrize("members", [1, 3])
def test_both_kinds_of_classes_use_the_endpoints_across_an_outage(members, temporary):
    async def read(endpoints):
        async with aio.DistDict(endpoints) as d:
            return await d.get("key")

    with testing.cluster(members=members) as local, DistDict(local.endpoints) as d:
        assert len(local.endpoints) == members
        d["key"] = "value"

        with local.outage(), pytest.raises(Unavailable):
            DistDict(local.endpoints, timeout=0.1).get("key")

        assert d["key"] == asyncio.run(read(local.endpoints)) == "value"

    assert not any(map(is_listening, local.endpoints))
    assert not list(temporary.iterdir())


def test_nobody_gets_the_ports_during_an_outage():
    with testing.cluster() as local, local.outage():
        host, port = local.endpoints[0].split(":")
        for number in int(port), int(port) + 1:
            with socket.socket() as other, pytest.raises(OSError, match="in use"):
                other.bind((host, number))


def test_earlier_objects_use_each_new_cluster_and_no_other(members, prefix, monkeypatch):
    monkeypatch.setenv("QUORATE_ENDPOINTS", ",".join(members.endpoints))
    default = Cluster()
    d = DistDict(default, prefix=prefix)
    jobs = Queue("jobs")
    async_jobs = aio.Queue("other jobs")

    with DistDict(members.endpoints, prefix=prefix) as explicit:
        explicit["key"] = "real"
        for _ in range(2):
            with testing.cluster():
                assert d.increment("key") == 1
                assert jobs.put("job") == asyncio.run(async_jobs.put("job")) == 1
                assert explicit["key"] == "real"

    default.timeout = 0.1
    with pytest.raises(Unavailable):
        d.get("key")


def test_the_enclosing_cluster_returns():
    with testing.cluster() as outer:
        d = DistDict()
        d["key"] = "outer"
        with testing.cluster():
            assert "key" not in d

        assert d["key"] == "outer"
        assert os.environ["QUORATE_ENDPOINTS"] == outer.endpoints[0]


def test_the_settings_for_a_real_cluster_do_not_apply(members, monkeypatch, tmp_path):
    monkeypatch.setenv("QUORATE_ENDPOINTS", f"https://{members.endpoints[0]}")
    monkeypatch.setenv("QUORATE_USER", "ann:secret")
    earlier = DistDict()
    monkeypatch.setenv("ETCDCTL_CACERT", str(tmp_path / "missing"))
    monkeypatch.setenv("QUORATE_ELECTION_TIMEOUT", "never")
    before = dict(os.environ)

    with testing.cluster(), DistDict() as later:
        earlier["key"] = "value"
        assert later["key"] == "value"

    assert dict(os.environ) == before


def test_clusters_leave_no_open_files():
    d = DistDict()

    def count_after_a_cluster():
        with testing.cluster():
            d["key"] = "value"
        gc.collect()
        return len(os.listdir("/dev/fd"))

    assert count_after_a_cluster() >= count_after_a_cluster()


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGTERM, signal.SIGINT])
def test_a_killed_test_leaves_no_server(number, temporary):
    source = """
import quorate.testing, signal, sys
signal.signal(signal.SIGINT, signal.default_int_handler)
with quorate.testing.cluster() as local:
    print(*local.endpoints, flush=True)
    sys.stdin.read()
"""
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen([sys.executable, "-c", source], process_group=0, **pipes) as test:
        endpoint = test.stdout.readline().strip()
        assert is_listening(endpoint)
        os.killpg(test.pid, number)

    wait_for(lambda: not is_listening(endpoint))
    assert not list(temporary.iterdir())


@pytest.mark.parametrize(
    ("ending", "seconds", "problem"),
    [("exit 3", 60, "has ended with status 3"), ("sleep 600", 1, "is not ready after 1 s")],
)
def test_a_failed_start_shows_the_last_output(ending, seconds, problem, temporary, monkeypatch):
    server = script(temporary.parent / "server", f"seq 100; echo 'the disk is full' >&2; {ending}")
    monkeypatch.setenv("QUORATE_BINARY", str(server))
    monkeypatch.setattr(_server, "_START_SECONDS", seconds)

    expected = f"(?s){problem}.*was:\n82\n.*the disk is full$"
    with pytest.raises(RuntimeError, match=expected), testing.cluster():
        pass
    assert not list(temporary.iterdir())


@pytest.mark.parametrize(
    ("members", "error"), [(0, ValueError), (7, ValueError), ("3", TypeError), (True, TypeError)]
)
def test_the_number_of_members_is_checked(members, error):
    with pytest.raises(error, match="'members' must be"), testing.cluster(members=members):
        pass


def test_the_variable_precedes_the_wheel_and_the_path(tmp_path, monkeypatch):
    monkeypatch.setattr(_server, "_WHEEL", "sample-server")
    monkeypatch.setenv("PATH", str(tmp_path / "path"))
    monkeypatch.delenv("QUORATE_BINARY")
    with pytest.raises(FileNotFoundError, match=r"quorate-client\[server\]"):
        _server.find_binary()

    on_path = script(tmp_path / "path/quorate", "")
    assert _server.find_binary() == on_path

    in_wheel = script(tmp_path / "bin/quorate", "")
    record = tmp_path / "lib/sample_server-1.dist-info/RECORD"
    record.parent.mkdir(parents=True)
    record.write_text("../bin/quorate,,\n")
    monkeypatch.syspath_prepend(tmp_path / "lib")
    assert _server.find_binary() == in_wheel

    in_target = script(tmp_path / "lib/bin/quorate", "")
    assert _server.find_binary() == in_target

    monkeypatch.setenv("QUORATE_BINARY", str(on_path))
    assert _server.find_binary() == on_path

    monkeypatch.setenv("QUORATE_BINARY", str(record))
    with pytest.raises(FileNotFoundError, match="QUORATE_BINARY=.* is not a program"):
        _server.find_binary()


def test_the_extra_requires_the_server_of_this_version():
    project = tomllib.loads((PROJECT / "pyproject.toml").read_text())["project"]
    (text,) = project["optional-dependencies"]["server"]
    server = Requirement(text)
    assert (server.name, server.specifier) == ("quorate-server", f"=={quorate.__version__}")

    # Where no wheel exists, pip would refuse to install the client too.
    for system, has_wheel in ("linux", True), ("darwin", True), ("win32", False):
        assert server.marker.evaluate({"sys_platform": system}) == has_wheel


# Jobs.


@pytest.mark.parametrize(
    ("codec", "message", "received"),
    [("json", {"pair": (1, 2)}, {"pair": [1, 2]}), ("text", "é", "é"), ("bytes", b"\0", b"\0")],
)
def test_a_job_is_the_same_with_and_without_a_cluster(codec, message, received):
    detached = testing.delivery(message, topic="jobs", codec=codec)
    with testing.cluster():
        real = testing.delivery(message, topic="jobs", codec=codec)

    for job in detached, real:
        assert (job.topic, job.id, job.count, job.message) == ("jobs", 1, 1, received)


def test_a_job_is_acknowledged_once():
    async def finish(job):
        async with aio.DistDict() as d:
            return await d.transact(set={"key": "value"}, ack=[job])

    with testing.cluster():
        first = testing.delivery(1)
        second = testing.delivery(2)
        assert DistDict().transact(ack=[first])
        assert asyncio.run(finish(second))
        assert Queue("jobs").ack(testing.delivery(3, topic="jobs"))

        with pytest.raises(DeliveryLost):
            asyncio.run(finish(first))


def test_a_job_of_no_cluster_ends_no_real_one():
    detached = testing.delivery(1, topic="jobs")
    with testing.cluster(), DistDict() as d, Queue("jobs") as jobs:
        real = testing.delivery(1, topic="jobs")
        with pytest.raises(QuorateError):
            d.transact(set={"key": "value"}, ack=[detached])

        assert "key" not in d
        assert jobs.ack(real)


def test_waiting_messages_are_not_taken_for_the_job():
    with testing.cluster(), Queue("jobs") as jobs:
        jobs.put("older")
        with pytest.raises(ValueError, match="has waiting messages"):
            testing.delivery("newer", topic="jobs")

        assert [(job.message, job.count) for job in jobs.peek(9)] == [("older", 0)]


# The example service.


def test_the_readme_quotes_the_example():
    readme = (PROJECT / "examples/service/README.md").read_text()
    example = "".join(file.read_text() for file in PROJECT.glob("examples/service/*.py"))

    blocks = re.findall(r"```python\n(.*?)```", readme, re.DOTALL)
    assert blocks
    for block in blocks:
        assert block in example


def test_a_process_pool_follows_each_cluster(program):
    script = """if True:
        import os
        from concurrent.futures import ProcessPoolExecutor
        from quorate import testing

        def seen():
            with ProcessPoolExecutor(1) as pool:
                return pool.submit(os.getenv, "QUORATE_ENDPOINTS").result()

        assert seen() == "real:1"
        for _ in range(2):
            with testing.cluster() as local:
                assert [seen()] == local.endpoints
        assert seen() == "real:1"
    """
    variables = {**os.environ, "QUORATE_BINARY": str(program), "QUORATE_ENDPOINTS": "real:1"}
    subprocess.run([sys.executable, "-c", script], env=variables, check=True)
