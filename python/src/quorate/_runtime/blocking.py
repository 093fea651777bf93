"""The runtime of the blocking classes: urllib3 and threads."""

import contextlib
import ssl
import threading
import time
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import Future
from typing import Any, cast

import urllib3
from urllib3.connection import HTTPSConnection

from . import CONNECT_SECONDS, Address, Job, Request, Response, Signal, Unsent, Work

#: The pool size. Each waiting call uses a connection. Additional ones are opened on demand.
_CONNECTIONS_KEPT = 256


def run[T](coroutine: Coroutine[Any, Any, T]) -> T:
    """Completes a coroutine that waits only through a :class:`BlockingRuntime`."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        return cast(T, end.value)
    coroutine.close()
    raise AssertionError("a blocking call was suspended")


class BlockingRuntime:
    """A runtime whose coroutines block their thread."""

    def __init__(self) -> None:
        self._pools: dict[Address, urllib3.HTTPConnectionPool] = {}

    async def send(self, address: Address, request: Request) -> Response:
        pool = self._pools.get(address) or self._pools.setdefault(address, _pool(address))
        connect_seconds = min(request.seconds, CONNECT_SECONDS)

        with _os_errors():
            response = pool.urlopen(
                request.method,
                request.target,
                body=request.body,
                headers=request.headers,
                retries=False,
                redirect=False,
                timeout=urllib3.Timeout(connect=connect_seconds, read=request.seconds),
                preload_content=not request.is_streamed,
            )
            if request.is_streamed and response.status == 200:
                return Response(200, response.headers, stream=_Stream(response))
            return Response(response.status, response.headers, response.data or b"")

    async def sleep(self, seconds: float) -> None:
        time.sleep(max(0.0, seconds))

    def signal(self) -> Signal:
        return _Signal()

    def spawn[T](self, work: Work[T], name: str) -> Job[T]:
        job: _Job[T] = _Job()
        threading.Thread(target=job.run, args=(work,), name=name, daemon=True).start()
        return job

    def clean_up[T](self, work: Work[T]) -> Job[T]:
        job: _Job[T] = _Job()
        job.future.set_result(run(work()))
        return job

    def close(self) -> None:
        """Closes the connections. The next request reconnects."""
        pools = list(self._pools.values())
        self.forget_connections()
        for pool in pools:
            pool.close()

    def forget_connections(self) -> None:
        """Drops the pools without closing them, because a parent process may still use them."""
        self._pools = {}


def _pool(address: Address) -> urllib3.HTTPConnectionPool:
    if address.tls is None:
        return urllib3.HTTPConnectionPool(address.host, address.port, maxsize=_CONNECTIONS_KEPT)
    context = address.tls

    class Connection(HTTPSConnection):
        def connect(self) -> None:
            self.ssl_context = context()
            try:
                super().connect()
            except ssl.SSLError as error:
                # urllib3 would report this like a failure after the request.
                raise urllib3.exceptions.NewConnectionError(self, str(error)) from error

    pool = urllib3.HTTPSConnectionPool(address.host, address.port, maxsize=_CONNECTIONS_KEPT)
    pool.ConnectionCls = Connection
    return pool


@contextlib.contextmanager
def _os_errors() -> Iterator[None]:
    """Converts the errors of urllib3."""
    errors = urllib3.exceptions
    try:
        yield
    except (errors.NewConnectionError, errors.ConnectTimeoutError) as error:
        raise Unsent(str(error)) from error
    except errors.HTTPError as error:
        raise OSError(str(error)) from error


class _Stream:
    def __init__(self, response: urllib3.BaseHTTPResponse) -> None:
        self._response = response

    async def read(self) -> bytes:
        with _os_errors():
            return self._response.read1()

    def interrupt(self) -> None:
        # After a failed read, urllib3 has already closed the connection.
        with contextlib.suppress(OSError, ValueError, RuntimeError):
            self._response.shutdown()

    def close(self) -> None:
        self._response.close()


class _Signal:
    def __init__(self) -> None:
        self._condition = threading.Condition()

    async def wait(self, is_ready: Callable[[], bool], seconds: float) -> bool:
        timeout = None if seconds >= threading.TIMEOUT_MAX else max(0.0, seconds)
        with self._condition:
            return self._condition.wait_for(is_ready, timeout)

    def notify(self) -> None:
        with self._condition:
            self._condition.notify_all()


class _Job[T]:
    def __init__(self) -> None:
        self.future: Future[T] = Future()

    def run(self, work: Work[T]) -> None:
        try:
            self.future.set_result(run(work()))
        except BaseException as error:
            self.future.set_exception(error)

    async def result(self) -> T:
        return self.future.result()

    def cancel(self) -> None:
        pass
