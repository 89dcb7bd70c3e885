"""Sees what the caller's sessions read and change, for as long as a lock or the work of `once` is watching.

This wraps public methods of `Session` instead of listening to its events. A listener on the class slows down every
query, and cannot be added safely while other threads run queries. Raw SQL, and a statement that a `Connection`
runs, pass unseen.
"""

import asyncio
import weakref
from collections.abc import Callable, Iterable
from contextlib import suppress
from contextvars import ContextVar
from functools import partial, wraps
from typing import Any, Final

from sqlalchemy import inspect
from sqlalchemy.orm import Session
from sqlalchemy.util import IdentitySet

from ...client.frameworks import ticks
from ...client.runtime.task_ids import current_thread_id
from ...platforms.event_loops import running_loop_id
from .outcome import call_at_outcome, has_nothing_to_commit
from .statements import is_for_update, list_read_tables, name_table

_READS_MAX: Final = 200
"""How many queries to keep. They are only examined if a write follows, because that would slow down each of them."""

_watch: Final = ContextVar["Watch | None"]("lessor_session_watch", default=None)


class Activity:
    """What one session has done under a watch. The objects that were pending before that do not count."""

    def __init__(self, session: Session) -> None:
        self.task = _refer_to(_current_task())
        self._earlier = _list_pending(session)
        self._reads: list[tuple[int, Any]] = []
        self._read_ticks: dict[str, int] = {}  # by table; they outlast a commit, as the values that were read do
        self._locked: set[str] = set()  # by `FOR UPDATE`, in this transaction
        self._writes: dict[int, dict[str, int]] = {}  # by savepoint and table, the tick of the last read before them
        self._is_following = False
        self.may_have_written = False
        """Whether this transaction has run anything but queries, which includes raw SQL."""

    def note_read(self, session: Session, statement: Any) -> None:
        self._reads.append((next(ticks), statement))
        if len(self._reads) >= _READS_MAX:
            self._examine_reads()
        if is_for_update(statement):
            self._locked |= list_read_tables(statement)
            self._follow(session)

    def note_write(self, session: Session, tables: dict[str, bool]) -> None:
        """Note a write to these tables. False means that a version column detects a conflict on that table."""
        if (part := session.get_nested_transaction() or session.get_transaction()) is None:
            return
        self.may_have_written = True
        self._follow(session)
        if tables:
            key = vars(part).setdefault("_lessor_tick", next(ticks)) if part.nested else 0
            if key and key not in self._writes:
                call_at_outcome(session, partial(self._forget_savepoint, key))
            writes = self._writes.setdefault(key, {})
            writes |= {table: max(tick, writes.get(table, 0)) for table, tick in self._date_reads(tables).items()}

    def note_own(self, objects: Iterable[object]) -> None:
        self._earlier -= IdentitySet(objects)

    def forget_earlier(self) -> None:
        self._earlier = IdentitySet()

    def note_flush(self, session: Session) -> None:
        if tables := self._list_pending_tables(session):
            self.note_write(session, tables)
        self.forget_earlier()

    def has_uncommitted(self, session: Session) -> bool:
        """Changes count even if a flush has failed, and has already rolled them back."""
        return bool((self._writes and not session.is_active) or self._list_uncommitted(session))

    def list_unprotected(self, session: Session, since_tick: int) -> list[str]:
        """Return the tables that were read after this tick, and then changed by something that has yet to commit."""
        transaction = session.get_transaction()
        if not (self._reads or self._read_ticks) or transaction is None or not transaction.is_active:
            return []
        return [table for table, tick in self._list_uncommitted(session) if tick > since_tick]

    def _list_uncommitted(self, session: Session) -> list[tuple[str, int]]:
        with suppress(RuntimeError, KeyError):  # another thread is using the session, and will end its transaction
            changes = list(self._date_reads(self._list_pending_tables(session)).items())
            if self._writes and not has_nothing_to_commit(session):
                changes += [change for writes in self._writes.values() for change in writes.items()]
            return changes
        return []

    def _list_pending_tables(self, session: Session) -> dict[str, bool]:
        """Return the tables that the next flush would write, as `note_write` takes them."""
        tables: dict[str, bool] = {}
        deleted = session.deleted
        for each in _list_pending(session) - self._earlier:
            state = inspect(each)
            if state.pending or each in deleted or session.is_modified(each, include_collections=False):
                tables |= _list_tables(state.mapper)
            for link in state.mapper.relationships:
                if link.uselist and not link.viewonly and state.attrs[link.key].history.has_changes():
                    tables |= (
                        _list_tables(link.mapper) if link.secondary is None else {name_table(link.secondary): True}
                    )
        return tables

    def _date_reads(self, tables: dict[str, bool]) -> dict[str, int]:
        """Return when each table was last read, or 0 if it was not, or if the database itself prevents a conflict."""
        if tables:
            self._examine_reads()
        return {
            table: self._read_ticks.get(table, 0) if can_be_lost and table not in self._locked else 0
            for table, can_be_lost in tables.items()
        }

    def _examine_reads(self) -> None:
        reads, self._reads = self._reads, []
        for tick, statement in reads:
            self._read_ticks |= dict.fromkeys(list_read_tables(statement), tick)

    def _follow(self, session: Session) -> None:
        if not self._is_following:
            self._is_following = True
            call_at_outcome(session, self._forget_transaction, with_savepoint=False)

    def _forget_transaction(self, _is_kept: bool) -> None:  # noqa: FBT001 - a callback
        self._writes, self._locked = {}, set()
        self._is_following = self.may_have_written = False

    def _forget_savepoint(self, key: int, _is_kept: bool) -> None:  # noqa: FBT001 - likewise
        self._writes.pop(key, None)


