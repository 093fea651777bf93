"""The log of a worker.

A job that hangs inside a logging handler keeps that handler's lock. If the worker waited for it, it
could neither enforce the job's time limit nor end.
"""

from __future__ import annotations

import contextvars
import os
import socket
import threading
from typing import Callable, Optional

from .topic import LOG

#: The longest wait for one line, which may still appear later.
_LINE_SECONDS = 1.0


def log(level: int, text: str, error: Optional[BaseException] = None) -> None:
    """Logs a line, and the traceback of ``error``."""
    if LOG.isEnabledFor(level):
        write_within(_LINE_SECONDS, lambda: LOG.log(level, text, exc_info=error))


def write_within(seconds: float, write: Callable[[], None]) -> None:
    """Calls ``write`` on another thread, and waits at most ``seconds`` for it."""
    context = contextvars.copy_context()
    writer = threading.Thread(target=context.run, args=(write,), name="quorate-log", daemon=True)
    writer.start()
    writer.join(seconds)


def describe_process() -> str:
    """Returns the id and the host of this process, by which an operator finds the worker."""
    return f"process {os.getpid()} on {socket.gethostname()}"
