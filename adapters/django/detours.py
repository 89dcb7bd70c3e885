"""Handles the queries of a locked block that bypass the fenced transaction, because of a cache or a router."""

import re
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from importlib import import_module
from typing import Any, Final

from django.apps import apps
from django.conf import settings
from django.db import connections, router

from ...client.warnings import warn_caller
from .internals import in_transaction

_WRITE: Final = re.compile(
    r"(?:\s|/\*.*?\*/|--[^\n]*)*+(?:WITH\b.*?[()]\s*)?(?:INSERT|UPDATE|DELETE|MERGE|REPLACE)\s",
    re.IGNORECASE | re.DOTALL,
)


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
def watching_other_databases(using: str, is_locked: Callable[[Any], bool]) -> Iterator[None]:
    """Warn about the queries that can lose an update although the lease is held throughout."""
    routed = bool(settings.DATABASE_ROUTERS)
    others = [other for other in connections.all(initialized_only=not routed) if other.alias != using]
    outliving = [other for other in others if in_transaction(other)]

    def watch(execute: Callable[..., Any], sql: Any, params: Any, many: bool, context: dict[str, Any]) -> Any:  # noqa: FBT001
        other = context["connection"]
        if not is_locked(other):
            if _WRITE.match(str(sql)):
                if other in outliving:
                    _warn(
                        using,
                        f"writes to {other.alias!r}, whose transaction may commit after the lock is released",
                        f"pass using={other.alias!r}, or nest one block for each database",
                    )
            elif routed and (model := _find_replicated_model(str(sql), other, using)):
                _warn(
                    using,
                    f"reads {model} from {other.alias!r}, which may lack the previous holder's commit",
                    f"add .using({using!r}) to the query",
                )
        return execute(sql, params, many, context)

    with ExitStack() as stack:
        for other in others:
            # Not `execute_wrapper`, which removes the last wrapper, even if `connection_created` has added that one.
            other.execute_wrappers.append(watch)
            stack.callback(other.execute_wrappers.remove, watch)
        yield


def _find_replicated_model(sql: str, connection: Any, primary: str) -> str | None:
    """Return the name of a model in the query that the routers write to `primary`, but read from elsewhere."""
    for model in apps.get_models():
        table = connection.ops.quote_name(model._meta.db_table)  # noqa: SLF001 - public despite its name
        if f"FROM {table}" in sql and router.db_for_write(model) == primary != router.db_for_read(model):
            return str(model.__name__)
    return None


def _warn(using: str, problem: str, advice: str) -> None:
    message = f"locked_transaction protects the database {using!r}, but its block {problem}; {advice}"
    warn_caller(message, skip=("django", "cachalot"))
