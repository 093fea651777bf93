"""Requests over reusable connections, for both runtimes.

Invariants:

- A request is sent once, and only a failure to connect is :class:`Unsent`.
- A connection is idle only after a complete response. Any exception closes it.
- The pool needs no lock, because each change is one operation on a list or a dictionary.
"""

import select
import time
from dataclasses import dataclass

from . import Address, Request, Response
from .connect import Connection, Dialer, Network, Target
from .http import Reader, encode

#: The idle connections to one member. Open ones have no limit, because waiting consumers would
#: then block the producer that ends their waits.
_IDLE_MAX = 256
#: The time after which an idle connection is not reused, because a firewall may have dropped it.
_IDLE_SECONDS = 15.0


@dataclass(slots=True)
class _Link:
    """A connection, and what the pool knows about it."""

    connection: Connection
    target: Target
    idle_since: float = 0.0


class Pool:
    """The connections to all members."""

    def __init__(self, network: Network) -> None:
        self._network = network
        self._hosts: dict[Address, _Host] = {}

    async def send(self, address: Address, request: Request) -> Response:
        """Implements :meth:`Runtime.send`."""
        data = encode(address, request)
        host = self._hosts.get(address) or self._add_host(address)
        link = host.take_usable() or _Link(*await host.dialer.connect(request.seconds))

        connection = link.connection
        reader = Reader()
        try:
            await connection.send(data, request)
            while not reader.is_complete:
                reader.feed(await connection.receive())
                if request.is_streamed and reader.status == 200:
                    return Response(200, reader.headers, stream=_Stream(connection, reader))
        except BaseException as error:
            # The next request would read the rest of this response.
            connection.close()
            host.on_error(link, error)
            raise

        host.on_response(link, reader)

        # If the pool was closed during the request, nothing else would close this connection.
        if self._hosts.get(address) is not host:
            host.close_idle()
        return Response(reader.status, reader.headers, reader.take_body())

    def close(self) -> None:
        """Closes each connection once its request has ended. The next request reconnects."""
        for address in list(self._hosts):
            if host := self._hosts.pop(address, None):
                host.close_idle()

    def _add_host(self, address: Address) -> _Host:
        return self._hosts.setdefault(address, _Host(Dialer(self._network, address)))


class _Host:
    """The idle connections to one member's address."""

    def __init__(self, dialer: Dialer) -> None:
        self.dialer = dialer
        self._idle: list[_Link] = []

    def take_usable(self) -> _Link | None:
        """Removes the most recent connection that is still open, and closes those that are not."""
        while (link := self._take()) is not None:
            is_usable = False
            try:
                is_recent = time.monotonic() - link.idle_since < _IDLE_SECONDS
                is_usable = is_recent and link.connection.is_usable()
            finally:
                if not is_usable:
                    link.connection.close()
            if is_usable:
                return link
        return None

    def on_response(self, link: _Link, reader: Reader) -> None:
        """Keeps a connection for the next request, if it is any good."""
        if reader.status == 503 and self.dialer.has_several_targets():
            # This member may be cut off from the others, which have the same name.
            link.connection.close()
            self.dialer.on_failure(link.target)
            self.close_idle()
        elif reader.can_reuse_connection() and len(self._idle) < _IDLE_MAX:
            link.idle_since = time.monotonic()
            self._idle.append(link)
        else:
            link.connection.close()

    def on_error(self, link: _Link, error: BaseException) -> None:
        """Keeps the retry of a failed request from failing in the same way."""
        if isinstance(error, OSError):
            self.dialer.on_failure(link.target)

        # A balancer that has silently lost this connection has probably lost the idle ones too.
        # Each of them would cost the retry another timeout.
        if isinstance(error, TimeoutError):
            self.close_idle()

    def close_idle(self) -> None:
        while (link := self._take()) is not None:
            link.connection.close()

    def _take(self) -> _Link | None:
        # Another thread could empty the list between a test and the removal.
        try:
            return self._idle.pop()
        except IndexError:
            return None


def is_readable(descriptor: int) -> bool:
    """Returns whether a socket has data or has been closed by the other side, without waiting."""
    # `select` fails for descriptors above 1023, but Windows has nothing else.
    if not hasattr(select, "poll"):
        return bool(select.select([descriptor], [], [], 0)[0])

    poller = select.poll()
    poller.register(descriptor, select.POLLIN)
    return bool(poller.poll(0))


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
