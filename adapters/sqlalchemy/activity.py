"""Sees what the caller's sessions read and change, for as long as a lock or the work of `once` is watching.

This wraps public methods of `Session` instead of listening to its events. A listener on the class slows down every
query, and cannot be added safely while other threads run queries. Raw SQL, and a connection without a session, pass
unseen.
"""

import asyncio
import weakref
from collections.abc import Callable, Iterable
from contextlib import suppress
from contextvars import ContextVar
from functools import wraps
from typing import Any, Final

from sqlalchemy import inspect
from sqlalchemy.orm import Session, SessionTransaction

from ...client.frameworks import ticks
from ...client.runtime.task_ids import current_thread_id
from ...platforms.event_loops import running_loop_id
from .outcome import call_at_outcome, call_at_rollback
from .statements import list_read_tables
lazy from .transaction import commits_at_once

_READS_MAX: Final = 200
"""How many queries to keep. They are only examined if a write follows, because that would slow down each of them."""

_watch: Final = ContextVar["Watch | None"]("lessor_session_watch", default=None)


class Change:
    """A write that has been sent. `read_tick` is when the session last read that table before, or 0."""

    def __init__(self, table: str, read_tick: int, part: SessionTransaction) -> None:
        self.table, self.read_tick, self.part = table, read_tick, weakref.ref(part)


class Activity:
    """What one transaction has done under a watch. The objects that were pending before that do not count."""

    def __init__(self, session: Session) -> None:
        task = _current_task()
        self._task = None if task is None else weakref.ref(task)
        self._earlier = {inspect(each) for each in _list_pending(session)}
        self._reads: list[tuple[int, Any]] = []
        self._read_ticks: dict[str, int] = {}
        self._changes: dict[tuple[str, int], Change] = {}
        self._is_listening = False

    @property
    def is_callers(self) -> bool:
        """A task that the block has started, and that is still running, is not covered by that block."""
        task = None if self._task is None else self._task()
        return task is None or task.done() or task is _current_task()

    def note_read(self, statement: Any) -> None:
        self._reads.append((next(ticks), statement))
        if len(self._reads) >= _READS_MAX:
            self._examine_reads()

    def note_write(self, session: Session, tables: dict[str, bool]) -> None:
        """Note a write to these tables. False means that a version column detects a conflict on that table."""
        if not tables or (part := session.get_nested_transaction() or session.get_transaction()) is None:
            return
        self._examine_reads()
        for table, can_be_lost in tables.items():
            read_tick = self._read_ticks.get(table, 0) if can_be_lost else 0
            earlier = self._changes.get(key := (table, id(part) if part.nested else 0))
            self._changes[key] = Change(table, max(read_tick, earlier.read_tick if earlier else 0), part)
        if part.nested and not self._is_listening:
            self._is_listening = True
            call_at_rollback(session, self._forget_part)

    def list_pending_tables(self, session: Session) -> dict[str, bool]:
        """Return the tables that the next flush would write, as `note_write` takes them."""
        states = {inspect(each) for each in _list_pending(session)} - self._earlier
        mappers = {state.mapper for state in states}
        return {table.fullname: each.version_id_col is None for each in mappers for table in each.tables}

    def forget_earlier(self) -> None:
        self._earlier.clear()

    def note_flush(self, session: Session, tables: dict[str, bool]) -> None:
        self.forget_earlier()
        self.note_write(session, tables)

    def list_uncommitted(self, session: Session) -> list[tuple[str, int]]:
        """Return each table whose change has yet to commit, with the tick of the last read before that change."""
        self._examine_reads()
        pending = self.list_pending_tables(session).items()
        changes = [(table, self._read_ticks.get(table, 0) if can_be_lost else 0) for table, can_be_lost in pending]
        if self._changes and not commits_at_once(session):
            changes += [(change.table, change.read_tick) for change in self._changes.values()]
        return changes

    def _examine_reads(self) -> None:
        reads, self._reads = self._reads, []
        for tick, statement in reads:
            tables, is_for_update = list_read_tables(statement)
            self._read_ticks |= dict.fromkeys(tables, 0 if is_for_update else tick)

    def _forget_part(self, _session: Session, rolled_back: SessionTransaction) -> None:
        self._changes = {key: each for key, each in self._changes.items() if each.part() is not rolled_back}


