"""Locks that last as long as a SQLAlchemy transaction. Requires SQLAlchemy 2."""

import weakref
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, Generic, TypeVar, cast, overload

from sqlalchemy import (
    VARBINARY,
    BigInteger,
    Column,
    Connection,
    Engine,
    MetaData,
    Table,
    Text,
    event,
    literal_column,
    text,
)
from sqlalchemy.engine import TwoPhaseTransaction
from sqlalchemy.orm import Session, scoped_session
from sqlalchemy.util import await_only

from ..client.aio import default_client as aio_default_client
from ..client.aio.lease import Lease as AsyncLease
from ..client.durations import Duration
from ..client.errors import BadRequest, LockMisused
from ..client.resources import ResourceSpec
from ..client.shared.lease import was_released
from ..client.sync import default_client
from ..client.sync.lease import Lease
from ..core import limits
from ..core.wire.resources import Resource
from ..fencing import NoTransaction, SqlGuard
from ..fencing.connections import find_sessions
from ..fencing.gate import NAME_BYTES_MAX
from ..fencing.sql import TABLE
from .transactions import Fences, TransactionLeases, exclusive_resources, make_guard

if TYPE_CHECKING:  # importing these requires greenlet
    from sqlalchemy.ext.asyncio import AsyncConnection, AsyncEngine, AsyncSession, async_scoped_session

__all__ = ["fence_table", "lock_transaction", "prune"]

L = TypeVar("L", bound=Lease | AsyncLease)

_SETUP: Final = "add lessor.adapters.sqlalchemy.fence_table(metadata) to your schema, and create or migrate it"


def fence_table(metadata: MetaData) -> Table:
    """Add the fence table to `metadata`, so that `create_all` and Alembic create it along with your own tables."""
    name_type = Text().with_variant(VARBINARY(NAME_BYTES_MAX), "mysql", "mariadb")
    if TABLE in metadata.tables:
        return metadata.tables[TABLE]
    table = Table(
        TABLE,
        metadata,
        Column("name", name_type, primary_key=True),
        Column("token", BigInteger, nullable=False),
    )
    # The floor row, which the first transactions would otherwise compete to add.
    add_floor = table.insert().values(name=literal_column("''"), token=0)
    event.listen(table, "after_create", lambda _, connection, **__: connection.execute(add_floor))
    return table


@overload
def lock_transaction(
    session: "Session | scoped_session[Any] | Connection",
    name: ResourceSpec,
    *,
    ttl: Duration | None = ...,
    timeout: Duration | None = ...,
    bind: Engine | None = ...,
) -> Lease: ...


@overload
def lock_transaction(
    session: "AsyncSession | async_scoped_session[Any] | AsyncConnection",
    name: ResourceSpec,
    *,
    ttl: Duration | None = ...,
    timeout: Duration | None = ...,
    bind: "AsyncEngine | None" = ...,
) -> Coroutine[Any, Any, AsyncLease]: ...


def lock_transaction(
    session: Any, name: ResourceSpec, *, ttl: Duration | None = 30.0, timeout: Duration | None = None, bind: Any = None
) -> Lease | Coroutine[Any, Any, AsyncLease]:
    """Lock a name until the current transaction is committed or rolled back, and return the lease.

    Call this before reading the data that the lock protects, and await it if the session or connection is an asyncio
    one. It begins a transaction if there is none, but never commits. A session is flushed, and its objects are expired
    so that they are read again. If the lease is lost before the commit, the commit rolls back and raises LeaseLost.

    Args:
        session: a session or a connection.
        name: a name, a path, or a list of `lessor.write(...)`. All writers of the data must use the same name.
        ttl: see `Client.acquire`.
        timeout: how long to wait for the lock. None waits forever.
        bind: the engine whose transaction to protect, if the session uses several. Call this once for each.

    Raises:
        AcquireTimeout, Unavailable: see `Client.acquire`.
        GuardBusy, StaleSnapshot, StaleToken, LeaseLost: roll the transaction back, and retry it from the start.
        NoTransaction: the connection is in autocommit mode.
        BadRequest: an argument is invalid, or the fence table does not exist.
    """
    resources = exclusive_resources(name)
    if hasattr(session, "registry"):  # a scoped_session or an async_scoped_session
        session = session()
    if hasattr(session, "run_sync"):
        return _start_async(session, resources, ttl, timeout, bind and bind.sync_engine)
    leases = _get_leases(session)
    if _get_bind(session, bind).dialect.is_async:
        raise BadRequest("this call would block the event loop; await it with the AsyncSession or AsyncConnection")
    missing = leases.find_missing(resources)
    acquired = default_client.acquire(missing, ttl, timeout) if missing else None
    lease: Lease = _protect(session, bind, leases, resources, acquired, Lease.release)
    return lease


def _start_async(
    session: Any, resources: tuple[Resource, ...], ttl: Duration | None, wait: Duration | None, bind: Engine | None
) -> Coroutine[Any, Any, AsyncLease]:
    """Return the coroutine that takes the lock. Until it starts, the session refuses to commit."""

    def refuse(*_: object) -> None:
        raise LockMisused("lock_transaction was not awaited, so nothing is locked; write `await lock_transaction(...)`")

    is_session = hasattr(session, "sync_session")
    hook = (session.sync_session, "before_commit") if is_session else (session.sync_connection, "before_execute")
    event.listen(*hook, refuse)

    async def lock_transaction() -> AsyncLease:
        event.remove(*hook, refuse)
        leases = await session.run_sync(_get_leases)
        missing = leases.find_missing(resources)
        acquired = await aio_default_client.acquire(missing, ttl, wait) if missing else None
        lease: AsyncLease = await session.run_sync(_protect, bind, leases, resources, acquired, _release_async)
        return lease

    return lock_transaction()


