"""`lock_transaction`, which ties a lease to a transaction, and fences that transaction with its token."""

import weakref
from collections.abc import Callable, Coroutine
from contextlib import ExitStack, nullcontext, suppress
from functools import lru_cache, partial
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final, cast, overload

from sqlalchemy import (
    Connection,
    Dialect,
    Engine,
    __version__,
    event,
    text,
)
from sqlalchemy.engine import RootTransaction, TwoPhaseTransaction
from sqlalchemy.orm import Session, SessionTransaction, scoped_session
from sqlalchemy.util import await_only

from ...client.aio import default_client as aio_default_client
from ...client.aio.lease import Lease as AsyncLease
from ...client.aio.task_id import current_task_id
from ...client.durations import Duration
from ...client.errors import BadRequest, LockMisused
from ...client.resources import ResourceSpec
from ...client.runtime.process import Finalizer
from ...client.runtime.with_statement import Caller
from ...client.shared import task_leases
from ...client.shared.lease import BaseLease, was_released
from ...client.shared.marks.transactions import report_transaction
from ...client.sync import default_client
from ...client.sync.lease import Lease
from ...client.sync.task_id import current_task_id as current_thread_id
from ...core import limits
from ...core.text import format_name
from ...core.wire.resources import Resource
from ...fencing import NoTransaction
from ...fencing.connections import connections_of, find_sessions, unsupported_sqlalchemy
from ...fencing.driver_errors import translate_contention
from ...fencing.paths import PathGuard
from ...platforms.native import is_threading_patched
from ..borrowed_leases import advising_to_borrow, ever_borrowed
from ..fences import Fences, make_guard
from ..self_waits import OpenTransaction
from ..transactions import TransactionLeases, exclusive_resources
from .once import WorkTransaction
from .outcome import autocommits
from .pooler import detect_pooler, reserve_server
from .tables import find_tables

if TYPE_CHECKING:  # they require greenlet, and `help` on this module would run a lazy import
    from sqlalchemy.ext.asyncio import AsyncConnection, AsyncEngine, AsyncSession, async_scoped_session

_SETUP: Final = "add lessor.adapters.sqlalchemy.fence_table(metadata) to your schema, and create or migrate it"
_IS_VERSION_2_0: Final = __version__.startswith("2.0.")
_WRAPPED: Final = ("_commit_impl", "_rollback_impl")

_guards: Final[weakref.WeakKeyDictionary[Dialect, dict[str, PathGuard]]] = weakref.WeakKeyDictionary()
"""For each engine, by table. A guard remembers what kind of server it has."""

_outlasting: Final[weakref.WeakSet[BaseLease]] = weakref.WeakSet()
"""The leases whose fenced transaction has ended, and that last until another connection's transaction does."""

_parse_statement: Final = lru_cache(maxsize=256)(text)
"""A guard repeats a few long statements, which `text` would otherwise scan for parameters each time."""


@overload
def lock_transaction(
    session: Session | scoped_session[Any] | Connection,
    name: ResourceSpec,
    *,
    ttl: Duration | None = ...,
    timeout: Duration | None = ...,
    bind: Engine | None = ...,
) -> Lease: ...


@overload
def lock_transaction(
    session: AsyncSession | async_scoped_session[Any] | AsyncConnection,
    name: ResourceSpec,
    *,
    ttl: Duration | None = ...,
    timeout: Duration | None = ...,
    bind: AsyncEngine | None = ...,
) -> Coroutine[Any, Any, AsyncLease]: ...


@overload
def lock_transaction[L: Lease | AsyncLease](
    session: Session | scoped_session[Any] | Connection, name: L, *, bind: Engine | None = ...
) -> L: ...


@overload
def lock_transaction[L: Lease | AsyncLease](
    session: AsyncSession | async_scoped_session[Any] | AsyncConnection, name: L, *, bind: AsyncEngine | None = ...
) -> Coroutine[Any, Any, L]: ...


