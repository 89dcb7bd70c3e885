"""Fencing for SQL databases: the token is checked in the same transaction as the writes it protects."""

import re
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import lru_cache
from typing import Any, Final, Literal

from ..core import limits
from ..core.errors import BadRequest
from . import connections, galera
from .confirm import LeaseValidator, Name, PoisonedFence, check_validator, confirm, to_row_name
from .connections import DbApiConnection, NoTransaction, check_connection, commit_or_roll_back
from .dialects import (
    ADD_FLOOR,
    ANY_BELOW,
    DELETE_MARKER,
    FLOOR,
    LIST_MARKERS,
    LOCK_FLOOR_IF,
    MARKER,
    PRUNE_CUTOFF,
    PRUNE_LIST,
    READ,
    READ_NEWEST,
    STATEMENTS,
    Dialect,
)
from .driver_errors import StaleSnapshot, translate_contention
from .gate import GuardBusy, reject_if_stale, validate

Paramstyle = Literal["qmark", "format", "pyformat", "numeric", "named"]

TABLE: Final = "lessor_fencing"

_PLACEHOLDERS: Final[dict[str, str]] = {
    "qmark": "?",
    "format": "%s",
    "pyformat": "%({name})s",
    "numeric": ":{position}",
    "named": ":{name}",
}
_ROWS_PER_DELETE: Final = 100
"""Few enough for old versions of SQLite, which allow 999 parameters."""
_TABLE_NAME: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]*(\.[A-Za-z_][A-Za-z0-9_]*)?")


