"""The one place that notices a fork.

A forked child has a copy of its parent's sockets, session and locks, but none of its threads. If
it used a socket, it could read the response to another process's request.

Python's hook for forks is not enough, because some servers, such as uWSGI, fork in C. So all code
calls :func:`current` before it uses such state, and that function compares the process id.

Invariant: once :func:`current` has returned in a child, each follower has replaced its state.
"""

import os
import threading
import weakref
from typing import Protocol


class Process:
    """One process. An object that remembers its own can tell whether it was inherited."""

    def __init__(self, has_missed_fork: bool = False) -> None:
        self.id = os.getpid()
        #: True if the hook has not run, so that any time may have passed since the fork.
        self.has_missed_fork = has_missed_fork

    def is_current(self) -> bool:
        """Returns ``False`` in a forked child of this process."""
        return self is current()

    def lock(self) -> threading.Lock:
        """Returns a lock of this process, which no thread of a parent can have left locked."""
        return _locks.setdefault(self.id, threading.Lock())


class Follower(Protocol):
    """An object with state that a child must not share with its parent."""

    def after_fork(self) -> None:
        """Replaces that state. It must neither wait nor call :func:`current`."""


class Resumable(Protocol):
    """An object whose background work a child continues."""

    def resume(self, process: Process) -> None:
        """Starts the work again. All followers have replaced their state by then."""


_process = Process()
_followers: weakref.WeakSet[Follower] = weakref.WeakSet()
_resumables: weakref.WeakSet[Resumable] = weakref.WeakSet()
#: The locks by their process ids.
_locks: dict[int, threading.Lock] = {}


def current() -> Process:
    """Returns this process. The first call in a child gives all followers their own state."""
    if _process.id != os.getpid():
        _on_fork(has_missed_fork=True)
    return _process


def follow(follower: Follower) -> Process:
    """Calls ``after_fork`` in each later child, while the object exists. Returns this process."""
    process = current()
    _followers.add(follower)
    return process


def resume_in_children(resumable: Resumable) -> None:
    """Calls ``resume`` in each later child, while the object exists."""
    _resumables.add(resumable)


def _on_fork(has_missed_fork: bool = False) -> None:
    global _process
    process = Process(has_missed_fork)

    with process.lock():
        # Another thread of this child may have been first.
        if _process.id == process.id:
            return
        for follower in list(_followers):
            follower.after_fork()
        _process = process

    for resumable in list(_resumables):
        resumable.resume(process)


# With the hook, a mirror continues even in a child that makes no call.
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_on_fork)
