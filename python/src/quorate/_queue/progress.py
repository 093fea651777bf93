"""What a handler has done with its job, which its worker must know when the handler ends.

A handler may pass its job to another process. When a running job is pickled or its process forks,
the job therefore gets a temporary file. Each copy appends its events there, and the worker reads
them at the end.

Invariant: a copy of a worker's job begins no transaction unless that is in the file. The worker
would otherwise acknowledge a job whose transaction was rejected.
"""

import contextlib
import json
import os
from dataclasses import astuple, dataclass
from typing import Any
lazy import tempfile

from .. import _fork

#: The line of a delivery that has ended. Any other line is the failure of a transaction.
_SETTLED = "settled"


@dataclass(frozen=True)
class TransactionFailure:
    """The reason why a transaction has not acknowledged its job."""

    text: str
    #: False if the transaction has met an outage, or may have succeeded.
    is_definite: bool


@dataclass(slots=True, eq=False)
class Progress:
    """The client's knowledge of a delivery."""

    #: True once the delivery was acknowledged, given back or found to be invalid.
    is_settled: bool = False
    #: The failure of the last transaction with this delivery. It is void once that is settled.
    transaction_failure: TransactionFailure | None = None
    #: The process whose worker runs the job. A job of a plain ``take`` has none.
    _worker: _fork.Process | None = None
    #: The file that the copies share.
    _path: str | None = None

    def __reduce__(self) -> tuple[Any, ...]:
        self.share()
        return Progress, (self.is_settled, self.transaction_failure, self._worker, self._path)

    def on_begun(self, worker: _fork.Process) -> None:
        """Records that a worker will decide the job's fate when its handler ends."""
        self._worker = worker
        _running.add(self)

    def on_ended(self) -> None:
        """Collects the events of the copies. They cannot transact from now on."""
        _running.discard(self)
        if self._path is not None:
            self._collect()

    def on_settled(self) -> None:
        """Records that the delivery has ended."""
        self.is_settled = True
        if self._path is not None:
            self._append(_SETTLED)

    def on_transaction(self, failure: TransactionFailure) -> bool:
        """Records the state of the last transaction. Returns whether the worker will learn it."""
        self.transaction_failure = failure
        if self._path is not None:
            return self._append(astuple(failure))
        return self._worker is None or self._worker.is_current()

    def share(self) -> None:
        """Creates the file, if this is the original of a running job."""
        worker = self._worker
        if worker is None or not worker.is_current():
            return

        # Without a file, the copies refuse to transact, but can do everything else.
        with worker.lock(), contextlib.suppress(OSError):
            if self._path is None and self in _running:
                descriptor, self._path = tempfile.mkstemp(prefix="quorate-job-")
                os.close(descriptor)

        # The handler may have ended meanwhile, because a pool pickles in a thread of its own.
        if self._path is not None and self not in _running:
            self._collect()

    def _append(self, event: object) -> bool:
        path = self._path
        if path is None:
            return False

        line = f"{json.dumps(event)}\n".encode()
        try:
            # The file is missing on another host, and after the end of the handler.
            descriptor = os.open(path, os.O_WRONLY | os.O_APPEND)
            try:
                return os.write(descriptor, line) == len(line)
            finally:
                os.close(descriptor)
        except OSError:
            return False

    def _collect(self) -> None:
        path, self._path = self._path, None
        if path is None:
            return

        try:
            with open(path, "rb") as file:
                events = [json.loads(line) for line in file]
        except (OSError, ValueError) as error:
            events = [(f"the record of its other processes is unreadable: {error}", False)]
        with contextlib.suppress(OSError):
            os.remove(path)

        for event in events:
            if event == _SETTLED:
                self.is_settled = True
            else:
                self.transaction_failure = TransactionFailure(*event)


#: The jobs whose handlers are running.
_running: set[Progress] = set()


def _before_fork() -> None:
    for progress in _running.copy():
        progress.share()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_before_fork)
