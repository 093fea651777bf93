"""The blocking client of a cluster."""

from collections.abc import Iterable
from typing import Any

from ._client import Answer, Client, Settings
from ._endpoint.security import File, Login, Tls
from ._runtime.blocking import BlockingRuntime, run
lazy from ._queue.messages import TopicStats
lazy from ._queue.topic import list_topics


class Cluster:
    """The members of a cluster.

    By default, each :class:`DistDict` and :class:`Queue` creates its own. To share connections,
    pass them the same instance:

    >>> cluster = Cluster(["127.0.0.1:2379", "127.0.0.1:22379", "127.0.0.1:32379"])  # doctest: +SKIP
    >>> settings, jobs = DistDict(cluster), Queue(cluster, "jobs")  # doctest: +SKIP

    This class is thread-safe. A call goes to the leader if it is known, and otherwise to any
    member, which forwards it. Failed calls are retried on other members for up to ``timeout``
    seconds. A forked child process opens its own connections, even if a server has forked it in C.

    - ``endpoints``: the members' addresses. The default is ``QUORATE_ENDPOINTS``.
    - ``certs``: a client's folder from ``quorate certs``.
    - ``cacert``, ``cert``, ``key``: the trusted CAs, the client's certificate and its key, in PEM.
    - ``user`` and ``password``: the client logs in, and again whenever its token is rejected.
    - ``token``: a fixed token instead of a user.

    The defaults come from the same environment variables as for the command line, which may also
    begin with ``ETCDCTL_``. Passing any of the four TLS arguments turns off the variables of all
    four. With a TLS file, addresses without a scheme use TLS, and new connections read renewed
    files. Without TLS, a password travels in clear text.

    The client uses only the given addresses, because those that the members advertise may be
    unreachable from here. It works with gevent and through HTTP/1.1 proxies, but not with Unix
    sockets. Watches, mirrors, registrations and waits for a lock survive an outage only once some
    member has answered this object, because until then the addresses are probably wrong.

    A pickle or a copy has the settings, and opens its own connections. It contains a password or a
    token that was passed as an argument. If they came from the environment, it omits them, and the
    process that loads it reads its own variables.
    """

    def __init__(
        self,
        endpoints: str | Iterable[str] | None = None,
        *,
        timeout: float = 15.0,
        certs: File | None = None,
        cacert: File | None = None,
        cert: File | None = None,
        key: File | None = None,
        user: str | None = None,
        password: str | None = None,
        token: str | None = None,
    ) -> None:
        tls = Tls.configured(certs, cacert, cert, key)
        login = Login.configured(user, password, token)
        self._open(endpoints, timeout, tls, login)

    def _open(
        self, endpoints: str | Iterable[str] | None, timeout: float, tls: Tls | None, login: Login
    ) -> None:
        self._runtime = BlockingRuntime()
        self._client = Client(self._runtime, endpoints, timeout, tls, login)

    def __getstate__(self) -> Settings:
        return self._client.settings()

    def __setstate__(self, settings: Settings) -> None:
        self._open(*settings)

    def __repr__(self) -> str:
        return repr(self._client)

    def __enter__(self) -> Cluster:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Closes the connections. The next call reconnects."""
        self._runtime.close()

    @property
    def timeout(self) -> float:
        """The seconds after which a call fails."""
        return self._client.timeout

    @timeout.setter
    def timeout(self, seconds: float) -> None:
        self._client.timeout = seconds

    def leader(self) -> str | None:
        """Returns the configured endpoint that reports being the leader, or ``None``."""
        return run(self._client.leader())

    def topics(self) -> list[TopicStats]:
        """Returns the topics that the user may read, in creation order."""
        return run(list_topics(self._client))

    def call(self, method: str, path: str, **options: Any) -> Answer:
        """Sends a REST request with retries. With ``changes=True``, it is applied at most once."""
        return run(self._client.call(method, path, **options))


#: The members' addresses, a shared cluster, or ``None`` for ``QUORATE_ENDPOINTS``.
Endpoints = str | Iterable[str] | Cluster | None


def connect(endpoints: Endpoints, timeout: float = 15.0) -> Cluster:
    """Returns the shared cluster, or a new one."""
    return endpoints if isinstance(endpoints, Cluster) else Cluster(endpoints, timeout=timeout)
