"""The decisions of a worker: which request to send next, and when a job may run alone.

A job occupies a *slot* from its take until the cluster has confirmed its result.

Invariants:

- A take asks only for slots that are free, or that the same write frees.
- At most one take and one acknowledgement are pending. The next acknowledgement has all jobs that
  have succeeded meanwhile.
- While a job waits to run alone, no take begins. While it runs, the worker has no other job that
  has begun and is unconfirmed.
"""

import enum
import threading
from collections import deque
from collections.abc import Iterable
from typing import Any, NamedTuple

from .messages import Delivery
from .topic import MESSAGES_MAX

type Jobs = list[Delivery[Any]]


class Phase(enum.Enum):
    """The stage of a worker's run."""

    RUNNING = enum.auto()
    DRAINING = enum.auto()
    INTERRUPTED = enum.auto()


class Takes(enum.Enum):
    """The takes that the worker may send at the moment."""

    #: The worker is stopping.
    NONE = enum.auto()
    COMBINED = enum.auto()


class Ack(NamedTuple):
    """An acknowledgement, and the number of messages to take in the same write, which may be 0."""

    jobs: Jobs
    take_count: int


class Slots:
    """The slots of one run. This class is thread-safe."""

    def __init__(self, concurrency: int) -> None:
        self._concurrency = concurrency
        self._lock = threading.Lock()
        #: The jobs in the slots, by the numbers of their deliveries.
        self._held: dict[int, Delivery[Any]] = {}
        #: The jobs that wait to run alone.
        self._suspects: deque[Delivery[Any]] = deque()
        #: The job that runs alone, until it has succeeded or has left its slot.
        self._alone: Delivery[Any] | None = None
        #: The jobs that wait for the next acknowledgement.
        self._succeeded: Jobs = []
        #: The number of messages for which the pending take has asked, or 0.
        self._taking = 0
        self._is_acknowledging = False
        #: True if the last take has filled all its slots, so that more messages probably wait.
        self._has_backlog = False
        self._is_closed = False

    def held(self) -> Jobs:
        """Returns the jobs in all slots."""
        with self._lock:
            return list(self._held.values())

    def free(self, jobs: Iterable[Delivery[Any]]) -> None:
        """Frees the slots of jobs whose results need no further request."""
        with self._lock:
            self._free(jobs)

    def close_if_idle(self) -> bool:
        """Prevents all further takes, unless there is a job or a take. Returns whether it has."""
        with self._lock:
            self._is_closed = not self._held and not self._taking
            return self._is_closed

    # Takes.

    def has_work_for_taker(self, takes: Takes) -> bool:
        """Returns whether :meth:`begin_take` or :meth:`begin_alone` would succeed."""
        with self._lock:
            return self._separate_take_count(takes) > 0 or self._can_run_alone()

    def begin_take(self, takes: Takes) -> int:
        """Returns the number of messages for which a separate take must ask now, or 0."""
        with self._lock:
            count = self._separate_take_count(takes)
            self._taking = self._taking or count
            return count

    def on_taken(self, jobs: Jobs) -> Jobs:
        """Records the result of a separate take. Returns the jobs that may begin at once."""
        with self._lock:
            return self._add(jobs)

    def begin_alone(self) -> Delivery[Any] | None:
        """Returns a job that must run alone, if it can do so now."""
        with self._lock:
            if not self._can_run_alone():
                return None
            self._alone = self._suspects.popleft()
            return self._alone

    def withdraw_suspects(self) -> Jobs:
        """Returns the jobs that wait to run alone. The caller must give them back."""
        with self._lock:
            suspects = list(self._suspects)
            self._suspects.clear()
            return suspects

    # Acknowledgements.

    def on_succeeded(self, job: Delivery[Any]) -> None:
        """Records that a job has succeeded. It keeps its slot until it is acknowledged."""
        with self._lock:
            self._alone = None
            self._succeeded.append(job)

    def has_succeeded(self) -> bool:
        """Returns whether any job waits for the next acknowledgement."""
        return bool(self._succeeded)

    def begin_ack(self, takes: Takes) -> Ack:
        """Returns the next acknowledgement. The previous one must have ended."""
        with self._lock:
            jobs = self._succeeded[:MESSAGES_MAX]
            del self._succeeded[:MESSAGES_MAX]
            self._is_acknowledging = True

            if not (self._can_take(takes) and self._prefers_combined(takes)):
                return Ack(jobs, 0)
            self._taking = self._concurrency - len(self._held) + len(jobs)
            return Ack(jobs, self._taking)

    def on_acknowledged(self, ack: Ack, taken: Jobs) -> Jobs:
        """Records the end of an acknowledgement. Returns the new jobs that may begin at once."""
        with self._lock:
            self._is_acknowledging = False
            self._free(ack.jobs)
            return self._add(taken) if ack.take_count else []

    # The caller of each method below holds the lock.

    def _can_take(self, takes: Takes) -> bool:
        has_suspect = self._alone is not None or bool(self._suspects)
        return not (takes is Takes.NONE or self._is_closed or self._taking or has_suspect)

    def _prefers_combined(self, takes: Takes) -> bool:
        return takes is Takes.COMBINED and self._has_backlog

    def _separate_take_count(self, takes: Takes) -> int:
        # If a separate take overlapped each acknowledgement, the two would never be combined.
        has_ack = self._is_acknowledging or bool(self._succeeded)
        if not self._can_take(takes) or (has_ack and self._prefers_combined(takes)):
            return 0
        return self._concurrency - len(self._held)

    def _can_run_alone(self) -> bool:
        return 0 < len(self._suspects) == len(self._held)

    def _add(self, jobs: Jobs) -> Jobs:
        self._has_backlog = len(jobs) == self._taking
        self._taking = 0

        # The harmless jobs finish before one that may kill the process begins.
        harmless = []
        for job in jobs:
            self._held[job.number] = job
            if job._must_run_exclusively:
                self._suspects.append(job)
            else:
                harmless.append(job)
        return harmless

    def _free(self, jobs: Iterable[Delivery[Any]]) -> None:
        for job in jobs:
            self._held.pop(job.number, None)
            if job is self._alone:
                self._alone = None
