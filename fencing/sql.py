"""Fencing for SQLite and PostgreSQL: the token is checked in the same transaction as the writes it protects."""

import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from typing import Any, Final, Literal, Protocol

from ..core.errors import BadRequest, LessorError
from .confirm import LeaseValidator, Name, PoisonedFence, check_validator, confirm, to_row_name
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

_STORE: Final = (
    "INSERT INTO {table} AS seen (name, token) VALUES ({name}, {token}) "
    "ON CONFLICT (name) DO UPDATE SET token = excluded.token"
)
# PostgreSQL locks the conflicting row even if the WHERE clause is false. In the common case of an unchanged token, this
# blocks other tokens until the transaction ends, without writing a new row version.
_ADMIT: Final = _STORE + " WHERE seen.token < excluded.token"
# Read the row back instead of relying on `rowcount`, which PEP 249 allows to be -1. PostgreSQL assigns a transaction ID
# on the first write, so if there is none after the INSERT, the connection is in autocommit mode.
_SELECT: Final[dict[Dialect, str]] = {
    "sqlite": "SELECT token, 1 FROM {table} WHERE name = {name}",
    "postgresql": "SELECT token, txid_current_if_assigned() IS NOT NULL FROM {table} WHERE name = {name}",
}
_SCHEMA: Final = "CREATE TABLE IF NOT EXISTS {table} (name TEXT NOT NULL PRIMARY KEY, token BIGINT NOT NULL)"
_FAIL_TRANSACTION: Final = "DO 'BEGIN RAISE EXCEPTION ''lessor could not confirm the fencing token''; END'"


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

    def __init__(
        self,
        dialect: Dialect,
        paramstyle: Paramstyle,
        table: str = "lessor_fencing",
        *,
        confirm_with: LeaseValidator | None = None,
    ) -> None:
        """Prefer `SqlGuard.sqlite()` or `SqlGuard.postgresql()` to calling this directly.

        Args:
            dialect: the SQL dialect of the database.
            paramstyle: the driver module's `paramstyle`.
            table: the table that stores the tokens, as `name` or `schema.name`.
            confirm_with: a blocking client. The guard then accepts a token only if the service confirms that it is held
                and is an exclusive lock on the name, in this client's namespace.
        """
        if dialect not in _SELECT:
            raise BadRequest(f"dialect must be one of {', '.join(_SELECT)}, got {dialect!r}")
        if paramstyle not in _PLACEHOLDERS:
            raise BadRequest(f"paramstyle must be one of {', '.join(_PLACEHOLDERS)}, got {paramstyle!r}")
        if not _TABLE_NAME.fullmatch(table):
            raise BadRequest(f"table must be name or schema.name, using ASCII letters, digits and _, got {table!r}")
        if confirm_with is not None:
            check_validator(confirm_with)
        self._client = confirm_with
        self._dialect: Dialect = dialect
        self._uses_named_parameters = paramstyle in ("pyformat", "named")
        placeholders = {
            key: _PLACEHOLDERS[paramstyle].format(name=key, position=position)
            for position, key in enumerate(("name", "token"), start=1)
        }
        self.schema = _SCHEMA.format(table=table)
        """The CREATE TABLE statement, for use in a migration."""
        self._store_sql = _STORE.format(table=table, **placeholders)
        self._admit_sql = _ADMIT.format(table=table, **placeholders)
        self._select_sql = _SELECT[dialect].format(table=table, **placeholders)

    @classmethod
    def sqlite(
        cls,
        paramstyle: Paramstyle = "qmark",
        table: str = "lessor_fencing",
        *,
        confirm_with: LeaseValidator | None = None,
    ) -> "SqlGuard":
        """Return a guard for SQLite 3.24 or newer. The defaults suit the standard library's `sqlite3`."""
        return cls("sqlite", paramstyle, table, confirm_with=confirm_with)

    @classmethod
    def postgresql(
        cls,
        paramstyle: Paramstyle = "pyformat",
        table: str = "lessor_fencing",
        *,
        confirm_with: LeaseValidator | None = None,
    ) -> "SqlGuard":
        """Return a guard for PostgreSQL 10 or newer. The defaults suit psycopg."""
        return cls("postgresql", paramstyle, table, confirm_with=confirm_with)

    def create_table(self, connection: DbApiConnection) -> None:
        """Create the table if it does not exist, and commit."""
        _execute(connection, self.schema).close()
        connection.commit()

    def admit(self, connection: DbApiConnection, name: Name, token: int) -> None:
        """Check and record the token in the connection's current transaction.

        This protects every write in the transaction, whether it comes before or after the call, because no other token
        can be accepted until the transaction ends. On SQLite, this issues BEGIN IMMEDIATE if no transaction is open.

        With `confirm_with`, this also queries the service, so call it just before the commit. Any error then discards
        the writes made so far, even if the caller goes on to commit.

        Raises:
            StaleToken: a newer token has been seen. The caller must roll back. With `confirm_with`, the error is
                `TokenNotHeld` or `PoisonedFence`.
            GuardBusy: the service did not confirm the token within the client's `request_timeout`.
            NoTransaction: the connection is in autocommit mode.
            BadRequest: the name or the token is invalid, or the connection is to another kind of database.
        """
        _check_driver(connection, self._dialect)
        if self._client is not None:
            self._admit_confirmed(self._client, connection, name, token, allow_older=False)
            return
        row_name = to_row_name(name)
        validate(row_name, token)
        self._lock_row(connection, row_name, token)

    @contextmanager
    def transaction(self, connection: DbApiConnection, name: Name, token: int) -> Iterator[Any]:
        """Check the token, yield a cursor for the protected writes, and commit. Roll back on error.

        The token is checked again just before the commit. Do not commit inside the block: that cannot be undone, and
        it unlocks the fence row until that second check.

        Raises:
            StaleToken, GuardBusy, NoTransaction, BadRequest: see `admit`. The transaction is rolled back.
        """
        with _implicit_transactions(connection, self._dialect), _commit_or_roll_back(connection):
            self.admit(connection, name, token)
            with closing(connection.cursor()) as cursor:
                yield cursor
            # The lease may have ended. Or the block has committed, and its later writes are in a new transaction.
            self.admit(connection, name, token)

    def repair(self, connection: DbApiConnection, name: Name, token: int) -> None:
        """Replace the recorded token with the current holder's, even if that is lower, and commit.

        This is the remedy for `PoisonedFence`. Former holders stay fenced off, because their tokens are lower still.

        Raises:
            TokenNotHeld, GuardBusy, NoTransaction: see `admit`. The recorded token is unchanged.
            BadRequest: the guard has no `confirm_with`, or the name or the token is invalid.
        """
        if self._client is None:
            raise BadRequest(
                "repair must confirm the token with the service; create the guard with confirm_with=client"
            )
        _check_driver(connection, self._dialect)
        with _commit_or_roll_back(connection):
            self._admit_confirmed(self._client, connection, name, token, allow_older=True)

    def _admit_confirmed(
        self, client: LeaseValidator, connection: DbApiConnection, name: Name, token: int, *, allow_older: bool
    ) -> None:
        try:
            row_name = to_row_name(name)
            validate(row_name, token)
            # Lock first and confirm second: a successor can then only reach the row after this transaction has ended.
            newest = self._lock_row(connection, row_name)
            confirm(client, name, token, newest)
            if token < newest and not allow_older:
                raise PoisonedFence(row_name, token, newest)  # noqa: TRY301
            # Write even an unchanged token. Under REPEATABLE READ, the new row version makes PostgreSQL reject a
            # waiting successor, whose snapshot would not include this transaction.
            _execute(connection, self._store_sql, self._parameters(name=row_name, token=token)).close()
        except BaseException:
            _abort(connection, self._dialect)
            raise

    def _lock_row(self, connection: DbApiConnection, name: str, token: int = 0) -> int:
        """Lock the name's row and return its newest token. If `token` is given, check and record it as well."""
        if self._dialect == "sqlite":
            _begin_immediate(connection)
        _execute(connection, self._admit_sql, self._parameters(name=name, token=token)).close()
        with closing(_execute(connection, self._select_sql, self._parameters(name=name))) as cursor:
            newest, in_transaction = _row_to_tuple(cursor.fetchone())
        if token:
            reject_if_stale(name, token, newest)
        if not in_transaction:
            raise NoTransaction("the connection is in autocommit mode; begin a transaction first")
        return int(newest)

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
            StaleToken, GuardBusy, NoTransaction, BadRequest: see `SqlGuard.admit`.
        """
        with closing(self._connect()) as connection, _commit_or_roll_back(connection):
            self._guard.admit(connection, name, token)


@contextmanager
def _commit_or_roll_back(connection: DbApiConnection) -> Iterator[None]:
    try:
        yield
        connection.commit()
    except BaseException:
        connection.rollback()
        raise


@contextmanager
def _implicit_transactions(connection: Any, dialect: Dialect) -> Iterator[None]:
    """Make sqlite3 begin a transaction before a write, which it does not do with `isolation_level=None`."""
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


def _check_driver(connection: object, dialect: Dialect) -> None:
    """Reject a connection that is clearly not to the guard's kind of database."""
    driver = type(connection)
    if dialect == "sqlite" and not hasattr(connection, "in_transaction"):
        expected, alternative = "SQLite", "for PostgreSQL, use SqlGuard.postgresql()"
    elif dialect == "postgresql" and any(base.__module__ == "sqlite3" for base in driver.__mro__):
        expected, alternative = "PostgreSQL", "for SQLite, use SqlGuard.sqlite()"
    else:
        return
    raise BadRequest(
        f"this guard needs a connection to {expected}, got {driver.__module__}.{driver.__name__}; {alternative}"
    )


def _abort(connection: Any, dialect: Dialect) -> None:
    """Discard the transaction's writes and release its locks, but leave it to the caller to end the transaction.

    Calling `rollback` would not do: psycopg forbids it inside a transaction block, sqlite3 ignores it with
    `autocommit=True`, and the caller's own ROLLBACK statement would fail afterwards.
    """
    if dialect == "postgresql":
        with suppress(Exception):  # the statement fails on purpose, and each driver has its own exception classes
            _execute(connection, _FAIL_TRANSACTION)
    elif connection.in_transaction:
        _execute(connection, "ROLLBACK").close()
        _execute(connection, "BEGIN").close()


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
