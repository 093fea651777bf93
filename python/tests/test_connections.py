"""Both runtimes against a scripted socket, which behaves as members and HTTP/1.1 proxies may."""

import asyncio
import contextlib
import queue
import signal
import socket
import sys
import threading
from types import SimpleNamespace

import pytest
import uvloop
from loops import in_loop
from members import TIMEOUT, free_ports

from quorate import Cluster
from quorate._runtime import Address, Request, Unsent
from quorate._runtime.blocking import BlockingRuntime, run
from quorate._runtime.http import Reader, encode
from quorate.aio._runtime import AsyncRuntime

OK = b"HTTP/1.1 200 OK\r\nETag: 7 \r\n"
WHOLE = OK + b"Content-Length: 4\r\n\r\nbody"
CHUNKED = OK + b"Transfer-Encoding: chunked\r\n\r\n"
GET = Request("GET", "/", TIMEOUT, {})
NAME = Address("members.test", 2379, None)

#: Valid responses, whether the sender then closes its connection, and whether that is reused.
VALID = {
    "length": (WHOLE, False, True),
    "chunks": (CHUNKED + b"1\r\nb\r\n3;x=y\r\nody\r\n0\r\nTrailer: t\r\n\r\n", False, True),
    "interim": (b"HTTP/1.1 100 Continue\r\n\r\n" + WHOLE, False, True),
    "hints": (b"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n" + WHOLE, False, True),
    "trailer": (CHUNKED + b"4\r\nbody\r\n0\r\nETag: 8\r\n\r\n", False, True),
    "last": (OK + b"Connection: Close\r\nContent-Length: 4\r\n\r\nbody", False, False),
    "1.0": (WHOLE.replace(b"1.1", b"1.0"), False, False),
    "no length": (OK + b"\r\nbody", True, False),
    "closed while idle": (WHOLE, True, False),
}


class Server:
    """Answers each request with the next of its responses, on any connection."""

    def __init__(self, host="127.0.0.1"):
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        self._listener = socket.create_server((host, 0), family=family)
        self.address = Address(host, self._listener.getsockname()[1], None)
        #: The bytes of each response, and whether the connection ends after it.
        self.script = []
        self.connections = []
        self.heard = queue.Queue()
        self.ended = queue.Queue()
        self._threads = [threading.Thread(target=self._accept)]
        self._threads[0].start()

    def _accept(self):
        with contextlib.suppress(OSError):
            while True:
                connection, _ = self._listener.accept()
                self.connections.append(connection)
                self._threads.append(threading.Thread(target=self._serve, args=(connection,)))
                self._threads[-1].start()

    def _serve(self, connection):
        with connection, contextlib.suppress(OSError):
            while request := connection.recv(4096):
                response, is_last = self.script.pop(0)
                self.heard.put(request)
                connection.sendall(response)
                if is_last:
                    break
        self.ended.put(connection)

    def close(self):
        for opened in [self._listener, *self.connections]:
            with contextlib.suppress(OSError):
                opened.shutdown(socket.SHUT_RDWR)
        for thread in self._threads:
            thread.join()
        self._listener.close()


@pytest.fixture
def server():
    with contextlib.closing(Server()) as server:
        yield server


@pytest.fixture(params=["blocking", "asyncio", "uvloop"])
def driver(request):
    """A runtime, and the function that completes its coroutines."""
    if request.param == "blocking":
        with contextlib.closing(BlockingRuntime()) as runtime:
            yield runtime, run
    else:
        new_loop = uvloop.new_event_loop if request.param == "uvloop" else None
        with asyncio.Runner(loop_factory=new_loop) as runner:
            yield AsyncRuntime(), runner.run


@pytest.mark.parametrize("name", VALID)
def test_a_connection_is_reused_only_if_it_stays_open(driver, server, name):
    runtime, complete = driver
    data, is_last, is_reused = VALID[name]
    server.script = [(data, is_last), (WHOLE, False)]

    response = complete(runtime.send(server.address, GET))
    assert (response.status, response.headers["etag"], response.data) == (200, "7", b"body")

    if is_last:
        server.ended.get(timeout=TIMEOUT)
    assert complete(runtime.send(server.address, GET)).data == b"body"
    assert len(server.connections) == (1 if is_reused else 2)


