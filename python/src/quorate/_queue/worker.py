"""The loop of :meth:`Queue.work`.

Each *slot* takes and runs one job at a time, so no job waits inside the worker.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import random
from typing import Awaitable, Callable, Generic, List, Optional, Protocol, Tuple, TypeVar

from .._runtime import Job, Work
from ..errors import OutcomeUnknown, QuorateError, Refused, Timeout, Unavailable
from .messages import Delivery
from .topic import LOG, Take, Topic

V = TypeVar("V")

#: The longest wait for a job, after which a slot checks whether it must stop.
_POLL_SECONDS = 1.0
#: The pause after a failed take.
_PAUSE_SECONDS = 0.5
#: The interval between extensions, as a fraction of the time for the acknowledgement.
_INTERVAL = 1 / 3
#: The lowest timeout of one attempt to extend.
_ATTEMPT_SECONDS_MIN = 0.5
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


class Worker(Generic[V]):
    """One run of the loop."""

    def __init__(
        self,
        topic: Topic[V],
        handler: Callable[[Delivery[V]], Awaitable[None]],
        ack_within: float,
        backoff: Tuple[float, float],
        stop: Optional[Stop],
    ) -> None:
        if not 0 <= backoff[0] <= backoff[1] < math.inf:
            raise ValueError("'backoff' must be the first and the longest delay, such as (1, 300)")
        self._topic = topic
        self._runtime = topic.client.runtime
        self._handler = handler
        self._take = Take(1, ack_within)
        self._ack_within = ack_within
        self._backoff = backoff
        self._stop = stop
        self._has_ended = False

    async def run(self, concurrency: int) -> None:
        """Runs jobs until it is stopped, or until a slot fails."""
        if concurrency < 1:
            raise ValueError("'concurrency' must be at least 1")

        others: List[Job[None]] = []
        try:
            for _ in range(concurrency - 1):
                others.append(self._runtime.spawn(self._run_slot, "quorate-worker"))
            await self._run_slot()
            for slot in others:
                await slot.result()
        except GeneratorExit:
            raise
        except BaseException as error:
            self._has_ended = True
            if not isinstance(error, Exception):
                for slot in others:
                    slot.cancel()

            # No handler may outlive this call. The first error is the one to report.
            for slot in others:
                with contextlib.suppress(Exception, asyncio.CancelledError):
                    await slot.result()
            raise

    def _is_stopped(self) -> bool:
        return self._has_ended or (self._stop is not None and self._stop.is_set())

    async def _run_slot(self) -> None:
        try:
            while not self._is_stopped():
                for delivery in await self._next():
                    if self._is_stopped():
                        await self._report(delivery, lambda: self._release(delivery))
                    else:
                        await self._run_job(delivery)
        finally:
            self._has_ended = True

    async def _next(self) -> List[Delivery[V]]:
        try:
            await self._topic.open()
            return self._topic.deliveries(await self._topic.poll(self._take, _POLL_SECONDS))
        except (*_OUTAGES, Refused) as error:
            if isinstance(error, Refused) and error.kind != "TooManyInFlight":
                raise
            LOG.warning("cannot take a job from %r, and will retry: %s", self._topic.name, error)

        await self._runtime.sleep(_PAUSE_SECONDS)
        return []

    async def _run_job(self, delivery: Delivery[V]) -> None:
        try:
            await self._handle(delivery)
        except Exception:
            LOG.exception(
                "job %d of %r failed in delivery %d", delivery.id, delivery.topic, delivery.count
            )
            delay = backoff_seconds(delivery.count, *self._backoff)
            await self._report(delivery, lambda: self._topic.give_back([delivery], delay))
        except GeneratorExit:
            raise
        except BaseException:
            # The job was interrupted through no fault of its own, so it needs no delay.
            self._has_ended = True
            self._report_later(delivery, lambda: self._topic.give_back([delivery]))
            raise
        else:
            await self._report(delivery, lambda: self._topic.settle([delivery], self._topic.ack))

    async def _handle(self, delivery: Delivery[V]) -> None:
        """Runs the handler, and extends the delivery meanwhile."""
        changed = self._runtime.signal()
        is_running = True

        def has_ended() -> bool:
            return not is_running or delivery._progress.is_settled

        async def keep_extending() -> None:
            is_valid = True
            while is_valid and not await changed.wait(has_ended, _INTERVAL * self._ack_within):
                is_valid = await self._extend(delivery)

        extender = self._runtime.spawn(keep_extending, "quorate-extend")
        try:
            await self._handler(delivery)
        finally:
            is_running = False
            changed.notify()
            extender.cancel()

    async def _extend(self, delivery: Delivery[V]) -> bool:
        """Extends a delivery. Returns ``False`` if another extension is pointless."""
        # A silent member must not use up the remaining time.
        attempt_seconds = max(_INTERVAL * self._ack_within / 2, _ATTEMPT_SECONDS_MIN)
        try:
            return not await self._topic.extend([delivery], self._ack_within, attempt_seconds)
        except QuorateError as error:
            LOG.warning("cannot extend job %d of %r: %s", delivery.id, delivery.topic, error)
            return isinstance(error, _OUTAGES)

    async def _release(self, delivery: Delivery[V]) -> List[Delivery[V]]:
        return await self._topic.give_back([delivery], is_unprocessed=True)

    async def _report(self, delivery: Delivery[V], request: Work[List[Delivery[V]]]) -> None:
        await self._report_later(delivery, request).result()

    def _report_later(self, delivery: Delivery[V], request: Work[List[Delivery[V]]]) -> Job[None]:
        """Ends a delivery, unless the handler has done so. It retries until the worker stops."""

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
