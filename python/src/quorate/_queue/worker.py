"""The loop of :meth:`Queue.work`.

Each *slot* takes one job at a time, and supervises it. The handler runs in another thread or task.

Invariants:

- A slot is busy from the start of its take until it has reported the job's result.
- While a job waits to run alone, no take begins. While it runs, no other slot is busy.
- After a job has timed out, no other job begins. Python cannot stop a thread, so that job may keep
  its locks and connections, and later jobs would fail because of it.
- An interrupted job waits again only once its handler or the process has ended.
"""

import asyncio
import contextlib
import math
import os
import random
import socket
import time
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Protocol

from .._runtime import Deadline, Job, check_seconds
from ..errors import (
    JobTimeout,
    OutcomeUnknown,
    PermanentFailure,
    QuorateError,
    Timeout,
    Unavailable,
)
from .handlers import Attempt, Runner
from .messages import Delivery, describe
from .signals import INTERRUPTION_SECONDS, Listener, listening, maybe_request_exit
from .topic import LOG, Nack, Take, Topic

#: The default time limit of a job.
JOB_SECONDS = 30 * 60.0

#: The longest wait for a job, after which a slot checks whether it must stop.
_POLL_SECONDS = 1.0
#: The interval at which a stopping worker checks for a second signal.
_SIGNAL_POLL_SECONDS = 0.05
#: The time after which the log names a running job.
_LONG_JOB_SECONDS = 60.0
#: The pause after a failed take.
_PAUSE_SECONDS = 0.5
#: The interval between extensions, as a fraction of the time for the acknowledgement.
_INTERVAL = 1 / 3
#: The lowest timeout of one attempt to extend.
_ATTEMPT_SECONDS_MIN = 0.5
#: The number of waits that form a time limit.
_TIMEOUT_STEPS = 20
#: The time in which a task that has timed out may clean up.
_CLEANUP_SECONDS = 5.0
#: The delivery from which a job that ignores a failed transaction is dead, so that it cannot
#: repeat for ever.
_IGNORED_DELIVERIES_MAX = 5
#: The errors of an outage.
_OUTAGES = Unavailable, Timeout, OutcomeUnknown


class Stop(Protocol):
    """A request to stop, such as a :class:`threading.Event` or an :class:`asyncio.Event`."""

    def is_set(self) -> bool: ...