@pytest.mark.parametrize("name", VALID)
def test_a_response_may_arrive_byte_by_byte(name):
    data, *_ = VALID[name]
    reader = Reader()
    for byte in data:
        assert not reader.is_complete
        reader.feed(bytes([byte]))
    if name == "no length":
        reader.feed(b"")
    assert reader.is_complete
    assert (reader.status, reader.headers["etag"], reader.take_body()) == (200, "7", b"body")


@pytest.mark.parametrize("name", VALID)
def test_a_response_may_be_split_anywhere(name):
    data, *_ = VALID[name]
    for position in range(1, len(data)):
        reader = Reader()
        reader.feed(data[:position])
        reader.feed(data[position:])
        assert not {"link", "trailer"} & reader.headers.keys()
        assert (reader.status, reader.headers["etag"], reader.take_body()) == (200, "7", b"body")


def test_the_headers_have_a_limit():
    reader = Reader()
    reader.feed(OK)
    with pytest.raises(OSError, match="exceed 100 KiB"):
        for _ in range(200):
            reader.feed(b"Name: " + b"x" * 1000 + b"\r\n")


@pytest.mark.parametrize(
    "data", [b"", OK, WHOLE[:-1], CHUNKED + b"4\r\nbody\r\n", b"SSH-2.0\r\n", WHOLE + WHOLE]
)
def test_after_a_damaged_response_the_request_may_have_been_applied(driver, server, data):
    runtime, complete = driver
    server.script = [(data, True)]
    with pytest.raises(OSError) as error:
        complete(runtime.send(server.address, GET))
    assert not isinstance(error.value, Unsent)
    assert len(server.connections) == 1


def test_a_timeout_closes_the_connection(driver, server):
    runtime, complete = driver
    server.script = [(WHOLE, False), (WHOLE[:-1], False), (WHOLE, False)]
    complete(runtime.send(server.address, GET))
    with pytest.raises(TimeoutError):
        complete(runtime.send(server.address, Request("GET", "/", 0.05, {})))
    assert complete(runtime.send(server.address, GET)).data == b"body"
    assert server.ended.get(timeout=TIMEOUT) is server.connections[0]


def test_a_timeout_retires_the_idle_connections(driver, server):
    runtime, complete = driver

    async def fill_pool():
        sends = [runtime.spawn(lambda: runtime.send(server.address, GET), "") for _ in range(3)]
        for _ in sends:
            while server.heard.empty():
                await runtime.sleep(0.002)
            server.heard.get()

        for connection in server.connections:
            connection.sendall(WHOLE)
        for send in sends:
            await send.result()

    server.script = [(b"", False)] * 4 + [(WHOLE, False)]
    complete(fill_pool())
    with pytest.raises(TimeoutError):
        complete(runtime.send(server.address, Request("GET", "/", 0.05, {})))
    server.heard.get(timeout=TIMEOUT)

    assert complete(runtime.send(server.address, GET)).data == b"body"
    assert len(server.connections) == 4


@pytest.fixture
def resolver(monkeypatch):
    """The resolver of the name `members.test`, which answers while its event is set."""
    resolver = SimpleNamespace(ports=[], questions=0, answers=threading.Event())
    resolver.answers.set()
    real = socket.getaddrinfo

    def answer(host, *arguments, **options):
        if host != "members.test":
            return real(host, *arguments, **options)
        resolver.questions += 1
        assert resolver.answers.wait(TIMEOUT)
        return [real("127.0.0.1", port, type=socket.SOCK_STREAM)[0] for port in resolver.ports]

    async def answer_in_uvloop(_loop, *arguments, **options):
        return await asyncio.to_thread(answer, *arguments, **options)

    monkeypatch.setattr(socket, "getaddrinfo", answer)
    monkeypatch.setattr(uvloop.Loop, "getaddrinfo", answer_in_uvloop)
    return resolver


@pytest.mark.parametrize(
    "failure", [(b"", False), (b"", True), (WHOLE.replace(b"200", b"503"), False)]
)
def test_the_failed_address_of_a_name_is_tried_last(driver, server, resolver, failure):
    runtime, complete = driver
    server.script = [(WHOLE, True)] * 2

    with contextlib.closing(Server()) as bad:
        bad.script = [failure]
        resolver.ports = [bad.address.port, server.address.port]
        with contextlib.suppress(OSError):
            complete(runtime.send(NAME, Request("GET", "/", 0.5, {})))

        for _ in range(2):
            assert complete(runtime.send(NAME, GET)).status == 200
            server.ended.get(timeout=TIMEOUT)
        assert len(bad.connections) == 1


