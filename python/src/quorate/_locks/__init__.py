"""Leases, and the locks and elections that are built on them."""

from .lease import Lease
from .lock import Election, Holder, Lock

__all__ = ["Election", "Holder", "Lease", "Lock"]