def _release_async(lease: AsyncLease) -> None:
    await_only(lease.release())


def prune(connection: Connection, keep: int = limits.FENCE_ROWS_KEPT) -> int:
    """Delete old rows from the fence table, and return how many. See `SqlGuard.prune`.

    This commits, so pass a connection from `engine.connect()`. In asyncio, use `await connection.run_sync(prune)`.
    """
    if not isinstance(cast(object, connection), Connection) or connection.in_transaction():
        raise BadRequest("prune commits in batches; pass a new connection, or use `await connection.run_sync(prune)`")
    return _make_guard(connection).prune(_DbApiConnection(connection), keep)


def _get_bind(session: Session | Connection, bind: Engine | None) -> Engine | Connection:
    return session if isinstance(session, Connection) else session.get_bind(bind=bind)


def _get_leases(session: object) -> TransactionLeases[Any]:
    if not isinstance(session, Session | Connection):
        raise BadRequest(f"expected a SQLAlchemy session or connection, got {type(session).__name__}")
    owner: Session | Connection = next(iter(_sessions_of(session)), session)
    if isinstance(owner, Session) and isinstance(owner.bind, Connection):
        owner = owner.bind  # the session can end while the connection's transaction goes on
    leases: TransactionLeases[Any] = vars(owner).setdefault("_lessor_leases", TransactionLeases())
    return leases


def _sessions_of(session: Session | Connection) -> list[Session]:
    """Return the session itself, or the sessions that are using a connection."""
    return [session] if isinstance(session, Session) else find_sessions(session.connection)


def _protect(
    session: Session | Connection,
    bind: Engine | None,
    leases: TransactionLeases[L],
    resources: tuple[Resource, ...],
    acquired: L | None,
    release: Callable[[L], object],
) -> L:
    """Fence the transaction, and tie the leases to it."""
    key = object()
    with leases.sharing(key, resources, acquired) as pairs:
        connection = session if isinstance(session, Connection) else session.connection({"bind": bind})
        if isinstance(connection.get_transaction(), TwoPhaseTransaction):
            raise BadRequest("lock_transaction does not support two-phase transactions")
        transaction = vars(connection).get("_lessor_transaction") or _LockedTransaction(connection, release)
        transaction.fences.add(pairs)
        transaction.users.append((leases, key))
    for each in _sessions_of(session):
        each.flush()
        each.expire_all()  # these objects were read without the lock
    return pairs[0][1] if acquired is None else acquired


class _LockedTransaction(Generic[L]):
    """Checks the leases before a connection's transaction commits, and releases them after it has ended.

    SQLAlchemy's events for connections fire before the commit, so this wraps the two private methods that end every
    transaction, whether through a session or directly.
    """

    def __init__(self, connection: Connection, release: Callable[[L], object]) -> None:
        self._connection = connection
        self._release = release
        self._commit, self._rollback = connection._commit_impl, connection._rollback_impl  # noqa: SLF001 - see above
        self.fences: Fences[L] = Fences(_make_guard(connection), _DbApiConnection(connection), setup=_SETUP)
        self.users: list[tuple[TransactionLeases[L], object]] = []
        self._finalizer = weakref.finalize(self, _end, self.users, _release_in_background)  # for an abandoned session
        vars(connection).update(_lessor_transaction=self, _commit_impl=self.commit, _rollback_impl=self.rollback)

    def commit(self) -> None:
        try:
            self._check()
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
        for lease in self.fences.leases:
            if was_released(lease):
                raise LockMisused(
                    f"{lease.name!r} was released before the commit; call lock_transaction without `with`, and let the "
                    "transaction release the lease"
                )
            lease.check()
        self.fences.verify()

    def rollback(self) -> None:
        try:
            self._rollback()
        finally:
            self._finish()

    def _finish(self) -> None:
        for name in ("_lessor_transaction", "_commit_impl", "_rollback_impl"):
            vars(self._connection).pop(name, None)
        _end(self.users, self._release)
        self._finalizer.detach()


def _end(users: list[tuple[TransactionLeases[L], object]], release: Callable[[L], object]) -> None:
    for leases, key in users:
        leases.end(key, release)


def _release_in_background(lease: Lease | AsyncLease) -> None:
    lease._release_in_background()  # noqa: SLF001 - package-private


def _make_guard(connection: Connection) -> SqlGuard:
    return make_guard(connection.dialect.name, "named", is_mariadb=getattr(connection.dialect, "is_mariadb", False))


class _DbApiConnection:
    """Presents a SQLAlchemy connection to `SqlGuard` as a DB-API connection and cursor, whatever its driver."""

    in_transaction = True  # `execute` begins one

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._result: Any = None
        self.commit, self.rollback = connection.commit, connection.rollback

    def cursor(self) -> "_DbApiConnection":
        return self

    def execute(self, statement: str, parameters: Any = None) -> None:
        if self._connection.dialect.name == "sqlite":
            self._begin_sqlite()
        self._result = self._connection.execute(text(statement), parameters)

    def _begin_sqlite(self) -> None:
        """Take the write lock if the driver has not begun its transaction yet, as it does only at the first write."""
        if not self._connection.in_transaction():
            self._connection.begin()  # an event handler may issue BEGIN
        driver: Any = self._connection.connection.driver_connection
        if driver.in_transaction:
            return
        if driver.isolation_level is None or getattr(driver, "autocommit", None) is True:
            raise NoTransaction('the connection is in autocommit mode; remove isolation_level="AUTOCOMMIT"')
        self._connection.exec_driver_sql("BEGIN IMMEDIATE")

    def fetchone(self) -> Any:
        return self._result.fetchone()

    def close(self) -> None:
        self._result.close()
