"""A copy of a cluster has its settings, and neither its connections nor its session."""

import asyncio
import copy
import gc
import os
import pickle

import pytest
from test_client import DONE, fakes

from quorate import AuthenticationFailed, Cluster, DistDict, aio

COPIES = [copy.copy, copy.deepcopy, lambda cluster: pickle.loads(pickle.dumps(cluster))]


def write(cluster):
    if isinstance(cluster, Cluster):
        DistDict(cluster)["k"] = "v"
    else:
        asyncio.run(aio.DistDict(cluster).set("k", "v"))


@pytest.mark.parametrize("kind", [Cluster, aio.Cluster])
@pytest.mark.parametrize("duplicate", COPIES)
@pytest.mark.parametrize("token", [None, "ours"])
def test_a_copy_has_the_settings_and_a_new_session(kind, duplicate, token, monkeypatch):
    with fakes([DONE]) as ([member], _):
        monkeypatch.setenv("QUORATE_ENDPOINTS", member.endpoint)
        cluster = kind(timeout=7, token=token)
        write(cluster)

        for name in ("ENDPOINTS", "CLIENT_CERTS", "USER", "AUTH_JWT_TOKEN"):
            monkeypatch.setenv(f"QUORATE_{name}", "theirs")
        other = duplicate(cluster)
        write(other)

    assert type(other) is kind
    assert other._client.timeout == 7
    first, second = (headers for *_, headers in member.heard)
    assert first.get("authorization") == second.get("authorization")
    assert member.numbers()[0][0] != member.numbers()[1][0]


@pytest.mark.parametrize("kind", [Cluster, aio.Cluster])
@pytest.mark.parametrize(
    ("variables", "arguments"),
    [
        ({"QUORATE_USER": "ann", "QUORATE_PASSWORD": "{}"}, {}),
        ({"ETCDCTL_USER": "ann:{}"}, {}),
        ({"QUORATE_PASSWORD": "{}"}, {"user": "ann"}),
        ({"QUORATE_AUTH_JWT_TOKEN": "{}"}, {}),
    ],
)
def test_a_pickle_omits_the_secrets_of_the_environment(kind, variables, arguments, monkeypatch):
    def export(secret):
        for name, value in variables.items():
            monkeypatch.setenv(name, value.format(secret))

    export("first-secret")
    data = pickle.dumps(kind("127.0.0.1:1", **arguments))
    assert b"secret" not in data

    export("second-secret")
    loaded = pickle.loads(data)
    login = loaded._client._login
    assert (login.password or login.token) == "second-secret"
    assert b"secret" not in pickle.dumps(loaded)


def test_a_pickle_without_its_password_fails_at_the_first_call(monkeypatch):
    monkeypatch.setenv("QUORATE_PASSWORD", "secret")
    data = pickle.dumps(Cluster("127.0.0.1:1", user="ann"))

    monkeypatch.delenv("QUORATE_PASSWORD")
    loaded = pickle.loads(data)
    with pytest.raises(AuthenticationFailed, match="this process's environment"):
        write(loaded)


@pytest.mark.parametrize("kind", [Cluster, aio.Cluster])
def test_copies_that_nobody_closes_leave_no_sockets(kind, members):
    data = pickle.dumps(kind(members.endpoints))
    gc.collect()
    before = len(os.listdir("/dev/fd"))

    # A pool does not wait for the garbage collector before its next task.
    gc.disable()
    try:
        for _ in range(5):
            write(pickle.loads(data))
        assert len(os.listdir("/dev/fd")) <= before
    finally:
        gc.enable()
    gc.collect()
