"""The loop of :meth:`Queue.work`.

The calling thread or task supervises the jobs, whose handlers run in others. Three *lanes* run
beside it, so that no request delays one of another kind: the takes, the acknowledgements and the
extensions. :mod:`.slots` decides what the first two send.

Invariants:

- Whoever removes a job from ``_running`` reports its result, so each job has one result.
- After a job has timed out, no other job begins. Python cannot stop a thread, so that job may keep
  its locks and connections, and later jobs would fail because of it.
- An interrupted job waits again only once its handler or the process has ended.
"""

import contextlib
import math
import os
import socket
import time
from dataclasses import dataclass
from typing import Any, Protocol

lazy import asyncio

from .. import _fork
from .._runtime import Job, Work, check_seconds
from ..errors import JobTimeout
from .failures import Failures
from .handlers import Attempt, Runner
from .messages import Delivery
from .requests import Exchange, Requests, Taken
from .signals import INTERRUPTION_SECONDS, Listener, listening, maybe_request_exit
from .slots import Jobs, Phase, Slots, Takes
from .topic import LOG, Nack, Take, Topic

#: The default time limit of a job.
JOB_SECONDS = 30 * 60.0

#: The longest wait of a take or of the supervisor, after which the worker notices a stop.
_POLL_SECONDS = 1.0
#: The wait of a take in a worker that stops at an empty topic. It delays the end.
_UNTIL_EMPTY_POLL_SECONDS = 0.05
#: The interval at which a stopping worker checks for a second signal.
_SIGNAL_POLL_SECONDS = 0.05
#: The time after which the log names a running job.
_LONG_JOB_SECONDS = 60.0
#: The report for a job that has not begun.
RELEASE = Nack(is_unprocessed=True)
#: The number of steps that form a time limit. A job that blocks the worker prolongs one step, so
#: its neighbours lose only that one.
_TIMEOUT_STEPS = 20
#: The time in which a task that has timed out may clean up.
_CLEANUP_SECONDS = 5.0


class Stop(Protocol):
    """A request to stop, such as a :class:`threading.Event` or an :class:`asyncio.Event`."""

    def is_set(self) -> bool: ...


@dataclass(frozen=True)
class Options:
    """The arguments of :meth:`Queue.work`."""

    ack_within: float
    concurrency: int
    backoff: tuple[float, float]
    job_timeout: float | None
    stop: Stop | None
    until_empty: bool

    def __post_init__(self) -> None:
        if not isinstance(self.concurrency, int):
            raise TypeError("'concurrency' must be an integer: the number of jobs at a time")
        if self.concurrency < 1:
            raise ValueError("'concurrency' must be at least 1")

        # A take checks its arguments.
        Take(self.concurrency, self.ack_within)

        usage = "'backoff' must be the first and the longest delay, such as (1, 300)"
        try:
            first, longest = self.backoff
        except (TypeError, ValueError):
            raise TypeError(usage) from None
        if not 0 <= check_seconds("backoff", first) <= check_seconds("backoff", longest) < math.inf:
            raise ValueError(usage)

        if self.job_timeout is not None and not check_seconds("job_timeout", self.job_timeout) > 0:
            raise ValueError("'job_timeout' must be a positive number of seconds, or None")