def lock_transaction(
    session: Any,
    name: ResourceSpec | Lease | AsyncLease,
    *,
    ttl: Duration | None = 30.0,
    timeout: Duration | None = None,
    bind: Any = None,
) -> Lease | AsyncLease | Coroutine[Any, Any, Lease | AsyncLease]:
    """Lock a name until the current transaction is committed or rolled back, and return the lease.

    Call this before reading the data that the lock protects, and await it if the session or connection is an asyncio
    one. It begins a transaction if there is none, but never commits. A session is flushed, and its objects are expired
    so that they are read again. If the lease is lost before the commit, the commit rolls back and raises LeaseLost.

    Given an exclusive lease instead of a name, this fences the transaction with it, and neither acquires nor releases
    it, so `ttl` and `timeout` do not apply. The service confirms the lease here and at the commit, which also fails if
    the lease has been released or shared. A takeover by ticket keeps the token, and so is not fenced. MariaDB and MySQL
    refuse a lease, because a successor there could miss a second commit with the same token. Transactions under one
    lease wait for each other in the database, even if one caller has both. A wait of ten seconds logs a warning, and
    PostgreSQL's `lock_timeout` limits it.

    Threads and tasks may share a lease, but a `COMMIT` that bypasses Django or SQLAlchemy ends their wait for each
    other. Rolling back a savepoint unlocks a fence that was locked inside it, so if another transaction then commits,
    this one raises StaleSnapshot. To avoid that, pass the lease before the first savepoint.

    A transaction may lock a name again, or a child after its parent. Locking a parent after its child raises
    LockMisused. Writes through other sessions are not checked, and two-phase transactions are not supported. If
    greenlets share a session, as a `scoped_session` does under eventlet or if gevent patches too late, the second one's
    call raises LockMisused. Fix the setup instead of retrying: that greenlet's cleanup can still end the first one's
    transaction.

    If the session uses several engines, the lock lasts until all of their transactions have ended, but only the one of
    `bind` is fenced. Above READ COMMITTED, writing through an unfenced connection that the session opened before the
    lock raises LockMisused, except on SQLite and in raw SQL.

    On PostgreSQL above READ COMMITTED, the lease is confirmed with the service when it is taken and at the commit. A
    parent's snapshot can lack a child's commit there, unless the child's name was used before and the level is
    REPEATABLE READ. PostgreSQL still rejects an update of the same row, but at that level not a total written to
    another row. If you must lock a parent there, do so before the first query, and outside any savepoint that may be
    rolled back.

    On SQLite in IMMEDIATE mode, a waiter that is already in a transaction holds the write lock. If other callers begin
    theirs after the wait, calls then fail with GuardBusy, AcquireTimeout or "database is locked".

    Under gevent, a wait for SQLite's write lock blocks all greenlets in the thread. If one of them is the current
    writer, it cannot finish, and the waiter eventually raises GuardBusy.

    On MariaDB and MySQL, siblings can deadlock if the first transaction below their parent rolls back. That is retried
    if this call began the transaction. On a `Connection`, after another statement, or in Django under ATOMIC_REQUESTS
    or inside another `atomic`, it raises GuardBusy. The siblings wait for that first transaction, so it can also
    deadlock with one of them if it goes on to lock that sibling's name. To avoid this, lock both names in one call.

    Args:
        session: a session or a connection.
        name: a name, a path, a list of `lessor.write(...)`, or a lease. All writers of the data must use the same name.
        ttl: see `Client.acquire`.
        timeout: how long to wait for the lock. None waits forever.
        bind: the engine whose transaction to fence, if the session uses several. Call this once for each. All
            writers of the data must fence the same engines.

    Raises:
        AcquireTimeout, Unavailable: see `Client.acquire`.
        GuardBusy, StaleSnapshot, StaleToken, LeaseLost: roll the transaction back, and retry it from the start.
        LockMisused: the call would wait for a name that its own caller has locked, or for its own session.
        NoTransaction: the connection is in autocommit mode.
        BadRequest: an argument is invalid, or the fence table does not exist.
    """
    if isinstance(session, str | tuple | list | Resource | BaseLease):
        raise BadRequest("the session or connection comes first, as in lock_transaction(session, name)")
    resources, given = exclusive_resources(name), name if isinstance(name, BaseLease) else None
    if is_scoped := hasattr(session, "registry"):  # a scoped_session or an async_scoped_session
        session = session()
    if hasattr(session, "run_sync"):
        return _start_async(session, resources, given, ttl, timeout, bind and bind.sync_engine)
    leases = _get_leases(session)
    if _get_bind(session, bind).dialect.is_async:
        raise BadRequest("this call would block the event loop; await it with the AsyncSession or AsyncConnection")
    may_hand_over = is_threading_patched() and not is_scoped  # as the threads of a pool do
    with nullcontext() if may_hand_over else leases.excluding_other_greenlets():
        missing, is_first = [] if given else leases.find_missing(resources), _is_unused(session, bind)
        _reserve_connection(session, bind)
        with advising_to_borrow(missing):
            acquired = default_client.acquire(missing, ttl, timeout) if missing else None
        lease: Lease = _protect(
            session, bind, leases, resources, acquired, Lease.release, Caller(), given=given, is_first=is_first
        )
    return lease


