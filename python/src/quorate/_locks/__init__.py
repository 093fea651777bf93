"""Leases, and the locks and elections that are built on them."""

from .holder import Holder
from .lease import Lease
from .lock import Election, Lock

__all__ = ["Election", "Holder", "Lease", "Lock"]
