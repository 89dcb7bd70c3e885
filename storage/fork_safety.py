"""SQLite connections that keep the process from forking in the middle of an SQLite call.

SQLite protects its allocator with a mutex. If another thread holds that mutex during a fork, it stays locked forever in
the child, which then deadlocks as soon as it uses SQLite.
"""

import sqlite3
import threading
import time
import weakref
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Any, Final, Self

from ..platforms.posix import register_at_fork

FORK_WAIT_S: Final = 1.0
"""How long a fork waits for calls in progress. Any call that takes longer is blocked on disk I/O and is not holding
the mutex."""

SCAN_ROWS: Final = 32
"""How many rows a loop over a cursor reads ahead, so that it need not take the lock for each row."""


class ForkSafeConnection(sqlite3.Connection):
    """A connection that holds `call_lock` during every call. Pass it as the `factory` of `sqlite3.connect`."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        self.call_lock = threading.RLock()
        with _connect_lock:
            super().__init__(*args, **kwargs)
            _connections.add(self)

    def execute(self, statement: str, parameters: Any = (), /) -> sqlite3.Cursor:
        return ForkSafeCursor(self).execute(statement, parameters)

    def run(self, statement: str, parameters: Any = (), /) -> None:
        """Execute a statement and discard its cursor. This is faster than `execute`, and used for every commit."""
        with self.call_lock:
            sqlite3.Connection.execute(self, statement, parameters)

    def executemany(self, statement: str, rows: Iterable[Any], /) -> sqlite3.Cursor:
        return ForkSafeCursor(self).executemany(statement, rows)

    def close(self) -> None:
        with self.call_lock:
            super().close()


class ForkSafeCursor(sqlite3.Cursor):
    """A cursor that holds its connection's `call_lock` during every call. `with self` takes the lock."""

    connection: ForkSafeConnection

    def __enter__(self) -> None:
        self.connection.call_lock.acquire()

    def __exit__(self, exc_type: type[BaseException] | None, *_: object) -> None:
        if exc_type not in (None, StopIteration):
            super().close()  # the traceback references this cursor, which would keep the file open and locked
        self.connection.call_lock.release()

    def execute(self, statement: str, parameters: Any = (), /) -> Self:
        with self:
            return super().execute(statement, parameters)

    def executemany(self, statement: str, rows: Iterable[Any], /) -> Self:
        with self:
            return super().executemany(statement, rows)

    def fetchone(self) -> Any:
        with self:
            return super().fetchone()

    def fetchall(self) -> list[Any]:
        with self:
            return super().fetchall()

    def fetchmany(self, size: int | None = SCAN_ROWS) -> list[Any]:
        with self:
            return super().fetchmany(size)

    def __iter__(self) -> Iterator[Any]:  # type: ignore[override]
        return chain.from_iterable(iter(self.fetchmany, []))

    def __next__(self) -> Any:
        with self:
            return super().__next__()

    def close(self) -> None:
        with self:
            super().close()


class _ForkState(threading.local):
    """The locks that the current thread has acquired in order to fork."""

    def __init__(self) -> None:
        self.locks: list[threading.RLock] = []


_connect_lock = threading.RLock()
_connections: weakref.WeakSet[ForkSafeConnection] = weakref.WeakSet()
_fork_state = _ForkState()


def _before_fork() -> None:
    """Wait for calls in progress to finish, and block new ones."""
    deadline = time.monotonic() + FORK_WAIT_S
    _acquire(_connect_lock, deadline)
    for connection in list(_connections):
        _acquire(connection.call_lock, deadline)


def _acquire(lock: threading.RLock, deadline: float) -> None:
    if lock.acquire(timeout=max(0.0, deadline - time.monotonic())):
        _fork_state.locks.append(lock)


def _after_fork() -> None:
    while _fork_state.locks:
        _fork_state.locks.pop().release()


def _after_fork_in_child() -> None:
    _after_fork()
    _connect_lock._at_fork_reinit()  # type: ignore[attr-defined]  # noqa: SLF001 - a thread in the parent may hold it
    _connections.clear()


register_at_fork(before=_before_fork, after_in_parent=_after_fork, after_in_child=_after_fork_in_child)
