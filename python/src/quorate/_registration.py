"""A key that lasts as long as its process.

Only the first put and the program's updates replace another client's value. The background job puts
the key only if it is missing or has one of our former leases, so two processes never fight over it.
Closing revokes our leases and deletes nothing else, so a key that another process has taken over
stays.
"""

import binascii
from dataclasses import dataclass
from typing import Any

from . import _fork, _pairs
from ._client import Answer, Client, path
from ._local import Local
from ._locks.lease import LeaseCore, ttl_seconds
from ._outage import OUTAGES, Outage, log
from ._refusals import explain
from ._runtime import Deadline, Job
from ._runtime.blocking import run
from .codecs import Codec
from .errors import Unavailable

#: The interval between reads of the key, as a fraction of the time to live.
_INTERVAL = 1 / 3
#: The pause after an outage has failed a request.
_OUTAGE_PAUSE_SECONDS = 0.2
#: The pause after any other error, such as a missing permission.
_ERROR_PAUSE_SECONDS = 5.0


class Registration[V = Any](Local):
    """A key that a thread keeps in the cluster, until :meth:`close` or the end of the process.

    >>> with services.register("web/1", "starting") as registration:  # doctest: +SKIP
    ...     registration.set("10.0.0.7:80")
    ...     serve()

    If the key expires or is deleted, the thread puts it again, with its latest value. If another
    client overwrites it without keeping its lease, that value stays for as long as it exists.

    The key belongs to the process that registered it. A forked child can update the key, but its
    ``close`` does nothing.
    """

    def __init__(self, core: RegistrationCore) -> None:
        self._core = core

    def __repr__(self) -> str:
        return f"<Registration {self._core.key!r}>"

    def __enter__(self) -> Registration[V]:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def set(self, value: V) -> None:
        """Changes the value. The key keeps its lease, so it still ends with the registration.

        After :meth:`close`, the call raises :class:`RuntimeError`.
        """
        run(self._core.set(value))

    def close(self) -> None:
        """Removes the key, unless another client has taken it over. In an outage, it expires."""
        run(self._core.close())


@dataclass(frozen=True, eq=False)
class _Value:
    """The bytes of one write. Each write has its own instance, even if the bytes are equal."""

    data: bytes
    revision: int