def backoff_seconds(count: int, first: float, longest: float) -> float:
    """Returns the delay after a job's failure number ``count``."""
    # The exponent is limited, because a float would overflow.
    doubled = first * 2.0 ** min(count - 1, 64)
    return min(doubled, longest) * random.uniform(0.5, 1.0)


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
        if self.concurrency < 1:
            raise ValueError("'concurrency' must be at least 1")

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
        self._topic = topic
        self._runtime = topic.client.runtime
        self._runner = runner
        self._options = options
        self._listener = Listener()
        self._has_ended = False
        #: The error for the first job that has exceeded its time limit.
        self._timeout: JobTimeout | None = None

        #: The slots that have not ended.
        self._live = set(range(options.concurrency))
        self._slot_ended = self._runtime.signal()

        self._busy: set[int] = set()
        #: The slots whose jobs run alone, or wait for that.
        self._exclusive: set[int] = set()
        self._turn_ended = self._runtime.signal()
        #: The running jobs by their slots.
        self._attempts: dict[int, Attempt] = {}

    async def run(self) -> None:
        """Runs jobs until it is stopped, a job times out, or a slot fails."""
        slots: list[Job[None]] = []
        with listening(self._listener):
            LOG.info("taking the jobs of %r in %s", self._topic.name, _describe_process())
            try:
                for number in range(self._options.concurrency):
                    slots.append(self._start_slot(number))
                await self._wait_for_slots()
            except GeneratorExit:
                raise
            except BaseException:
                self._has_ended = True
                for slot in slots:
                    slot.cancel()
                await _join(slots)
                raise

            errors = await _join(slots)

        if self._listener.is_process_ending():
            # The last worker of this event loop will end the process. If this call ended first,
            # its caller could cancel that worker's jobs.
            await self._runtime.signal().wait(lambda: False, math.inf)

        if self._timeout is not None:
            raise self._timeout
        if errors:
            raise errors[0]

    async def _wait_for_slots(self) -> None:
        # The wait is short, because a signal that reaches another thread does not interrupt it.
        seconds = _POLL_SECONDS
        is_announced = False
        while not await self._slot_ended.wait(lambda: not self._live, seconds):
            for attempt in self._attempts.copy().values():
                if self._listener.interrupt_status is None:
                    _maybe_log_long_job(attempt)
                else:
                    attempt.abandon()

            if self._listener.has_signal and not is_announced:
                LOG.warning("finishing the running jobs; a second signal interrupts them")
                seconds = _SIGNAL_POLL_SECONDS
                is_announced = True

    def _is_stopped(self) -> bool:
        if self._has_ended or self._listener.has_signal or self._listener.is_process_ending():
            return True
        stop = self._options.stop
        return stop is not None and stop.is_set()

    # Slots.

    def _start_slot(self, slot: int) -> Job[None]:
        return self._runtime.spawn(lambda: self._run_slot(slot), "quorate-worker")

    async def _run_slot(self, slot: int) -> None:
        try:
            while not self._is_stopped():
                await self._run_turn(slot)
        finally:
            self._has_ended = True
            self._live.discard(slot)
            self._slot_ended.notify()

    async def _run_turn(self, slot: int) -> None:
        try:
            await self._become_busy(slot, after=self._exclusive)
            for delivery in await self._next():
                with self._extending(delivery):
                    if delivery._must_run_exclusively and not await self._isolate(slot, delivery):
                        return
                    await self._run_job(slot, delivery)
        finally:
            self._attempts.pop(slot, None)
            self._busy.discard(slot)
            self._exclusive.discard(slot)
            self._turn_ended.notify()

    async def _become_busy(self, slot: int, after: set[int]) -> None:
        """Waits until the set ``after`` is empty."""

        def claim() -> bool:
            if after:
                return False
            self._busy.add(slot)
            return True

        await self._turn_ended.wait(claim, math.inf)

    async def _next(self) -> list[Delivery[V]]:
        if self._is_stopped():
            return []

        is_shared = self._options.concurrency > 1
        take = Take(1, self._options.ack_within, is_shared=is_shared)
        try:
            await self._topic.open()
            is_last_take = self._options.until_empty and len(self._busy) == 1
            received = await self._topic.poll(take, 0.0 if is_last_take else _POLL_SECONDS)
            self._has_ended |= is_last_take and not received
            return self._topic.deliveries(received)
        except _OUTAGES as error:
            LOG.warning("cannot take a job from %r, and will retry: %s", self._topic.name, error)

        await self._runtime.sleep(_PAUSE_SECONDS)
        return []

    async def _isolate(self, slot: int, delivery: Delivery[V]) -> bool:
        """Waits until a job is the only one. Returns ``False`` if the job must not run."""
        self._exclusive.add(slot)
        self._busy.discard(slot)
        try:
            await self._become_busy(slot, after=self._busy)

            # Without this extension, a crash could never make the job dead.
            ack_within = self._options.ack_within
            while not self._is_stopped():
                with contextlib.suppress(*_OUTAGES):
                    return not await self._topic.extend([delivery], ack_within, is_exclusive=True)
        except asyncio.CancelledError:
            self._has_ended = True
            self._report(delivery, Nack(is_unprocessed=True))
            raise

        await self._report(delivery, Nack(is_unprocessed=True)).result()
        return False

    # Jobs.

    async def _run_job(self, slot: int, delivery: Delivery[V]) -> None:
        if self._is_stopped():
            await self._report(delivery, Nack(is_unprocessed=True)).result()
            return

        attempt = Attempt(delivery, self._runtime.signal())
        limit = Deadline(self._options.job_timeout)
        self._attempts[slot] = attempt
        self._runner.start(attempt)
        try:
            # A job that blocks the worker prolongs one step, so its neighbours lose only that one.
            step_seconds = limit.left() / _TIMEOUT_STEPS
            for _ in range(_TIMEOUT_STEPS):
                if await attempt.wait(step_seconds):
                    break
        except asyncio.CancelledError:
            await self._interrupt(attempt, limit)
            raise

        if attempt.has_ended:
            await self._report(delivery, self._failure(attempt)).result()
            return

        if attempt.is_abandoned:
            # The handler runs until the process ends, so no other worker may begin before that.
            await self._report(delivery, Nack(INTERRUPTION_SECONDS, is_interrupted=True)).result()
            return

        is_cancelled = attempt.cancel()
        await self._report(delivery, self._time_out(delivery)).result()
        if is_cancelled:
            # The end of the process would cut off the task's `finally` blocks.
            await attempt.wait(_CLEANUP_SECONDS)

    def _time_out(self, job: Delivery[V]) -> Nack:
        """Stops the worker, and returns the failure of the job."""
        exceeded = f"exceeded its job_timeout of {self._options.job_timeout:g} s"
        self._has_ended = True

        if self._timeout is None:
            self._timeout = JobTimeout(
                f"job {job.id} of {job.topic!r} {exceeded}, and Python cannot stop a "
                "thread; restart the process, and give the job's calls their own timeouts"
            )
            maybe_request_exit(self._listener, str(self._timeout))

        failure = self._fail(job, f"the job {exceeded}")
        LOG.warning("the worker takes no more jobs, and ends once its other jobs have finished")
        return failure

    async def _interrupt(self, attempt: Attempt, limit: Deadline) -> None:
        """Cancels a job, waits for its cleanup, and gives it back."""
        self._has_ended = True
        if attempt.has_ended and not isinstance(attempt.error, asyncio.CancelledError):
            self._report(attempt.delivery, self._failure(attempt))
            return

        attempt.cancel()
        is_waiting = True
        while is_waiting:
            # The end of `asyncio.run` cancels a slot again, while the job may still clean up.
            with contextlib.suppress(asyncio.CancelledError):
                await attempt.wait(limit.left())
                is_waiting = False

        if not attempt.has_begun:
            nack = Nack(is_unprocessed=True)
        elif attempt.has_ended:
            nack = Nack(is_interrupted=True)
        else:
            nack = self._fail(attempt.delivery, "the job kept running after its cancellation")
        self._report(attempt.delivery, nack)

    def _failure(self, attempt: Attempt) -> Nack | None:
        """Logs and returns the failure of an ended attempt. Returns ``None`` after a success."""
        job = attempt.delivery
        error = attempt.error
        if error is not None:
            is_permanent = isinstance(error, PermanentFailure)
            return self._fail(job, describe(error), error, is_permanent)

        failure = job._progress.transaction_failure
        if failure is None or job._progress.is_settled:
            return None

        # The fix comes first, because the cluster keeps only the beginning of a long text.
        text = (
            "the job ignored a failed transaction; check its result and try again, or acknowledge "
            f"the job yourself if that means it is already done: {failure.text}"
        )
        is_permanent = failure.is_definite and job.count >= _IGNORED_DELIVERIES_MAX
        return self._fail(job, text, is_permanent=is_permanent)

    def _fail(
        self,
        job: Delivery[V],
        text: str,
        error: BaseException | None = None,
        is_permanent: bool = False,
    ) -> Nack:
        """Logs a failure, and returns its report."""
        line = "job %d of %r failed in delivery %d: %s"
        LOG.error(line, job.id, job.topic, job.count, text, exc_info=error)
        if is_permanent:
            return Nack(error=text, is_permanent=True)
        return Nack(backoff_seconds(job.count, *self._options.backoff), text)

    # Deliveries.

    @contextlib.contextmanager
    def _extending(self, delivery: Delivery[V]) -> Iterator[None]:
        """Keeps extending a delivery in the background."""
        interval = _INTERVAL * self._options.ack_within
        changed = self._runtime.signal()
        is_held = True

        def has_ended() -> bool:
            return not is_held or delivery._progress.is_settled

        async def keep_extending() -> None:
            is_valid = True
            while is_valid and not await changed.wait(has_ended, interval):
                is_valid = await self._extend(delivery)

        extender = self._runtime.spawn(keep_extending, "quorate-extend")
        try:
            yield
        finally:
            is_held = False
            changed.notify()
            extender.cancel()

    async def _extend(self, delivery: Delivery[V]) -> bool:
        """Extends a delivery. Returns ``False`` if another extension is pointless."""
        ack_within = self._options.ack_within
        # A silent member must not use up the remaining time.
        attempt_seconds = max(_INTERVAL * ack_within / 2, _ATTEMPT_SECONDS_MIN)
        try:
            return not await self._topic.extend([delivery], ack_within, attempt_seconds)
        except QuorateError as error:
            LOG.warning("cannot extend job %d of %r: %s", delivery.id, delivery.topic, error)
            return isinstance(error, _OUTAGES)

    def _report(self, delivery: Delivery[V], nack: Nack | None) -> Job[None]:
        """Ends a delivery, unless the handler has done so. It retries until the worker stops."""

        async def request() -> list[Delivery[V]]:
            if nack is None:
                return await self._topic.settle([delivery], self._topic.ack)
            return await self._topic.give_back([delivery], nack)

        async def report() -> None:
            job = f"job {delivery.id} of {delivery.topic!r}"
            while not delivery._progress.is_settled:
                try:
                    if await request():
                        LOG.warning("the delivery of %s had already ended", job)
                except QuorateError as error:
                    LOG.warning("cannot report the result of %s: %s", job, error)
                    if self._is_stopped() or not isinstance(error, _OUTAGES):
                        return

        return self._runtime.clean_up(report)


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


async def _join(slots: list[Job[None]]) -> list[BaseException]:
    """Waits for all slots, and returns their errors."""
    errors: list[BaseException] = []
    for slot in slots:
        try:
            await slot.result()
        except (Exception, asyncio.CancelledError) as error:
            errors.append(error)
    return errors
