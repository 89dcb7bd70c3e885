"""Locks that last as long as a SQLAlchemy transaction. Requires SQLAlchemy 2."""

from .tables import fence_table
from .transaction import lock_transaction, prune

__all__ = ["fence_table", "lock_transaction", "prune"]
