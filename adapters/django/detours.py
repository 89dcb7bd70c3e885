"""Handles the queries of a locked block that bypass the fenced transaction, because of a cache or a router."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from functools import cache, partial
from importlib import import_module
from typing import Any, Final

from django.apps import apps
from django.db import router

from ...client.errors import LockMisused
from .internals import list_connections, list_open_connections
from .writes import watch_writes

_is_routing: Final = ContextVar("lessor_is_routing", default=False)
"""Whether a router is being asked, which may run a query of its own."""


@contextmanager
def bypassing_query_cache() -> Iterator[None]:
    """Make django-cachalot read from the database.

    It invalidates some time after the commit. Releasing later would not be enough, since a lease can expire first.
    """
    with ExitStack() as stack:
        if apps.is_installed("cachalot"):
            disabled = import_module("cachalot.api").cachalot_disabled()
            disabled.__enter__()
            stack.callback(disabled.__exit__, None, None, None)  # given an exception, it would leave the cache off
        yield


@contextmanager
def refusing_other_databases(using: str, is_locked: Callable[[Any], bool]) -> Iterator[None]:
    """Refuse writes in the other transactions that are open now, which may commit after the lock is released."""

    def check(other: Any) -> None:
        if not is_locked(other):
            raise LockMisused(
                f"locked_transaction protects the database {using!r}, but its block writes to {other.alias!r}, whose "
                "transaction began earlier and may commit after the lock is released; pass "
                f"using={other.alias!r}, or nest one block for each database"
            )

    with ExitStack() as stack:
        for other in list_open_connections():
            if other.alias != using:
                checks = watch_writes(other).checks
                stack.callback(checks.pop, check, None)
                checks[check] = partial(check, other)
        yield


@cache
def bypass_replicas(is_in_block: Callable[[Any], bool]) -> None:
    """From now on, read a model from the database that it is written to, while that has a locked block open.

    A replica may lack the previous holder's commit. A query with `using` does not ask the routers.
    """
    original = router.db_for_read

    def db_for_read(model: Any, **hints: Any) -> Any:
        if router.routers and not _is_routing.get():
            locked = [each.alias for each in list_connections() if is_in_block(each)]
            if locked and (alias := _find_primary(model, hints)) in locked:
                return alias
        return original(model, **hints)

    router.db_for_read = db_for_read  # not in the list of routers, which Django rebuilds when a test overrides them


def _find_primary(model: Any, hints: dict[str, Any]) -> str | None:
    """Return the database that a model is written to, or None if it is only read."""
    token = _is_routing.set(True)
    try:
        alias: str = router.db_for_write(model, **hints)
        # Django falls back to the default database, even for a model whose table is elsewhere.
        is_named = any(each.db_for_write(model, **hints) for each in router.routers if hasattr(each, "db_for_write"))
        return alias if is_named or (model._meta.managed and router.allow_migrate_model(alias, model)) else None  # noqa: SLF001
    except Exception:  # noqa: BLE001 - a router may raise for a model that must not be written
        return None
    finally:
        _is_routing.reset(token)
