"""Takes that a cancellation cannot separate from their messages.

Each take runs in its own task, a *poll*, and asks for an acknowledgement. If its caller is
cancelled, the poll continues as an *orphan*. The next equal take adopts it, so a loop around
``wait_for`` writes nothing to the log. An orphan that receives messages releases them.

An *interrupted* poll repeats its request with the shortest wait. That reveals whether the first
attempt has taken messages, and prevents it from taking any later.

Invariants:

- A delivery is either returned to a caller or released. If the process dies, it expires.
- A take begins after the releases of its object, so a single consumer sees the topic's order.
"""

from __future__ import annotations

import asyncio
import time
from typing import Any, Dict, List, Set

from .._queue.topic import LOG, Received, Take, Topic
from ..errors import QuorateError
from ._runtime import Activity, AsyncRuntime, Job, persist


class Polls:
    """The polls of one queue object."""

    def __init__(self, owner: object, runtime: AsyncRuntime, topic: Topic[Any]) -> None:
        self.owner = owner
        self.runtime = runtime
        self.topic = topic
        #: The orphans that can be adopted, oldest first.
        self.orphans: Dict[_Poll, None] = {}
        #: The tasks that release messages, or may have to.
        self._releases: Set[asyncio.Task[Any]] = set()

    async def take(self, take: Take, wait: float) -> Received:
        """Takes messages, and waits up to ``wait`` seconds for them."""
        poll = await self._adopt_or_start(take, wait)
        try:
            await asyncio.wait([poll.task])
        except asyncio.CancelledError:
            self._abandon(poll)
            raise

        received = poll.task.result()
        if received:
            # The topic is not idle, so the orphans would only delay its messages.
            self.interrupt_orphans()
        return received

    def interrupt_orphans(self) -> None:
        for orphan in list(self.orphans):
            orphan.interrupt()

    def await_before_takes(self, task: asyncio.Task[Any]) -> None:
        self._releases.add(task)
        task.add_done_callback(self._releases.discard)

    async def release(self, received: Received) -> None:
        try:
            await self.topic.nack(_numbers(received), is_unprocessed=True)
        except QuorateError as error:
            LOG.warning("the message of a cancelled call returns only when it expires: %s", error)

    async def _adopt_or_start(self, take: Take, wait: float) -> _Poll:
        if self._releases:
            await asyncio.wait(self._releases)

        latest_end = time.monotonic() + wait
        for orphan in self.orphans:
            if wait > 0 and orphan.take == take and orphan.ends_at <= latest_end:
                del self.orphans[orphan]
                orphan.is_wanted = True
                return orphan

        # An orphan could otherwise take the first message, and leave the second to this call.
        self.interrupt_orphans()
        if self._releases:
            await asyncio.wait(self._releases)
        return _Poll(self, take, wait)

    def _abandon(self, poll: _Poll) -> None:
        poll.is_wanted = False
        if not poll.task.done():
            if not poll.is_interrupted:
                self.orphans[poll] = None
        elif not poll.task.cancelled() and poll.task.exception() is None:
            if received := poll.task.result():
                self.await_before_takes(self.runtime.clean_up(lambda: self.release(received)).task)


class _Poll:
    """One take in its own task."""

    def __init__(self, polls: Polls, take: Take, wait: float) -> None:
        self.take = take
        self.ends_at = time.monotonic() + wait
        #: True while a caller waits for the result.
        self.is_wanted = True
        self.is_interrupted = False
        self._polls = polls
        self._wait = wait
        self._has_begun = False
        self.task = Job(self._run, "quorate-take").task

        activity = Activity(polls.owner, self.task, self.interrupt, self.task)
        polls.runtime.activities.add(activity)
        self.task.add_done_callback(lambda _: polls.runtime.activities.discard(activity))

    def interrupt(self) -> None:
        """Ends the wait. The poll then releases whatever it has taken."""
        if not self.is_interrupted:
            self._give_up()
            if self._has_begun:
                self.task.cancel()

    def _give_up(self) -> None:
        self.is_interrupted = True
        self._polls.orphans.pop(self, None)
        self._polls.await_before_takes(self.task)

    async def _run(self) -> Received:
        self._has_begun = True
        try:
            received = [] if self.is_interrupted else await self._receive()
        except QuorateError:
            if self.is_wanted and not self.is_interrupted:
                raise
            # If the take has succeeded nevertheless, its delivery expires.
            return []
        finally:
            self._polls.orphans.pop(self, None)

        if self.is_wanted and not self.is_interrupted:
            return received
        if received:
            self._give_up()
            self._polls.interrupt_orphans()
            await persist(lambda: self._polls.release(received))
        return []

    async def _receive(self) -> Received:
        topic = self._polls.topic
        with topic.take_call(self.take, self._wait) as call:
            try:
                return await topic.receive(call)
            except asyncio.CancelledError:
                self._give_up()

            if call.sent == 0:
                return []
            call.stop_waiting()
            return await persist(lambda: topic.receive(call))


def _numbers(received: Received) -> List[int]:
    return [fields["delivery"] for fields in received]