class Worker[V]:
    """One run of the loop."""

    def __init__(self, topic: Topic[V], runner: Runner, options: Options) -> None:
        self.concurrency = options.concurrency
        self._topic = topic
        self._runtime = topic.client.runtime
        self._runner = runner
        self._options = options
        self._process = _fork.current()
        self._listener = Listener()
        self._slots = Slots(options.concurrency)
        self._failures = Failures(options.backoff)
        self._reporter = Requests(topic, options.ack_within, self._phase)

        #: The jobs that have no result yet, by the numbers of their deliveries.
        self._running: dict[int, Attempt] = {}
        #: The tasks that were cancelled at their time limit.
        self._timed_out: list[Attempt] = []
        #: The seconds of one step of the time limit.
        self._step_seconds = (options.job_timeout or math.inf) / _TIMEOUT_STEPS

        #: True once the worker has a reason of its own to take no more jobs.
        self._is_ending = False
        self._is_cancelled = False
        self._is_finished = False
        #: The error for the first job that has exceeded its time limit.
        self._timeout: JobTimeout | None = None
        self._errors: list[BaseException] = []

        # Each waiter has its own signal, so that a busy worker wakes only those that have work.
        self._supervisor = self._runtime.signal()
        self._taker = self._runtime.signal()
        self._acknowledger = self._runtime.signal()
        self._extender = self._runtime.signal()

    async def run(self) -> None:
        """Runs jobs until it is stopped, a job times out, or a request fails for good."""
        lanes: list[Job[None]] = []
        with listening(self._listener), contextlib.ExitStack() as cleanup:
            LOG.info("taking the jobs of %r in %s", self._topic.name, _describe_process())
            cleanup.callback(self._finish, lanes)
            try:
                self._runner.open(self)
                for turn in self._acknowledge, self._take, self._extend:
                    lanes.append(self._start_lane(turn))
                await self._supervise()
            except GeneratorExit:
                raise
            except asyncio.CancelledError:
                await self._interrupt(lanes[:2])
                raise
            except BaseException:
                # A signal handler of the program has raised this. The running jobs still finish.
                self._is_ending = True
                await self._supervise()
                raise

            # The end of the process would cut off the `finally` blocks of a cancelled task.
            await self._supervisor.wait(self._have_tasks_cleaned_up, _CLEANUP_SECONDS)

        if self._listener.is_process_ending():
            # The last worker of this event loop will end the process. If this call ended first,
            # its caller could cancel that worker's jobs.
            await self._runtime.signal().wait(lambda: False, math.inf)

        if self._timeout is not None:
            raise self._timeout
        if self._errors:
            raise self._errors[0]

    def _is_stopped(self) -> bool:
        if self._is_ending or self._listener.has_signal or self._listener.is_process_ending():
            return True
        stop = self._options.stop
        return (stop is not None and stop.is_set()) or self.is_inherited()

    def is_inherited(self) -> bool:
        """Returns whether this is a forked child, in which the greenlets of gevent live on."""
        return not self._process.is_current()

    def _takes(self) -> Takes:
        return Takes.NONE if self._is_stopped() else Takes.COMBINED

    def _phase(self) -> Phase:
        if self._is_cancelled or self._listener.interrupt_status is not None or self.is_inherited():
            return Phase.INTERRUPTED
        return Phase.DRAINING if self._is_stopped() else Phase.RUNNING

    def _on_slots_changed(self) -> None:
        takes = self._takes()
        if self._slots.has_work_for_taker(takes):
            self._taker.notify()
        if takes is Takes.NONE:
            self._supervisor.notify()

    def _on_error(self, error: Exception) -> None:
        """Stops the worker, which raises the error once its jobs have finished."""
        self._errors.append(error)
        self._is_ending = True
        self._supervisor.notify()

    # Lanes.

    def _start_lane(self, turn: Work[None]) -> Job[None]:
        async def run() -> None:
            try:
                while not self._is_finished and not self.is_inherited():
                    try:
                        await turn()
                    except Exception as error:
                        self._on_error(error)
            except asyncio.CancelledError:
                self._is_cancelled = True
                self._supervisor.notify()
                raise

        return self._runtime.spawn(run, "quorate-worker")

    def _finish(self, lanes: list[Job[None]]) -> None:
        self._is_finished = True
        for signal in self._taker, self._acknowledger, self._extender:
            signal.notify()
        for lane in lanes:
            lane.cancel()

    async def _take(self) -> None:
        """Waits for free slots, and takes jobs for them. It also begins the jobs that run alone."""

        def has_work() -> bool:
            return self._is_finished or self._slots.has_work_for_taker(self._takes())

        await self._taker.wait(has_work, _POLL_SECONDS)
        if (suspect := self._slots.begin_alone()) is not None:
            await self._run_alone(suspect)
        elif count := self._slots.begin_take(self._takes()):
            taken: Jobs = []
            try:
                taken = await self._receive(count)
            except Exception as error:
                # The stop must precede the end of this take, which would allow the next one.
                self._on_error(error)
            finally:
                self._begin(self._slots.on_taken(taken))

    async def _receive(self, count: int) -> Jobs:
        # A running job may still send a message, so the topic is not finally empty.
        is_last = self._options.until_empty and count == self.concurrency
        wait = _UNTIL_EMPTY_POLL_SECONDS if self._options.until_empty else _POLL_SECONDS
        exchange = Exchange(self._take_of(count), 0.0 if is_last else wait, [], time.monotonic())
        taken = await self._exchange(lambda: self._reporter.take(exchange))

        if is_last and taken.is_answered and not taken.jobs:
            self._is_ending = True
        return await self._without_lost(taken)

    async def _exchange(self, work: Work[Taken]) -> Taken:
        async def release() -> None:
            await self._reporter.report((await work()).jobs, RELEASE)

        try:
            return await work()
        except asyncio.CancelledError:
            self._is_cancelled = True
            self._runtime.clean_up(release)
            raise

    async def _without_lost(self, taken: Taken) -> Jobs:
        if not taken.is_late or not taken.jobs or self._is_stopped():
            return taken.jobs
        lost = await self._reporter.confirm(taken.jobs, is_exclusive=False)
        return [job for job in taken.jobs if job not in lost]

    def _take_of(self, count: int) -> Take:
        return Take(count, self._options.ack_within, is_shared=self.concurrency > 1)

    async def _run_alone(self, job: Delivery[Any]) -> None:
        can_begin = False
        try:
            can_begin = not await self._reporter.confirm([job], is_exclusive=True)
        finally:
            if can_begin:
                self._begin([job])
            else:
                self._report([job], RELEASE)

    async def _acknowledge(self) -> None:
        """Waits for a success, and acknowledges all jobs that have succeeded by then."""
        slots = self._slots
        await self._acknowledger.wait(lambda: slots.has_succeeded() or self._is_finished, math.inf)
        if not slots.has_succeeded():
            return

        ack = slots.begin_ack(self._takes())
        taken: Jobs = []
        try:
            if ack.take_count:
                exchange = Exchange(self._take_of(ack.take_count), 0.0, ack.jobs, time.monotonic())
                answer = await self._exchange(lambda: self._reporter.acknowledge_and_take(exchange))
                taken = await self._without_lost(answer)
            else:
                await self._runtime.clean_up(lambda: self._reporter.report(ack.jobs, None)).result()
        finally:
            self._begin(slots.on_acknowledged(ack, taken))

    async def _extend(self) -> None:
        """Waits for one interval, and extends the jobs of all slots."""
        interval = self._reporter.extension_interval
        if not await self._extender.wait(lambda: self._is_finished, interval):
            await self._reporter.extend(self._slots.held())

    # Jobs.

    def _begin(self, jobs: Jobs) -> None:
        """Starts the handlers of jobs that have their slots, unless the worker has stopped."""
        if jobs and self._is_stopped():
            self._report(jobs, RELEASE)
        elif jobs:
            attempts = [Attempt(job) for job in jobs]
            for attempt in attempts:
                attempt.delivery._progress.on_begun(self._process)
                self._running[attempt.delivery.number] = attempt
            self._runner.start(attempts)
        self._on_slots_changed()

    def on_ended(self, attempt: Attempt) -> None:
        """Handles the end of a handler. A success waits for :meth:`flush`."""
        job = attempt.delivery
        if not self._claim(attempt):
            self._supervisor.notify()
            return

        if self._is_cancelled:
            self._supervisor.notify()
        if self._is_cancelled and attempt.was_cancelled:
            self._report([job], Nack(is_interrupted=True) if attempt.has_begun else RELEASE)
            return

        try:
            nack = self._failures.of(job, attempt.error)
        except Exception as error:
            # The program's logging has failed. The job returns when its delivery expires.
            self._slots.free([job])
            self._on_error(error)
            return

        if job._progress.is_settled:
            self._slots.free([job])
            self._on_slots_changed()
        elif nack is None and not self._is_cancelled:
            self._slots.on_succeeded(job)
        else:
            self._report([job], nack)

    def flush(self) -> None:
        """Lets the acknowledgement of the jobs that have succeeded begin."""
        if self._slots.has_succeeded():
            self._acknowledger.notify()

    def _report(self, jobs: Jobs, nack: Nack | None) -> None:
        """Reports a result in a request of its own, and then frees the slots.

        A thread waits for that. In an event loop, it is a cleanup.
        """

        async def report() -> None:
            try:
                await self._reporter.report(jobs, nack)
            except Exception as error:
                self._on_error(error)
            finally:
                self._slots.free(jobs)
                self._on_slots_changed()

        if jobs and not self.is_inherited():
            self._runtime.clean_up(report)

    # Supervision.

    async def _supervise(self) -> None:
        """Watches the running jobs until the worker has stopped, and all its slots are free."""

        def has_ended() -> bool:
            return self._is_cancelled or (self._is_stopped() and self._slots.close_if_idle())

        # The wait is short, because a signal that reaches another thread does not interrupt it.
        seconds = min(_POLL_SECONDS, self._step_seconds)
        is_announced = False
        while not await self._supervisor.wait(has_ended, seconds):
            self._check_jobs()

            if self._listener.has_signal and not is_announced:
                LOG.warning("finishing the running jobs; a second signal interrupts them")
                seconds = min(seconds, _SIGNAL_POLL_SECONDS)
                is_announced = True

        if self._is_cancelled:
            raise asyncio.CancelledError

    def _check_jobs(self) -> None:
        attempts = list(self._running.copy().values())
        if self._listener.interrupt_status is not None:
            # The handlers run until the process ends, so no other worker may begin before that.
            abandoned = [attempt.delivery for attempt in attempts if self._claim(attempt)]
            self._report(abandoned, Nack(INTERRUPTION_SECONDS, is_interrupted=True))
            return

        limit = self._options.job_timeout or math.inf
        for attempt in attempts:
            _maybe_log_long_job(attempt)
            if attempt.advance(self._step_seconds) >= limit and self._claim(attempt):
                self._report([attempt.delivery], self._time_out(attempt))

    def _claim(self, attempt: Attempt) -> bool:
        """Returns whether the caller is the one that must report the job's result."""
        if self._running.pop(attempt.delivery.number, None) is None or self.is_inherited():
            return False
        attempt.delivery._progress.on_ended()
        return True

    def _time_out(self, attempt: Attempt) -> Nack:
        """Stops the worker, and returns the failure of the job."""
        job = attempt.delivery
        if self._is_cancelled:
            return self._failures.fail(job, "the job kept running after its cancellation")

        self._is_ending = True
        if attempt.cancel():
            self._timed_out.append(attempt)

        exceeded = f"exceeded its job_timeout of {self._options.job_timeout:g} s"
        if self._timeout is None:
            self._timeout = JobTimeout(
                f"job {job.id} of {job.topic!r} {exceeded}, and Python cannot stop a "
                "thread; restart the process, and give the job's calls their own timeouts"
            )
            maybe_request_exit(self._listener, str(self._timeout))

        failure = self._failures.fail(job, f"the job {exceeded}")
        LOG.warning("the worker takes no more jobs, and ends once its other jobs have finished")
        return failure

    def _have_tasks_cleaned_up(self) -> bool:
        return all(attempt.has_ended for attempt in self._timed_out)

    async def _interrupt(self, lanes: list[Job[None]]) -> None:
        """Cancels the jobs and ``lanes``, waits for their cleanup, and gives the jobs back."""
        self._is_ending = True
        self._is_cancelled = True
        for lane in lanes:
            lane.cancel()
        for attempt in self._running.values():
            attempt.cancel()

        self._report(self._slots.withdraw_suspects(), RELEASE)
        while self._slots.has_succeeded():
            self._report(self._slots.begin_ack(Takes.NONE).jobs, None)

        # The end of `asyncio.run` can cancel each of these waits again.
        for lane in lanes:
            with contextlib.suppress(asyncio.CancelledError):
                await lane.result()

        seconds = min(_POLL_SECONDS, self._step_seconds)
        while self._running:
            with contextlib.suppress(asyncio.CancelledError):
                await self._supervisor.wait(lambda: not self._running, seconds)
            self._check_jobs()


def _maybe_log_long_job(attempt: Attempt) -> None:
    """Names a job in the log once it is long. The cluster does not know which worker has it."""
    if attempt.is_logged or time.monotonic() < attempt.created_at + _LONG_JOB_SECONDS:
        return

    attempt.is_logged = True
    job = attempt.delivery
    LOG.warning("job %d of %r has run for a minute in %s", job.id, job.topic, _describe_process())


def _describe_process() -> str:
    """Returns the id and the host of this process, by which an operator finds the worker."""
    return f"process {os.getpid()} on {socket.gethostname()}"
