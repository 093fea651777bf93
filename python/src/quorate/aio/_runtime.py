"""The runtime of the asynchronous classes: aiohttp and tasks.

Invariants:

- A cancelled task does not wait for its cleanup. ``close`` and the end of ``asyncio.run`` do.
- aiohttp never repeats a request, because the caller counts the attempts.
"""

import asyncio
import contextlib
import math
from collections.abc import AsyncGenerator, Callable, Iterator
from dataclasses import dataclass
from typing import Any

import aiohttp
import yarl

from .._runtime import CONNECT_SECONDS, Address, Deadline, Request, Response, Signal, Unsent, Work

#: All running tasks, because the event loop has only weak references to them.
_TASKS: set[asyncio.Task[Any]] = set()


async def persist[T](work: Work[T]) -> T:
    """Begins the work again after each cancellation, such as that at the end of ``asyncio.run``."""
    while True:
        with contextlib.suppress(asyncio.CancelledError):
            return await work()


@dataclass(eq=False)
class Activity:
    """A wait that ``close`` interrupts."""

    #: The object whose ``close`` applies, besides that of the cluster.
    owner: object
    task: asyncio.Task[Any]
    interrupt: Callable[[], None]
    ended: asyncio.Future[Any]


class Job[T]:
    """A task."""

    def __init__(self, work: Work[T], name: str) -> None:
        self.task = asyncio.get_running_loop().create_task(work(), name=name)
        _TASKS.add(self.task)
        self.task.add_done_callback(_TASKS.discard)

    async def result(self) -> T:
        if not self.task.done():
            await asyncio.wait([self.task])
        return self.task.result()

    def cancel(self) -> None:
        self.task.cancel()


class AsyncRuntime:
    """A runtime whose coroutines run in an event loop."""

    def __init__(self) -> None:
        self.activities: set[Activity] = set()
        self.cleanups: set[asyncio.Task[Any]] = set()
        self._pool: _Pool | None = None

    async def send(self, address: Address, request: Request) -> Response:
        if self._pool is None or self._pool.loop is not asyncio.get_running_loop():
            self._pool = _Pool(self.cleanups)
        return await self._pool.send(address, request)

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    def signal(self) -> Signal:
        return _Signal()

    def spawn[T](self, work: Work[T], name: str) -> Job[T]:
        return Job(work, name)

    def clean_up[T](self, work: Work[T]) -> Job[T]:
        job = Job(lambda: persist(work), "quorate-cleanup")
        self.cleanups.add(job.task)
        job.task.add_done_callback(lambda task: self._end_cleanup(task, work))
        return job

    def _end_cleanup[T](self, task: asyncio.Task[T], work: Work[T]) -> None:
        self.cleanups.discard(task)

        # The end of `asyncio.run` can cancel a task before its first step, and so before `persist`.
        if task.cancelled():
            self.clean_up(work)

    async def close(self) -> None:
        """Closes the connections once their requests have ended. The next request reconnects."""
        pool = self._pool
        self._pool = None
        if pool is not None and pool.loop is asyncio.get_running_loop():
            await pool.close_when_idle()


