"""Leases, and the locks and elections that are built on them."""

from .contender import Holder
from .lease import Lease
from .lock import Election, Lock

__all__ = ["Election", "Holder", "Lease", "Lock"]
