"""Tests of response handling, with scripted members."""

import asyncio
import json
import os
import socket
import threading
import time
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, Callable, Dict, Iterator, List, Tuple

import pytest

from quorate import (
    Cluster,
    DistDict,
    OutcomeUnknown,
    QuorateError,
    Refused,
    Timeout,
    Unavailable,
    aio,
)
from quorate._session import Sessions

#: The status, headers and body. ``None`` closes the connection without a response.
Response = Tuple[int, Dict[str, str], Any]
DONE: Response = (200, {"etag": '"7"'}, {"success": True})
BUSY: Response = (503, {}, {"success": False, "error": "no leader"})
HANG_UP: Response = (0, {}, None)


class Fake:
    """A member that returns scripted responses in order, and then repeats the last one."""

    def __init__(self, role: str = "Follower", term: int = 1) -> None:
        self.script: List[Response] = []
        self.heard: List[Tuple[str, str, Dict[str, str]]] = []
        self.status: Response = (200, {"quorate-index": "5"}, {"role": role, "term": term})
        self.is_silent = False
        self._stopped = threading.Event()
        fake = self

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def answer(self) -> None:
                body = self.rfile.read(int(self.headers.get("content-length", 0)))
                del body
                if fake.is_silent:
                    fake._stopped.wait()
                    self.close_connection = True
                    return
                said = fake.status if self.path == "/status" else fake.next(self)
                status, headers, content = said
                if said is HANG_UP:
                    self.close_connection = True
                    return
                data = content if isinstance(content, bytes) else json.dumps(content).encode()
                self.send_response(status)
                for name, value in headers.items():
                    self.send_header(name, value)
                self.send_header("content-length", str(len(data)))
                self.end_headers()
                self.wfile.write(data)

            do_GET = do_PUT = do_POST = do_DELETE = answer

            def log_message(self, format: str, *args: object) -> None:
                pass

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self._server.daemon_threads = True
        self.endpoint = f"127.0.0.1:{self._server.server_address[1]}"
        self._thread = threading.Thread(target=self._server.serve_forever, args=(0.01,))
        self._thread.start()

    def next(self, request: BaseHTTPRequestHandler) -> Response:
        self.heard.append((request.command, request.path, dict(request.headers.items())))
        return self.script.pop(0) if len(self.script) > 1 else self.script[0]

    def numbers(self) -> List[Tuple[str, ...]]:
        """The client, number, acknowledged and since of each request."""
        return [tuple(heard["quorate-request"].split("-")) for _, _, heard in self.heard]

    def stop(self) -> None:
        self._stopped.set()
        self._server.shutdown()
        self._server.server_close()
        self._thread.join()


@contextmanager
def fakes(
    *scripts: List[Response], leader: int = 0, timeout: float = 10.0
) -> Iterator[Tuple[List[Fake], DistDict[str]]]:
    members = [Fake("Leader" if at == leader else "Follower") for at in range(len(scripts))]
    for member, script in zip(members, scripts):
        member.script = list(script)
    try:
        with DistDict([member.endpoint for member in members], timeout=timeout) as d:
            yield members, d
    finally:
        for member in members:
            member.stop()


def test_a_batch_shrinks_if_a_proxy_refuses_its_size() -> None:
    page: Response = (413, {"content-type": "text/html"}, b"<h1>Too Large</h1>")
    with fakes([page, page, DONE]) as ([member], d):
        with pytest.raises(Refused, match="client_max_body_size"):
            d["a"] = "1"
        d.update({"a": "1", "b": "2"}, atomic=False)
        assert len(member.heard) == 4


def test_a_compressed_response_names_its_encoding() -> None:
    with fakes([(200, {"content-encoding": "gzip"}, b"\x1f\x8b")]) as (_, d):
        with pytest.raises(QuorateError, match="Content-Encoding 'gzip'"):
            d["a"]


def test_all_attempts_of_a_change_carry_the_same_number() -> None:
    with fakes([HANG_UP, BUSY, (429, {}, {}), DONE]) as ([member], d):
        d["a"] = "1"
        assert len(member.heard) == 4
        assert len(set(member.numbers())) == 1
        client, number, acknowledged, since = member.numbers()[0]
        assert (len(client), number, acknowledged, since) == (32, "1", "0", "5")
        d["b"] = "2"
        assert member.numbers()[-1] == (client, "2", "1", "5")


def test_a_transaction_is_retried_in_its_session() -> None:
    done: Response = (200, {}, {"revision": 7, "succeeded": True})
    outcome = {"quorate-session": "expired", "quorate-index": "90"}
    no_space: Response = (507, {}, {"error": "etcdserver: mvcc: database space exceeded"})
    with fakes([(409, outcome, {}), HANG_UP, done, no_space]) as ([member], d):
        assert d.transact(set={"a": "1"}) == 7
        numbers = [headers["quorate-request"] for *_, headers in member.heard]
        assert numbers[0].endswith("-1-0-5") and numbers[1].endswith("-1-0-90")
        assert numbers[1] == numbers[2]
        with pytest.raises(Refused, match="space exceeded"):
            d.transact(set={"a": "1"})


