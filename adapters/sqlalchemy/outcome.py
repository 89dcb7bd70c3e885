"""Tells how a session's current transaction ends.

SQLAlchemy cannot remove a listener while it calls them, so each session gets one set, and keeps it.
"""

from collections.abc import Callable

from sqlalchemy import event
from sqlalchemy.orm import Session, SessionTransaction

from ...client.runtime.process import Finalizer

type OnOutcome = Callable[[bool], None]
type OnRollback = Callable[[Session, SessionTransaction], None]


class _Listeners:
    def __init__(self, session: Session) -> None:
        self.waiting: dict[int, list[OnOutcome]] = {}  # by the ID of the transaction or savepoint that has the changes
        self.on_rollback: list[OnRollback] = []
        self._is_committed = False
        event.listen(session, "after_commit", self._note_commit)
        event.listen(session, "after_transaction_end", self._note_end)
        event.listen(session, "after_soft_rollback", self._note_rollback)
        Finalizer(session, self._note_collection)

    def _note_commit(self, _session: Session) -> None:
        self._is_committed = True

    def _note_end(self, _session: Session, transaction: SessionTransaction) -> None:
        if transaction.parent is not None and not transaction.nested:  # that of a flush
            return
        is_committed, self._is_committed = self._is_committed, False
        callbacks = self.waiting.pop(id(transaction), [])
        if transaction.parent is None:
            self.on_rollback.clear()
        elif is_committed:
            self.waiting.setdefault(id(transaction.parent), []).extend(callbacks)
            return
        for callback in callbacks:
            callback(is_committed)

    def _note_rollback(self, session: Session, transaction: SessionTransaction) -> None:
        for callback in self.on_rollback:
            callback(session, transaction)

    def _note_collection(self) -> None:
        for callbacks in self.waiting.values():
            for callback in callbacks:
                callback(False)


def _get_listeners(session: Session) -> _Listeners:
    listeners: _Listeners | None = vars(session).get("_lessor_listeners")
    return listeners or vars(session).setdefault("_lessor_listeners", _Listeners(session))


def call_at_outcome(session: Session, callback: OnOutcome, *, with_savepoint: bool = True) -> None:
    """Call back with True after the commit, or with False if the session rolls back, is closed or is dropped first.

    With `with_savepoint`, rolling back the current savepoint counts too.
    """
    part = (with_savepoint and session.get_nested_transaction()) or session.get_transaction()
    _get_listeners(session).waiting.setdefault(id(part), []).append(callback)


def call_at_rollback(session: Session, callback: OnRollback) -> None:
    """Call back for each savepoint of the current transaction that is rolled back."""
    _get_listeners(session).on_rollback.append(callback)