class Watch:
    """The sessions that one thread or task uses while this is open, also in calls that inherit its context."""

    def __init__(self) -> None:
        self.owner = identify_caller()
        self.activities = weakref.WeakKeyDictionary[Session, Activity]()
        self._task = _refer_to(_current_task())
        self._is_stopped = False
        self.outer = next(iter(list_watches()), None)
        _watch.set(self)

    def is_open(self) -> bool:
        return not self._is_stopped

    def stop(self) -> None:
        self._is_stopped = True

    def extend_to(self, request: asyncio.Future[Any]) -> None:
        """Also watch the task that has started this thread. Call this in the context of that task."""
        self._task = _refer_to(request)
        _watch.set(self)

    def list_activities(self) -> list[tuple[Session, Activity]]:
        """Leave out a task that the caller has started, and that is still running, because it outlives the caller."""
        callers, found = (_current_task(), self._task()), []
        for reference in self.activities.keyrefs():
            if (session := reference()) is not None:
                task = (activity := self.activities[session]).task()
                if task is None or task.done() or task in callers:
                    found.append((session, activity))
        return found

    def call_if_lost(self, callback: Callable[[], None]) -> bool:
        sessions = [session for session, activity in self.list_activities() if activity.has_uncommitted(session)]
        for session in sessions:
            call_at_outcome(session, lambda is_kept: None if is_kept else callback())
        return bool(sessions)


def may_have_written(session: Session) -> bool:
    """Return whether the caller's watches have seen the session's transaction run anything but queries."""
    return any(activity.may_have_written for each in list_watches() if (activity := each.activities.get(session)))


def list_watches() -> list[Watch]:
    """Return the caller's open watches, innermost first."""
    watches, watch = [], _watch.get()
    while watch is not None:
        if watch.is_open():
            watches.append(watch)
        watch = watch.outer
    if not watches:  # later queries then take the shortest path
        _watch.set(None)
    return watches


def identify_caller() -> tuple[int, int]:
    return current_thread_id(), id(_current_task())


def _current_task() -> asyncio.Task[Any] | None:
    return None if running_loop_id() is None else asyncio.current_task()


def _refer_to(task: asyncio.Future[Any] | None) -> Callable[[], asyncio.Future[Any] | None]:
    return (lambda: None) if task is None else weakref.ref(task)


def _list_pending(session: Session) -> IdentitySet:
    return session.new | session.deleted | session.dirty


def _list_tables(mapper: Any) -> dict[str, bool]:
    return dict.fromkeys(map(name_table, mapper.tables), mapper.version_id_col is None)


def _list_activities(session: Session) -> list[Activity]:
    watches = list_watches()
    return [each.activities.get(session) or each.activities.setdefault(session, Activity(session)) for each in watches]


def _wrap(name: str, parameter: str, note: Callable[[Activity, Session, Any], None]) -> None:
    """Have a method of every session call `note` with its first argument, once it has succeeded."""
    method, is_iterable = getattr(Session, name), parameter.endswith("s")

    @wraps(method)
    def watched(self: Session, /, *args: Any, **kwargs: Any) -> Any:
        if _watch.get() is None or not (activities := _list_activities(self)):
            return method(self, *args, **kwargs)
        if not args and parameter in kwargs:
            args = (kwargs.pop(parameter),)
        if args and is_iterable:
            args = (list(args[0]), *args[1:])  # it may be a generator
        result = method(self, *args, **kwargs)  # first, since it may flush what was changed before this read
        for activity in activities:
            note(activity, self, args[0])
        return result

    setattr(Session, name, watched)


def _note_statement(activity: Activity, session: Session, statement: Any) -> None:
    if getattr(statement, "is_dml", False):
        target = getattr(getattr(statement, "element", statement), "table", None)  # `from_statement` wraps it
        activity.note_write(session, {name_table(target): True})
    elif getattr(statement, "is_select", False):
        activity.note_read(session, statement)
    else:
        activity.note_write(session, {})


def _note_mappings(activity: Activity, session: Session, mapper: Any) -> None:
    activity.note_write(session, _list_tables(inspect(mapper).mapper))


def _note_objects(activity: Activity, session: Session, objects: list[object]) -> None:
    for kind in set(map(type, objects)):
        _note_mappings(activity, session, kind)


def _wrap_commit() -> None:
    commit = Session.commit

    @wraps(commit)
    def watched(self: Session) -> None:
        """What a commit flushes needs no note."""
        if _watch.get() is None:
            return commit(self)
        for activity in _list_activities(self):
            activity.forget_earlier()
        token = _watch.set(None)
        try:
            return commit(self)
        finally:
            _watch.reset(token)

    Session.commit = watched  # type: ignore[method-assign]


def _wrap_flush() -> None:
    flush = Session.flush

    @wraps(flush)
    def watched(self: Session, /, *args: Any, **kwargs: Any) -> None:
        if _watch.get() is not None and not self._is_clean():
            for activity in _list_activities(self):
                activity.note_flush(self)  # first, since a flush that fails loses these changes
        return flush(self, *args, **kwargs)

    Session.flush = watched  # type: ignore[assignment, method-assign]


for _name in ("execute", "scalar", "scalars"):
    _wrap(_name, "statement", _note_statement)
for _name in ("bulk_insert_mappings", "bulk_update_mappings"):
    _wrap(_name, "mapper", _note_mappings)
for _name in ("add", "delete", "merge"):
    _wrap(_name, "instance", lambda activity, _, instance: activity.note_own([instance]))
_wrap("add_all", "instances", lambda activity, _, instances: activity.note_own(instances))
_wrap("bulk_save_objects", "objects", _note_objects)
_wrap_flush()
_wrap_commit()