class RegistrationCore:
    """The logic of both registration classes. While it is open, it is listed in ``registry``."""

    _value: _Value

    def __init__(
        self,
        client: Client,
        key: str,
        codec: Codec[Any],
        ttl: float,
        registry: dict[str, RegistrationCore],
    ) -> None:
        self.key = key
        self._client = client
        self._codec = codec
        self._ttl = ttl_seconds(ttl)
        self._registry = registry
        self._process = _fork.current()
        self._name = f"the registration of {key!r}"
        self._outage = Outage(client, self._name)
        self._is_closed = False
        self._is_granting = False
        self._changed = client.runtime.signal()
        #: The leases that may have the key. Only the last one can be alive.
        self._leases: list[LeaseCore] = []
        self._job: Job[None] | None = None

    async def begin(self, value: object) -> RegistrationCore:
        """Puts the key, and starts to keep it."""
        data = self._codec.write(value)
        self._value = _Value(data, 0)
        try:
            while not await self._outage.retry(lambda: self._put(data, {}), Deadline(None)):
                pass
        except Exception:
            await self._client.runtime.clean_up(self.close).result()
            raise
        except GeneratorExit:
            raise
        except BaseException:
            # A cancelled call does not wait for its cleanup.
            self._client.runtime.clean_up(self.close)
            raise

        self._registry[self.key] = self
        self._job = self._client.runtime.spawn(self._keep, "quorate-registration")
        return self

    async def set(self, value: object) -> None:
        data = self._codec.write(value)
        if not self._process.is_current():
            return await self._set_for_parent(data)

        while not self._is_closed:
            if await self._put(data, {}):
                return
        raise RuntimeError(f"{self._name} is closed, so nothing was written; register it again")

    def on_written(self, data: bytes, revision: int, earlier: _Value | None = None) -> None:
        """Records the value with which the key must return, unless a newer one is known.

        Concurrent responses arrive in any order, so the revision decides. But a value that was
        known ``earlier`` than the request is older, even if a restore has lowered the revisions.
        """
        if self._value is earlier or self._value.revision < revision:
            self._value = _Value(data, revision)

    async def close(self) -> None:
        # A forked child has a copy of this object, but the leases are its parent's.
        if not self._process.is_current():
            return

        self._is_closed = True
        self._changed.notify()
        self._maybe_unlist()
        if self._job is not None:
            self._job.cancel()

        for lease in reversed(self._leases.copy()):
            if not lease.is_deleted:
                await lease.revoke()

    async def _set_for_parent(self, data: bytes) -> None:
        """Updates the key in a forked child. The parent learns the value at its next read."""
        answer = await self._write(data, {"keep_ttl": "true"}, {})
        if answer.status == 404:
            raise RuntimeError(
                f"{self._name} belongs to the parent process, and its key is gone, so nothing was "
                "written; register the key in this process"
            )
        _expect(answer)

    def _maybe_unlist(self) -> None:
        if self._is_closed and self._registry.get(self.key) is self:
            self._registry.pop(self.key, None)

    def _is_over(self) -> bool:
        # A greenlet survives a fork.
        return self._is_closed or not self._process.is_current()

    async def _keep(self) -> None:
        is_logged = False
        while not self._is_over():
            # A second registration of the key replaces this one's entry only until it is closed.
            self._registry.setdefault(self.key, self)
            self._maybe_unlist()

            lease = self._leases[-1]
            await lease.wait_lost(_INTERVAL * lease.ttl)

            try:
                await self._restore()
            except OUTAGES as error:
                self._outage.on_failure(error)
                await self._changed.wait(self._is_over, _OUTAGE_PAUSE_SECONDS)
            except Exception as error:
                if not is_logged:
                    log().error("%s may lose its key, and will try again: %s", self._name, error)
                is_logged = True
                await self._changed.wait(self._is_over, _ERROR_PAUSE_SECONDS)
            else:
                self._outage.on_success()
                is_logged = False

    async def _restore(self) -> None:
        """Makes sure that the key has a live lease of ours, unless another client has it."""
        while not self._is_over() and not await self._try_restore():
            pass

        # The key has left the former leases, so revoking them cannot remove it.
        while len(self._leases) > 1 and not self._is_over():
            await self._leases[0].revoke()
            del self._leases[0]

    async def _try_restore(self) -> bool:
        """Returns ``False`` if the key or the lease has changed in the middle of the attempt."""
        lease = await self._live_lease()
        known = self._value
        found = await self._client.call("GET", path("kv", self.key), query={"encoding": "base64"})
        if found.status == 404:
            is_put = await self._put(self._value.data, {"if-none-match": "*"})
            if is_put:
                log().warning("%s has put its key again, which was gone", self._name)
            return is_put

        _expect(found)
        if found.body.get("lease") not in [each.id for each in self._leases]:
            return True

        # Another process may have updated the key.
        data = binascii.a2b_base64(found.body["value"])
        self.on_written(data, found.revision, known)

        if found.body["lease"] == lease.id:
            return True
        return await self._put(data, {"if-match": f'"{found.revision}"'})

    async def _put(self, data: bytes, condition: dict[str, str]) -> bool:
        """Puts the key. Returns ``False`` if the condition is false, or the lease has ended."""
        lease = await self._live_lease()
        known = self._value
        answer = await self._write(data, {"lease": lease.id}, condition)

        if answer.status == 404:
            await lease.revoke()
            return False
        if answer.status == 412:
            return False
        _expect(answer)

        self.on_written(data, answer.revision, known)
        return True

    async def _write(
        self, data: bytes, expiry: dict[str, str], condition: dict[str, str]
    ) -> Answer:
        query = {**expiry, "encoding": "base64"}
        body = {"value": _pairs.in_base64(data)}
        return await self._client.call(
            "PUT", path("kv", self.key), query=query, body=body, headers=condition, changes=True
        )

    async def _live_lease(self) -> LeaseCore:
        """Returns the current lease, or a new one if that is lost. After ``close``, it is dead."""
        # An update and the background job take turns, or each would grant a lease.
        if not await self._changed.wait(self._claim_grant, self._client.timeout):
            raise Unavailable(f"{self._name} has got no new lease in time, so nothing was written")

        try:
            if self._leases and (self._leases[-1].is_alive() or self._is_closed):
                return self._leases[-1]
            lease = await LeaseCore.grant(self._client, self._ttl)
            self._leases.append(lease)
        finally:
            self._is_granting = False
            self._changed.notify()

        # Another thread may have closed the registration before it could see this lease.
        if self._is_closed:
            await lease.revoke()
        return lease

    def _claim_grant(self) -> bool:
        if self._is_granting:
            return False
        self._is_granting = True
        return True


def _expect(answer: Answer) -> None:
    if answer.status != 200:
        raise explain(answer, "register a smaller value")
