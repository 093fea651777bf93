"""The threads or tasks of :meth:`Queue.work`, which execute the steps that :mod:`.slots` chooses.

The caller supervises the jobs, whose handlers run in others. Two *lanes* send the requests, so that
a waiting take delays no acknowledgement, and a third one sends the extensions.

Invariants:

- Whoever removes a job from ``_running`` reports its result, so each job has one result.
- After a job has timed out, no other job begins. Python cannot stop a thread, so that job may keep
  its locks and connections, and later jobs would fail because of it.
- An interrupted job waits again only once its handler or the process has ended.
"""

import math
import os
import socket
import threading
import time
from functools import partial

from .. import _fork
from .._runtime import Job, Work
from ..errors import JobTimeout
from .failures import Failures
from .handlers import Attempt, Runner
from .options import Options
from .requests import Exchange, Requests
from .signals import INTERRUPTION_SECONDS, Listener, listening, maybe_request_exit
from .slots import Ack, Confirm, Jobs, Phase, Release, Slots, Step, Take, Taken
from .topic import LOG, Nack, Topic

#: The report for a job that has not begun.
RELEASE = Nack(is_unprocessed=True)

#: The longest wait of a take or of the supervisor, after which the worker notices a stop.
_POLL_SECONDS = 1.0
#: The wait of a take in a worker that stops at an empty topic. It delays the end.
_UNTIL_EMPTY_POLL_SECONDS = 0.05
#: The interval at which a stopping worker checks for a second signal.
_SIGNAL_POLL_SECONDS = 0.05
#: The time after which the log names a running job.
_LONG_JOB_SECONDS = 60.0
#: The number of steps that form a time limit. A job that blocks the worker prolongs one step, so
#: its neighbours lose only that one.
_TIMEOUT_STEPS = 20