class SqlGuard:
    """Rejects stale tokens inside the caller's transaction. It holds no connection, so threads can share it.

    With Django or SQLAlchemy, prefer `lessor.adapters.django` or `lessor.adapters.sqlalchemy`, which also lock.

    It needs a blocking DB-API connection, and rejects asyncio connections and SQLAlchemy's objects. In autocommit mode,
    execute `BEGIN` first.

    Write a path as a tuple. With `confirm_with`, a string that starts with the namespace and a slash is read as the
    result of `resource_of`; if the lock's own name starts that way, pass `lease.path`.
    """

    def __init__(
        self,
        dialect: Dialect,
        paramstyle: Paramstyle,
        table: str = TABLE,
        *,
        confirm_with: LeaseValidator | None = None,
    ) -> None:
        """Prefer `SqlGuard.sqlite()`, `postgresql()` or `mariadb()` to calling this directly.

        Args:
            dialect: the SQL dialect of the database.
            paramstyle: the driver module's `paramstyle`.
            table: the table that stores the tokens, as `name` or `schema.name`.
            confirm_with: a blocking client. The guard then accepts a token only if the service confirms that it is held
                and is an exclusive lock on the name, in this client's namespace.
        """
        if dialect not in STATEMENTS:
            raise BadRequest(f"dialect must be one of {', '.join(STATEMENTS)}, got {dialect!r}")
        if paramstyle not in _PLACEHOLDERS:
            raise BadRequest(f"paramstyle must be one of {', '.join(_PLACEHOLDERS)}, got {paramstyle!r}")
        if not _TABLE_NAME.fullmatch(table):
            raise BadRequest(f"table must be name or schema.name, using ASCII letters, digits and _, got {table!r}")
        if confirm_with is not None:
            check_validator(confirm_with)
        self._client = confirm_with
        self._dialect: Dialect = dialect
        self._paramstyle = paramstyle
        self._table = table
        self._statements = STATEMENTS[dialect]
        self.schema = self._statements.schema.format(table=table)
        """The CREATE TABLE statement, for use in a migration."""

    @classmethod
    def sqlite(
        cls,
        paramstyle: Paramstyle = "qmark",
        table: str = TABLE,
        *,
        confirm_with: LeaseValidator | None = None,
    ) -> SqlGuard:
        """Return a guard for SQLite 3.24 or newer. The defaults suit the standard library's `sqlite3`.

        Start your own transactions with `BEGIN IMMEDIATE`, as the guard does. A deferred one that has read fails with
        `database is locked` if another connection has written since.
        """
        return cls("sqlite", paramstyle, table, confirm_with=confirm_with)

    @classmethod
    def postgresql(
        cls,
        paramstyle: Paramstyle = "pyformat",
        table: str = TABLE,
        *,
        confirm_with: LeaseValidator | None = None,
    ) -> SqlGuard:
        """Return a guard for PostgreSQL 10 or newer. The defaults suit psycopg.

        Under REPEATABLE READ or SERIALIZABLE, a snapshot that predates the newest token causes a serialization error;
        retry the transaction. With `confirm_with`, every transaction updates the fence row, so at those levels
        concurrent ones fail even with the same token. That stops a successor from missing its predecessor's last
        commit.
        """
        return cls("postgresql", paramstyle, table, confirm_with=confirm_with)

    @classmethod
    def mariadb(
        cls, paramstyle: Paramstyle = "format", table: str = TABLE, *, confirm_with: LeaseValidator | None = None
    ) -> SqlGuard:
        """Return a guard for MariaDB or MySQL. The defaults suit mysqlclient and PyMySQL.

        Never read before `admit`. A snapshot that predates the newest token raises `StaleSnapshot`, but a further
        commit under an unchanged token goes undetected, even with `confirm_with`. MySQL must be version 8 or newer,
        with autocommit off.
        """
        return cls("mariadb", paramstyle, table, confirm_with=confirm_with)

    def create_table(self, connection: DbApiConnection) -> None:
        """Create the table if it does not exist, and commit. Several processes may do this at the same time."""
        check_connection(connection, self._dialect, for_fencing=False)
        with commit_or_roll_back(connection):
            for statement in self._statements.create:
                self._execute(connection, statement)

    def admit(self, connection: DbApiConnection, name: Name, token: int) -> None:
        """Check and record the token in the connection's current transaction. Call this before the first read.

        No other token can be accepted until the transaction ends, which protects all of its writes. Reads are protected
        only if they come after the call: until then, a former holder can still commit. On SQLite, this issues BEGIN
        IMMEDIATE if no transaction is open.

        With `confirm_with`, this also queries the service, so call it again just before the commit. Any error then
        discards the writes made so far, even if the caller goes on to commit. Roll back completely all the same: on
        PostgreSQL, writes from before a savepoint would survive, and SQLite and MariaDB run further statements
        unguarded.

        Raises:
            StaleToken: a newer token has been seen. The caller must roll back. With `confirm_with`, the error is
                `TokenNotHeld` or `PoisonedFence`.
            StaleSnapshot: on MariaDB, another token was recorded after the transaction's first read.
            GuardBusy: the service did not confirm the token within the client's `request_timeout`.
            NoTransaction: the connection is in autocommit mode.
            BadRequest: the name or the token is invalid, or the guard cannot use this kind of connection.
        """
        check_connection(connection, self._dialect)
        if self._client is None:
            self._admit_compared(connection, to_row_name(name), token)
        else:
            self._admit_confirmed(self._client, connection, name, token, allow_older=False)

    @contextmanager
    def transaction(self, connection: DbApiConnection, name: Name, token: int) -> Iterator[Any]:
        """Check the token, yield a cursor for the protected writes, and commit. Roll back on error.

        The token is checked again just before the commit. Do not commit inside the block: that cannot be undone, and
        it unlocks the fence row until that second check.

        Whatever else is committed before then is not guarded, including `executescript` and schema changes in
        `sqlite3`, and every statement under `autocommit=True`.

        Given the driver's connection under a SQLAlchemy session, this flushes the session before it commits.

        Raises:
            StaleToken, GuardBusy, NoTransaction, BadRequest: see `admit`. The transaction is rolled back.
        """
        check_connection(connection, self._dialect)
        with connections.implicit_transactions(connection, self._dialect), commit_or_roll_back(connection):
            with connections.including_orm_changes(connection):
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
        check_connection(connection, self._dialect)
        with commit_or_roll_back(connection):
            self._admit_confirmed(self._client, connection, name, token, allow_older=True)

    def prune(self, connection: DbApiConnection, keep: int = limits.FENCE_ROWS_KEPT) -> int:
        """Delete all but about `keep` of the most recent fence rows, and return how many were deleted.

        This is safe at any time, because names without a row reject every token below a floor, which is at least the
        newest one deleted. That can include a long-standing holder's token, unless the guard has `confirm_with`. It
        commits in batches.

        The floor is kept in the row with the empty name. A holder that it rejects must acquire its lock again.

        Raises:
            GuardBusy: a row is in use. Try again later. On PostgreSQL, the row of a name is skipped instead.
            NoTransaction: the connection is in autocommit mode.
            BadRequest: `keep` is invalid, or the guard cannot use this kind of connection.
        """
        if type(keep) is not int or not 0 <= keep < 2**63:
            raise BadRequest(f"keep must be a number of rows, got {keep!r}")
        check_connection(connection, self._dialect)
        with commit_or_roll_back(connection):
            if not (found := connections.query(connection, PRUNE_CUTOFF.format(keep=keep, table=self._table))):
                return 0
            cutoff, ceiling, total = int(found[0][0]), self._read_token(connection, READ_NEWEST) + 1, 0
        tried: set[str] = set()  # a row that a long job keeps rewriting is listed in every round
        while True:
            listed = {repr(row[:2]): row for row in self._list_old_rows(connection, cutoff)}
            if not (rows := [row for key, row in listed.items() if key not in tried]):
                total -= len(listed)
                break
            if self._prune_rows(connection, rows, ceiling):
                total, tried = total + len(rows), set(listed)
            else:
                cutoff = 0  # rows without a token do not involve the floor
        if self._dialect == "mariadb":
            total += self._prune_markers(connection, ceiling)
        return total

    def _list_old_rows(self, connection: DbApiConnection, cutoff: int) -> list[tuple[Any, ...]]:
        keep = self._statements.keep.format(table=self._table)
        select = PRUNE_LIST.format(
            cutoff=cutoff, size=limits.FENCE_PRUNE_ROUND, keep=keep, version=self._statements.version, table=self._table
        )
        with commit_or_roll_back(connection):
            return connections.query(connection, select)

    def _prune_rows(self, connection: DbApiConnection, rows: list[tuple[Any, ...]], ceiling: int) -> bool:
        """Raise the floor to the newest of these rows, then delete those that have not changed since they were listed.

        In this order, a snapshot that lacks the last token of a deleted row also has an outdated floor. On InnoDB, that
        only shows in the floor's value, which must therefore rise even if it is above the rows. Return False, and keep
        the rows, if it would then pass `ceiling`, the lowest token that the service may issue next.
        """
        with self._pruning(connection, limits.FENCE_FLOOR_WAIT_S):
            floor, newest = self._lock_row(connection, FLOOR), rows[-1][1]  # fails in autocommit mode
            if self._dialect == "mariadb" and 0 < newest <= floor and (newest := floor + 1) > ceiling:
                return False
            self._execute(connection, self._statements.store, name=FLOOR, token=max(floor, newest))
        for start in range(0, len(rows), limits.FENCE_PRUNE_BATCH):
            batch = rows[start : start + limits.FENCE_PRUNE_BATCH]
            with self._pruning(connection):
                for index in range(0, len(batch), _ROWS_PER_DELETE):
                    self._delete_rows(connection, batch[index : index + _ROWS_PER_DELETE])
        return True

    def _delete_rows(self, connection: DbApiConnection, rows: list[tuple[Any, ...]]) -> None:
        values: dict[str, str | int] = {}
        for index, (name, *_, version) in enumerate(rows):
            values |= {f"name{index}": name, f"version{index}": version}
        column = self._statements.version
        matches = [f"(name = {{name{index}}} AND {column} = {{version{index}}})" for index in range(len(rows))]
        self._execute(connection, self._statements.delete % " OR ".join(matches), **values)

    def _prune_markers(self, connection: DbApiConnection, ceiling: int) -> int:
        """Delete the markers (see `paths`) that have no rows below them. The next run can then prune their paths.

        A path with a token but no marker does not check its snapshot against the floor. If that token may be older than
        a pruned child's, it must therefore go before the marker. Return the number of such paths.
        """
        with commit_or_roll_back(connection):
            markers = connections.query(connection, *self._bind(LIST_MARKERS))
            floor = self._read_token(connection, READ, name=FLOOR)
        tokens = {}
        for (marker,) in markers:
            path = bytes(marker).removesuffix(MARKER).decode()
            with commit_or_roll_back(connection):
                if not self._has_children(connection, path):
                    tokens[path] = self._read_token(connection, READ, name=path)
        old = sorted([(path, token) for path, token in tokens.items() if 0 < token < floor], key=lambda row: row[1])
        deleted = len(old) if old and self._prune_rows(connection, old, ceiling) else 0
        is_galera = bool(tokens) and galera.detect(connection)
        for path in tokens:
            with self._pruning(connection):
                token = self._lock_row(connection, path)  # keeps out the paths below while they are checked again
                if not (
                    self._has_children(connection, path) or 0 < token < self._read_token(connection, READ, name=FLOOR)
                ):
                    self._execute(connection, DELETE_MARKER, name=(path.encode() + MARKER).hex())
                    if is_galera:  # the path no longer conflicts with a child that is under way on a lagging node
                        self._execute(connection, galera.conflict_with_children(path))
                        self._execute(connection, galera.delete_conflict_rows(path))
        return deleted

    def _has_children(self, connection: DbApiConnection, path: str) -> bool:
        return bool(self._read_token(connection, ANY_BELOW, low=f"{path}/", high=(path.encode() + MARKER).hex()))

    @contextmanager
    def _pruning(self, connection: DbApiConnection, wait_s: int = 1) -> Iterator[None]:
        """Run a transaction with limited lock waits.

        A row's owner may be waiting for a lease whose holder needs a row that is locked here.
        """
        before, after = self._statements.limit_lock_waits
        try:
            with commit_or_roll_back(connection), translate_contention(FLOOR):
                if before:
                    self._execute(connection, before.format(seconds=wait_s))
                try:
                    yield
                finally:
                    if after:
                        self._execute(connection, after)
        except GuardBusy as error:
            text = "pruning stopped at a row that a transaction is using; earlier batches stay deleted, so run it again"
            raise GuardBusy(text) from error.__cause__

    def _admit_compared(self, connection: DbApiConnection, name: str, token: int) -> None:
        validate(name, token)
        self._record(connection, name, token, self._lock_row(connection, name))

    def _record(self, connection: DbApiConnection, name: str, token: int, recorded: int) -> int:
        """Store the token in a locked row that has `recorded`, unless it is stale. Return the newest one before it."""
        newest = self._read_newest(connection, name, recorded)
        reject_if_stale(name, token, newest)
        if token != recorded:
            self._execute(connection, self._statements.store, name=name, token=token)
        return newest

    def _admit_confirmed(
        self, client: LeaseValidator, connection: DbApiConnection, name: Name, token: int, *, allow_older: bool
    ) -> None:
        try:
            row_name = to_row_name(name)
            validate(row_name, token)
            # Lock first and confirm second: a successor can then only reach the row after this transaction has ended.
            recorded = self._lock_row(connection, row_name)
            # This only checks the snapshot, because a token that is held may be below the floor.
            self._read_newest(connection, row_name, recorded)
            confirm(client, name, token, recorded)
            if token < recorded and not allow_older:
                raise PoisonedFence(row_name, token, recorded)  # noqa: TRY301
            # Write even an unchanged token. Under REPEATABLE READ, the new row version makes PostgreSQL reject a
            # waiting successor, whose snapshot would not include this transaction.
            self._execute(connection, self._statements.store, name=row_name, token=token)
        except BaseException:
            connections.abort(connection, self._dialect)
            raise

    def _read_newest(self, connection: DbApiConnection, name: str, recorded: int) -> int:
        """Return the newest token for a name whose row is locked: its own, or else the floor."""
        if self._dialect != "mariadb":
            return recorded or self._read_token(connection, self._statements.read_floor)
        # The other databases refuse to lock a row that is newer than the snapshot. InnoDB goes on reading old data.
        if recorded and self._read_token(connection, READ, name=name) != recorded:
            raise StaleSnapshot(name)
        return recorded or self._read_innodb_floor(connection, name)

    def _read_innodb_floor(self, connection: DbApiConnection, name: str) -> int:
        """Return the latest floor, or raise StaleSnapshot if the snapshot has an older one.

        Only a locking read sees past a snapshot. These ones normally match nothing, so that READ COMMITTED unlocks the
        row at once, and pruning need not wait for this transaction. The higher levels keep the lock.
        """
        self._read_token(connection, LOCK_FLOOR_IF % "token < 0")  # waits for any pruning before the snapshot is taken
        rows = connections.query(connection, *self._bind(self._statements.read_floor))
        if not rows:  # each transaction would lock the gap instead, and block names that sort before all others
            self._execute(connection, ADD_FLOOR)
        floor = int(rows[0][0]) if rows else 0
        for (latest,) in connections.query(connection, *self._bind(LOCK_FLOOR_IF % "token <> {token}", token=floor)):
            if (floor := self._read_token(connection, self._statements.read_floor)) != latest:
                raise StaleSnapshot(name)
        return floor

    def _lock_row(self, connection: DbApiConnection, name: str) -> int:
        """Lock a row until the transaction ends, and return its token."""
        if self._dialect == "sqlite":
            connections.begin_immediate(connection)
        self._execute(connection, self._statements.lock, name=name)
        [(token, in_transaction)] = connections.query(connection, *self._bind(self._statements.read_locked, name=name))
        if not in_transaction:
            raise NoTransaction("the connection is in autocommit mode; begin a transaction first")
        return int(token)

    def _read_token(self, connection: DbApiConnection, template: str, **values: str) -> int:
        rows = connections.query(connection, *self._bind(template, **values))
        return int(rows[0][0]) if rows else 0

    def _execute(self, connection: DbApiConnection, template: str, **values: str | int) -> None:
        connections.execute(connection, *self._bind(template, **values))

    def _bind(self, template: str, **values: str | int) -> tuple[str, Any]:
        statement, keys = _compile(template, self._paramstyle, self._table)
        parameters = values if self._paramstyle in ("pyformat", "named") else tuple([values[key] for key in keys])
        return statement, parameters or None


