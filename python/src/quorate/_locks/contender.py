"""The logic of locks and elections.

Each acquisition has its own lease, and ends by revoking it. A delayed request therefore cannot
rejoin the queue, or release a later acquisition.
"""

import os
import socket

from .. import _fork, _pairs
from .._client import Client, path
from .._outage import Outage
from .._runtime import Deadline, Job, Work
from ..errors import LockLost, Timeout
from .acquisition import Acquisition
from .holder import Contest, Holder, read_holder
from .observer import Observer
from .waiter import Waiter


class Contender:
    """The logic of the lock and election classes, which document it."""

    def __init__(self, client: Client, contest: Contest, ttl: float) -> None:
        if not contest.name:
            raise ValueError("a name must not be empty")
        self.name = _pairs.check_key(contest.name)
        self._contest = contest
        self._client = client
        self._ttl = ttl
        self._waiter = Waiter(client, contest, ttl)
        # Callers that share this object take turns, even after a lease is lost.
        self._turn: object | None = None
        self._turn_ended = client.runtime.signal()
        self._acquisition: Acquisition | None = None
        #: The end of the previous turn, which continues after a cancellation.
        self._leaving: Job[bool] | None = None
        _fork.follow(self)

    def after_fork(self) -> None:
        """Makes the child a contender of its own. It can still read its parent's token."""
        self._waiter = Waiter(self._client, self._contest, self._ttl)
        self._turn = None
        self._turn_ended = self._client.runtime.signal()
        self._leaving = None

    @property
    def token(self) -> int:
        return self._current().holder.token

    def fence(self) -> dict[str, str]:
        holder = self._current().holder
        return {"fence_key": holder.key, "fence_token": str(holder.token)}

    def is_held(self) -> bool:
        acquisition = self._acquisition
        return acquisition is not None and acquisition.lease.is_alive()

    async def wait_lost(self, timeout: float | None) -> bool:
        acquisition = self._acquisition
        return acquisition is None or await acquisition.lease.wait_lost(timeout)

    async def holder(self) -> Holder | None:
        return await read_holder(self._client, self._contest)

    async def acquire(self, value: str | None, timeout: float | None) -> bool:
        if timeout is not None and timeout < 0:
            raise ValueError("'timeout' must be a non-negative number")
        if value is None:
            value = f"{socket.gethostname()}, process {os.getpid()}"
        body = _claim_body(value)

        _fork.current()
        deadline = Deadline(timeout)
        if self._leaving is not None:
            await self._leaving.result()
        if not await self._turn_ended.wait(self._claim_turn, deadline.left()):
            return False

        try:
            if held := await self._waiter.wait(body, deadline):
                self._acquisition = Acquisition(self._client, self.name, *held)
                self._waiter.on_acquired()
                return True
        except Exception:
            await self._withdraw().result()
            raise
        except GeneratorExit:
            raise
        except BaseException:
            # A cancelled call does not wait for its cleanup.
            self._withdraw()
            raise

        await self._withdraw().result()
        return False

    async def enter(self, value: str | None, timeout: float | None) -> None:
        if await self.acquire(value, timeout):
            return

        if problem := self._waiter.problem:
            raise Timeout(f"lock {self.name!r} was not acquired within {timeout} s: {problem}")
        raise Timeout(f"lock {self.name!r} was still busy after {timeout} s")

    async def release(self, *, is_checked: bool = True) -> None:
        """Ends the acquisition. If ``is_checked``, a lost one raises :class:`LockLost`."""
        _fork.current()
        acquisition = self._current()
        self._acquisition = None
        self._waiter.on_released(acquisition.lease)
        has_lasted = await self._leave(lambda: acquisition.end(is_checked)).result()
        if is_checked and not has_lasted:
            raise LockLost(f"lock {self.name!r} was lost; another client may have acquired it")

    async def resign(self) -> None:
        if self._acquisition is not None:
            await self.release(is_checked=False)

    async def campaign(self, value: str, timeout: float | None) -> bool:
        deadline = Deadline(timeout)
        if self.is_held():
            outage = Outage(self._client, f"the leader of {self.name!r}")
            if await outage.retry(lambda: self._try_proclaim(value), deadline):
                return True

        # The wait revokes a lost lease, because only it can outlast an outage.
        if (acquisition := self._acquisition) is not None:
            self._acquisition = None
            acquisition.stop()
            self._waiter.on_released(acquisition.lease)
            self._end_turn()
        return await self.acquire(value, timeout)

    async def proclaim(self, value: str) -> None:
        acquisition = self._current()
        lease = acquisition.lease
        query = {"lease": lease.id, "encoding": "text", **self.fence()}
        target = path("kv", acquisition.holder.key)
        answer = await self._client.call(
            "PUT", target, query=query, body=_claim_body(value), changes=True
        )
        if answer.status in (404, 423):
            await self._client.runtime.clean_up(lease.revoke).result()
            raise LockLost(f"the leadership of {self.name!r} was lost; campaign again")
        if answer.status != 200:
            raise answer.refusal()

    def observe(self) -> Observer:
        return Observer(self._client, self._contest)

    def _current(self) -> Acquisition:
        acquisition = self._acquisition
        if acquisition is None:
            raise RuntimeError(f"{self.name!r} is not held; call acquire or campaign first")
        return acquisition

    async def _try_proclaim(self, value: str) -> bool:
        """Changes the leader's value. Returns ``False`` if the leadership was lost."""
        if not self.is_held():
            return False
        try:
            await self.proclaim(value)
        except LockLost:
            return False
        return True

    def _end_turn(self) -> None:
        self._turn = None
        self._leaving = None
        self._turn_ended.notify()

    def _claim_turn(self) -> bool:
        if self._turn is not None:
            return False
        self._turn = object()
        return True

    def _withdraw(self) -> Job[bool]:
        """Leaves the queue, and ends the turn."""

        async def withdraw() -> bool:
            await self._waiter.withdraw()
            return False

        return self._leave(withdraw)

    def _leave(self, end: Work[bool]) -> Job[bool]:
        """Ends the turn after ``end``, and returns its result."""
        turn = self._turn

        async def leave() -> bool:
            try:
                return await end()
            finally:
                # A repeated cleanup must not end the next turn.
                if self._turn is turn:
                    self._end_turn()

        self._leaving = job = self._client.runtime.clean_up(leave)
        return job


def endpoints_and_name[E](first: E, name: str | None, kind: str) -> tuple[E | None, str]:
    """Interprets the arguments of a lock or an election. A single one is the name."""
    if name is not None:
        return first, name
    if not isinstance(first, str):
        raise TypeError(f'the name is missing; use {kind}("report") or {kind}(endpoints, "report")')
    return None, first


def _claim_body(value: str) -> dict[str, str]:
    """Returns the body that stores a holder's value."""
    if not isinstance(value, str):
        raise TypeError(f"'value' must be a str, not {type(value).__name__}")

    # In JSON, two surrogates would silently become one character. UTF-8 refuses them.
    return {"value": value.encode().decode()}
