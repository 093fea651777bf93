"""The boundary between the package's logic and its two ways to wait.

All logic is written once, as coroutines that wait only through a :class:`Runtime`. The runtime of
:mod:`quorate.aio` suspends them in an event loop. The blocking runtime never suspends them, so
:func:`.blocking.run` completes each one in a single step, without an event loop.

Shared state needs the locks of :mod:`threading`, but no lock is held across an ``await``.
"""

import time
from collections.abc import Callable, Coroutine, Mapping
from dataclasses import dataclass
from typing import Any, Protocol
lazy from ssl import SSLContext

#: A function that begins some work.
type Work[T] = Callable[[], Coroutine[Any, Any, T]]

#: The source of the latest TLS settings.
type TlsSource = Callable[[], SSLContext]


def check_seconds(name: str, seconds: float) -> float:
    """Returns the argument ``name`` unchanged, unless it is not a number."""
    if not hasattr(seconds, "__float__"):
        kind = type(seconds).__name__
        fix = "; use its total_seconds()" if hasattr(seconds, "total_seconds") else ""
        raise TypeError(f"{name!r} must be a number of seconds, not {kind}{fix}")
    return seconds


def whole_seconds(name: str, seconds: float) -> int:
    """Returns the argument ``name`` as an integer, unless it has a fraction."""
    if not float(check_seconds(name, seconds)).is_integer():
        raise ValueError(f"{name} {seconds}: must be a whole number of seconds")
    return int(seconds)


class Deadline:
    """The time at which a call times out. ``None`` means no limit."""

    def __init__(self, seconds: float | None) -> None:
        self.seconds = float("inf") if seconds is None else check_seconds("timeout", seconds)
        self._end = time.monotonic() + self.seconds

    def left(self) -> float:
        """Returns the remaining seconds."""
        return self._end - time.monotonic()


class Unsent(OSError):
    """A temporary failure before a member received the request. The request had no effect."""


@dataclass(frozen=True, eq=False)
class Address:
    """A member's address. A runtime keeps connections for each instance."""

    #: A name or an IP address, without brackets.
    host: str
    port: int
    #: ``None`` for plain HTTP.
    tls: TlsSource | None

    @property
    def certified_name(self) -> str:
        """The host as its certificate has it, without a final dot or the zone of an address."""
        return self.host.partition("%")[0].rstrip(".")

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


# The classes that each call creates are not frozen, which would triple the cost of creating them.
@dataclass(slots=True)
class Request:
    """An HTTP request, which times out after ``seconds`` without data."""

    method: str
    target: str
    seconds: float
    headers: Mapping[str, str]
    body: bytes | None = None
    #: True if a successful response is read as a :class:`Stream`.
    is_streamed: bool = False


class Stream(Protocol):
    """The body of a response that has no end."""

    async def read(self) -> bytes:
        """Returns the next bytes, or none at the end. A failure is an :class:`OSError`."""

    def interrupt(self) -> None:
        """Ends another thread's or task's read."""

    def close(self) -> None:
        """Closes the connection."""


@dataclass(slots=True)
class Response:
    """An HTTP response. Its headers are found by their names in lower case."""

    status: int
    headers: Mapping[str, str]
    data: bytes = b""
    #: The body of a streamed response with status 200, which the caller must close.
    stream: Stream | None = None


class Signal(Protocol):
    """A condition variable."""

    async def wait(self, is_ready: Callable[[], bool], seconds: float) -> bool:
        """Waits until ``is_ready`` returns true. Returns ``False`` after ``seconds``.

        The calls of ``is_ready`` exclude each other, so it may claim something. A cancellation
        never follows a successful call.
        """

    def notify(self) -> None:
        """Makes all waiters check their conditions."""

    def notify_one(self) -> None:
        """Makes one waiter check its condition. All waiters must have the same one."""


class Job[T](Protocol):
    """Work that runs beside its caller."""

    async def result(self) -> T:
        """Waits for the work. Cancelling this wait does not affect the work."""

    def cancel(self) -> None:
        """Cancels a task. A thread cannot be cancelled, so the work must also check a flag."""


class Runtime(Protocol):
    """The connections, timers and concurrency of one cluster."""

    async def send(self, address: Address, request: Request) -> Response:
        """Sends a request once. Raises :class:`Unsent`, or another :class:`OSError`.

        A failure of TLS has an :class:`ssl.SSLError` among its causes.
        """

    async def sleep(self, seconds: float) -> None:
        """Waits for some time."""

    def signal(self) -> Signal:
        """Returns a new condition variable."""

    def spawn[T](self, work: Work[T], name: str) -> Job[T]:
        """Starts work in a new thread or task."""

    def clean_up[T](self, work: Work[T]) -> Job[T]:
        """Completes work even if the caller is cancelled. The work must be safe to repeat."""
