"""The end of a worker's process, together with all processes that its jobs have started.

A job's subprocess would otherwise run beside the job's next attempt. The process group is no way
to reach them, because it may also contain the worker's parent, or the rest of a pipeline.
"""

import contextlib
import os
from typing import NoReturn

import psutil

#: The most searches for descendants. One that we may not suspend could keep starting others.
_SEARCHES_MAX = 20
#: The process of ``multiprocessing`` that removes its semaphores and shared memory after our end.
_TRACKER = "from multiprocessing.resource_tracker import main"


def exit_with_descendants(status: int) -> NoReturn:
    """Kills the descendants, and ends this process without any cleanup."""
    try:
        # The children come last. A handler that waits for one could otherwise start the next.
        for process in reversed(_suspend_descendants()):
            with contextlib.suppress(psutil.Error):
                process.kill()
    finally:
        os._exit(status)


def _suspend_descendants() -> list[psutil.Process]:
    """Stops and returns the descendants, parents first.

    If we killed them at once, a process that had just been started would lose its parent, and we
    could not find it any more.
    """
    suspended: list[psutil.Process] = []
    seen: set[psutil.Process] = set()
    for _ in range(_SEARCHES_MAX):
        found = [child for child in psutil.Process().children(recursive=True) if child not in seen]
        if not found:
            break

        seen.update(found)
        for process in found:
            with contextlib.suppress(psutil.Error):
                if not _is_tracker(process):
                    process.suspend()
                    suspended.append(process)
    return suspended


def _is_tracker(process: psutil.Process) -> bool:
    return any(argument.startswith(_TRACKER) for argument in process.cmdline())
