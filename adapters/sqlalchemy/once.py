"""Lets `once` undo a SQLAlchemy transaction that its work has locked and left open."""

import asyncio
import threading
from typing import Any, Protocol, cast

from sqlalchemy import Connection
from sqlalchemy.orm import Session
from sqlalchemy.util import greenlet_spawn

from ...client.aio.task_id import current_task
from .activity import may_have_written


class Locks(Protocol):
    """The locks of a connection's transaction."""

    is_released: bool
    is_abandoned: bool
    """Setting this makes the commit roll back and raise."""

    def watch_writes(self) -> None: ...

    def may_have_written(self) -> bool:
        """Return whether anything but a query has run, or is pending, since `watch_writes` was first called."""


class WorkTransaction:
    """The current transaction of a session or connection. It excludes a test's outer transaction around a session."""

    def __init__(self, owner: Session | Connection, locks: Locks, *, is_async: bool) -> None:
        self._owner, self._locks, self._transaction = owner, locks, owner.get_transaction()
        self._thread = threading.current_thread()
        self._task = cast("asyncio.Task[Any]", current_task()) if is_async else None
        self._had_written = isinstance(owner, Connection) or may_have_written(owner)  # before the lock
        locks.watch_writes()

    def is_open(self) -> bool:
        return not self._locks.is_released and self._owner.get_transaction() is self._transaction

    def is_left_open(self) -> bool:
        """A task that the work has started, and that is still running, will end its own transaction.

        A session that has only read, as when the work finds nothing to do, has nothing that a rollback could undo. That
        of another thread may yet write, and what a connection did before the lock is unknown.
        """
        if self._task is not None and not self._task.done() and self._task is not current_task():
            return False
        is_elsewhere = self._task is None and self._thread is not threading.current_thread()
        return self.is_open() and (is_elsewhere or self._had_written or self._locks.may_have_written())

    def roll_back(self) -> None:
        """Roll back now if that is safe here, and otherwise when the transaction's own thread or loop commits."""
        was_abandoned, self._locks.is_abandoned = self._locks.is_abandoned, True
        if self._task is None and self._thread is threading.current_thread():
            self._owner.rollback()
            self._locks.is_abandoned = was_abandoned  # an outer transaction may go on

    async def roll_back_async(self) -> None:
        if self._task is None or self._task.get_loop() is not asyncio.get_running_loop():
            self.roll_back()
            return
        was_abandoned, self._locks.is_abandoned = self._locks.is_abandoned, True
        await greenlet_spawn(self._owner.rollback)
        self._locks.is_abandoned = was_abandoned
