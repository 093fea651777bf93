"""The package's classes for asyncio.

Each method shares its logic with the method of the same name in :mod:`quorate`, which has the
details. Codecs, results and exceptions are shared. An object belongs to one event loop at a time.

Tasks renew the leases and extend the jobs, so both expire while the event loop is blocked. Each
running call and each held lock uses a connection. Close each lease, watch, mirror, registration,
election and held lock before its cluster.

A cancelled call returns at once, and a task cleans up after it. ``close`` and the end of
``asyncio.run`` wait for that task. The effect of a cancellation depends on the call:

- ``get``, ``take``: the message keeps its position, and the delivery is not counted.
- ``work``: the handlers are cancelled, and their jobs return without a failure.
- ``acquire``, ``campaign``: the claim is removed, even if it has just succeeded.
- A read of a watch: the next call receives the change.
- ``release`` of a lock, ``resign``, ``revoke``, ``close``: the call still completes.
- Any other write may still be applied, at most once.
"""

from ._base import Cluster
from ._dict import DistDict
from ._locks import Election, Lease, Lock
from ._mirror import Mirror
from ._queue import Queue
from ._registration import Registration
from ._watch import Watch

__all__ = [
    "Cluster",
    "DistDict",
    "Election",
    "Lease",
    "Lock",
    "Mirror",
    "Queue",
    "Registration",
    "Watch",
]
