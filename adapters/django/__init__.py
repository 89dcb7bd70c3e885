"""Locks that last as long as a Django transaction. Add "lessor.adapters.django" to INSTALLED_APPS, and migrate."""

from .transaction import locked_transaction

__all__ = ["locked_transaction"]