class Watch:
    """The transactions that one thread or task uses while this is open, also in calls that inherit its context."""

    def __init__(self) -> None:
        self.owner = identify_caller()
        self.activities = weakref.WeakKeyDictionary[SessionTransaction, Activity]()
        self._is_stopped = False
        self.outer = next(iter(list_watches()), None)
        _watch.set(self)

    def is_open(self) -> bool:
        return not self._is_stopped

    def stop(self) -> None:
        self._is_stopped = True

    def list_uncommitted(self) -> list[tuple[Session, list[tuple[str, int]]]]:
        """Return the sessions that have changes to commit, with the result of `Activity.list_uncommitted`."""
        found = []
        for reference in self.activities.keyrefs():
            if (transaction := reference()) is not None and transaction.is_active:
                session, activity = transaction.session, self.activities[transaction]
                if session.get_transaction() is transaction and activity.is_callers:
                    with suppress(RuntimeError, KeyError):  # another thread is using the session, and will end it
                        found += [(session, changes)] if (changes := activity.list_uncommitted(session)) else []
        return found

    def call_if_lost(self, callback: Callable[[], None]) -> bool:
        for session, _ in (uncommitted := self.list_uncommitted()):
            call_at_outcome(session, lambda is_committed: None if is_committed else callback())
        return bool(uncommitted)


def list_watches() -> list[Watch]:
    """Return the caller's open watches, innermost first."""
    watches, watch = [], _watch.get()
    while watch is not None:
        if watch.is_open():
            watches.append(watch)
        watch = watch.outer
    return watches


def identify_caller() -> tuple[int, int]:
    return current_thread_id(), id(_current_task())


def _current_task() -> asyncio.Task[Any] | None:
    return None if running_loop_id() is None else asyncio.current_task()


def _list_pending(session: Session) -> Iterable[object]:
    return (*session.new, *session.deleted, *filter(session.is_modified, session.dirty))


def _list_activities(session: Session, watches: list[Watch]) -> list[Activity]:
    if (transaction := session.get_transaction()) is None:
        return []
    return [
        each.activities.get(transaction) or each.activities.setdefault(transaction, Activity(session))
        for each in watches
    ]


def _list_known(session: Session, watches: list[Watch], before: list[Activity]) -> list[Activity]:
    """Return the activities after a call that may have begun the transaction. Nothing was pending before it, then."""
    if before:
        return before
    activities = _list_activities(session, watches)
    for activity in activities:
        activity.forget_earlier()
    return activities


def _wrap(name: str, note: Callable[..., None]) -> None:
    """Have a method of every session call `note(activity, session, argument)` once it has succeeded."""
    method = getattr(Session, name)

    @wraps(method)
    def watched(self: Session, /, *args: Any, **kwargs: Any) -> Any:
        if _watch.get() is None or not (watches := list_watches()):
            return method(self, *args, **kwargs)
        before = _list_activities(self, watches)
        result = method(self, *args, **kwargs)  # first, since it may flush what was changed before this read
        for activity in _list_known(self, watches, before):
            note(activity, self, args[0] if args else kwargs.get("statement") or kwargs.get("mapper"))
        return result

    setattr(Session, name, watched)


def _note_statement(activity: Activity, session: Session, statement: Any) -> None:
    if getattr(statement, "is_dml", False):
        target = getattr(getattr(statement, "element", statement), "table", None)  # `from_statement` wraps it
        activity.note_write(session, {getattr(target, "fullname", ""): True})
    elif getattr(statement, "is_select", False):
        activity.note_read(statement)


def _note_mappings(activity: Activity, session: Session, mapper: Any) -> None:
    activity.note_write(session, {table.fullname: True for table in inspect(mapper).mapper.tables})


def _wrap_flush() -> None:
    flush = Session.flush

    @wraps(flush)
    def watched(self: Session, /, *args: Any, **kwargs: Any) -> None:
        if _watch.get() is None or (not self.identity_map.check_modified() and not self.new and not self.deleted):
            return flush(self, *args, **kwargs)
        pending = [(each, each.list_pending_tables(self)) for each in _list_activities(self, list_watches())]
        flush(self, *args, **kwargs)
        for activity, tables in pending:
            activity.note_flush(self, tables)
        return None

    Session.flush = watched  # type: ignore[assignment, method-assign]


for _name in ("execute", "scalar", "scalars"):
    _wrap(_name, _note_statement)
for _name in ("bulk_insert_mappings", "bulk_update_mappings"):
    _wrap(_name, _note_mappings)
for _name in ("add", "add_all", "delete", "merge"):  # these only make the session known
    _wrap(_name, lambda *_: None)
_wrap_flush()
