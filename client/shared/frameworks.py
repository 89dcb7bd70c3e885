"""Finds the frameworks whose transactions can undo a lock's work or outlast its release.

A program need not have set up an adapter, and one that has not imported a framework never loads it through this module.
"""

import sys
from collections.abc import Callable
from functools import cache
from importlib import import_module
from itertools import count
from typing import Any, Final, Protocol, cast

from ...platforms.modules import get_loaded
from ..errors import LockMisused

ticks: Final = count(1)
"""Puts the grants and the database writes of this process in order."""


class DjangoChecks(Protocol):
    """What the client asks of `lessor.adapters.django.checks`, which is in a higher layer."""

    def check_settings(self) -> None:
        """Raise if Django has settings for lessor that nothing reads."""

    def refuse_once_in_thread(self) -> None:
        """Raise LockMisused if the calling thread is in a transaction."""

    async def refuse_once_in_task(self) -> None:
        """Raise LockMisused if the calling task's queries would run in a transaction."""

    def guard_block(self, get_lease: Callable[[], Any]) -> None:
        """Refuse writes in the transactions that enclose a new block, until `get_lease` returns None."""

    def find_uncommitted_write(self, lease: Any) -> LockMisused | None:
        """Return the error for a release that comes before the commit of a write that was made under the lease."""


def find_django() -> DjangoChecks | None:
    """Return the checks for Django, or None if this process has not set up its databases."""
    if "django.db" not in sys.modules:
        return None
    settings = get_loaded("django.conf", "settings")
    return _load_django() if settings is not None and settings.configured else None


@cache
def _load_django() -> DjangoChecks:
    return cast("DjangoChecks", import_module("lessor.adapters.django.checks"))


def is_session_in_begin(value: Any) -> bool:
    """Return whether a value is a SQLAlchemy session, or a proxy for one, inside `begin()` or `begin_nested()`.

    A transaction that a query has begun does not count, because whoever gets the session may commit it.
    """
    if "sqlalchemy.orm" not in sys.modules:
        return False
    if _is_instance(value, "sqlalchemy.orm", "scoped_session") or _is_instance(
        value, "sqlalchemy.ext.asyncio", "async_scoped_session"
    ):
        try:
            value = value.registry() if value.registry.has() else None
        except Exception:  # noqa: BLE001 - its scope has not begun, which each `scopefunc` reports in its own way
            return False
    if _is_instance(value, "sqlalchemy.ext.asyncio", "AsyncSession"):
        value = value.sync_session
    if not _is_instance(value, "sqlalchemy.orm", "Session") or not hasattr(value, "get_transaction"):
        return False
    transaction = value.get_nested_transaction() or value.get_transaction()
    origin = getattr(transaction, "origin", None)  # SQLAlchemy 1 does not say
    return origin is not None and origin.name != "AUTOBEGIN" and bool(transaction.is_active)


def _is_instance(value: object, module: str, name: str) -> bool:
    """Unlike `isinstance`, this does not evaluate a lazy object, such as Django's `request.user`."""
    return issubclass(type(value), get_loaded(module, name, ()))
