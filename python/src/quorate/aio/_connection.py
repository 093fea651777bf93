"""The connections of the asynchronous runtime."""

import asyncio
import math
import socket
from collections.abc import AsyncGenerator
from typing import Any, cast

from .._runtime import Address, Deadline, Request, Unsent
from .._runtime.connect import Target, targets_of
from .._runtime.pool import is_readable

#: The time for which the result of a look-up is used. A retry can then use a result that has
#: arrived after the timeout of the first attempt.
_LOOK_UP_KEPT_SECONDS = 5.0


class Network:
    """Opens the connections of one event loop. They end with that loop, or with this object."""

    def __init__(self, cleanups: set[asyncio.Task[Any]]) -> None:
        self._open: set[Connection] = set()
        self._guard = _close_with_loop(self._open, cleanups)
        self._is_guarded = False
        self._look_ups: dict[Address, _LookUp] = {}

    async def look_up(self, address: Address, seconds: float) -> list[Target]:
        deadline = Deadline(seconds)
        while True:
            look_up = self._look_ups.get(address)
            if look_up is None or look_up.is_outdated():
                look_up = self._look_ups[address] = _LookUp(address)

            # This wait does not cancel the task, which all callers share.
            await asyncio.wait([look_up.task], timeout=deadline.left())
            if not look_up.task.done():
                raise Unsent(f"the look-up of {address.host!r} timed out; check the resolver")

            # The end of `asyncio.run` cancels the task, but a cleanup may still need to connect.
            if not look_up.task.cancelled():
                return look_up.result()

    async def connect(self, address: Address, target: Target, seconds: float) -> Connection:
        if not self._is_guarded:
            self._is_guarded = True
            await anext(self._guard)

        context = address.tls() if address.tls else None
        connection = Connection(self._open)
        try:
            async with asyncio.timeout(seconds):
                await asyncio.get_running_loop().create_connection(
                    lambda: connection,
                    sock=await _connect_socket(target),
                    ssl=context,
                    server_hostname=address.certified_name if context else None,
                    # uvloop keeps a cancelled handshake in memory until this time has passed.
                    ssl_handshake_timeout=max(seconds, 1.0) if context else None,
                )
        except BaseException:
            connection.close()
            raise
        return connection


class _LookUp:
    """One question to the resolver, which outlasts the timeouts of its callers."""

    def __init__(self, address: Address) -> None:
        self.task = asyncio.create_task(self._ask(address), name="quorate-look-up")
        self._kept = Deadline(0)

    def is_outdated(self) -> bool:
        """Returns whether the look-up has failed, or its result is too old."""
        return self.task.done() and self._kept.left() <= 0

    def result(self) -> list[Target]:
        found = self.task.result()
        if isinstance(found, OSError):
            raise Unsent(f"cannot connect: {found}") from found
        return found

    async def _ask(self, address: Address) -> list[Target] | OSError:
        loop = asyncio.get_running_loop()
        try:
            found = await loop.getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM)
        except OSError as error:
            # The loop would log the exception of a task whose callers have all left.
            return error

        self._kept = Deadline(_LOOK_UP_KEPT_SECONDS)
        return targets_of(found)


async def _connect_socket(target: Target) -> socket.socket:
    opened = target.new_socket()
    try:
        opened.setblocking(False)
        await asyncio.get_running_loop().sock_connect(opened, target.address)
    except BaseException:
        opened.close()
        raise
    return opened


async def _close_with_loop(
    connections: set[Connection], cleanups: set[asyncio.Task[Any]]
) -> AsyncGenerator[None]:
    """Closes connections at the end of ``asyncio.run``, which finalizes generators after tasks."""
    try:
        yield
    finally:
        try:
            while cleanups:
                await asyncio.wait(cleanups)
        finally:
            for connection in list(connections):
                connection.close()


class Connection(asyncio.Protocol):
    """A transport. A timeout applies to a whole response, or to each read of a stream."""

    _transport: asyncio.Transport

    def __init__(self, opened: set[Connection]) -> None:
        self._loop = asyncio.get_running_loop()
        #: The set that has this connection while it is open.
        self._opened = opened
        self._received: list[bytes] = []
        self._error: Exception | None = None
        self._waiter: asyncio.Future[None] | None = None
        self._descriptor = -1
        self._read_seconds = 0.0
        self._deadline = math.inf

    # The events of the transport.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._descriptor = transport.get_extra_info("socket").fileno()
        self._opened.add(self)

    def data_received(self, data: bytes) -> None:
        # A stream that nobody reads must not fill the memory.
        if self._received:
            self._transport.pause_reading()
        self._received.append(data)
        self._wake()

    def connection_lost(self, exc: Exception | None) -> None:
        self._opened.discard(self)
        self._error = exc
        self._wake()

    # The methods for the pool.

    async def send(self, data: bytes, request: Request) -> None:
        self._read_seconds = request.seconds
        self._deadline = math.inf if request.is_streamed else self._loop.time() + request.seconds
        if self in self._opened:
            self._transport.write(data)

    async def receive(self) -> bytes:
        if not self._received and self in self._opened:
            await self._wait()

        if self._received:
            data = b"".join(self._received)
            is_paused = len(self._received) > 1
            self._received.clear()
            if is_paused and self in self._opened:
                self._transport.resume_reading()
            return data

        if self in self._opened:
            raise TimeoutError("the request timed out")
        if self._error is not None:
            raise OSError(str(self._error)) from self._error
        return b""

    def is_usable(self) -> bool:
        if self not in self._opened or self._transport.is_closing():
            return False

        # A member may have refused a large request before all of it was sent.
        if self._received or self._transport.get_write_buffer_size():
            return False

        # If the loop was busy, it has not yet noticed that the other side closed the connection.
        return not is_readable(self._descriptor)

    def interrupt(self) -> None:
        self.close()

    def close(self) -> None:
        # An orderly end of TLS needs a reply, which may arrive after the loop has ended.
        if self in self._opened and not self._loop.is_closed():
            self._transport.abort()
        self._opened.discard(self)

    async def _wait(self) -> None:
        """Waits for data, the end of the connection, or the timeout."""
        end = min(self._deadline, self._loop.time() + self._read_seconds)
        timer = self._loop.call_at(end, self._wake)
        self._waiter = self._loop.create_future()
        try:
            await self._waiter
        finally:
            self._waiter = None
            timer.cancel()

    def _wake(self) -> None:
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)
