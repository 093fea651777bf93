"""Tools for the tests of your own code: a real cluster, and jobs to call a handler with.

>>> with quorate.testing.cluster():  # doctest: +SKIP
...     handler(quorate.testing.delivery({"build": 7}))
"""

import contextlib
import multiprocessing
import os
import queue
import time
from collections.abc import Iterator
from typing import Any

from .._client import DEFAULT_CLIENTS
from .._queue.blocking import Queue
from .._queue.messages import Delivery, Format
from .._runtime.blocking import BlockingRuntime
from ..codecs import Codec
from . import _server

__all__ = ["LocalCluster", "cluster", "delivery"]

#: The most members that ``quorate dev`` runs.
_MEMBERS_MAX = 6
#: The longest visibility timeout, so that a job stays valid while its test is in a debugger.
_ACK_WITHIN_SECONDS = 24 * 60 * 60.0
#: The variables with the certificates and the login for another cluster.
_CREDENTIALS = [
    f"{prefix}_{name}"
    for prefix in ["QUORATE", "ETCDCTL"]
    for name in ["CLIENT_CERTS", "CACERT", "CERT", "KEY", "USER", "PASSWORD", "AUTH_JWT_TOKEN"]
]

#: The running clusters. The last one is the default.
_running: list[LocalCluster] = []


class LocalCluster:
    """A running cluster, which :func:`cluster` provides."""

    def __init__(self, server: _server.Server) -> None:
        self._server = server

    def __repr__(self) -> str:
        return f"<LocalCluster {self.endpoints!r}>"

    @property
    def endpoints(self) -> list[str]:
        """The members' addresses, for the blocking classes and for :mod:`quorate.aio`."""
        return list(self._server.endpoints)

    @contextlib.contextmanager
    def outage(self) -> Iterator[None]:
        """Kills all members. At the end of the block, they return with their data and addresses."""
        self._server.kill()
        try:
            yield
        finally:
            self._server.start()


@contextlib.contextmanager
def cluster(*, members: int = 1) -> Iterator[LocalCluster]:
    """Runs an empty cluster on free ports, and deletes it at the end of the block.

    It becomes the default cluster of this process. Each object that was created without endpoints
    uses it, even a module's ``Queue("jobs")`` from before the block, which creates its topic again.
    Child processes find it in ``QUORATE_ENDPOINTS``.

    After the block, those objects use the enclosing block's cluster, or fail until the next block.
    So a thread that a test has left behind cannot reach a real cluster.

    The server is ``QUORATE_BINARY``, the one of the wheel ``quorate-server``, or ``quorate`` on the
    ``PATH``. Raises :class:`FileNotFoundError` without one, and :class:`RuntimeError` if it fails.

    During the block, the variables for TLS and users are unset. Process pools use ``spawn`` instead
    of ``forkserver``, which would keep the environment of its first test. Begin mirrors,
    registrations and watches inside the block, and not at an import.
    """
    if isinstance(members, bool) or not isinstance(members, int):
        raise TypeError(f"'members' must be a number of members, such as 3, not {members!r}")
    if not 1 <= members <= _MEMBERS_MAX:
        raise ValueError(f"'members' must be from 1 to {_MEMBERS_MAX}, not {members}")

    with _server.running(members) as server:
        local = LocalCluster(server)
        with _as_default(local), _without_fork_server():
            yield local


def delivery[V](
    message: V, *, topic: str = "quorate.testing", codec: str | Codec[Any] = "json"
) -> Delivery[V]:
    """Returns a job to call a handler with. Its message has passed through ``codec``.

    Inside :func:`cluster`, it is a real job, so ``transact(ack=[job])`` succeeds once. If the
    handler calls ``ack``, ``nack`` or ``extend`` of a queue, pass that queue's ``topic``. No other
    message may be waiting there.

    Outside, this function makes no request, and no cluster accepts the job's acknowledgement.
    """
    if not _running:
        return _detached(message, topic, Format(codec))

    jobs: Queue[V] = Queue(_running[-1].endpoints, topic, codec=codec)  # type: ignore[arg-type]
    with jobs:
        message_id = jobs.put(message)
        with contextlib.suppress(queue.Empty):
            job = jobs.take(ack_within=_ACK_WITHIN_SECONDS, block=False)
            if job.id == message_id:
                return job
            jobs.release(job)

        jobs.purge(ids=[message_id])
    raise ValueError(
        f"topic {topic!r} has waiting messages or a running worker; call delivery before you send "
        "messages or start a worker, or omit 'topic'"
    )


def _detached[V](message: V, topic: str, encoding: Format[V]) -> Delivery[V]:
    """Returns a job of no cluster. Real deliveries begin at 1, so it cannot end one of them."""
    return Delivery(
        topic,
        id=1,
        data=encoding.dump(message),
        sent_at=time.time(),
        count=1,
        state=None,
        last_error=None,
        dead_reason=None,
        _decode=encoding.load,
        number=0,
    )


@contextlib.contextmanager
def _as_default(local: LocalCluster) -> Iterator[None]:
    """Makes a cluster the default, for new clients and for existing ones."""
    names = ["QUORATE_ENDPOINTS", *_CREDENTIALS]
    saved = {name: os.environ.pop(name) for name in names if name in os.environ}
    _running.append(local)
    try:
        os.environ["QUORATE_ENDPOINTS"] = ",".join(local.endpoints)
        _redirect_clients(local)
        yield
    finally:
        _running.remove(local)
        os.environ.pop("QUORATE_ENDPOINTS", None)
        os.environ.update(saved)
        _redirect_clients(_running[-1] if _running else local)


@contextlib.contextmanager
def _without_fork_server() -> Iterator[None]:
    """Makes process pools spawn their workers, which then get the current environment.

    A fork server keeps the environment of its start, which names another cluster, even a real one.
    """
    chosen = multiprocessing.get_start_method(allow_none=True)
    if (chosen or multiprocessing.get_all_start_methods()[0]) != "forkserver":
        yield
        return

    multiprocessing.set_start_method("spawn", force=True)
    try:
        yield
    finally:
        multiprocessing.set_start_method(chosen, force=True)


def _redirect_clients(local: LocalCluster) -> None:
    for client in DEFAULT_CLIENTS.copy():
        client.redirect(local.endpoints)

        # Each test would otherwise leave open sockets. Those of asyncio close with their loop.
        if isinstance(client.runtime, BlockingRuntime):
            client.runtime.close()