class _Pool:
    """The connections of one event loop."""

    def __init__(self, cleanups: set[asyncio.Task[Any]]) -> None:
        self.loop = asyncio.get_running_loop()
        # With a limit, waiting consumers would block the producer that ends their waits.
        self._session = aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(limit=0),
            cookie_jar=aiohttp.DummyCookieJar(),
            middlewares=(_send_once,),
            skip_auto_headers=("accept-encoding", "content-type"),
        )
        self._guard = _close_with_loop(self._session, cleanups)
        self._is_guarded = False
        self._users = 0
        self._is_closing = False

    async def send(self, address: Address, request: Request) -> Response:
        if not self._is_guarded:
            self._is_guarded = True
            await self._guard.__anext__()

        with contextlib.ExitStack() as cleanup, _os_errors():
            self._users += 1
            cleanup.callback(self._leave)
            response = await self._request(address, request)

            if request.is_streamed and response.status == 200:
                stream = _Stream(response, cleanup.pop_all())
                return Response(200, response.headers, stream=stream)
            return Response(response.status, response.headers, await response.read())

    async def close_when_idle(self) -> None:
        self._is_closing = True
        if self._users == 0:
            await self._session.close()

    async def _request(self, address: Address, request: Request) -> aiohttp.ClientResponse:
        scheme = "https" if address.tls else "http"
        # Without `encoded`, a key such as ".." would be normalized.
        url = yarl.URL(f"{scheme}://{address.host}:{address.port}{request.target}", encoded=True)
        timeout = aiohttp.ClientTimeout(
            total=None if request.is_streamed else request.seconds,
            connect=min(request.seconds, CONNECT_SECONDS),
            sock_read=request.seconds if request.is_streamed else None,
            ceil_threshold=math.inf,
        )
        return await self._session.request(
            request.method,
            url,
            data=request.body,
            headers=request.headers,
            allow_redirects=False,
            timeout=timeout,
            ssl=address.tls() if address.tls else True,
        )

    def _leave(self) -> None:
        self._users -= 1
        if self._is_closing and self._users == 0 and self.loop.is_running():
            Job(self._session.close, "quorate-close")


async def _close_with_loop(
    session: aiohttp.ClientSession, cleanups: set[asyncio.Task[Any]]
) -> AsyncGenerator[None]:
    """Closes a session at the end of ``asyncio.run``, which finalizes generators after tasks."""
    try:
        yield
    finally:
        while cleanups and not session.closed:
            await asyncio.wait(cleanups)
        await session.close()


class _Failed(Exception):
    """An error that aiohttp does not recognize as a reason for a retry."""


async def _send_once(
    request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType
) -> aiohttp.ClientResponse:
    """Prevents aiohttp's own retry, after which a sent request could appear to be unsent."""
    try:
        return await send(request)
    except (aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError):
        raise
    except (aiohttp.ClientOSError, aiohttp.ServerDisconnectedError) as error:
        raise _Failed(str(error)) from error


@contextlib.contextmanager
def _os_errors() -> Iterator[None]:
    """Converts the errors of aiohttp."""
    try:
        yield
    except aiohttp.ClientConnectorError as error:
        cause = error.__cause__ or error
        reason = "connection refused" if isinstance(cause, ConnectionRefusedError) else cause
        raise Unsent(f"cannot connect: {reason}") from error
    except aiohttp.ConnectionTimeoutError as error:
        raise Unsent("the connection timed out") from error
    except TimeoutError as error:
        raise OSError("the request timed out") from error
    except (aiohttp.ClientError, _Failed) as error:
        raise OSError(str(error)) from error


class _Stream:
    def __init__(self, response: aiohttp.ClientResponse, cleanup: contextlib.ExitStack) -> None:
        self._response = response
        self._cleanup = cleanup

    async def read(self) -> bytes:
        with _os_errors():
            return await self._response.content.readany()

    def interrupt(self) -> None:
        # An orderly end of TLS needs a reply, which may arrive after the loop has ended.
        connection = self._response.connection
        if connection is not None and connection.transport is not None:
            connection.transport.abort()
        self._response.close()

    def close(self) -> None:
        with self._cleanup:
            self.interrupt()


class _Signal:
    def __init__(self) -> None:
        self._waiters: set[asyncio.Future[None]] = set()

    async def wait(self, is_ready: Callable[[], bool], seconds: float) -> bool:
        deadline = Deadline(seconds)
        while not is_ready():
            left = deadline.left()
            if left <= 0:
                return False

            waiter = asyncio.get_running_loop().create_future()
            self._waiters.add(waiter)
            try:
                await asyncio.wait([waiter], timeout=None if left == math.inf else left)
            finally:
                self._waiters.discard(waiter)
        return True

    def notify(self) -> None:
        while self._waiters:
            self._waiters.pop().set_result(None)
