"""SIGINT, SIGTERM and the end of the process, for the workers on the main thread.

An event loop can run several workers, which end in any order. They therefore share the handlers.
"""

import _thread
import contextlib
import logging
import math
import os
import signal
import sys
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from .descendants import exit_with_descendants
from .topic import LOG


@dataclass(eq=False)
class Listener:
    """A worker's flags. A signal handler must not take the lock of an event."""

    has_signal: bool = False
    #: The error with which the process ends once its last worker has stopped.
    exit_reason: str | None = None
    #: The exit status after a second signal. The worker must then give its jobs back, and leave.
    interrupt_status: int | None = None

    def is_process_ending(self) -> bool:
        return self.exit_reason is not None or self.interrupt_status is not None


#: The longest time from a second signal to the end of the process.
INTERRUPTION_SECONDS = 3.0

#: The time in which another SIGTERM is a copy of the first. The program ``timeout`` sends one to
#: its child, and one to the process group.
_COPY_SECONDS = 0.25
#: The longest wait for buffered output before the process ends.
_FLUSH_SECONDS = 5.0

_terminated_at = -math.inf
_listeners: list[Listener] = []
#: The default handlers that this module has replaced.
_replaced: dict[int, Any] = {}


@contextlib.contextmanager
def listening(listener: Listener) -> Iterator[None]:
    """Reports signals to ``listener``.

    After a second one, or :func:`maybe_request_exit`, the last listener to leave ends the process.
    """
    if threading.current_thread() is not threading.main_thread():
        yield
        return

    if _listeners:
        listener.has_signal = _has_signal()
        listener.exit_reason = _listeners[0].exit_reason
        listener.interrupt_status = _listeners[0].interrupt_status
    _listeners.append(listener)
    try:
        for number in signal.SIGINT, signal.SIGTERM:
            if _is_default(signal.getsignal(number)):
                _replaced[number] = signal.signal(number, _on_signal)
        yield
    finally:
        _listeners[:] = [other for other in _listeners if other is not listener]
        if not _listeners:
            # An orderly exit would wait for the threads of the jobs.
            if listener.interrupt_status is not None:
                exit_with_descendants(listener.interrupt_status)
            if listener.exit_reason is not None:
                _exit(listener.exit_reason)
            _restore()


def maybe_request_exit(listener: Listener, reason: str) -> None:
    """Stops all listening workers, after which the process ends with status 1.

    It does nothing unless this module handles SIGTERM for ``listener``. Otherwise the worker is
    part of a larger program, which decides when the process ends.
    """
    if listener in _listeners and signal.getsignal(signal.SIGTERM) is _on_signal:
        for other in _listeners:
            other.exit_reason = reason


def _exit(reason: str) -> None:
    """Ends the process. An orderly exit would wait for a hung thread of ``asyncio.to_thread``."""
    try:
        # The hung job may hold the lock of a stream, so the wait for the output needs a limit.
        writer = threading.Thread(target=_write_output, args=(reason,), daemon=True)
        writer.start()
        writer.join(_FLUSH_SECONDS)
    finally:
        exit_with_descendants(1)


def _write_output(reason: str) -> None:
    """Logs the reason for the exit, and flushes the buffers that ``os._exit`` would discard."""
    LOG.critical("ending the process: %s", reason)
    logging.shutdown()
    for stream in sys.stderr, sys.stdout:
        # A stream may be closed or missing.
        with contextlib.suppress(AttributeError, OSError, ValueError):
            stream.flush()


def _is_default(handler: object) -> bool:
    # `asyncio.run` replaces the default for SIGINT with a partial function.
    module = getattr(getattr(handler, "func", None), "__module__", None)
    return handler in (signal.SIG_DFL, signal.default_int_handler) or module == "asyncio.runners"


def _has_signal() -> bool:
    return any(listener.has_signal for listener in _listeners)


def _on_signal(number: int, _frame: object) -> None:
    global _terminated_at
    if _has_signal():
        is_copy = number == signal.SIGTERM and time.monotonic() < _terminated_at + _COPY_SECONDS
        if not is_copy:
            _interrupt(128 + number)
        return

    _terminated_at = time.monotonic() if number == signal.SIGTERM else -math.inf
    for listener in _listeners:
        listener.has_signal = True


def _interrupt(status: int) -> None:
    """Asks the workers to give their jobs back, and ends the process even if they cannot."""

    def exit_later() -> None:
        time.sleep(INTERRUPTION_SECONDS)
        exit_with_descendants(status)

    # Unlike `threading`, this function takes no lock, which the main thread might hold now.
    _thread.start_new_thread(exit_later, ())
    for listener in _listeners:
        listener.interrupt_status = status


def _restore() -> None:
    _listeners.clear()
    while _replaced:
        number, handler = _replaced.popitem()
        # The program may have installed its own handler meanwhile.
        if signal.getsignal(number) is _on_signal:
            signal.signal(number, handler)


# A job's child process has no worker, and `multiprocessing` ends it with SIGTERM.
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_restore)
