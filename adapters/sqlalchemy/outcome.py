"""Tells how a session's current transaction or savepoint ends.

No event says so reliably: another listener of `after_commit` can raise before ours, and a commit that has reached the
database would then pass for a lost one.
"""

from collections.abc import Callable
from functools import wraps
from typing import Any

from sqlalchemy import Connection
from sqlalchemy.orm import Session, SessionTransaction

from ...client.runtime.process import Finalizer
lazy from ...fencing.connections import connections_of

type OnOutcome = Callable[[bool], None]


def autocommits(connection: Connection) -> bool:
    pooled: Any = connection.connection
    driver = pooled.driver_connection
    if connection.dialect.name == "sqlite":
        is_enabled = driver.isolation_level is None or getattr(driver, "autocommit", None) is True
        return is_enabled and not driver.in_transaction
    if hasattr(driver, "get_autocommit"):  # MySQL's drivers
        return bool(driver.get_autocommit())
    return getattr(pooled.dbapi_connection, "autocommit", None) is True


def has_nothing_to_commit(session: Session) -> bool:
    """Return whether each connection of a session is in autocommit mode, or has ended its transaction by itself."""
    connections = connections_of(session)
    is_open = [not each.invalidated and each.in_transaction() and not autocommits(each) for each in connections]
    return bool(connections) and not any(is_open)


def call_at_outcome(session: Session, callback: OnOutcome, *, with_savepoint: bool = True) -> None:
    """Call back with False if the session's changes are rolled back, or if it is closed or dropped before its commit.

    Otherwise call back with True. With `with_savepoint`, rolling back the current savepoint counts too.
    """
    if (part := (with_savepoint and session.get_nested_transaction()) or session.get_transaction()) is not None:
        _list_callbacks(part).append(callback)


def _list_callbacks(part: SessionTransaction) -> list[OnOutcome]:
    if (callbacks := vars(part).get("_lessor_callbacks")) is None:
        callbacks = vars(part)["_lessor_callbacks"] = list[OnOutcome]()
        Finalizer(part, lambda: _call_all(callbacks, is_kept=False))
    return callbacks


def _call_all(callbacks: list[OnOutcome], *, is_kept: bool) -> None:
    while callbacks:
        callbacks.pop(0)(is_kept)


def _wrap_close() -> None:
    close = SessionTransaction.close

    @wraps(close)
    def watched(self: SessionTransaction, /, *args: Any, **kwargs: Any) -> None:
        if not (callbacks := vars(self).get("_lessor_callbacks")):
            return close(self, *args, **kwargs)
        is_kept, was_active = self._state.name == "COMMITTED", self.is_active
        try:
            return close(self, *args, **kwargs)
        finally:
            if is_kept and self.parent is not None:
                _list_callbacks(self.parent).extend(callbacks)
                callbacks.clear()
            # Closing a session leaves its flushed changes to the owner of the connection that it is bound to.
            bind = self.session.bind
            is_left = was_active and self.parent is None and isinstance(bind, Connection) and bind.in_transaction()
            _call_all(callbacks, is_kept=is_kept or is_left)

    SessionTransaction.close = watched  # type: ignore[assignment, method-assign]


_wrap_close()
