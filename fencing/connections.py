"""Begins and ends transactions on DB-API connections, whose drivers and wrappers differ in how they do it."""

import inspect
import sys
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from typing import Any, Final, Protocol

from ..core.errors import BadRequest, LessorError
from ..platforms.modules import get_loaded
from .dialects import Dialect

_DATABASES: Final[dict[Dialect, str]] = {"sqlite": "SQLite", "postgresql": "PostgreSQL", "mariadb": "MariaDB"}
_DRIVERS: Final[dict[str, Dialect]] = {
    "sqlite3": "sqlite",
    **dict.fromkeys(("psycopg", "psycopg2", "pg8000"), "postgresql"),
    **dict.fromkeys(("MySQLdb", "pymysql", "mariadb", "mysql"), "mariadb"),
}
_FAIL_TRANSACTION: Final = "DO 'BEGIN RAISE EXCEPTION ''lessor could not confirm the fencing token''; END'"
_USE_ADAPTER: Final = "use lessor.adapters.sqlalchemy.lock_transaction"


class NoTransaction(LessorError):
    """The connection is in autocommit mode, so checking the token would not protect any writes."""

    __module__ = "lessor.fencing"


class DbApiConnection(Protocol):
    """The methods of a DB-API 2.0 connection (PEP 249) that the guard uses."""

    def cursor(self) -> Any: ...

    def commit(self) -> Any: ...

    def rollback(self) -> Any: ...

    def close(self) -> Any: ...


def check_connection(connection: Any, dialect: Dialect, *, for_fencing: bool = True) -> None:
    """Reject anything that is clearly not a blocking DB-API connection to the guard's kind of database."""
    driver = type(_unwrap(connection))
    got = f"{driver.__module__}.{driver.__name__}"
    packages = [base.__module__.partition(".")[0] for base in driver.__mro__]
    if "asyncpg" in driver.__module__ or inspect.iscoroutinefunction(getattr(driver, "commit", None)):
        raise BadRequest(f"this guard needs a blocking connection, got {got}; for asyncio, {_USE_ADAPTER}")
    if not hasattr(connection, "cursor"):
        remedy = f"with SQLAlchemy, {_USE_ADAPTER}" if "sqlalchemy" in packages else "pass the driver's connection"
        raise BadRequest(f"this guard needs a DB-API connection, got {got}; {remedy}")
    actual = next((_DRIVERS[package] for package in packages if package in _DRIVERS), dialect)
    if actual != dialect:
        remedy = f"for {_DATABASES[actual]}, use SqlGuard.{actual}()"
    elif for_fencing and dialect == "sqlite" and not hasattr(connection, "in_transaction"):
        remedy = "for PostgreSQL, use SqlGuard.postgresql()"
        if "django" in packages:
            remedy = "with Django, use lessor.adapters.django.locked_transaction"
        elif "sqlalchemy" in packages:
            remedy = f"with SQLAlchemy, {_USE_ADAPTER}"
    else:
        return
    raise BadRequest(f"this guard needs a connection to {_DATABASES[dialect]}, got {got}; {remedy}")


def execute(connection: DbApiConnection, statement: str, parameters: Any = None) -> int:
    """Return the number of affected rows, or -1 if the driver does not say."""
    with closing(_open_cursor(connection, statement, parameters)) as cursor:
        return getattr(cursor, "rowcount", -1)


def query(connection: DbApiConnection, statement: str, parameters: Any = None) -> list[tuple[Any, ...]]:
    """Return the rows as tuples, regardless of the connection's row factory."""
    with closing(_open_cursor(connection, statement, parameters)) as cursor:
        return [tuple(row.values() if isinstance(row, Mapping) else row) for row in iter(cursor.fetchone, None)]


def _open_cursor(connection: DbApiConnection, statement: str, parameters: Any) -> Any:
    cursor = connection.cursor()
    if parameters is None:
        cursor.execute(statement)
    else:
        cursor.execute(statement, parameters)
    return cursor


def begin_immediate(connection: Any) -> None:
    """Take SQLite's write lock before reading anything.

    A deferred transaction that has already read cannot start writing once another connection has written. Its snapshot
    is stale, so SQLite rejects the write immediately, regardless of the busy timeout.
    """
    if connection.in_transaction:
        return
    if getattr(connection, "autocommit", None) is True:  # `commit` is a no-op in this mode
        raise NoTransaction("the connection is in autocommit mode; execute BEGIN IMMEDIATE first")
    execute(connection, "BEGIN IMMEDIATE")


