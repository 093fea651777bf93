"""A key that lasts as long as its process.

Only the first put replaces another client's value. Later, the key is put only if it is missing or
has one of our former leases, so two processes never fight over it. Closing revokes our leases and
deletes nothing else, so a key that another process has taken over stays.
"""

from . import _fork, _pairs
from ._client import Answer, Client, path
from ._local import Local
from ._locks.lease import LeaseCore, ttl_seconds
from ._outage import OUTAGES, Outage, log
from ._refusals import explain
from ._runtime import Deadline, Job
from ._runtime.blocking import run

#: The interval between reads of the key, as a fraction of the time to live.
_INTERVAL = 1 / 3
#: The pause after an outage has failed a request.
_OUTAGE_PAUSE_SECONDS = 0.2
#: The pause after any other error, such as a missing permission.
_ERROR_PAUSE_SECONDS = 5.0


class Registration(Local):
    """A key that a thread keeps in the cluster, until :meth:`close` or the end of the process.

    >>> with services.register("web/1", "10.0.0.7:80"):  # doctest: +SKIP
    ...     serve()

    If the key expires or is deleted, the thread puts it again. If another client overwrites it,
    that value stays for as long as it exists.

    The key belongs to the process that registered it. In a forked child, ``close`` does nothing.
    """

    def __init__(self, core: RegistrationCore) -> None:
        self._core = core

    def __repr__(self) -> str:
        return f"<Registration {self._core.key!r}>"

    def __enter__(self) -> Registration:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Removes the key, unless another client has taken it over. In an outage, it expires."""
        run(self._core.close())


class RegistrationCore:
    """The logic of both registration classes."""

    def __init__(self, client: Client, key: str, value: bytes, ttl: float) -> None:
        self.key = key
        self._client = client
        self._body = {"value": _pairs.in_base64(value)}
        self._ttl = ttl_seconds(ttl)
        self._process = _fork.current()
        self._name = f"the registration of {key!r}"
        self._outage = Outage(client, self._name)
        self._is_closed = False
        self._closed = client.runtime.signal()
        #: The leases that may have the key. Only the last one can be alive.
        self._leases: list[LeaseCore] = []
        self._job: Job[None] | None = None

    async def begin(self) -> RegistrationCore:
        """Puts the key, and starts to keep it."""
        try:
            while not await self._outage.retry(lambda: self._put({}), Deadline(None)):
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

        self._job = self._client.runtime.spawn(self._keep, "quorate-registration")
        return self

    async def close(self) -> None:
        # A forked child has a copy of this object, but the leases are its parent's.
        if not self._process.is_current():
            return

        self._is_closed = True
        self._closed.notify()
        if self._job is not None:
            self._job.cancel()

        for lease in reversed(self._leases.copy()):
            if not lease.is_deleted:
                await lease.revoke()

    def _is_over(self) -> bool:
        # A greenlet survives a fork.
        return self._is_closed or not self._process.is_current()

    async def _keep(self) -> None:
        is_logged = False
        while not self._is_over():
            lease = self._leases[-1]
            await lease.wait_lost(_INTERVAL * lease.ttl)

            try:
                await self._restore()
            except OUTAGES as error:
                self._outage.on_failure(error)
                await self._closed.wait(self._is_over, _OUTAGE_PAUSE_SECONDS)
            except Exception as error:
                if not is_logged:
                    log().error("%s may lose its key, and will try again: %s", self._name, error)
                is_logged = True
                await self._closed.wait(self._is_over, _ERROR_PAUSE_SECONDS)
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
        found = await self._client.call("GET", path("kv", self.key), query={"encoding": "base64"})
        if found.status == 404:
            is_put = await self._put({"if-none-match": "*"})
            if is_put:
                log().warning("%s has put its key again, which was gone", self._name)
            return is_put

        _expect(found)
        former = [each.id for each in self._leases if each is not lease]
        if found.body.get("lease") in former:
            return await self._put({"if-match": f'"{found.revision}"'})
        return True

    async def _put(self, condition: dict[str, str]) -> bool:
        """Puts the key. Returns ``False`` if the condition is false, or the lease has ended."""
        lease = await self._live_lease()
        query = {"lease": lease.id, "encoding": "base64"}
        target = path("kv", self.key)
        answer = await self._client.call(
            "PUT", target, query=query, body=self._body, headers=condition, changes=True
        )

        if answer.status == 404:
            await lease.revoke()
            return False
        if answer.status == 412:
            return False
        _expect(answer)
        return True

    async def _live_lease(self) -> LeaseCore:
        """Returns the current lease, or a new one if that is lost. After ``close``, it is dead."""
        if self._leases and (self._leases[-1].is_alive() or self._is_closed):
            return self._leases[-1]

        lease = await LeaseCore.grant(self._client, self._ttl)
        self._leases.append(lease)

        # Another thread may have closed the registration before it could see this lease.
        if self._is_closed:
            await lease.revoke()
        return lease


def _expect(answer: Answer) -> None:
    if answer.status != 200:
        raise explain(answer, "register a smaller value")
