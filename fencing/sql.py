"""Fencing for SQLite and PostgreSQL: the token is checked in the same transaction as the writes it protects."""

import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Final, Literal, Protocol

from ..core.errors import BadRequest, LessorError
from .gate import reject_if_stale, validate

Paramstyle = Literal["qmark", "format", "pyformat", "numeric", "named"]
Dialect = Literal["sqlite", "postgresql"]

_PLACEHOLDERS: Final[dict[str, str]] = {
    "qmark": "?",
    "format": "%s",
    "pyformat": "%({name})s",
    "numeric": ":{position}",
    "named": ":{name}",
}
_TABLE_NAME: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]*(\.[A-Za-z_][A-Za-z0-9_]*)?")

# PostgreSQL locks the conflicting row even if the WHERE clause is false. In the common case of an unchanged token, this
# blocks other tokens until the transaction ends, without writing a new row version.
_ADMIT: Final = (
    "INSERT INTO {table} AS seen (name, token) VALUES ({name}, {token}) "
    "ON CONFLICT (name) DO UPDATE SET token = excluded.token WHERE seen.token < excluded.token"
)
# Read the row back instead of relying on `rowcount`, which PEP 249 allows to be -1. PostgreSQL assigns a transaction ID
# on the first write, so if there is none after the INSERT, the connection is in autocommit mode.
_SELECT: Final[dict[Dialect, str]] = {
    "sqlite": "SELECT token, 1 FROM {table} WHERE name = {name}",
    "postgresql": "SELECT token, txid_current_if_assigned() IS NOT NULL FROM {table} WHERE name = {name}",
}
_SCHEMA: Final = "CREATE TABLE IF NOT EXISTS {table} (name TEXT NOT NULL PRIMARY KEY, token BIGINT NOT NULL)"


class NoTransaction(LessorError):
    """The connection is in autocommit mode, so checking the token would not protect any writes."""


class DbApiConnection(Protocol):
    """The methods of a DB-API 2.0 connection (PEP 249) that the guard uses."""

    def cursor(self) -> Any: ...

    def commit(self) -> Any: ...

    def rollback(self) -> Any: ...

    def close(self) -> Any: ...


