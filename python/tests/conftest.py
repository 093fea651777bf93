"""Fixtures: a shared cluster and a unique key prefix for each test."""

import os
import resource
from pathlib import Path
from typing import Iterator

import members as processes
import pytest
from model import Model, serving
from packages import package, single  # noqa: F401

from quorate import Cluster, DistDict


def pytest_configure():
    # `quorate.testing` must run the same server as the other tests, also in the examples.
    if path := processes.binary():
        os.environ["QUORATE_BINARY"] = str(path.absolute())


@pytest.fixture(scope="session")
def program() -> Path:
    path = processes.binary()
    if path is None:
        pytest.fail("quorate binary not found: run cargo build, or set QUORATE_BINARY")
    return path


@pytest.fixture(scope="session")
def shared(program: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[processes.Members]:
    """Three members that all tests share."""
    members = processes.Members(program, tmp_path_factory.mktemp("cluster"))
    try:
        members.start()
        yield members
    finally:
        members.stop()


@pytest.fixture
def members(shared: processes.Members) -> processes.Members:
    """The shared members, restarted if necessary."""
    shared.start()
    return shared


@pytest.fixture
def cluster(members: processes.Members) -> Iterator[Cluster]:
    with Cluster(members.endpoints, timeout=processes.TIMEOUT) as cluster:
        yield cluster


@pytest.fixture
def prefix(request: pytest.FixtureRequest) -> str:
    """A key prefix that is unique to the test."""
    return f"{request.node.name}/"


@pytest.fixture
def d(cluster: Cluster, prefix: str) -> DistDict[str]:
    """An empty dictionary."""
    return DistDict(cluster, prefix=prefix)


@pytest.fixture
def many_sockets():
    """Lets the process open a few thousand sockets until the test ends."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, 4096), hard))
    yield
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


@pytest.fixture
def model() -> Iterator[Model]:
    with serving() as model:
        yield model