def _start_async(
    session: Any,
    resources: tuple[Resource, ...],
    given: BaseLease | None,
    ttl: Duration | None,
    wait: Duration | None,
    bind: Engine | None,
) -> Coroutine[Any, Any, AsyncLease]:
    """Return the coroutine that takes the lock. Until it has finished, nothing else can use the session."""
    locking_task: object = None

    def refuse(*_: object) -> None:
        if locking_task is None or locking_task != current_task_id():
            raise LockMisused(
                "lock_transaction was not awaited, so nothing is locked; write `await lock_transaction(...)`"
            )

    listeners, is_first = ExitStack(), False
    if hasattr(session, "sync_session"):
        is_first = _is_unused(session.sync_session, bind)  # before these listeners, which it would take for handlers
        for name in ("do_orm_execute", "before_commit"):
            _listen(listeners, session.sync_session, name, refuse)
        _listen_to_statements(listeners, session.sync_session, refuse)
    else:
        _listen(listeners, session.sync_connection, "before_cursor_execute", refuse)

    async def lock_transaction() -> AsyncLease:
        nonlocal locking_task
        locking_task = current_task_id()
        with listeners:
            leases = await session.run_sync(_get_leases)
            missing = [] if given else leases.find_missing(resources)
            await session.run_sync(_reserve_connection, bind)
            with advising_to_borrow(missing):
                acquired = await aio_default_client.acquire(missing, ttl, wait) if missing else None
            lease = await session.run_sync(
                _protect, bind, leases, resources, acquired, _release_async, given=given, is_first=is_first
            )
            return cast(AsyncLease, lease)

    return lock_transaction()


def _listen(listeners: ExitStack, target: object, name: str, callback: Callable[..., None]) -> None:
    """Listen to an event until `listeners` is closed."""
    if _IS_VERSION_2_0 and isinstance(target, Connection):
        # Some 2.0 releases reject listeners on the connections of an engine that came from `execution_options`.
        dispatch: Any = target.dispatch
        stand_in = SimpleNamespace(dispatch=dispatch.local)
        # The connection caches its collection of listeners, so the stand-in must add to that very one.
        setattr(dispatch.local, name, getattr(dispatch, name).for_modify(dispatch).local)
        vars(target)["_has_events"] = True
        target = vars(target).setdefault("_lessor_events", stand_in)
    if not event.contains(target, name, callback):
        event.listen(target, name, callback)
        listeners.callback(event.remove, target, name, callback)


def _listen_to_statements(listeners: ExitStack, session: Session, callback: Callable[..., None]) -> None:
    """Call back before each statement on the session's present and future connections, except for locked ones."""

    def watch(connection: Connection) -> None:
        if not _is_locked(connection):
            _listen(listeners, connection, "before_cursor_execute", callback)

    for connection in connections_of(session):
        watch(connection)
    _listen(listeners, session, "after_begin", lambda _session, _transaction, connection: watch(connection))


def _release_async(lease: AsyncLease) -> None:
    await_only(lease.release())


def prune(connection: Connection, keep: int = limits.FENCE_ROWS_KEPT) -> int:
    """Delete old rows from the fence table, and return how many. See `SqlGuard.prune`.

    This commits, so pass a connection from `engine.connect()`. In asyncio, use `await connection.run_sync(prune)`.

    If an old name is locked at that moment, PostgreSQL skips it. On other databases, pruning stops with GuardBusy, and
    the next run continues from there.
    """
    if not isinstance(cast(object, connection), Connection) or connection.in_transaction():
        raise BadRequest("prune commits in batches; pass a new connection, or use `await connection.run_sync(prune)`")
    return sum(guard.prune(_DbApiConnection(connection), keep) for guard in _make_guards(connection))