class SqlGuard:
    """Rejects stale tokens inside the caller's transaction. It holds no connection, so threads can share it."""

    def __init__(self, dialect: Dialect, paramstyle: Paramstyle, table: str = "lessor_fencing") -> None:
        """Prefer `SqlGuard.sqlite()` or `SqlGuard.postgresql()` to calling this directly.

        Args:
            dialect: the SQL dialect of the database.
            paramstyle: the driver module's `paramstyle`.
            table: the table that stores the tokens, as `name` or `schema.name`.
        """
        if dialect not in _SELECT:
            raise BadRequest(f"dialect must be one of {', '.join(_SELECT)}, got {dialect!r}")
        if paramstyle not in _PLACEHOLDERS:
            raise BadRequest(f"paramstyle must be one of {', '.join(_PLACEHOLDERS)}, got {paramstyle!r}")
        if not _TABLE_NAME.fullmatch(table):
            raise BadRequest(f"table must be name or schema.name, using ASCII letters, digits and _, got {table!r}")
        self._dialect: Dialect = dialect
        self._uses_named_parameters = paramstyle in ("pyformat", "named")
        placeholders = {
            key: _PLACEHOLDERS[paramstyle].format(name=key, position=position)
            for position, key in enumerate(("name", "token"), start=1)
        }
        self.schema = _SCHEMA.format(table=table)
        """The CREATE TABLE statement, for use in a migration."""
        self._admit_sql = _ADMIT.format(table=table, **placeholders)
        self._select_sql = _SELECT[dialect].format(table=table, **placeholders)

    @classmethod
    def sqlite(cls, paramstyle: Paramstyle = "qmark", table: str = "lessor_fencing") -> "SqlGuard":
        """Return a guard for SQLite 3.24 or newer. The defaults suit the standard library's `sqlite3`."""
        return cls("sqlite", paramstyle, table)

    @classmethod
    def postgresql(cls, paramstyle: Paramstyle = "pyformat", table: str = "lessor_fencing") -> "SqlGuard":
        """Return a guard for PostgreSQL 10 or newer. The defaults suit psycopg."""
        return cls("postgresql", paramstyle, table)

    def create_table(self, connection: DbApiConnection) -> None:
        """Create the table if it does not exist, and commit."""
        _execute(connection, self.schema).close()
        connection.commit()

    def admit(self, connection: DbApiConnection, name: str, token: int) -> None:
        """Check and record the token in the connection's current transaction.

        This protects every write in the transaction, whether it comes before or after the call, because no other token
        can be accepted until the transaction ends. On SQLite, this issues BEGIN IMMEDIATE if no transaction is open.

        Raises:
            StaleToken: a newer token has been seen. The caller must roll back.
            NoTransaction: the connection is in autocommit mode.
            BadRequest: the name or the token is invalid.
        """
        validate(name, token)
        if self._dialect == "sqlite":
            _begin_immediate(connection)
        _execute(connection, self._admit_sql, self._parameters(name=name, token=token)).close()
        cursor = _execute(connection, self._select_sql, self._parameters(name=name))
        newest, in_transaction = _row_to_tuple(cursor.fetchone())
        cursor.close()
        reject_if_stale(name, token, newest)
        if not in_transaction:
            raise NoTransaction("the connection is in autocommit mode; begin a transaction first")

    @contextmanager
    def transaction(self, connection: DbApiConnection, name: str, token: int) -> Iterator[Any]:
        """Check the token, yield a cursor for the protected writes, and commit. Roll back on error.

        Raises:
            StaleToken, NoTransaction, BadRequest: see `admit`. The block does not run.
        """
        try:
            self.admit(connection, name, token)
            cursor = connection.cursor()
            try:
                yield cursor
            finally:
                cursor.close()
            connection.commit()
        except BaseException:
            connection.rollback()
            raise

    def _parameters(self, **values: str | int) -> Any:
        return values if self._uses_named_parameters else tuple(values.values())


class SqlGate:
    """A gate for the HTTP middleware that stores tokens in a database, using one transaction per check."""

    def __init__(self, guard: SqlGuard, connect: Callable[[], DbApiConnection]) -> None:
        """Each check opens a new connection by calling `connect`, and closes it afterwards."""
        self._guard = guard
        self._connect = connect

    def admit(self, name: str, token: int) -> None:
        """Check and record the token in its own transaction.

        Raises:
            StaleToken, NoTransaction, BadRequest: see `SqlGuard.admit`.
        """
        connection = self._connect()
        try:
            with self._guard.transaction(connection, name, token):
                pass
        finally:
            connection.close()


def _begin_immediate(connection: Any) -> None:
    """Take the database's write lock before reading anything.

    A deferred transaction that has already read cannot start writing once another connection has written. Its snapshot
    is stale, so SQLite rejects the write immediately, regardless of the busy timeout.
    """
    if connection.in_transaction:
        return
    if getattr(connection, "autocommit", None) is True:  # Python 3.12+: `commit` is a no-op in this mode
        raise NoTransaction("the connection was opened with autocommit=True; execute BEGIN IMMEDIATE first")
    _execute(connection, "BEGIN IMMEDIATE").close()


def _execute(connection: DbApiConnection, statement: str, parameters: Any = None) -> Any:
    cursor = connection.cursor()
    if parameters is None:
        cursor.execute(statement)
    else:
        cursor.execute(statement, parameters)
    return cursor


def _row_to_tuple(row: Any) -> tuple[Any, ...]:
    """Convert a row to a tuple, regardless of the connection's row factory."""
    return tuple(row.values() if isinstance(row, Mapping) else row)