@lru_cache(maxsize=256)
def _compile(template: str, paramstyle: Paramstyle, table: str) -> tuple[str, tuple[str, ...]]:
    """Return a statement with the driver's placeholders, and the names of its parameters in order."""
    keys: list[str] = []

    def replace(field: re.Match[str]) -> str:
        if field[1] == "table":
            return table
        keys.append(field[1])
        return _PLACEHOLDERS[paramstyle].format(name=field[1], position=len(keys))

    return re.sub(r"\{(\w+)\}", replace, template), tuple(keys)


class SqlGate:
    """A gate for the HTTP middleware that stores tokens in a database, using one transaction per check.

    The middleware waits only for the older requests in its own process. With several processes or hosts, the handler
    must also guard its write with `SqlGuard`.
    """

    def __init__(self, guard: SqlGuard, connect: Callable[[], DbApiConnection]) -> None:
        """Each check opens a new connection by calling `connect`, and closes it afterwards."""
        self._guard = guard
        self._connect = connect

    def admit(self, name: str, token: int) -> None:
        """Check and record the token in its own transaction.

        Raises:
            StaleToken, GuardBusy, NoTransaction, BadRequest: see `SqlGuard.admit`.
        """
        connection = self._connect()
        check_connection(connection, self._guard._dialect)  # noqa: SLF001 - package-private
        with closing(connection), commit_or_roll_back(connection):
            self._guard.admit(connection, name, token)