def _get_bind(session: Session | Connection, bind: Engine | None) -> Engine | Connection:
    return session if isinstance(session, Connection) else bind or session.get_bind()


def _is_unused(session: Session | Connection, bind: Engine | None) -> bool:
    """Return whether the transaction has no statements, and will get none from a savepoint or an event handler.

    Only a connection that is still in the pool is known to have none: SQLAlchemy does not see the driver's cursors.
    """
    target = _get_bind(session, bind)
    if isinstance(session, Connection) or isinstance(target, Connection) or target.dispatch.begin:
        return False
    return not (connections_of(session) or session.in_nested_transaction() or session.dispatch.after_begin)


def _reserve_connection(session: Session | Connection, bind: Engine | None) -> None:
    """Take the connection before the lease, or else waiters could fill the pool and starve the holder."""
    engine = _get_bind(session, bind)
    if engine.dialect.name == "sqlite" and engine.dispatch.begin:
        return  # a session cannot connect without beginning, and BEGIN IMMEDIATE would block the holder's writes
    connection = _connect(session, bind)
    if not _is_locked(connection):
        reserve_server(connection)


def _connect(session: Session | Connection, bind: Engine | None) -> Connection:
    """Return the connection, after checking that its transaction can be locked."""
    connection = session if isinstance(session, Connection) else session.connection({"bind": bind})
    if isinstance(connection.get_transaction(), TwoPhaseTransaction):
        raise BadRequest("lock_transaction does not support two-phase transactions")
    for name in _WRAPPED:
        if not hasattr(connection, name):
            raise unsupported_sqlalchemy(f"Connection has no {name}")
    if isinstance(session, Session) and connection not in connections_of(session):
        raise unsupported_sqlalchemy("a session does not list its connections")
    return connection


def _is_locked(connection: Connection) -> bool:
    return "_lessor_transaction" in vars(connection)


def _get_leases(session: object) -> TransactionLeases[Any]:
    if not isinstance(session, Session | Connection):
        raise BadRequest(f"expected a SQLAlchemy session or connection, got {type(session).__name__}")
    owner: Session | Connection = next(iter(_sessions_of(session)), session)
    is_new_part = False
    if isinstance(owner, Session) and isinstance(owner.bind, Connection):
        is_new_part = _is_locked(owner.bind) and not vars(owner.bind)["_lessor_transaction"].has_joined(owner)
        owner = owner.bind  # the session can end while the connection's transaction goes on
    elif isinstance(owner, Session):  # so can its locks, and the next session must not wait for them
        binds = getattr(owner, "_Session__binds", None) or getattr(owner, "binds", {})  # public since SQLAlchemy 2.1
        owner = next((each for each in binds.values() if isinstance(each, Connection)), owner)
    leases: TransactionLeases[Any] = vars(owner).setdefault("_lessor_leases", TransactionLeases())
    if is_new_part:  # it may be a retry
        leases.retire_lost()
    return leases


def _sessions_of(session: Session | Connection) -> list[Session]:
    return [session] if isinstance(session, Session) else find_sessions(session.connection)


