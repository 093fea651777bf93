"""Client IDs and sequence numbers for exactly-once writes.

Every attempt of a write carries the same client ID, sequence number and *since* index. The cluster
applies the write once and repeats its reply for retries. See docs/reference/rest.md#sessions.

Invariants:

- A number is acknowledged only after its write has finished and will never be resent.
- *since* is an index that a member reported before the write was first sent.
- No two processes share a client ID.
"""

import os
import threading

from . import _fork

REQUEST = "quorate-request"
INDEX = "quorate-index"
OUTCOME = "quorate-session"

#: The maximum distance from the oldest write in flight to the newest. The cluster stores 1024
#: replies per client. Switching to a new client earlier keeps a slow write from blocking others.
_SPAN_MAX = 512


class _Client:
    """One client, as members see it."""

    def __init__(self) -> None:
        self.name = os.urandom(16).hex()
        self.last = 0
        #: All writes up to this number have finished.
        self.acknowledged = 0
        self._in_flight: set[int] = set()

    def begin(self) -> int:
        """Returns the number of a new write."""
        self.last += 1
        self._in_flight.add(self.last)
        return self.last

    def end(self, number: int) -> None:
        """Records that a write has finished."""
        self._in_flight.discard(number)
        while self.acknowledged < self.last and self.acknowledged + 1 not in self._in_flight:
            self.acknowledged += 1

    def needs_rotation(self) -> bool:
        """Returns whether this client has reached the span limit."""
        return self.last - self.acknowledged > _SPAN_MAX


class Ticket:
    """The sequence number of one write, shared by all its attempts."""

    def __init__(self, sessions: Sessions, client: _Client, number: int, acknowledged: int) -> None:
        self._sessions = sessions
        self._client = client
        self._number = number
        self._acknowledged = acknowledged
        self._since: int | None = None

    def header(self) -> str:
        """Returns the value of the *REQUEST* header."""
        if self._since is None:
            self._since = self._sessions.index
        return f"{self._client.name}-{self._number}-{self._acknowledged}-{self._since}"

    def renew(self) -> None:
        """Refreshes *since* after the only attempt was rejected as expired."""
        self._since = None

    def move_to_new_client(self) -> None:
        """Moves the write to a new client after a full session rejected its only attempt."""
        self.end()
        other = self._sessions.ticket()
        self._client, self._number = other._client, other._number
        self._acknowledged, self._since = other._acknowledged, None

    def rotate_client(self) -> None:
        """Makes later writes use a new client."""
        self._sessions.rotate(self._client)

    def end(self) -> None:
        """Marks the write as finished. It must not be sent again."""
        self._sessions.end(self._client, self._number)


class Sessions:
    """A thread-safe source of client IDs and sequence numbers for one cluster."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._client = _Client()
        self._index = 0
        _fork.follow(self)

    @property
    def index(self) -> int:
        """The highest index that any member has reported."""
        return self._index

    def learn(self, reported: str | None) -> None:
        """Records the index that a member reported, if any."""
        if reported is None or not reported.isascii() or not reported.isdigit():
            return
        with self._lock:
            self._index = max(self._index, int(reported))

    def ticket(self) -> Ticket:
        """Allocates the sequence number for a new write."""
        _fork.current()
        with self._lock:
            if self._client.needs_rotation():
                self._client = _Client()
            client = self._client
            number = client.begin()
            return Ticket(self, client, number, client.acknowledged)

    def rotate(self, client: _Client) -> None:
        with self._lock:
            if self._client is client:
                self._client = _Client()

    def end(self, client: _Client, number: int) -> None:
        with self._lock:
            client.end(number)

    def after_fork(self) -> None:
        """Becomes another client, because the parent's numbers would get the parent's replies."""
        self._client = _Client()
        self._lock = threading.Lock()
