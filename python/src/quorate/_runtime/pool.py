"""Requests over reusable connections, for both runtimes.

Invariants:

- A request is sent once, and only a failure to connect is :class:`Unsent`.
- A connection is idle only after a complete response. Any exception closes it.
- The pool needs no lock, because each change is one operation on a list or a dictionary.
"""

import select
from collections.abc import Awaitable, Callable
from typing import Protocol

from . import CONNECT_SECONDS, Address, Request, Response, Unsent
from .http import Reader, encode

#: The idle connections to one member. Open ones have no limit, because waiting consumers would
#: then block the producer that ends their waits.
_IDLE_MAX = 256


class Connection(Protocol):
    """A connection of one runtime. A failure is an :class:`OSError`."""

    async def send(self, data: bytes, request: Request) -> None:
        """Sends the bytes of a request, whose timeout also applies to the following reads."""

    async def receive(self) -> bytes:
        """Returns the next bytes, or none at the end."""

    def is_usable(self) -> bool:
        """Returns whether the idle connection can carry another request."""

    def interrupt(self) -> None:
        """Ends another thread's or task's read."""

    def close(self) -> None:
        """Closes the connection at once."""


class Pool:
    """The connections to all members."""

    def __init__(self, connect: Callable[[Address, float], Awaitable[Connection]]) -> None:
        self._connect = connect
        self._idle: dict[Address, list[Connection]] = {}

    async def send(self, address: Address, request: Request) -> Response:
        """Implements :meth:`Runtime.send`."""
        data = encode(address, request)
        idle = self._idle.setdefault(address, [])
        connection = _take_usable(idle) or await self._open(address, request)

        reader = Reader()
        try:
            await connection.send(data, request)
            while not reader.is_complete:
                reader.feed(await connection.receive())
                if request.is_streamed and reader.status == 200:
                    return Response(200, reader.headers, stream=_Stream(connection, reader))
        except BaseException:
            # The next request would read the rest of this response.
            connection.close()
            raise

        if reader.can_reuse_connection() and len(idle) < _IDLE_MAX:
            idle.append(connection)
        else:
            connection.close()

        # If the pool was closed during the request, nothing else would close this connection.
        if self._idle.get(address) is not idle:
            _close_all(idle)
        return Response(reader.status, reader.headers, reader.take_body())

    def close(self) -> None:
        """Closes each connection once its request has ended. The next request reconnects."""
        for address in list(self._idle):
            _close_all(self._idle.pop(address, []))

    async def _open(self, address: Address, request: Request) -> Connection:
        try:
            return await self._connect(address, min(request.seconds, CONNECT_SECONDS))
        except TimeoutError as error:
            raise Unsent("the connection timed out") from error
        except ConnectionRefusedError as error:
            raise Unsent("cannot connect: connection refused") from error
        except OSError as error:
            raise Unsent(f"cannot connect: {error}") from error


def is_readable(descriptor: int) -> bool:
    """Returns whether a socket has data or has been closed by the other side, without waiting."""
    # `select` fails for descriptors above 1023, but Windows has nothing else.
    if not hasattr(select, "poll"):
        return bool(select.select([descriptor], [], [], 0)[0])

    poller = select.poll()
    poller.register(descriptor, select.POLLIN)
    return bool(poller.poll(0))


def _take_usable(idle: list[Connection]) -> Connection | None:
    """Removes the most recent connection that is still open, and closes those that are not."""
    while (connection := _take(idle)) is not None:
        is_usable = False
        try:
            is_usable = connection.is_usable()
        finally:
            if not is_usable:
                connection.close()
        if is_usable:
            return connection
    return None


def _close_all(idle: list[Connection]) -> None:
    while (connection := _take(idle)) is not None:
        connection.close()


def _take(idle: list[Connection]) -> Connection | None:
    # Another thread could empty the list between a test and the removal.
    try:
        return idle.pop()
    except IndexError:
        return None


class _Stream:
    def __init__(self, connection: Connection, reader: Reader) -> None:
        self._connection = connection
        self._reader = reader

    async def read(self) -> bytes:
        reader = self._reader
        while not (part := reader.take_body()) and not reader.is_complete:
            reader.feed(await self._connection.receive())
        return part

    def interrupt(self) -> None:
        self._connection.interrupt()

    def close(self) -> None:
        self._connection.close()