@contextmanager
def commit_or_roll_back(connection: DbApiConnection) -> Iterator[None]:
    try:
        yield
        connection.commit()
        _end_explicit_transaction(connection, "COMMIT")
    except BaseException:
        connection.rollback()
        _end_explicit_transaction(connection, "ROLLBACK")
        raise


def _end_explicit_transaction(connection: Any, statement: str) -> None:
    """End a transaction that was begun with BEGIN in autocommit mode, where sqlite3 and psycopg2 ignore the methods."""
    if getattr(connection, "autocommit", None) is not True:
        return
    driver = connection.connection if hasattr(connection, "vendor") else _unwrap(connection)  # Django has `vendor`
    status = getattr(getattr(driver, "info", None), "transaction_status", True)  # libpq's 0 means idle
    if getattr(driver, "in_transaction", status):
        execute(connection, statement)


@contextmanager
def implicit_transactions(connection: Any, dialect: Dialect) -> Iterator[None]:
    """Make sqlite3 begin a transaction before a write, which it does not do with `isolation_level=None`."""
    connection = _unwrap(connection)
    uses_isolation_level = dialect == "sqlite" and not isinstance(getattr(connection, "autocommit", None), bool)
    if not uses_isolation_level or getattr(connection, "isolation_level", "") is not None:
        yield
        return
    connection.isolation_level = "IMMEDIATE"
    try:
        yield
    finally:
        if not connection.in_transaction:  # if the rollback has failed, this assignment would commit
            connection.isolation_level = None


def abort(connection: Any, dialect: Dialect) -> None:
    """Discard the transaction's writes and release its locks, but leave it to the caller to end the transaction.

    Calling `rollback` would not do: psycopg forbids it inside a transaction block, sqlite3 ignores it with
    `autocommit=True`, and the caller's own ROLLBACK statement would fail afterwards.
    """
    if dialect != "sqlite":
        # The caller goes on to raise its own error, so no failure here can pass for a success.
        with suppress(Exception):  # PostgreSQL's statement fails on purpose, and each driver has its own exceptions
            execute(connection, _FAIL_TRANSACTION if dialect == "postgresql" else "ROLLBACK AND CHAIN")
    elif connection.in_transaction:
        execute(connection, "ROLLBACK")
        execute(connection, "BEGIN")


@contextmanager
def including_orm_changes(connection: DbApiConnection) -> Iterator[None]:
    """Make the pending changes of SQLAlchemy sessions part of the connection's transaction, or discard them on error.

    A session would otherwise write them when it is committed, which is after the guarded transaction has ended.
    """
    try:
        yield
        for session in find_sessions(connection):
            session.flush()
    except BaseException:
        for session in find_sessions(connection):
            for instance in list(session.new):
                session.expunge(instance)
            for instance in list(session.deleted):
                session.add(instance)
            session.expire_all()
        raise


def find_sessions(connection: object) -> list[Any]:
    """Return the sessions that are using the connection. SQLAlchemy has no public API for this."""
    if get_loaded("sqlalchemy.orm.session", "Session") is None:
        return []
    orm = sys.modules["sqlalchemy.orm.session"]
    try:
        sessions = [reference() for reference in orm._sessions.valuerefs()]  # noqa: SLF001
        return [
            session
            for session in filter(None, sessions)
            if any(_unwrap(each._dbapi_connection) is _unwrap(connection) for each in connections_of(session))  # noqa: SLF001
        ]
    except AttributeError as error:
        raise unsupported_sqlalchemy(str(error)) from error


def connections_of(session: Any) -> list[Any]:
    """Return the SQLAlchemy connections in a session's transaction, some of them more than once."""
    transaction = session.get_transaction()
    try:
        return [entry[0] for entry in list(transaction._connections.values())] if transaction else []  # noqa: SLF001
    except (AttributeError, TypeError) as error:
        raise unsupported_sqlalchemy(str(error)) from error


def unsupported_sqlalchemy(cause: str) -> BadRequest:
    """Return the error for a private part of SQLAlchemy that has changed."""
    version = sys.modules["sqlalchemy"].__version__
    return BadRequest(f"lessor does not support SQLAlchemy {version} ({cause}); upgrade lessor or downgrade SQLAlchemy")


def _unwrap(connection: Any) -> Any:
    """Return the driver's connection if this is a proxy from SQLAlchemy's pool."""
    return getattr(connection, "dbapi_connection", connection)
