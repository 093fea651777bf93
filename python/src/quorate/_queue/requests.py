"""The requests of a worker, and the rules by which it repeats them.

docs/reference/queue.md has the rules, which the Rust worker follows too.

Invariants:

- A take keeps its sequence number until it is answered, or the worker gives it up. The cluster may
  have delivered jobs, which only the reply to that number shows.
- Each request can begin again after a cancellation, and then continues where it was.
"""

import time
from collections.abc import Callable
from dataclasses import dataclass
from itertools import batched
from typing import Any

from .._client import Answer, Call
from .._runtime import Work
from ..errors import AccessDenied, OutcomeUnknown, QuorateError, Refused, TopicNotFound
from .options import Options
from .signals import INTERRUPTION_SECONDS
from .slots import Jobs, Phase, Taken
from .topic import LOG, MESSAGES_MAX, Nack, Take, Topic

#: The interval between extensions, as a fraction of the time for the acknowledgement.
_INTERVAL = 1 / 3
#: The lowest timeout of one attempt to extend.
_ATTEMPT_SECONDS_MIN = 0.5
#: The pause before a failed request is repeated.
_PAUSE_SECONDS = 0.4


@dataclass(slots=True)
class Exchange:
    """A take, an acknowledgement, or both in one write."""

    #: The number of messages to take, which may be 0.
    size: int
    #: The seconds for which the member may wait for a message.
    wait: float
    succeeded: Jobs
    began_at: float
    #: The call with its sequence number, once it exists.
    call: Call | None = None


