"""Refuses `once` inside a transaction, whose rollback would undo work that is already marked as done.

Delaying the mark until the commit would be wrong for the other kind of work: a rollback does not take back an email.
"""

import asyncio
from typing import Any, Final

from asgiref.sync import SyncToAsync, sync_to_async
from django.db import connections

from ...client.aio import once as aio_once
from ...client.errors import LockMisused
from ...client.sync import once as sync_once
from .internals import in_transaction, list_missing_features

THREAD_TIMEOUT_S: Final = 20.0
"""How long a coroutine waits for the thread that runs its queries. That thread may be waiting for the coroutine."""

_IS_OLD_DJANGO: Final = bool(list_missing_features())


def refuse_once_in_transactions() -> None:
    sync_once.check_no_transaction = _check_thread
    aio_once.check_no_transaction = _check_task


def _check_thread() -> None:
    _refuse(_list_open_databases())


async def _check_task() -> None:
    """Ask the thread that would run this task's queries, because transactions belong to threads."""
    _check_thread()  # DJANGO_ALLOW_ASYNC_UNSAFE lets a task have its own
    outer_loop = getattr(getattr(SyncToAsync, "threadlocal", None), "main_event_loop", None)
    if outer_loop is not None and outer_loop.is_running() and outer_loop is not asyncio.get_running_loop():
        return  # `asyncio.run` in a blocking view: this loop occupies that thread, so no query can get there
    query = asyncio.ensure_future(sync_to_async(_list_open_databases)())
    try:
        if not (await asyncio.wait([query], timeout=THREAD_TIMEOUT_S))[0]:
            raise LockMisused(
                f"once cannot check for an open transaction, because the thread of sync_to_async has been busy for "
                f"{THREAD_TIMEOUT_S:g} s; if it is waiting for this coroutine, call the coroutine with async_to_sync"
            )
    finally:
        query.cancel()
    if not isinstance(query.exception(), RuntimeError):  # the task has outlived that thread, and any transaction there
        _refuse(query.result())


def _list_open_databases() -> list[str]:
    used = connections.all() if _IS_OLD_DJANGO else connections.all(initialized_only=True)
    manual = [connections[alias] for alias in connections if not connections.settings[alias].get("AUTOCOMMIT", True)]
    return [connection.alias for connection in (*used, *manual) if _can_roll_back(connection)]


def _can_roll_back(connection: Any) -> bool:
    if connection.connection is None:  # the work's first query would connect
        return not connection.settings_dict["AUTOCOMMIT"]
    return (connection.in_atomic_block or not connection.autocommit) if _IS_OLD_DJANGO else in_transaction(connection)


def _refuse(aliases: list[str]) -> None:
    if aliases:
        raise LockMisused(
            f"once was called inside a transaction on the database {aliases[0]!r}, whose rollback would undo work that "
            "is marked as done; put @transaction.atomic below @lessor.once, and call the function in autocommit mode, "
            "or from transaction.on_commit. With ATOMIC_REQUESTS, decorate the view with "
            f"@transaction.non_atomic_requests(using={aliases[0]!r})"
        )