def _protect[L: Lease | AsyncLease](
    session: Session | Connection,
    bind: Engine | None,
    leases: TransactionLeases[L],
    resources: tuple[Resource, ...],
    acquired: L | None,
    release: Callable[[L], object],
    caller: Caller | None = None,
    *,
    given: L | None,
    is_first: bool,
) -> L:
    """Fence the transaction, and tie the leases to it. `caller` is None in asyncio."""
    key = object()
    with leases.sharing(key, resources, acquired, given) as pairs:
        with translate_contention(pairs[0][1].name):  # on SQLite, a `begin` handler may wait for the write lock
            connection = _connect(session, bind)
            _refuse_second_commit(connection, [lease for _, lease in pairs])
            transaction = vars(connection).get("_lessor_transaction") or _LockedTransaction(connection, leases, release)
        if isinstance(session, Session) and isinstance(session.bind, Connection):
            transaction.join(session, [lease for _, lease in pairs])
        has_written = transaction.has_written
        for fences in transaction.fences:
            fences.add(pairs, is_first=is_first and fences is transaction.fences[0])
        detect_pooler(connection)
        transaction.has_written = has_written  # the fences are not the caller's work
        is_new_lock = acquired is not None or not transaction.users
        transaction.users.append((leases, key))
        if acquired is not None:
            transaction.holders.append(_Holder(acquired, caller))
    sessions = _sessions_of(session)
    owners: list[Session | Connection] = [*sessions] or [connection]
    for owner in owners:
        report_transaction(partial(WorkTransaction, owner, transaction, is_async=connection.dialect.is_async))
    for each in sessions:
        transaction.cover(each, is_new_lock=is_new_lock)
        each.expire_all()  # these objects were read without the lock
    return pairs[0][1] if acquired is None else acquired


def _refuse_second_commit[L: Lease | AsyncLease](connection: Connection, leases: list[L]) -> None:
    """On MariaDB and MySQL, a successor could miss a second commit with the same token."""
    if connection.dialect.name not in ("mariadb", "mysql") or _is_locked(connection):
        return
    for lease in leases:
        if lease in _outlasting:
            raise LockMisused(
                f"{format_name(lease.path)} is still locked for an earlier transaction, which goes on in a connection "
                "that its session is bound to; commit that connection first, or bind the session to a connection for "
                "each engine"
            )


def _refuse_stale_write(
    connection: Connection, _cursor: object, _statement: str, _parameters: object, context: Any, _many: object
) -> None:
    """Refuse a write on a connection that is older than the lock, if it may not see the previous holder's commit."""
    is_write = context and (context.isinsert or context.isupdate or context.isdelete)
    if not is_write or _is_locked(connection) or autocommits(connection):
        return
    if connection.dialect.name == "sqlite":  # it rejects a write from an old snapshot by itself
        return
    if (level := connection.get_isolation_level()) in ("REPEATABLE READ", "SERIALIZABLE"):
        raise LockMisused(
            f"this session began its transaction in the database {connection.engine.url.database!r} before it took its "
            f"lock, so at {level} this write could undo the previous holder's; call lock_transaction before the "
            "session's first query"
        )


class _Holder:
    """Attributes a lease to the current task, or to the current thread until `caller` returns.

    After that, a pool's thread may serve other requests while another thread commits, as in FastAPI.
    """

    def __init__(self, lease: BaseLease, caller: Caller | None) -> None:
        self._lease, self._caller = lease, caller
        task_leases.register(current_task_id() if caller is None else current_thread_id(), self)

    def blocking_leases(self) -> list[BaseLease]:
        return [self._lease] if self._caller is None or self._caller.is_on_stack() else []