def test_asyncio_counts_each_attempt() -> None:
    """If the HTTP library repeated a request by itself, the write would be renewed and doubled."""
    expired: Response = (409, {"quorate-session": "expired"}, {"error": "expired"})
    with fakes([DONE, HANG_UP, expired]) as ([member], _):

        async def write() -> None:
            async with aio.DistDict(member.endpoint) as d:
                await d.set("..", "1")
                with pytest.raises(OutcomeUnknown):
                    await d.set("a", "1")

        asyncio.run(write())
        assert len(member.heard) == 3 and member.heard[0][1].startswith("/kv/..?")


def test_a_read_has_no_number() -> None:
    found: Response = (200, {"etag": '"7"'}, {"success": True, "key": "a", "value": "1"})
    with fakes([found]) as ([member], d):
        assert d["a"] == "1"
        assert not any(name.startswith("quorate-") for name in member.heard[0][2])


def test_the_leader_is_asked_first_and_another_if_it_fails() -> None:
    with fakes([DONE], [DONE, DONE, HANG_UP], [DONE], leader=1) as (members, d):
        for _ in range(2):
            d["a"] = "1"
        assert [len(member.heard) for member in members] == [0, 2, 0]
        assert d.leader() == members[1].endpoint
        d["a"] = "1"
        assert [len(member.heard) for member in members][1] == 3
        assert len(members[0].heard) + len(members[2].heard) == 1


def test_the_leader_with_the_higher_term_wins() -> None:
    with fakes([DONE], [DONE]) as (members, d):
        members[0].status = (200, {}, {"role": "Leader", "term": 6})
        members[1].status = (200, {}, {"role": "Leader", "term": 7})
        assert d.leader() == members[1].endpoint


def test_a_client_whose_answers_are_too_many_is_replaced() -> None:
    """A write in flight prevents the cluster from discarding the replies to later writes."""
    full: Response = (409, {"quorate-session": "full"}, {"error": "full"})
    with fakes([full, DONE]) as ([member], d):
        d["a"] = "1"
        (first, *_), (second, number, acknowledged, _) = member.numbers()
        assert first != second and (number, acknowledged) == ("1", "0")
        d["b"] = "2"
        assert member.numbers()[-1][:2] == (second, "2")
    # An attempt with an unknown outcome keeps its number. Later writes use a new client.
    with fakes([HANG_UP, full, DONE]) as ([member], d):
        d["a"] = "1"
        assert len(set(member.numbers())) == 1
        d["b"] = "2"
        assert member.numbers()[-1][0] != member.numbers()[0][0]


def test_an_expired_session_is_renewed_while_nothing_was_sent_before() -> None:
    expired: Response = (
        409,
        {"quorate-session": "expired", "quorate-index": "90"},
        {"error": "expired"},
    )
    with fakes([expired, DONE]) as ([member], d):
        d["a"] = "1"
        assert [since for *_, since in member.numbers()] == ["5", "90"]
    with fakes([HANG_UP, expired]) as ([member], d):
        with pytest.raises(OutcomeUnknown):
            d["a"] = "1"
        assert len(member.heard) == 2


def test_a_full_session_is_waited_for() -> None:
    full: Response = (409, {"quorate-session": "full"}, {"error": "full"})
    with fakes([full, full, DONE]) as ([member], d):
        d["a"] = "1"
        assert len(member.heard) == 3


def test_final_errors_are_not_retried() -> None:
    too_large: Response = (413, {}, {"success": False, "error": "too large"})
    with fakes([too_large]) as ([member], d):
        with pytest.raises(Refused, match="too large") as error:
            d["a"] = "1"
        assert error.value.status == 413 and len(member.heard) == 1
    lost: Response = (410, {"quorate-session": "reply-too-large"}, {"error": "applied, once"})
    with fakes([lost]) as ([member], d), pytest.raises(OutcomeUnknown, match="applied once"):
        d.setdefault("a", "1")


def test_clocks_that_disagree_end_a_call_unless_an_earlier_attempt_is_open() -> None:
    refused: Response = (503, {"quorate-error-kind": "NoAgreedTime"}, {"error": "the clocks differ"})
    done: Response = (200, {}, {"revision": 7, "succeeded": True})
    with fakes([refused, HANG_UP, refused, done]) as (_, d):
        with pytest.raises(Unavailable, match="the clocks differ"):
            d.transact(set={"a": "1"})
        assert d.transact(set={"a": "1"}) == 7


@pytest.mark.parametrize(("is_leader_known", "timeout"), [(False, 1), (True, 3)])
def test_a_silent_member_leaves_time_for_the_others(is_leader_known: bool, timeout: int) -> None:
    with fakes([DONE], [DONE], [DONE], timeout=timeout) as (members, d):
        if is_leader_known:
            d["a"] = "1"
        members[0].is_silent = True
        d["a"] = "2"

        async def write() -> None:
            members[0].is_silent = False
            endpoints = [member.endpoint for member in members]
            async with aio.DistDict(endpoints, timeout=timeout) as other:
                if is_leader_known:
                    await other.set("a", "1")
                members[0].is_silent = True
                await other.set("a", "2")

        asyncio.run(write())


