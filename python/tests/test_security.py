"""Tests of TLS and users against a real member."""

import asyncio
import pickle
import queue
import shutil
import ssl
import subprocess
from pathlib import Path
from typing import Any, Iterator

import pytest
from members import TIMEOUT, Member, Members, free_ports

from quorate import (
    AuthenticationFailed,
    Cluster,
    DistDict,
    Lock,
    PermissionDenied,
    Queue,
    TlsError,
    aio,
)
from quorate._endpoint.security import NO_TLS, refusal_in
from quorate._runtime import Unsent


class Secured:
    """A member with mutual TLS."""

    def __init__(self, program: Path, directory: Path) -> None:
        self._program, self._directory, self.pki = program, directory, directory / "pki"
        client, peer = free_ports(2)
        command = [str(program), "serve", "--name=n1", f"--data-dir={directory / 'data'}"]
        command += [f"--certs={self.pki / 'n1'}", "--bcrypt-cost=4"]
        command += [f"--listen-client-urls=https://127.0.0.1:{client}"]
        command += [f"--listen-peer-urls=https://127.0.0.1:{peer}"]
        self.member = Member(command, client, directory / "output.txt")

    def run(self, line: str) -> None:
        """Runs a command as root. Its input is the password of all users."""
        subprocess.run(
            [str(self._program), *line.split()],
            env={"QUORATE_ENDPOINTS": self.member.endpoint, "QUORATE_CLIENT_CERTS": "pki/root"},
            cwd=self._directory,
            input=b"secret\n",
            check=True,
            timeout=TIMEOUT,
        )

    def connect(self, **options: Any) -> Cluster:
        return Cluster(self.member.endpoint, timeout=TIMEOUT, **options)


@pytest.fixture(scope="module")
def secured(program: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Secured]:
    secured = Secured(program, tmp_path_factory.mktemp("secured"))
    secured.run("certs create n1 --dir pki")
    secured.run("certs create n1 --dir other")
    secured.member.start()
    try:
        secured.member.wait_until_ready()
        secured.run("user add root:secret")
        secured.run("auth enable")
        yield secured
    finally:
        secured.member.kill()


def test_tokens_are_renewed_and_permissions_apply(secured: Secured) -> None:
    for line in [
        "auth disable",
        "user add ann:secret",
        "role add app",
        "user grant-role ann app",
        "role grant-permission app readwrite app/ --prefix",
        "role grant-permission app readwrite --topic jobs",
        "topic create jobs",
        "send jobs m",
    ]:
        secured.run(line)
    # The password overrides root's certificate.
    with secured.connect(certs=secured.pki / "root", user="ann", password="secret") as cluster:
        d = DistDict(cluster)
        d["other"] = "1"
        assert d.transact(if_values={"other": "1"})
        with d.watch("app/k") as changes:
            secured.run("auth enable")
            with pytest.raises(PermissionDenied):
                d["other"] = "2"
            for value in "ab":
                with Lock(cluster, "app/lock", ttl=600) as lock:
                    secured.run("user passwd ann --interactive=false")
                    d.fenced(lock)["app/k"] = value
                change = changes.poll(TIMEOUT)
                assert change is not None and change.value == value
            secured.run("user passwd ann --interactive=false")
            assert d.transact(if_values={"app/k": "b"})
            with pytest.raises(PermissionDenied):
                d.transact(delete=["other"])
            assert dict(DistDict(cluster, prefix="app/").items()) == {"k": "b"}
            assert Queue(cluster, "jobs").get_nowait() == "m"
            assert Queue(cluster, "jobs").configure(max_deliveries=3).max_deliveries == 3
            with pytest.raises(PermissionDenied) as denied:
                Queue(cluster, "invoices").put("m")
            assert all(word in str(denied.value) for word in ("ann", "write", "invoices"))
            secured.run("user revoke-role ann app")
            with pytest.raises(PermissionDenied):
                changes.poll(TIMEOUT)


def test_a_ca_needs_no_key_usage(program: Path, tmp_path: Path) -> None:
    """The members accept such a CA, which a plain ``openssl req -x509`` writes."""
    (tmp_path / "empty.cnf").touch()
    create = "openssl req -config empty.cnf -x509 -newkey ed25519 -nodes"
    for options in [
        "-subj /CN=ca -keyout ca.key -out ca.crt -addext basicConstraints=CA:true",
        "-subj /CN=n1 -keyout n1.key -out n1.crt -addext subjectAltName=IP:127.0.0.1 "
        "-CA ca.crt -CAkey ca.key",
    ]:
        subprocess.run(f"{create} {options}".split(), cwd=tmp_path, check=True)

    client, peer = free_ports(2)
    command = [str(program), "serve", f"--data-dir={tmp_path / 'data'}"]
    command += [f"--cert-file={tmp_path / 'n1.crt'}", f"--key-file={tmp_path / 'n1.key'}"]
    command += [f"--listen-client-urls=https://127.0.0.1:{client}"]
    command += [f"--listen-peer-urls=http://127.0.0.1:{peer}"]
    member = Member(command, client, tmp_path / "output.txt")
    member.start()
    try:
        member.wait_until_ready()
        with Cluster(member.endpoint, timeout=TIMEOUT, cacert=tmp_path / "ca.crt") as cluster:
            assert "k" not in DistDict(cluster)
    finally:
        member.kill()