class _LockedTransaction[L: Lease | AsyncLease]:
    """Checks the leases before a connection's transaction commits, and releases them after it has ended.

    SQLAlchemy's events for connections fire before the commit, so this wraps the two private methods that end every
    transaction, whether through a session or directly.
    """

    def __init__(self, connection: Connection, leases: TransactionLeases[L], release: Callable[[L], object]) -> None:
        self._connection = connection
        self._release = release
        self._commit, self._rollback = connection._commit_impl, connection._rollback_impl  # noqa: SLF001 - see above
        wait = await_only if connection.dialect.is_async else None
        self.holders: list[_Holder] = []
        file = connection.engine.url.database if connection.dialect.name == "sqlite" else None
        self._opened = OpenTransaction(leases, file)
        self.fences: list[Fences[L]] = [
            Fences(guard, _DbApiConnection(connection), self._opened, setup=_SETUP, wait=wait)
            for guard in _make_guards(connection)
        ]
        self.users: list[tuple[TransactionLeases[L], object]] = []
        self._joined: weakref.WeakKeyDictionary[SessionTransaction, set[L]] = weakref.WeakKeyDictionary()
        self._sessions: weakref.WeakSet[Session] = weakref.WeakSet()
        self._others: weakref.WeakSet[RootTransaction] = weakref.WeakSet()
        self.listeners = ExitStack()
        self.is_ending = self.is_released = self.is_abandoned = self.has_written = False
        for name in ("commit", "rollback"):
            _listen(self.listeners, connection, name, _check_wrapped)
        self._finalizer = Finalizer(self, partial(_end, self.users, _release_in_background))  # if it is abandoned
        vars(connection).update(_lessor_transaction=self, _commit_impl=self.commit, _rollback_impl=self.rollback)

    def join(self, session: Session, leases: list[L]) -> None:
        """Note the leases of a session whose transaction may be only a part of this one, as in tests.

        Each part is confirmed like a transaction of its own. The locks still last until the connection commits.
        """
        part = cast(SessionTransaction, session.get_transaction())
        if not self.has_joined(session):
            for fences in self.fences:
                fences.forget_confirmations()
            _listen(self.listeners, session, "before_commit", self._confirm_part)
        self._joined.setdefault(part, set()).update(leases)

    def cover(self, session: Session, *, is_new_lock: bool) -> None:
        """Flush the session, and extend the lock to its other connections, which it commits in any order."""
        if session not in self._sessions:
            self._sessions.add(session)
            _listen(self.listeners, session, "after_begin", lambda _session, _part, other: self._watch(other))
        older = set(connections_of(session)) - {self._connection}
        for other in older:
            self._watch(other)
        session.flush()  # these changes were made before this lock, so its refusal does not concern them
        if is_new_lock:
            for other in older:
                _listen(self.listeners, other, "before_cursor_execute", _refuse_stale_write)

    def _watch(self, other: Connection) -> None:
        if other is not self._connection:
            self._others.update(filter(None, [other.get_transaction()]))
            _listen(self.listeners, other, "commit", self._check_before_other_commit)

    def _check_before_other_commit(self, other: Connection) -> None:
        """Keep a session from committing one database if this one is about to fail for its lease."""
        if _is_locked(other):
            return
        try:
            for session in list(self._sessions):
                if not {self._connection, other}.issubset(connections_of(session)):
                    continue
                if self.has_joined(session):  # the leases of earlier parts do not concern it
                    _check_own_leases(self._joined[cast(SessionTransaction, session.get_transaction())])
                else:
                    self._check()
        except BaseException:
            with suppress(Exception):  # as in `commit`
                other._rollback_impl()  # noqa: SLF001
            raise

    def watch_writes(self) -> None:
        _listen(self.listeners, self._connection, "before_cursor_execute", self._note_statement)

    def _note_statement(
        self, _connection: object, _cursor: object, _sql: str, _values: object, context: Any, _many: object
    ) -> None:
        self.has_written |= not (context and context.compiled and context.compiled.statement.is_select)

    def may_have_written(self) -> bool:
        has_changes = any(each.new or each.dirty or each.deleted for each in list(self._sessions))
        return self.has_written or has_changes or bool(self._others)

    def has_joined(self, session: Session) -> bool:
        return session.get_transaction() in self._joined

    def _confirm_part(self, session: Session) -> None:
        if self._connection.in_nested_transaction() and not session.in_nested_transaction():  # it ends a savepoint
            leases = self._joined.get(cast(SessionTransaction, session.get_transaction()), set())
            _check_own_leases(leases)
            self.fences[0].confirm(leases)

    def commit(self) -> None:
        self.is_ending = True
        try:
            self._check()
            self.fences[0].record_commit()
            self._commit()
        except BaseException:
            with suppress(Exception):  # SQLAlchemy assumes that a failed commit has ended the transaction
                self._rollback()
            raise
        finally:
            self._finish()

    def _check(self) -> None:
        if not getattr(self._connection.connection.driver_connection, "in_transaction", True):
            return  # releasing a savepoint has committed, as it does if sqlite3 had not issued BEGIN before it
        if self.is_abandoned:
            raise LockMisused(
                "this transaction was rolled back, because a function under once or until_success locked it and left "
                "it open, and so is not marked as done; begin and commit the transaction inside that function"
            )
        _check_own_leases(self.fences[0].leases)
        for fences in self.fences:
            fences.verify()

    def rollback(self) -> None:
        self.is_ending = True
        try:
            self._rollback()
        finally:
            self._finish()

    def _finish(self) -> None:
        for name in ("_lessor_transaction", *_WRAPPED):
            vars(self._connection).pop(name, None)
        self._opened.close()
        self.listeners.close()
        self._release_after_others()

    def _release_after_others(self) -> None:
        while self._others:
            if (other := self._others.pop()).is_active:
                _outlasting.update(self.fences[0].leases)
                _call_at_end(other.connection, self._release_after_others)
                return
        self.is_released = True
        self.holders.clear()
        _end(self.users, self._release)
        self._finalizer.detach()


