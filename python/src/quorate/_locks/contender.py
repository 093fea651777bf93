"""The logic of locks and elections.

Each acquisition has its own lease, and ends by revoking it. A delayed request therefore cannot
rejoin the queue, or release a later acquisition.
"""

from __future__ import annotations

import contextlib
import math
import os
import socket
from dataclasses import dataclass
from typing import Dict, NamedTuple, Optional

from .. import _pairs
from .._client import Answer, Client, path
from .._runtime import Deadline, Job
from .._watch import WatchCore
from ..codecs import BYTES
from ..errors import LockLost, Timeout
from .lease import LeaseCore

#: The maximum time that one request waits for a lock.
_WAIT_SECONDS = 5.0


@dataclass(frozen=True)
class Holder:
    """The holder of a lock, or the leader of an election."""

    key: str
    value: str
    #: The fencing token, which increases with each holder.
    token: int


class _Acquisition(NamedTuple):
    lease: LeaseCore
    holder: Holder


class Contender:
    """The logic of the lock and election classes, which document it."""

    def __init__(self, client: Client, name: str, ttl: float) -> None:
        if not name:
            raise ValueError("a name must not be empty")
        self.name = name
        self._client = client
        self._ttl = ttl
        # Callers that share this object take turns, even after a lease is lost.
        self._turn: Optional[object] = None
        self._turn_ended = client.runtime.signal()
        self._acquisition: Optional[_Acquisition] = None
        #: The end of the previous turn, which continues after a cancellation.
        self._leaving: Optional[Job[bool]] = None

    @property
    def token(self) -> int:
        return self._current().holder.token

    def fence(self) -> Dict[str, str]:
        holder = self._current().holder
        return {"fence_key": holder.key, "fence_token": str(holder.token)}

    def is_held(self) -> bool:
        acquisition = self._acquisition
        return acquisition is not None and acquisition.lease.is_alive()

    async def wait_lost(self, timeout: Optional[float]) -> bool:
        acquisition = self._acquisition
        return acquisition is None or await acquisition.lease.wait_lost(timeout)

    async def holder(self) -> Optional[Holder]:
        answer = await self._client.call("GET", path("lock", self.name), query={"encoding": "text"})
        return None if answer.status == 404 else _holder(answer)

    async def acquire(self, value: Optional[str], timeout: Optional[float]) -> bool:
        if timeout is not None and timeout < 0:
            raise ValueError("'timeout' must be a non-negative number")
        if value is None:
            value = f"{socket.gethostname()}, process {os.getpid()}"

        deadline = Deadline(timeout)
        if self._leaving is not None:
            await self._leaving.result()
        if not await self._turn_ended.wait(self._claim_turn, deadline.left()):
            return False

        lease = None
        try:
            lease = await LeaseCore.grant(self._client, self._ttl)
            holder = await self._poll(lease, value, deadline)
            while holder is None and deadline.left() > 0:
                holder = await self._poll(lease, value, deadline)
        except Exception:
            await self._leave(lease).result()
            raise
        except GeneratorExit:
            raise
        except BaseException:
            # A cancelled call does not wait for its cleanup.
            self._leave(lease)
            raise

        if holder is None:
            await self._leave(lease).result()
            return False
        self._acquisition = _Acquisition(lease, holder)
        return True

    async def enter(self, value: Optional[str], timeout: Optional[float]) -> None:
        if not await self.acquire(value, timeout):
            raise Timeout(f"lock {self.name!r} was still busy after {timeout} s")

    async def release(self, *, is_checked: bool = True) -> None:
        """Ends the acquisition. If ``is_checked``, a lost one raises :class:`LockLost`."""
        lease = self._current().lease
        self._acquisition = None
        has_lasted = await self._leave(lease).result()
        if is_checked and not has_lasted:
            raise LockLost(f"lock {self.name!r} was lost; another client may have acquired it")

    async def resign(self) -> None:
        if self._acquisition is not None:
            await self.release(is_checked=False)

    async def campaign(self, value: str, timeout: Optional[float]) -> bool:
        if self.is_held():
            with contextlib.suppress(LockLost):
                await self.proclaim(value)
                return True
        await self.resign()
        return await self.acquire(value, timeout)

    async def proclaim(self, value: str) -> None:
        lease, holder = self._current()
        query = {"lease": lease.id, "encoding": "text", **self.fence()}
        answer = await self._client.call(
            "PUT", path("kv", holder.key), query=query, body={"value": value}, changes=True
        )
        if answer.status in (404, 423):
            await self._client.runtime.clean_up(lease.revoke).result()
            raise LockLost(f"the leadership of {self.name!r} was lost; campaign again")
        if answer.status != 200:
            raise answer.refusal()

    async def observe(self) -> Observer:
        changes = WatchCore(self._client, "", f"{self.name}/", BYTES, None)
        return Observer(self, await changes.begin())

    def _current(self) -> _Acquisition:
        acquisition = self._acquisition
        if acquisition is None:
            raise RuntimeError(f"{self.name!r} is not held; call acquire or campaign first")
        return acquisition

    def _claim_turn(self) -> bool:
        if self._turn is not None:
            return False
        self._turn = object()
        return True

    async def _poll(self, lease: LeaseCore, value: str, deadline: Deadline) -> Optional[Holder]:
        wait = max(0.0, min(deadline.left(), _WAIT_SECONDS))
        query = {"lease": lease.id, "wait_ms": str(math.ceil(1000 * wait)), "encoding": "text"}
        answer = await self._client.call(
            "POST", path("lock", self.name), query=query, body={"value": value}, waits=wait
        )
        if answer.status == 404 or not lease.is_alive():
            raise LockLost(f"the lease ended while it waited for {self.name!r}; try again")
        return None if answer.status == 423 else _holder(answer)

    def _leave(self, lease: Optional[LeaseCore]) -> Job[bool]:
        """Revokes the lease, and ends the turn. The result is whether the lease was alive."""
        turn = self._turn

        async def leave() -> bool:
            try:
                return lease is not None and await lease.revoke()
            finally:
                # A repeated cleanup must not end the next turn.
                if self._turn is turn:
                    self._turn = None
                    self._leaving = None
                    self._turn_ended.notify()

        self._leaving = job = self._client.runtime.clean_up(leave)
        return job


class Observer:
    """The leaders of an election."""

    def __init__(self, contender: Contender, changes: WatchCore[bytes]) -> None:
        self.changes = changes
        self.leader: Optional[Holder] = None
        self._contender = contender
        self._has_begun = False

    async def advance(self, timeout: Optional[float]) -> bool:
        """Reads the first or the next :attr:`leader`. Returns ``False`` after ``timeout``."""
        if not self._has_begun:
            self.leader = await self._contender.holder()
            self._has_begun = True
            return True

        while (change := await self.changes.poll(timeout)) is not None:
            previous = self.leader
            if previous is None or change.key == previous.key:
                self.leader = await self._contender.holder()
                if self.leader != previous:
                    return True
        return False


def _holder(answer: Answer) -> Holder:
    if answer.status != 200:
        raise answer.refusal()
    value = _pairs.raw(answer.body, "value").decode(errors="surrogateescape")
    return Holder(_pairs.key_of(answer.body), value, answer.body["token"])
