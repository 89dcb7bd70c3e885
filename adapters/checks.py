"""The checks that the client makes even without an adapter. They never load a framework that the program has not."""

import sys
from functools import cache
from importlib import import_module
from typing import TYPE_CHECKING, Any, cast

from ..platforms.modules import get_loaded
lazy from ..core.wire.resources import WRITE

if TYPE_CHECKING:
    from ..client.frameworks import DjangoChecks, Guard, WorkWatch


def find_django() -> DjangoChecks | None:
    if "django.db" not in sys.modules:
        return None
    settings = get_loaded("django.conf", "settings")
    return cast("DjangoChecks", _load("django.checks")) if settings is not None and settings.configured else None


@cache
def _load(module: str) -> Any:
    """Unlike `lazy import`, this stays lazy under `-X lazy_imports=all`, where lessor's own imports are made eager."""
    return import_module(f".{module}", __package__)


def guard(lease: Any) -> tuple[Guard, ...]:
    if "django.db" not in sys.modules and "sqlalchemy.orm" not in sys.modules:
        return ()
    if WRITE not in [resource.mode for resource in lease.resources]:  # a reader or a semaphore guards no update
        return ()
    django = [_load("django.plain_locks").DjangoGuard()] if find_django() else []
    return (*django, _load("sqlalchemy.plain_locks").SessionGuard(lease)) if _has_sessions() else tuple(django)


def watch_work() -> WorkWatch | None:
    return _load("sqlalchemy.activity").Watch() if _has_sessions() else None


def _has_sessions() -> bool:
    """The second name is new in SQLAlchemy 2."""
    return all(isinstance(get_loaded("sqlalchemy.orm", name), type) for name in ("Session", "DeclarativeBase"))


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
