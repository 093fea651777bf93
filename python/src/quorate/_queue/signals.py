"""SIGINT and SIGTERM for the workers on the main thread.

An event loop can run several workers, which end in any order. They therefore share the handlers.
"""

from __future__ import annotations

import contextlib
import math
import os
import signal
import threading
import time
from dataclasses import dataclass
from typing import Any, Dict, Iterator, List


@dataclass(eq=False)
class Listener:
    """A worker's flag. A signal handler must not take the lock of an event."""

    has_signal: bool = False


#: The time in which another SIGTERM is a copy of the first. The program ``timeout`` sends one to
#: its child, and one to the process group.
_COPY_SECONDS = 0.25

_terminated_at = -math.inf
_listeners: List[Listener] = []
#: The default handlers that this module has replaced.
_replaced: Dict[int, Any] = {}


@contextlib.contextmanager
def listening(listener: Listener) -> Iterator[None]:
    """Reports the first signal to ``listener``, and ends the process at the second."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return

    listener.has_signal = _has_signal()
    _listeners.append(listener)
    try:
        for number in signal.SIGINT, signal.SIGTERM:
            if _is_default(signal.getsignal(number)):
                _replaced[number] = signal.signal(number, _on_signal)
        yield
    finally:
        _listeners[:] = [other for other in _listeners if other is not listener]
        if not _listeners:
            _restore()


def _is_default(handler: object) -> bool:
    # Since Python 3.11, `asyncio.run` replaces the default for SIGINT with a partial function.
    module = getattr(getattr(handler, "func", None), "__module__", None)
    return handler in (signal.SIG_DFL, signal.default_int_handler) or module == "asyncio.runners"


def _has_signal() -> bool:
    return any(listener.has_signal for listener in _listeners)


def _on_signal(number: int, _frame: object) -> None:
    global _terminated_at
    if _has_signal():
        if number == signal.SIGTERM and time.monotonic() < _terminated_at + _COPY_SECONDS:
            return
        # A job could catch an exception, and an orderly exit would wait for the job's threads.
        os._exit(128 + number)

    _terminated_at = time.monotonic() if number == signal.SIGTERM else -math.inf
    for listener in _listeners:
        listener.has_signal = True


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
