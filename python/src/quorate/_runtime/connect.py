"""The way from a member's address to an open connection, for both runtimes.

A name can have several IP addresses, such as one for each member. A frozen process still accepts
connections, so a successful connection does not show that its address is good. The pool therefore
also reports the requests that fail, and the address that has failed most recently is tried last.
"""

import socket
import time
from collections.abc import Iterable
from typing import Any, NamedTuple, Protocol
lazy import ssl

from . import Address, Deadline, Request, Unsent

#: The longest time for the connection to one IP address, including its TLS handshake.
_CONNECT_SECONDS = 2.0


class Target(NamedTuple):
    """One IP address and port, as the socket functions take them."""

    family: int
    address: Any

    def new_socket(self) -> socket.socket:
        """Returns a socket that can connect to this target."""
        created = socket.socket(self.family, socket.SOCK_STREAM, socket.IPPROTO_TCP)
        created.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return created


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


class Network(Protocol):
    """The two steps that each runtime waits for in its own way. A failure is an ``OSError``."""

    async def look_up(self, address: Address, seconds: float) -> list[Target]:
        """Returns the targets of a host name."""

    async def connect(self, address: Address, target: Target, seconds: float) -> Connection:
        """Opens a connection, and completes its TLS handshake."""


class Dialer:
    """Opens the connections to one member's address."""

    def __init__(self, network: Network, address: Address) -> None:
        self._network = network
        self._address = address
        #: The targets of the last look-up, with the time of each one's last failure, or 0.
        self._failed_at: dict[Target, float] = {}

    async def connect(self, seconds: float) -> tuple[Connection, Target]:
        """Connects to the first target that accepts, or raises :class:`Unsent`."""
        try:
            return await self._try_each(await self._look_up(seconds), Deadline(seconds))
        except Unsent:
            raise
        except TimeoutError as error:
            raise Unsent("the connection timed out") from error
        except ConnectionRefusedError as error:
            raise Unsent("cannot connect: connection refused") from error
        except OSError as error:
            raise Unsent(f"cannot connect: {error}") from error

    def on_failure(self, target: Target) -> None:
        """Makes later connections try the other targets first."""
        self._failed_at[target] = time.monotonic()

    def has_several_targets(self) -> bool:
        """Returns whether a new connection can avoid a target that has failed."""
        return len(self._failed_at) > 1

    async def _look_up(self, seconds: float) -> list[Target]:
        """Returns the targets in the order in which to try them."""
        host = self._address.host
        if ":" in host or host.replace(".", "").isdigit():
            found = resolve(self._address, socket.AI_NUMERICHOST)
        else:
            found = await self._network.look_up(self._address, seconds)

        failed_at = {target: self._failed_at.get(target, 0.0) for target in found}
        self._failed_at = failed_at
        return sorted(found, key=failed_at.__getitem__)

    async def _try_each(
        self, targets: list[Target], deadline: Deadline
    ) -> tuple[Connection, Target]:
        *others, last = targets
        for target in others:
            try:
                # A silent target must leave half of the time to the others.
                return await self._try(target, deadline.left() / 2), target
            except OSError as error:
                # The next target's error would hide that a certificate was refused.
                if self._address.tls and isinstance(error, ssl.SSLError):
                    raise

        return await self._try(last, deadline.left()), last

    async def _try(self, target: Target, seconds: float) -> Connection:
        if seconds <= 0:
            raise TimeoutError

        try:
            seconds = min(seconds, _CONNECT_SECONDS)
            return await self._network.connect(self._address, target, seconds)
        except OSError:
            self.on_failure(target)
            raise


def resolve(address: Address, flags: int = 0) -> list[Target]:
    """Asks the system for the targets of an address, and blocks until it answers."""
    found = socket.getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM, flags=flags)
    return targets_of(found)


def targets_of(found: Iterable[tuple[Any, ...]]) -> list[Target]:
    """Converts the result of ``getaddrinfo``, which is never empty."""
    return [Target(family, address) for family, *_, address in found]