class Requests:
    """The requests of one run. ``phase`` returns the worker's present phase."""

    def __init__(self, topic: Topic[Any], options: Options, phase: Callable[[], Phase]) -> None:
        self._topic = topic
        self._client = topic.client
        self._ack_within = options.ack_within
        self._is_shared = options.concurrency > 1
        self._phase = phase
        #: True from the log's warning about a failed take until a take succeeds.
        self._is_take_failing = False
        #: The seconds between two calls of :meth:`extend`.
        self.extension_interval = _INTERVAL * options.ack_within

    # Takes.

    async def take(self, exchange: Exchange) -> Taken:
        """Takes jobs. Raises only an error that must end the worker."""
        # A cancelled take that no member has received needs no further attempt.
        if self._phase() is not Phase.RUNNING and not _is_sent(exchange):
            _end(exchange)
            return Taken([])

        try:
            answer = await self._exchange(exchange, lambda: self._phase() is Phase.RUNNING)
            body = self._topic.expect(answer)
        except QuorateError as error:
            _end(exchange)
            if self._is_permanent(error):
                raise
            if _is_sent(exchange) or self._phase() is Phase.RUNNING:
                await self._on_failed_take(error)
            return Taken([])

        _end(exchange)
        return self._taken(exchange, body)

    async def acknowledge(self, exchange: Exchange) -> Taken:
        """Acknowledges jobs, and tries to take the next ones in the same write."""
        jobs = exchange.succeeded
        if exchange.size == 0:
            await self.report(jobs, None)
            return Taken([])

        try:
            answer = await self._exchange(exchange, lambda: self._can_report(exchange.began_at))
            body = self._topic.expect(answer)
        except QuorateError as error:
            # The next take reports any error of its own, which must not stop the acknowledgement.
            if self._is_verdict(error):
                await self.report(jobs, None)
            else:
                _log_unreported(jobs, error)
            _end(exchange)
            return Taken([])

        _end(exchange)
        for job in jobs:
            job._progress.is_settled = True
        if unknown := set(body["unknown"]):
            _log_ended([job for job in jobs if job.number in unknown])
        return self._taken(exchange, body)

    async def _exchange(self, exchange: Exchange, can_retry: Callable[[], bool]) -> Answer:
        """Repeats a take until it has a final answer."""

        def can_repeat(error: QuorateError) -> bool:
            return can_retry() and not isinstance(error, OutcomeUnknown)

        what = "acknowledge jobs of" if exchange.succeeded else "take a job from"
        return await self._retry(lambda: self._send(exchange), what, can_repeat)

    async def _send(self, exchange: Exchange) -> Answer:
        call = exchange.call
        if call is None:
            await self._topic.open()
            take = Take(exchange.size, self._ack_within, self._is_shared)
            numbers = [job.number for job in exchange.succeeded]
            call = exchange.call = self._topic.take_call(take, exchange.wait, numbers)
        elif self._phase() is Phase.INTERRUPTED and not exchange.succeeded:
            # The take probably has no job, so it must not keep a cancelled worker for long.
            self._topic.renew_take(call, min(INTERRUPTION_SECONDS, self._client.timeout))
        else:
            self._topic.renew_take(call, self._client.timeout)
        return await self._client.execute(call)

    def _taken(self, exchange: Exchange, body: dict[str, Any]) -> Taken:
        self._is_take_failing = False
        is_late = time.monotonic() - exchange.began_at >= self.extension_interval
        return Taken(self._topic.deliveries(body["messages"]), is_answered=True, is_late=is_late)

    async def _on_failed_take(self, error: QuorateError) -> None:
        if self._phase() is not Phase.RUNNING:
            line = "the worker gives up a take from %r, whose jobs return when they expire: %s"
            LOG.warning(line, self._topic.name, error)
            return

        if not self._is_take_failing:
            LOG.warning("cannot take a job from %r; retrying: %s", self._topic.name, error)
        self._is_take_failing = True
        await self._client.runtime.sleep(_PAUSE_SECONDS)

    # Results.

    async def report(self, jobs: Jobs, nack: Nack | None) -> None:
        """Acknowledges jobs, or gives them back with ``nack``."""
        began_at = time.monotonic()
        for batch in batched(jobs, MESSAGES_MAX, strict=False):
            await self._report_batch(list(batch), nack, began_at)

    async def _report_batch(self, jobs: Jobs, nack: Nack | None, began_at: float) -> None:
        async def settle() -> Jobs:
            # A handler may have ended its delivery itself.
            unsettled = [job for job in jobs if not job._progress.is_settled]
            if nack is None:
                return await self._topic.settle(unsettled, self._topic.ack)
            return await self._topic.give_back(unsettled, nack)

        what = "report the result of a job of"
        try:
            _log_ended(await self._retry(settle, what, lambda _: self._can_report(began_at)))
        except QuorateError as error:
            _log_unreported(jobs, error)

    def _can_report(self, began_at: float) -> bool:
        """Returns whether a result is worth another attempt. It counts even if it is late."""
        match self._phase():
            case Phase.RUNNING:
                return True
            case Phase.DRAINING:
                return time.monotonic() - began_at < self._ack_within
            case Phase.INTERRUPTED:
                return False

    # Extensions.

    async def extend(self, jobs: Jobs) -> None:
        """Extends the deliveries that have not ended. The next call repeats a failed attempt."""
        unsettled = [job for job in jobs if not job._progress.is_settled]
        for batch in batched(unsettled, MESSAGES_MAX, strict=False):
            try:
                await self._extend(list(batch), is_exclusive=False)
            except QuorateError as error:
                LOG.warning("cannot extend %s; retrying: %s", _name(list(batch)), error)

    async def confirm(self, jobs: Jobs, is_exclusive: bool) -> Jobs:
        """Extends jobs that have not begun, and returns those that the worker has lost.

        ``is_exclusive`` declares that an expiry is the job's own fault, so that a crash can make it
        dead. If the worker stops during an outage, it returns none, and they must be released.
        """
        try:
            lost = await self._retry(
                lambda: self._extend(jobs, is_exclusive),
                "extend a job of",
                lambda _: self._phase() is Phase.RUNNING,
            )
        except QuorateError as error:
            if self._is_permanent(error):
                raise
            return []

        for job in lost:
            LOG.warning("%s has expired before it could begin, so it is dropped", _name([job]))
        return lost

    async def _extend(self, jobs: Jobs, is_exclusive: bool) -> Jobs:
        # A silent member must not use up the remaining time.
        attempt_seconds = max(self.extension_interval / 2, _ATTEMPT_SECONDS_MIN)
        return await self._topic.extend(jobs, self._ack_within, attempt_seconds, is_exclusive)

    # Retries.

    async def _retry[T](
        self, work: Work[T], what: str, can_retry: Callable[[QuorateError], bool]
    ) -> T:
        """Repeats ``work`` until its error is permanent, or ``can_retry`` refuses."""
        is_logged = False
        while True:
            try:
                return await work()
            except QuorateError as error:
                if self._is_permanent(error) or not can_retry(error):
                    raise
                if not is_logged:
                    LOG.warning("cannot %s %r; retrying: %s", what, self._topic.name, error)
                is_logged = True

            await self._client.runtime.sleep(_PAUSE_SECONDS)

    def _is_permanent(self, error: QuorateError) -> bool:
        """Returns whether a request fails again until a person intervenes."""
        if isinstance(error, Refused):
            return error.status == 400
        if isinstance(error, (AccessDenied, TopicNotFound)):
            return True

        # A response that is not quorate's comes from a wrong address, or from a passing proxy.
        return type(error) is QuorateError and not self._client.was_answered()

    def _is_verdict(self, error: QuorateError) -> bool:
        """Returns whether the cluster has refused or forgotten a request, and so is reachable."""
        return isinstance(error, (Refused, OutcomeUnknown)) or self._is_permanent(error)


def _is_sent(exchange: Exchange) -> bool:
    return exchange.call is not None and exchange.call.sent > 0


def _end(exchange: Exchange) -> None:
    if exchange.call is not None:
        exchange.call.end()


def _log_ended(jobs: Jobs) -> None:
    for job in jobs:
        LOG.warning("the delivery of %s had already ended", _name([job]))


def _log_unreported(jobs: Jobs, error: QuorateError) -> None:
    LOG.warning("cannot report the result of %s, which may run again: %s", _name(jobs), error)


def _name(jobs: Jobs) -> str:
    """Names the jobs of one request for the log."""
    first = jobs[0]
    others = f" and {len(jobs) - 1} more" if len(jobs) > 1 else ""
    return f"job {first.id} of {first.topic!r}{others}"
