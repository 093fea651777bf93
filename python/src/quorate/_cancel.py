"""Cancellation of the waits in a thread, which :mod:`quorate.aio` uses.

Only waits are interrupted. A request that may have changed something still learns its outcome, so
that the change can be undone. A thread without a :class:`Cancellation` is never interrupted.
"""

from __future__ import annotations

import contextlib
import threading
from typing import Callable, Iterator, Optional

from .errors import QuorateError


class Cancelled(QuorateError):
    """A wait was interrupted. A task sees this error only if its object was closed."""


class Cancellation:
    """The means to interrupt one thread from another."""

    def __init__(self) -> None:
        self.is_set = False
        self.lock = threading.Lock()
        self.interrupt: Optional[Callable[[], None]] = None

    def set(self) -> None:
        """Interrupts the thread's current wait and all later ones."""
        with self.lock:
            self.is_set = True
            if self.interrupt is not None:
                self.interrupt()


class _Current(threading.local):
    cancellation: Optional[Cancellation] = None
    #: True while the thread sends a request that the member may hold.
    is_long_poll = False


current = _Current()


def is_cancelled() -> bool:
    """Returns whether this thread's call was cancelled."""
    return current.cancellation is not None and current.cancellation.is_set


def check() -> None:
    """Raises :class:`Cancelled` if this thread's call was cancelled."""
    if is_cancelled():
        raise Cancelled("the client was closed while the call was waiting")


@contextlib.contextmanager
def on_cancel(interrupt: Callable[[], None]) -> Iterator[None]:
    """Calls ``interrupt`` if the call is cancelled before the block ends."""
    cancellation = current.cancellation or Cancellation()
    with cancellation.lock:
        cancellation.interrupt = interrupt
        if cancellation.is_set:
            interrupt()
    try:
        yield
    finally:
        with cancellation.lock:
            cancellation.interrupt = None


@contextlib.contextmanager
def waiting(condition: threading.Condition) -> Iterator[Callable[[float], None]]:
    """Locks ``condition``, and yields a form of its ``wait`` that a cancellation interrupts."""

    def wake() -> None:
        with condition:
            condition.notify_all()

    def wait(seconds: float) -> None:
        check()
        condition.wait(min(seconds, threading.TIMEOUT_MAX))

    with on_cancel(wake), condition:
        yield wait