def test_a_name_needs_only_one_address_that_accepts(driver, server, resolver):
    runtime, complete = driver
    server.script = [(WHOLE, False)]
    resolver.ports = [*free_ports(1), server.address.port]
    assert complete(runtime.send(NAME, GET)).data == b"body"


@in_loop
async def test_all_tasks_share_a_look_up_that_outlasts_their_timeouts(server, resolver):
    runtime = AsyncRuntime()
    server.script = [(WHOLE, False)]
    resolver.ports = [server.address.port]
    resolver.answers.clear()

    sends = [runtime.send(NAME, Request("GET", "/", 0.01, {})) for _ in range(50)]
    for error in await asyncio.gather(*sends, return_exceptions=True):
        assert isinstance(error, Unsent) and "look-up of 'members.test'" in str(error)

    resolver.answers.set()
    assert (await runtime.send(NAME, GET)).data == b"body" and resolver.questions == 1


def test_ctrl_c_closes_the_connection(driver, server):
    runtime, complete = driver
    server.script = [(WHOLE[:-1], False), (WHOLE, False)]

    def interrupt():
        server.heard.get(timeout=TIMEOUT)
        signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)

    # A process in the background inherits a setting that ignores the signal.
    previous = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        with pytest.raises(KeyboardInterrupt):
            threading.Thread(target=interrupt).start()
            complete(runtime.send(server.address, GET))
    finally:
        signal.signal(signal.SIGINT, previous)
    assert complete(runtime.send(server.address, GET)).data == b"body"
    assert server.ended.get(timeout=TIMEOUT) is server.connections[0]


def test_the_parser_runs_no_code_in_which_it_could_swallow_ctrl_c():
    parser = Reader()._parser
    events = []
    sys.setprofile(lambda _frame, event, _argument: events.append(event))
    try:
        parser.feed_data(VALID["chunks"][0])
    finally:
        sys.setprofile(None)
    assert "call" not in events


def test_a_refusal_is_read_although_the_request_was_cut_off(server):
    server.script = [(b"HTTP/1.1 413 Too Large\r\nContent-Length: 0\r\n\r\n", True)]
    request = Request("PUT", "/", TIMEOUT, {}, bytes(32 * 1024 * 1024))
    assert run(BlockingRuntime().send(server.address, request)).status == 413


def test_an_interruption_ends_the_read_of_a_stream(driver, server):
    runtime, complete = driver
    server.script = [(CHUNKED + b"4\r\nbody\r\n", False)]

    async def read():
        request = Request("GET", "/", 10 * TIMEOUT, {}, is_streamed=True)
        response = await runtime.send(server.address, request)
        with contextlib.closing(response.stream) as stream:
            assert await stream.read() == b"body"
            reading = runtime.spawn(stream.read, "reader")
            await runtime.sleep(0)
            stream.interrupt()
            with pytest.raises(OSError):
                await reading.result()

    complete(read())


def test_ipv6(driver):
    runtime, complete = driver
    try:
        server = Server("::1")
    except OSError:
        pytest.skip("this system has no IPv6")
    with contextlib.closing(server):
        server.script = [(WHOLE, False)]
        assert complete(runtime.send(server.address, GET)).data == b"body"
        assert b"\r\nhost: [::1]:%d\r\n" % server.address.port in server.heard.get()


@pytest.mark.parametrize("text", ["a\r\nb: c", "a\n", "\0", "ü"])
def test_no_text_begins_another_line(text):
    address = Address("h", 1, None)
    for request in [
        Request(text, "/", 1, {}),
        Request("GET", text, 1, {}),
        Request("GET", "/", 1, {text: "v"}),
        Request("GET", "/", 1, {"name": text}),
    ]:
        with pytest.raises(ValueError):
            encode(address, request)

    line, *rest = encode(address, Request("GET", f"/{text}", 1, {})).splitlines()
    assert line.isascii() and len(line.split()) == 3
    assert rest == encode(address, GET).splitlines()[1:]

    with pytest.raises(ValueError, match="HOST:PORT"):
        Cluster([f"h{text} h:1"])
