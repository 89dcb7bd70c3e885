"""Sees each write of the ORM before it is sent, and remembers it until its transaction has ended.

Django has no signal for `update` or `bulk_create`, but the ORM asks the connection for a compiler of the right kind
before every query. Raw SQL passes unseen.
"""

from collections.abc import Callable
from functools import partial, wraps
from typing import Any, Final

import django.db.models  # noqa: F401 - the next import is circular unless this one comes first
from asgiref.local import Local
from django.db.backends.base.operations import BaseDatabaseOperations

from ...client.frameworks import ticks
from .internals import can_roll_back, in_transaction

_WRITERS: Final = frozenset(["SQLInsertCompiler", "SQLUpdateCompiler", "SQLDeleteCompiler"])

_thread: Final = Local(thread_critical=True)
"""Has the scope of Django's connections. Its `written` spares each release a look at every configured database."""


class Writes:
    """The writes in a connection's current transaction.

    This wraps the connection's methods, because nothing else tells two transactions apart: a decorator uses the same
    `Atomic` for each call, and a callback in `on_commit` would show up in the project's tests.

    Attributes:
        checks: called before each write, which they refuse by raising. They end with the transaction.
        on_end: called once the transaction has ended.
    """

    def __init__(self, connection: Any) -> None:
        self.checks: dict[object, Callable[[], None]] = {}
        self.on_end: list[Callable[[], None]] = []
        self._connection = connection
        self._latest: dict[str | None, int] = {}  # the tick of the last write, by the savepoint that would undo it
        hooks: dict[str, Callable[..., None]] = dict.fromkeys(("commit", "rollback", "close"), self._end_transaction)
        hooks |= {"savepoint_commit": self._commit_savepoint, "savepoint_rollback": self._roll_back_savepoint}
        wrappers = {name: partial(hook, getattr(connection, name)) for name, hook in hooks.items()}
        vars(connection).update(wrappers, _lessor_writes=self)

    def add(self) -> None:
        for check in list(self.checks.values()):
            check()
        self._latest[self._find_savepoint()] = next(ticks)
        _thread.written = {**get_written(), self._connection.alias: self}

    def has_any_after(self, tick: int) -> bool:
        """Return whether a write that came after this tick may yet be committed."""
        is_open = in_transaction(self._connection) and not self._connection.needs_rollback
        return is_open and max(self._latest.values(), default=0) > tick

    def _find_savepoint(self) -> str | None:
        return next(filter(None, reversed(self._connection.savepoint_ids)), None)

    def _end_transaction(self, original: Callable[[], None]) -> None:
        original()
        if not self._connection.in_atomic_block or self._connection.closed_in_transaction:  # SQLite may ignore `close`
            self._forget()

    def _commit_savepoint(self, original: Callable[[str], None], sid: str) -> None:
        original(sid)
        if not in_transaction(self._connection):  # in a TestCase, this stands for the commit
            self._forget()
        elif tick := self._latest.pop(sid, 0):
            self._latest[self._find_savepoint()] = tick

    def _roll_back_savepoint(self, original: Callable[[str], None], sid: str) -> None:
        original(sid)
        self._latest.pop(sid, None)

    def _forget(self) -> None:
        self.checks.clear()
        self._latest.clear()
        while self.on_end:
            self.on_end.pop()()


def get_written() -> dict[str, Writes]:
    """Return the databases, by alias, in which this thread has ever written inside a transaction."""
    return getattr(_thread, "written", {})


def find_writes(connection: Any) -> Writes | None:
    writes: Writes | None = vars(connection).get("_lessor_writes")
    return writes


def watch_writes(connection: Any) -> Writes:
    return find_writes(connection) or Writes(connection)


def _wrap_compiler_lookup() -> None:
    """Wrap it in the class, because a connection may be created only after the lock has been granted."""
    original = BaseDatabaseOperations.compiler

    @wraps(original)
    def compiler(self: Any, compiler_name: str) -> Any:
        if compiler_name in _WRITERS and can_roll_back(self.connection):
            watch_writes(self.connection).add()
        return original(self, compiler_name)

    BaseDatabaseOperations.compiler = compiler


_wrap_compiler_lookup()
