"""The requests with which a worker tells the cluster about the jobs that it holds.

Invariant: a cancellation never stops a report. The report continues as a cleanup.
"""

import contextlib
import time
from collections.abc import Callable
from itertools import batched
from typing import Any
lazy import asyncio

from .._client import Call
from ..errors import OutcomeUnknown, QuorateError, Timeout, Unavailable
from .messages import Delivery
from .slots import Jobs
from .topic import LOG, MESSAGES_MAX, Nack, Take, Topic

#: The errors of an outage.
OUTAGES = Unavailable, Timeout, OutcomeUnknown
#: The report for a job that has not begun.
RELEASE = Nack(is_unprocessed=True)

#: The interval between extensions, as a fraction of the time for the acknowledgement.
_INTERVAL = 1 / 3
#: The lowest timeout of one attempt to extend.
_ATTEMPT_SECONDS_MIN = 0.5
#: The pause between two attempts to acknowledge and take in one write, while the cluster refuses
#: that. It does so below the cluster version 0.5.
_SEPARATE_SECONDS = 60.0


class Reporter:
    """The reports of one run. They retry during an outage, until ``is_stopped`` returns true."""

    def __init__(
        self, topic: Topic[Any], ack_within: float, is_stopped: Callable[[], bool]
    ) -> None:
        self._topic = topic
        self._runtime = topic.client.runtime
        self._ack_within = ack_within
        self._is_stopped = is_stopped
        self._combines_from = time.monotonic()
        #: The seconds between two calls of :meth:`extend`.
        self.extension_interval = _INTERVAL * ack_within

    # Results.

    async def report(self, jobs: Jobs, nack: Nack | None) -> None:
        """Acknowledges jobs, or gives them back with ``nack``. It is safe to repeat."""
        for batch in batched(jobs, MESSAGES_MAX, strict=False):
            # A handler may have ended its delivery itself.
            while unsettled := [job for job in batch if not job._progress.is_settled]:
                try:
                    _log_ended(await self._settle(unsettled, nack))
                except QuorateError as error:
                    LOG.warning("cannot report the result of %s: %s", _name(unsettled), error)
                    if self._is_stopped() or not isinstance(error, OUTAGES):
                        break

    async def _settle(self, jobs: Jobs, nack: Nack | None) -> Jobs:
        if nack is None:
            return await self._topic.settle(jobs, self._topic.ack)
        return await self._topic.give_back(jobs, nack)

    def can_combine(self) -> bool:
        """Returns whether a take may share the write of an acknowledgement."""
        return self._combines_from <= time.monotonic()

    async def acknowledge(self, jobs: Jobs, take: Take | None) -> Jobs:
        """Acknowledges jobs. With ``take``, it also tries to take the next ones."""
        if take is not None:
            call = self._topic.take_call(take, 0.0, ack=[job.number for job in jobs])
            try:
                taken = await self._ack_and_take(call, jobs)
            except asyncio.CancelledError:
                self._runtime.clean_up(lambda: self._finish_cancelled(call, jobs))
                raise

            call.end()
            if taken is not None:
                return taken

        # The next take reports any error of its own, which must not stop the acknowledgement.
        await self._runtime.clean_up(lambda: self.report(jobs, None)).result()
        return []

    async def _ack_and_take(self, call: Call, jobs: Jobs) -> Jobs | None:
        """Returns the new jobs, or ``None`` after any error."""
        try:
            answer = await self._topic.client.execute(call)
        except QuorateError:
            return None

        if answer.status != 200:
            self._combines_from = time.monotonic() + _SEPARATE_SECONDS
            return None

        for job in jobs:
            job._progress.is_settled = True
        if unknown := set(answer.body["unknown"]):
            _log_ended([job for job in jobs if job.number in unknown])
        return self._topic.deliveries(answer.body["messages"])

    async def _finish_cancelled(self, call: Call, jobs: Jobs) -> None:
        """Repeats a cancelled call, because only its reply shows what must be released."""
        taken = await self._ack_and_take(call, jobs)
        await self.report(jobs, None)
        await self.report(taken or [], RELEASE)
        call.end()

    # Extensions.

    async def extend(self, jobs: Jobs) -> None:
        """Extends the deliveries that have not ended. The next call repeats a failed attempt."""
        # A silent member must not use up the remaining time.
        attempt_seconds = max(self.extension_interval / 2, _ATTEMPT_SECONDS_MIN)

        unsettled = [job for job in jobs if not job._progress.is_settled]
        for batch in batched(unsettled, MESSAGES_MAX, strict=False):
            try:
                await self._topic.extend(batch, self._ack_within, attempt_seconds)
            except QuorateError as error:
                LOG.warning("cannot extend %s: %s", _name(list(batch)), error)

    async def declare_exclusive(self, job: Delivery[Any]) -> bool:
        """Declares that an expiry is the job's own fault. Returns whether the job may begin.

        Without this request, a crash could never make the job dead.
        """
        while not self._is_stopped():
            with contextlib.suppress(*OUTAGES):
                return not await self._topic.extend([job], self._ack_within, is_exclusive=True)
        return False


def _log_ended(jobs: Jobs) -> None:
    for job in jobs:
        LOG.warning("the delivery of %s had already ended", _name([job]))


def _name(jobs: Jobs) -> str:
    """Names the jobs of one request for the log."""
    first = jobs[0]
    others = f" and {len(jobs) - 1} more" if len(jobs) > 1 else ""
    return f"job {first.id} of {first.topic!r}{others}"