def test_refusals_have_their_own_errors(secured: Secured) -> None:
    root, other = secured.pki / "root", secured.pki / "../other/root"
    cases: Any = [
        (AuthenticationFailed, dict(certs=root, user="root", password="not-secret")),
        (AuthenticationFailed, dict(certs=root, token="secret")),
        (TlsError, dict()),
        (TlsError, dict(cacert=root / "ca.crt")),
        (TlsError, dict(certs=root, cacert=other / "ca.crt")),
        (TlsError, dict(certs=other, cacert=root / "ca.crt")),
    ]
    for kind, options in cases:
        with secured.connect(**options) as cluster:
            with pytest.raises(kind) as error:
                DistDict(cluster)["k"] = "v"
            assert "secret" not in f"{error.value} {cluster}"
            with pytest.raises(kind):
                DistDict(cluster).watch()
        with pytest.raises(kind):
            asyncio.run(aio.DistDict(aio.Cluster(secured.member.endpoint, **options)).set("k", "v"))


def test_tls_to_a_member_without_it_is_no_timeout(members: Members) -> None:
    with Cluster(f"https://{members.endpoints[0]}") as cluster:
        with pytest.raises(TlsError, match="use http://"):
            DistDict(cluster)["k"] = "v"


@pytest.mark.parametrize("reason", NO_TLS)
def test_a_damaged_response_is_no_refused_handshake(reason: str) -> None:
    cause = ssl.SSLError()
    cause.reason = reason
    unsent, sent = Unsent(), OSError()
    unsent.__cause__ = sent.__cause__ = cause
    assert refusal_in(unsent) is cause
    assert refusal_in(sent) is None


def test_a_certificate_is_enough_for_transactions_and_past_reads(secured: Secured) -> None:
    with secured.connect(certs=secured.pki / "root") as cluster:
        d = DistDict(cluster)
        revision = d.transact(set={"k": "old"})
        d["k"] = "new"
        assert d.get("k", revision=revision) == "old"


def test_a_wait_over_tls_is_interrupted(secured: Secured, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate._queue.topic._WAIT_SECONDS", TIMEOUT)

    async def run() -> None:
        async with aio.Cluster(secured.member.endpoint, certs=secured.pki / "root") as cluster:
            q = aio.Queue(cluster, "tls")
            assert await q.empty()
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(q.get(), 0.2)
            # This call begins after the cancelled one has ended.
            with pytest.raises(queue.Empty):
                await asyncio.wait_for(q.get_nowait(), TIMEOUT / 2)

    asyncio.run(run())


def test_new_connections_use_renewed_files(secured: Secured, tmp_path: Path) -> None:
    shutil.copytree(secured.pki / "../other/root", tmp_path, dirs_exist_ok=True)
    with secured.connect(certs=tmp_path) as cluster:
        d = DistDict(cluster)
        with pytest.raises(TlsError):
            d["renewed"] = "v"
        shutil.copytree(secured.pki / "root", tmp_path, dirs_exist_ok=True)
        d["renewed"] = "v"
        (tmp_path / "client.key").write_text("incomplete")
        cluster.close()
        assert d["renewed"] == "v"


def test_a_pickled_cluster_reads_its_files_at_the_first_call(
    secured: Secured, tmp_path: Path
) -> None:
    folder = tmp_path / "certs"
    shutil.copytree(secured.pki / "root", folder)
    data = pickle.dumps(secured.connect(certs=folder, user="root", password="secret"))
    folder.rename(tmp_path / "away")
    with pickle.loads(data) as cluster:
        with pytest.raises(ValueError, match="cannot load .*client.crt"):
            DistDict(cluster)["pickled"] = "v"
        (tmp_path / "away").rename(folder)
        DistDict(cluster)["pickled"] = "v"


def test_variables(secured: Secured, monkeypatch: pytest.MonkeyPatch) -> None:
    for name, file in [("CACERT", "ca.crt"), ("CERT", "client.crt"), ("KEY", "client.key")]:
        monkeypatch.setenv(f"ETCDCTL_{name}", str(secured.pki / "root" / file))
    monkeypatch.setenv("ETCDCTL_USER", "root:wrong")
    with DistDict(secured.member.endpoint) as d, pytest.raises(AuthenticationFailed):
        d["k"] = "v"
    monkeypatch.setenv("QUORATE_USER", "root:secret")
    with DistDict(secured.member.endpoint) as d:
        d["k"] = "v"


def test_invalid_settings(secured: Secured) -> None:
    cases: Any = [
        ("set both", dict(user="ann")),
        ("set both", dict(cert="client.crt")),
        ("only one", dict(user="ann", password="p", token="t")),
        ("missing.crt", dict(cacert="missing.crt")),
        ("use https://", dict(certs=secured.pki / "root")),
    ]
    for text, options in cases:
        with pytest.raises(ValueError, match=text):
            Cluster("http://127.0.0.1:1", **options)
