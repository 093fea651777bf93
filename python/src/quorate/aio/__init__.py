"""The package's classes for asyncio.

Each method shares its logic with the method of the same name in :mod:`quorate`, which documents
it. Codecs, results and exceptions are shared. An object belongs to one event loop at a time.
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
