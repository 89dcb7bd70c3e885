"""Keeps work from counting as done unless the transactions that it has changed are committed."""

from collections.abc import Callable
from contextlib import AsyncExitStack, ExitStack, suppress
from contextvars import ContextVar, Token
from functools import partial
from typing import Protocol

from ... import frameworks
from ...errors import LockMisused
from ...frameworks import WorkWatch
from .due_mark import DueMark


class LockedTransaction(Protocol):
    """A database transaction that the work has locked, as an adapter reports it."""

    def is_open(self) -> bool: ...

    def is_left_open(self) -> bool:
        """Return whether it is open, and no task of its own is going to end it."""

    def roll_back(self) -> None: ...

    async def roll_back_async(self) -> None: ...


_transactions: ContextVar[dict[LockedTransaction, None]] = ContextVar("lessor_once_transactions")
"""Those of the work in progress, in order. Its threads share them, so copy them before iterating."""


def report_transaction(describe: Callable[[], LockedTransaction]) -> None:
    """Tell the enclosing `TransactionWatch`, if there is one, that its work has locked a transaction."""
    if (transactions := _transactions.get(None)) is not None:
        for earlier in reversed(list(transactions)):  # a long job must not keep one for each batch
            if earlier.is_open():
                break  # a transaction may lock thousands of names, and reports each
            transactions.pop(earlier, None)
        transactions[describe()] = None


class TransactionWatch:
    """Fails a block that succeeds while a transaction that it has locked is still open, and rolls that one back.

    Otherwise, the caller could commit work that has no mark, and a retry would store it again.

    If a session of the caller's later loses the block's changes, it withdraws the mark, so that the work repeats.

    It is a class because `contextmanager` modifies the work's exception, which may be a frozen dataclass.
    """

    _sessions: WorkWatch | None = None
    _token: Token[dict[LockedTransaction, None]] | None = None

    def __init__(self, *, guards_rows: bool) -> None:
        self._guards_rows = guards_rows
        self._transactions: dict[LockedTransaction, None] = {}

    def withdraw_if_lost(self, mark: DueMark, run_soon: Callable[[Callable[[], object]], None]) -> None:
        """Call this after the block, before its mark is sent."""
        if self._sessions is not None:
            mark.may_be_withdrawn = self._sessions.call_if_lost(partial(mark.withdraw, run_soon))

    def __enter__(self) -> None:
        if self._guards_rows:
            self._sessions = frameworks.checks.watch_work()
            self._token = _transactions.set(self._transactions)

    def __exit__(self, exc_type: type[BaseException] | None, *_: object) -> None:
        if left_open := self._stop(exc_type):
            with ExitStack() as rollbacks:  # one that fails must not prevent the others
                for transaction in left_open:
                    rollbacks.callback(transaction.roll_back)
            raise _make_left_open_error()

    async def __aenter__(self) -> None:
        self.__enter__()

    async def __aexit__(self, exc_type: type[BaseException] | None, *_: object) -> None:
        if left_open := self._stop(exc_type):
            async with AsyncExitStack() as rollbacks:
                for transaction in left_open:
                    rollbacks.push_async_callback(transaction.roll_back_async)
            raise _make_left_open_error()

    def _stop(self, exc_type: type[BaseException] | None) -> list[LockedTransaction]:
        if self._sessions is not None:
            self._sessions.stop()
        if self._token is not None:
            with suppress(ValueError):  # an abandoned coroutine is closed in another context
                _transactions.reset(self._token)
        return [each for each in list(self._transactions) if each.is_left_open()] if exc_type is None else []


def _make_left_open_error() -> LockMisused:
    return LockMisused(
        "a function under once or until_success has returned while a transaction that it locked is still open, so "
        "that transaction will not commit, and the work is not marked as done; begin and commit the transaction inside "
        "the function, and wait there for any thread that does so; a transaction of another thread or event loop keeps "
        "its locks until you end it there; if the work is something other than rows, pass guards_rows=False"
    )
