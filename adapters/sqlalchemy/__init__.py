"""Locks that last as long as a SQLAlchemy transaction. Requires SQLAlchemy 2."""

# Lazy, because every program that uses SQLAlchemy loads this package for the checks of its plain locks.
lazy from .tables import fence_table
lazy from .transaction import lock_transaction, prune

__all__ = ["fence_table", "lock_transaction", "prune"]