def test_time_runs_out_with_a_reason() -> None:
    with fakes([BUSY], timeout=0.5) as ([member], d):
        with pytest.raises(Timeout, match="no leader") as error:
            d["a"] = "1"
        assert error.value.maybe_applied
        with pytest.raises(Timeout) as read:
            d["a"]
        assert not read.value.maybe_applied


def test_a_login_between_two_attempts_keeps_the_number() -> None:
    old: Response = (200, {}, {"token": "old"})
    new: Response = (200, {}, {"token": "new"})
    with fakes([old, HANG_UP, (401, {}, {}), new, DONE]) as ([member], _):
        with Cluster(member.endpoint, user="ann", password="secret") as cluster:
            DistDict(cluster)["a"] = "1"
        writes = [headers for method, _, headers in member.heard if method == "PUT"]
        assert [write["authorization"].split()[1] for write in writes] == ["old", "old", "new"]
        assert len({write["quorate-request"] for write in writes}) == 1


def test_a_denial_does_not_resolve_an_earlier_attempt() -> None:
    with fakes([HANG_UP, (403, {}, {"error": "permission denied"})]) as (_, d):
        with pytest.raises(OutcomeUnknown, match="permission denied"):
            d["a"] = "1"


def test_unreachable_endpoint() -> None:
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        endpoint = "127.0.0.1:%d" % unused.getsockname()[1]
        with DistDict([endpoint], timeout=0.5) as d:
            begun = time.monotonic()
            with pytest.raises(Unavailable, match=endpoint):
                d["a"] = "1"
            assert time.monotonic() - begun >= 0.5
        with pytest.raises(Unavailable, match="refused"):
            asyncio.run(aio.DistDict([endpoint], timeout=0.5).set("a", "1"))


def test_endpoint_of_another_service() -> None:
    with fakes([(200, {}, b"<html>")]) as ([member], d):
        with pytest.raises(QuorateError, match="is it a client address of quorate"):
            d["a"] = "1"


@pytest.mark.parametrize(
    "bad", ["", "host", ":1", "ftp://h:1", "h:1/path", "http://u:p@h:1", "h:x", []]
)
def test_invalid_endpoints(bad: Any) -> None:
    with pytest.raises(ValueError):
        Cluster(bad if isinstance(bad, list) else [bad])


def test_endpoints_as_they_are_written() -> None:
    assert repr(Cluster("h:1, http://[::1]:2")) == "Cluster(['h:1', '[::1]:2'])"
    with pytest.raises(ValueError):
        Cluster("h:1", timeout=0)


def test_endpoints_come_from_the_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("QUORATE_ENDPOINTS", "")
    monkeypatch.delenv("ETCDCTL_ENDPOINTS", raising=False)
    assert repr(Cluster()) == "Cluster(['127.0.0.1:2379'])"
    monkeypatch.setenv("ETCDCTL_ENDPOINTS", "etcd:1")
    assert repr(Cluster()) == "Cluster(['etcd:1'])"
    monkeypatch.setenv("QUORATE_ENDPOINTS", "h:1, http://[::1]:2/")
    assert repr(Cluster()) == "Cluster(['h:1', '[::1]:2'])"
    assert repr(Cluster("given:1")) == "Cluster(['given:1'])"
    with fakes([DONE]) as ([member], _):
        monkeypatch.setenv("QUORATE_ENDPOINTS", member.endpoint)
        with DistDict() as d:
            d["a"] = "1"
        assert len(member.heard) == 1


def test_finished_writes_are_acknowledged() -> None:
    sessions = Sessions()
    one, two = sessions.ticket(), sessions.ticket()
    assert two.header().endswith("-2-0-0")
    two.end()
    assert sessions.ticket().header().endswith("-3-0-0"), "one is still under way"
    one.end()
    assert sessions.ticket().header().endswith("-4-2-0")


def test_a_slow_change_does_not_hold_up_the_others() -> None:
    sessions = Sessions()
    slow = sessions.ticket()
    for _ in range(512):
        sessions.ticket().end()
    client, number, *_ = sessions.ticket().header().split("-")
    assert client != slow.header().split("-")[0]
    assert number == "1"


@pytest.mark.skipif(not hasattr(os, "fork"), reason="this system has no fork")
@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_a_forked_process_is_another_client() -> None:
    """A child that reused its parent's numbers would receive its parent's replies."""
    with fakes([DONE]) as ([member], d):
        d["a"] = "1"
        in_child(lambda: d.__setitem__("a", "2"))
        d["a"] = "3"
        clients = [client for client, *_ in member.numbers()]
        assert clients[0] == clients[2] != clients[1]
        assert [number for _, number, *_ in member.numbers()] == ["1", "1", "2"]


def in_child(work: Callable[[], None]) -> None:
    """Runs ``work`` in a child process, which must succeed."""
    child = os.fork()
    if child == 0:
        code = 1
        try:
            work()
            code = 0
        finally:
            os._exit(code)
    _, status = os.waitpid(child, 0)
    assert status == 0
