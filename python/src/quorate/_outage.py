"""The rule by which a waiting call survives an outage.

A call repeats its requests until its caller's deadline. The exception is a client that no member
has ever answered. Its addresses are probably wrong, so it fails instead of waiting for ever.
"""

lazy import logging

from ._client import Client
from ._runtime import Deadline, Work
from .errors import QuorateError, Timeout, Unavailable

#: The errors after which the same request may succeed.
OUTAGES = (Timeout, Unavailable)
#: The pause before a failed request is repeated.
_PAUSE_SECONDS = 0.2
#: The time that a request has even at the deadline, so that a short wait can still succeed.
_REQUEST_SECONDS_MIN = 2.0


def log() -> logging.Logger:
    """Returns the package's logger."""
    return logging.getLogger("quorate")


class Outage:
    """The outages that one waiter meets. Each is logged once."""

    def __init__(self, client: Client, waiter: str) -> None:
        self._client = client
        self._waiter = waiter
        self._is_logged = False
        #: The number of failures so far.
        self.failures = 0

    def can_wait(self) -> bool:
        """Returns whether the cluster is known to exist, so that it may return."""
        return self._client.was_answered()

    def on_failure(self, problem: object) -> None:
        """Logs the first failure of an outage."""
        self.failures += 1
        if not self._is_logged:
            self._is_logged = True
            log().warning("%s waits for the cluster: %s", self._waiter, problem)

    def on_success(self) -> None:
        """Logs the end of an outage, if there was one."""
        if self._is_logged:
            self._is_logged = False
            log().info("%s has reached the cluster again", self._waiter)

    def request_seconds(self, left: float) -> float:
        """Returns the timeout of a request whose caller has ``left`` seconds."""
        return min(self._client.timeout, max(left, _REQUEST_SECONDS_MIN))

    async def pause(self, error: QuorateError, deadline: Deadline) -> None:
        """Waits before the next attempt. Raises ``error`` if there must be none."""
        if not self.can_wait() or deadline.seconds <= 0:
            raise error

        self.on_failure(error)
        if deadline.left() <= 0:
            raise error
        await self._client.runtime.sleep(min(_PAUSE_SECONDS, deadline.left()))

    async def retry[T](self, work: Work[T], deadline: Deadline) -> T:
        """Repeats ``work`` during an outage. At the deadline, raises its last error."""
        while True:
            try:
                result = await work()
            except OUTAGES as error:
                await self.pause(error, deadline)
            else:
                self.on_success()
                return result