def _call_at_end(connection: Connection, callback: Callable[[], None]) -> None:
    """Call back after the connection's transaction has ended, whether a session ends it or the program does."""
    commit, rollback = connection._commit_impl, connection._rollback_impl  # noqa: SLF001 - see `_LockedTransaction`
    pending, rolls_itself_back = [callback], _is_locked(connection)

    def end(method: Callable[[], None]) -> None:
        try:
            method()
        except BaseException:
            if not rolls_itself_back:
                with suppress(Exception):  # as in `_LockedTransaction.commit`
                    rollback()
            raise
        finally:
            if pending:  # a wrapper around this one rolls back after a failed commit
                for name in _WRAPPED:
                    vars(connection).pop(name, None)
                pending.pop()()

    vars(connection).update(_commit_impl=partial(end, commit), _rollback_impl=partial(end, rollback))


def _check_own_leases[L: Lease | AsyncLease](leases: set[L]) -> None:
    for lease in leases:
        if lease in ever_borrowed:
            continue  # `Fences` checks it, for both adapters
        if was_released(lease):
            raise LockMisused(
                f"{format_name(lease.path)} was released before the commit; call lock_transaction without `with`, and "
                "let the transaction release the lease; to commit in an atexit handler, register it after importing "
                "lessor"
            )
        lease.check()


def _check_wrapped(connection: Connection) -> None:
    """Fail if a locked transaction is about to end without passing through `_LockedTransaction`."""
    transaction = vars(connection)["_lessor_transaction"]
    if not transaction.is_ending:
        connection.invalidate()  # rolls back without relying on the same private methods
        _end(transaction.users, _release_in_background)
        raise unsupported_sqlalchemy(f"a transaction ended without {' or '.join(_WRAPPED)}")


def _end[L: Lease | AsyncLease](
    users: list[tuple[TransactionLeases[L], object]], release: Callable[[L], object]
) -> None:
    for leases, key in users:
        leases.end(key, release)


def _release_in_background(lease: Lease | AsyncLease) -> None:
    lease._release_in_background()  # noqa: SLF001 - package-private


def _make_guards(connection: Connection) -> list[PathGuard]:
    guards, tables = _guards.setdefault(connection.dialect, {}), find_tables(connection)
    for table in set(tables) - guards.keys():
        guards[table] = make_guard(connection.dialect.name, "named", table=table)
    return [guards[table] for table in tables]


class _DbApiConnection:
    """Presents a SQLAlchemy connection to `SqlGuard` as a DB-API connection and cursor, whatever its driver."""

    in_transaction = True  # `execute` begins one

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._result: Any = None
        self.commit, self.rollback = connection.commit, connection.rollback

    @property
    def may_autocommit(self) -> bool:
        return bool(getattr(self._connection.connection.dbapi_connection, "autocommit", True))

    @property
    def rowcount(self) -> int:
        return int(self._result.rowcount)

    def cursor(self) -> _DbApiConnection:
        return self

    def execute(self, statement: str, parameters: Any = None) -> None:
        if self._connection.dialect.name == "sqlite":
            self._begin_sqlite()
        self._result = self._connection.execute(_parse_statement(statement), parameters)

    def _begin_sqlite(self) -> None:
        """Take the write lock if the driver has not begun its transaction yet, as it does only at the first write."""
        if not self._connection.in_transaction():
            self._connection.begin()  # an event handler may issue BEGIN
        driver: Any = self._connection.connection.driver_connection
        if driver.in_transaction:
            return
        if autocommits(self._connection):
            raise NoTransaction('the connection is in autocommit mode; remove isolation_level="AUTOCOMMIT"')
        self._connection.exec_driver_sql("BEGIN IMMEDIATE")

    def fetchone(self) -> Any:
        return self._result.fetchone()

    def close(self) -> None:
        self._result.close()