class Worker[V]:
    """One run. ``aio/_worker.py`` adds the cancellation of tasks."""

    def __init__(self, topic: Topic[V], runner: Runner, options: Options) -> None:
        self.concurrency = options.concurrency
        self._topic = topic
        self._runtime = topic.client.runtime
        self._runner = runner
        self._options = options
        self._process = _fork.current()
        self._listener = Listener()
        self._failures = Failures(options.backoff)
        self._requests = Requests(topic, options, self._phase)

        self._slots = Slots(options.concurrency, options.until_empty)
        self._slots_lock = threading.Lock()
        #: The jobs that have no result yet, by the numbers of their deliveries.
        self._running: dict[int, Attempt] = {}
        #: The seconds of one step of the time limit.
        self._step_seconds = (options.job_timeout or math.inf) / _TIMEOUT_STEPS
        #: The reasons why the worker has stopped by itself. It raises the first one at its end.
        self._errors: list[BaseException] = []

        self._lanes: list[Job[None]] = []
        # A busy worker wakes only a lane, and only if that has work.
        self._work = self._runtime.signal()
        self._end = self._runtime.signal()

    async def run(self) -> None:
        """Runs jobs until it is stopped, a job times out, or a request fails for good."""
        with listening(self._listener):
            LOG.info("taking the jobs of %r in %s", self._topic.name, _describe_process())
            self._runner.open(self)
            extender = self._runtime.spawn(self._keep_extending, "quorate-worker")
            try:
                for _ in range(2):
                    self._lanes.append(self._runtime.spawn(self._serve, "quorate-worker"))
                await self._wait_for_end()
            finally:
                extender.cancel()
                self._interrupt()

        # In a forked child, the code after this call belongs to the parent. And if the process is
        # ending, the last worker of this event loop will end it. If this call ended first, its
        # caller could cancel that worker's jobs.
        if self.is_inherited() or self._listener.is_process_ending():
            await self._runtime.signal().wait(lambda: False, math.inf)
        if self._errors:
            raise self._errors[0]

    # The phase.

    def _phase(self) -> Phase:
        """Tells the slots of any request to stop, and returns their phase."""
        listener = self._listener
        stop = self._options.stop
        if listener.interrupt_status is not None or self.is_inherited():
            with self._slots_lock:
                self._slots.interrupt()
        elif listener.has_signal or listener.exit_reason or (stop is not None and stop.is_set()):
            self._drain()
        return self._slots.phase

    def is_inherited(self) -> bool:
        """Returns whether this is a forked child, in which the greenlets of gevent live on."""
        return not self._process.is_current()

    def _has_ended(self) -> bool:
        with self._slots_lock:
            return self._slots.has_ended() or self.is_inherited()

    def _drain(self) -> None:
        with self._slots_lock:
            self._slots.drain()

    def _interrupt(self) -> None:
        with self._slots_lock:
            self._slots.interrupt()
        self._wake()

    def _on_error(self, error: Exception) -> None:
        """Stops the worker, which raises the error once its jobs have finished."""
        self._errors.append(error)
        self._drain()

    def _wake(self) -> None:
        """Wakes the waiters for which the slots now have work."""
        with self._slots_lock:
            has_step = self._slots.has_step()
            is_stopping = self._slots.phase is not Phase.RUNNING

        if is_stopping:
            self._work.notify()
            self._end.notify()
        elif has_step:
            self._work.notify_one()

    # Lanes.

    async def _serve(self) -> None:
        """Executes one step after another, until the worker has ended."""
        work: Work[None] | None = None

        def try_claim() -> bool:
            nonlocal work
            work = self._next_work()
            return work is not None or self._has_ended()

        while True:
            await self._work.wait(try_claim, math.inf)

            # There may be a second step, or this lane may have been the first to notice a stop.
            self._wake()
            if work is None:
                return
            await self._execute(work)

    def _next_work(self) -> Work[None] | None:
        """Claims the next step, if there is one. Its work can begin again after a cancellation."""
        if self._phase() is Phase.INTERRUPTED and self.is_inherited():
            return None
        with self._slots_lock:
            step = self._slots.next_step()
        return None if step is None else self._work_of(step)

    def _work_of(self, step: Step) -> Work[None]:
        match step:
            case Take(size, is_last):
                wait = _UNTIL_EMPTY_POLL_SECONDS if self._options.until_empty else _POLL_SECONDS
                exchange = Exchange(size, 0.0 if is_last else wait, [], time.monotonic())
                return partial(self._take, exchange)
            case Ack(jobs, take_size):
                exchange = Exchange(take_size, 0.0, jobs, time.monotonic())
                return partial(self._acknowledge, step, exchange)
            case Confirm():
                return partial(self._confirm, step)
            case Release(jobs):
                return partial(self._report, jobs, RELEASE)

    async def _execute(self, work: Work[None]) -> None:
        await work()

    async def _attempt[T](self, work: Work[T], default: T) -> T:
        """Returns the result of a request. After an error, the worker stops, and uses a default."""
        try:
            result = await work()
        except Exception as error:
            self._on_error(error)
            return default

        # No job may begin if the stop has arrived during the request.
        self._phase()
        return result

    async def _take(self, exchange: Exchange) -> None:
        taken = await self._attempt(partial(self._requests.take, exchange), Taken([]))
        with self._slots_lock:
            jobs = self._slots.on_taken(taken)
        self._begin(jobs)

    async def _acknowledge(self, ack: Ack, exchange: Exchange) -> None:
        taken = await self._attempt(partial(self._requests.acknowledge, exchange), Taken([]))
        with self._slots_lock:
            jobs = self._slots.on_acknowledged(ack, taken)
        self._begin(jobs)

    async def _confirm(self, confirm: Confirm) -> None:
        lost: Jobs = await self._attempt(partial(self._requests.confirm, *confirm), [])
        with self._slots_lock:
            jobs = self._slots.on_confirmed(confirm, lost)
        self._begin(jobs)

    async def _report(self, jobs: Jobs, nack: Nack) -> None:
        await self._attempt(partial(self._requests.report, jobs, nack), None)
        self._free(jobs)

    async def _keep_extending(self) -> None:
        """Extends the jobs of all slots after each interval."""
        while not await self._end.wait(self._has_ended, self._requests.extension_interval):
            with self._slots_lock:
                jobs = self._slots.held()
            await self._attempt(partial(self._requests.extend, jobs), None)

    # Jobs.

    def _begin(self, jobs: Jobs) -> None:
        attempts = [Attempt(job) for job in jobs]
        for attempt in attempts:
            attempt.delivery._progress.on_begun(self._process)
            self._running[attempt.delivery.number] = attempt

        if attempts:
            self._runner.start(attempts)

        # A lane looks for its next step by itself, unless the worker has stopped.
        if self._slots.phase is not Phase.RUNNING:
            self._wake()

    def on_ended(self, attempt: Attempt) -> None:
        """Handles the end of a handler. A success waits for :meth:`flush`."""
        job = attempt.delivery
        if not self._claim(attempt):
            return

        try:
            nack = self._report_of(attempt)
        except Exception as error:
            # The program's logging has failed. The job returns when its delivery expires.
            self._on_error(error)
            return self._free([job])

        if job._progress.is_settled:
            self._free([job])
        elif nack is None:
            with self._slots_lock:
                self._slots.on_succeeded(job)
        else:
            self._give_back([job], nack)

    def flush(self) -> None:
        """Lets the acknowledgement of the jobs that have succeeded begin."""
        self._wake()

    def _report_of(self, attempt: Attempt) -> Nack | None:
        return self._failures.of(attempt.delivery, attempt.error)

    def _claim(self, attempt: Attempt) -> bool:
        """Returns whether the caller is the one that must report the job's result."""
        if self._running.pop(attempt.delivery.number, None) is None or self.is_inherited():
            return False
        attempt.delivery._progress.on_ended()
        return True

    def _give_back(self, jobs: Jobs, nack: Nack) -> None:
        """Reports a failure outside the lanes, so that it delays no other job's request.

        A thread waits for that. In an event loop, it is a cleanup.
        """
        self._runtime.clean_up(partial(self._report, jobs, nack))

    def _free(self, jobs: Jobs) -> None:
        with self._slots_lock:
            self._slots.free(jobs)
        self._wake()

    # Supervision.

    async def _wait_for_end(self) -> None:
        try:
            await self._supervise()
        except BaseException:
            # A signal handler of the program has raised this. The running jobs still finish.
            self._drain()
            await self._supervise()
            raise

    async def _supervise(self) -> None:
        """Watches the running jobs until the supervision is over."""
        # The wait is short, because a signal that reaches another thread does not interrupt it.
        seconds = min(_POLL_SECONDS, self._step_seconds)
        is_announced = False
        while not await self._end.wait(self._is_supervision_over, seconds):
            self._phase()
            self._wake()
            self._check_jobs()

            if self._listener.has_signal and not is_announced:
                LOG.warning("finishing the running jobs; a second signal interrupts them")
                seconds = min(seconds, _SIGNAL_POLL_SECONDS)
                is_announced = True

    def _is_supervision_over(self) -> bool:
        return self._has_ended()

    def _check_jobs(self) -> None:
        attempts = list(self._running.copy().values())
        if self._listener.interrupt_status is not None:
            # The handlers run until the process ends, so no other worker may begin before that.
            abandoned = [attempt.delivery for attempt in attempts if self._claim(attempt)]
            self._give_back(abandoned, Nack(INTERRUPTION_SECONDS, is_interrupted=True))
            return

        limit = self._options.job_timeout or math.inf
        for attempt in attempts:
            _maybe_log_long_job(attempt)
            if attempt.advance(self._step_seconds) >= limit and self._claim(attempt):
                self._give_back([attempt.delivery], self._time_out(attempt))

    def _time_out(self, attempt: Attempt) -> Nack:
        """Stops the worker, and returns the failure of the job."""
        job = attempt.delivery
        exceeded = f"exceeded its job_timeout of {self._options.job_timeout:g} s"
        error = JobTimeout(
            f"job {job.id} of {job.topic!r} {exceeded}, and Python cannot stop a thread; restart "
            "the process, and give the job's calls their own timeouts"
        )

        # The program must learn of the hung thread, even if another error came first.
        if not any(isinstance(other, JobTimeout) for other in self._errors):
            self._errors.insert(0, error)
            maybe_request_exit(self._listener, str(error))
        self._drain()

        failure = self._failures.fail(job, f"the job {exceeded}")
        LOG.warning("the worker takes no more jobs, and ends once its other jobs have finished")
        return failure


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
