"""The decisions of a worker, as one value that has no lock, no clock and no connection.

A job occupies a *slot* from its take until the cluster has confirmed its result.

Invariants:

- A take asks only for slots that are free, or that the same write frees.
- At most one acknowledgement is pending, beside at most one take or confirmation. The next
  acknowledgement has all jobs that have succeeded meanwhile.
- While a job waits to run alone, no take begins. While it runs, the worker has no other job that
  has begun and is unconfirmed.
- Only a running worker takes or begins a job, and a phase never goes back.
"""

import enum
from collections import deque
from collections.abc import Callable
from typing import Any, NamedTuple

from .messages import Delivery
from .topic import MESSAGES_MAX

type Jobs = list[Delivery[Any]]


class Phase(enum.Enum):
    """The stage of a worker's run."""

    RUNNING = enum.auto()
    #: The worker finishes the jobs that have begun, and releases the others.
    DRAINING = enum.auto()
    #: The worker must end at once, so it gives up each request that fails.
    INTERRUPTED = enum.auto()


class Take(NamedTuple):
    """A take of up to ``size`` messages."""

    size: int
    #: True if the worker stops unless this take finds a message.
    is_last: bool


class Ack(NamedTuple):
    """An acknowledgement, and the number of messages to take in the same write, which may be 0."""

    jobs: Jobs
    take_size: int


class Confirm(NamedTuple):
    """An extension, which shows whether the worker still has jobs that it is about to begin."""

    jobs: Jobs
    is_exclusive: bool


class Release(NamedTuple):
    """The return of jobs that have not begun."""

    jobs: Jobs


type Step = Take | Ack | Confirm | Release


class Taken(NamedTuple):
    """The result of a take."""

    jobs: Jobs
    #: False if the take has failed, which says nothing about the topic.
    is_answered: bool = False
    #: True if the deliveries may have expired since the cluster made them.
    is_late: bool = False


class Slots:
    """The slots and the phase of one run."""

    def __init__(self, concurrency: int, until_empty: bool) -> None:
        self.phase = Phase.RUNNING
        self._concurrency = concurrency
        self._until_empty = until_empty
        #: The jobs in the slots, by the numbers of their deliveries.
        self._held: dict[int, Delivery[Any]] = {}
        #: The jobs that cannot begin yet, because their take was late or the worker has stopped.
        self._unstarted: Jobs = []
        #: The jobs that wait to run alone.
        self._suspects: deque[Delivery[Any]] = deque()
        #: The job that runs alone, until it has left its slot.
        self._alone: Delivery[Any] | None = None
        #: The jobs that wait for the next acknowledgement.
        self._succeeded: Jobs = []
        #: The pending take or confirmation.
        self._intake: Take | Confirm | None = None
        self._is_acknowledging = False
        #: True if the last take has filled all its slots, so that more messages probably wait.
        self._has_backlog = False

    def held(self) -> Jobs:
        """Returns the jobs in all slots."""
        return list(self._held.values())

    def has_ended(self) -> bool:
        """Returns whether the worker has stopped, and has neither a job nor a pending take."""
        return self.phase is not Phase.RUNNING and not self._held and self._intake is None

    def has_step(self) -> bool:
        """Returns whether :meth:`next_step` would return a step."""
        return self._choose() is not None

    def next_step(self) -> Step | None:
        """Returns the next request that is possible now, and records that it has begun."""
        begin = self._choose()
        return None if begin is None else begin()

    # Events. Those with a result return the jobs that must begin now.

    def drain(self) -> None:
        """Records a request to stop."""
        if self.phase is Phase.RUNNING:
            self.phase = Phase.DRAINING

    def interrupt(self) -> None:
        """Records that the worker must end at once."""
        self.phase = Phase.INTERRUPTED

    def on_taken(self, taken: Taken) -> Jobs:
        """Records the result of the pending take."""
        take = self._intake
        assert isinstance(take, Take), "a take is pending"
        self._intake = None
        self._has_backlog = len(taken.jobs) == take.size
        if take.is_last and taken.is_answered and not taken.jobs:
            self.drain()

        # The harmless jobs finish before one that may kill the process begins.
        harmless = []
        for job in taken.jobs:
            self._held[job.number] = job
            if job._must_run_exclusively:
                self._suspects.append(job)
            else:
                harmless.append(job)
        return self._admit(harmless, taken.is_late)

    def on_confirmed(self, confirm: Confirm, lost: Jobs) -> Jobs:
        """Records the result of the pending confirmation."""
        self._intake = None
        self.free(lost)
        kept = [job for job in confirm.jobs if job.number in self._held]
        return self._admit(kept, is_late=False)

    def on_succeeded(self, job: Delivery[Any]) -> None:
        """Records that a job has succeeded. It keeps its slot until it is acknowledged."""
        self._alone = None
        self._succeeded.append(job)

    def on_acknowledged(self, ack: Ack, taken: Taken) -> Jobs:
        """Records the end of the pending acknowledgement, and of its take if it had one."""
        self._is_acknowledging = False
        self.free(ack.jobs)
        return self.on_taken(taken) if ack.take_size else []

    def free(self, jobs: Jobs) -> None:
        """Frees the slots of jobs whose results need no further request."""
        for job in jobs:
            self._held.pop(job.number, None)
            if job is self._alone:
                self._alone = None

    def _admit(self, jobs: Jobs, is_late: bool) -> Jobs:
        if self.phase is Phase.RUNNING and not is_late:
            return jobs
        self._unstarted += jobs
        return []

    # Steps.

    def _choose(self) -> Callable[[], Step] | None:
        """Returns the method that begins the next step."""
        if self._succeeded and not self._is_acknowledging:
            return self._begin_ack
        if self.phase is not Phase.RUNNING:
            return self._begin_release if self._unstarted or self._suspects else None
        if self._intake is not None:
            return None

        if self._unstarted:
            return self._begin_confirmation
        if 0 < len(self._suspects) == len(self._held):
            return self._begin_alone

        # If a separate take overlapped each acknowledgement, the two would never be combined.
        awaits_ack = self._is_acknowledging and self._has_backlog
        if self._can_take() and len(self._held) < self._concurrency and not awaits_ack:
            return self._begin_take
        return None

    def _can_take(self) -> bool:
        has_waiting_job = bool(self._unstarted or self._suspects) or self._alone is not None
        return self.phase is Phase.RUNNING and self._intake is None and not has_waiting_job

    def _begin_take(self) -> Take:
        # A running job may still send a message, so the topic is not finally empty.
        is_last = self._until_empty and not self._held
        self._intake = Take(self._concurrency - len(self._held), is_last)
        return self._intake

    def _begin_ack(self) -> Ack:
        jobs = self._succeeded[:MESSAGES_MAX]
        del self._succeeded[:MESSAGES_MAX]
        self._is_acknowledging = True
        if not (self._has_backlog and self._can_take()):
            return Ack(jobs, 0)

        size = self._concurrency - len(self._held) + len(jobs)
        self._intake = Take(size, is_last=False)
        return Ack(jobs, size)

    def _begin_confirmation(self) -> Confirm:
        self._intake = Confirm(self._unstarted, is_exclusive=False)
        self._unstarted = []
        return self._intake

    def _begin_alone(self) -> Confirm:
        self._alone = self._suspects.popleft()
        self._intake = Confirm([self._alone], is_exclusive=True)
        return self._intake

    def _begin_release(self) -> Release:
        jobs = [*self._unstarted, *self._suspects]
        self._unstarted = []
        self._suspects.clear()
        return Release(jobs)
