"""The PostgreSQL storage backend: one database per node, with a schema and a connection for each set of tables.

Three rules protect the node's promises:
- The node refuses to use a server that does not sync commits to disk.
- Each connection holds an advisory lock for its whole lifetime, so the next holder sees every commit made under that
  lock. Losing the connection may mean losing the lock, so the node stops instead of reconnecting.
- Commits are counted both in the database and in the data directory, and a database that has lost any is rejected.
"""

import json
from collections.abc import Iterable, Sequence
from collections.abc import Set as AbstractSet
from contextlib import ExitStack, suppress
from functools import cache
from pathlib import Path
from typing import Any, Final

import psycopg
from psycopg.conninfo import conninfo_to_dict, make_conninfo
from psycopg.errors import LockNotAvailable
from psycopg.pq import TransactionStatus

from ..core.errors import ForeignDatabase, LessorError
from .commit_positions import CommitPositions
from .database import DISPLAY_NAMES, Owner, Row, Schema, Table
from .failures import StorageFailed, StorageForbidden, replacement_advice, translate_os_error
from .migrations import column_defaults, expected_layout, is_upgraded
from .postgresql_types import register_types
from .postgresql_url import PostgresqlUrl
from .sql import SqlCursor, SqlDatabase, quote_columns

LOCK_TIMEOUT_S: Final = 5
"""How long to wait for a lock, such as one held by a session that is shutting down."""

LOCK_CLASS: Final = 0x6C657373
"""Separates lessor's advisory locks from those of other applications."""

LOCK_IDS: Final = {"journal": 1, "leases": 2}

_CONNECT_DEFAULTS: Final = {
    "connect_timeout": 10,
    "target_session_attrs": "read-write",  # not a standby
    # Both sides detect a dead peer within about ten seconds.
    "keepalives_idle": 5,
    "keepalives_interval": 2,
    "keepalives_count": 3,
    "tcp_user_timeout": 10_000,
}
"""libpq connection parameters. The URL can override them."""

_SESSION_SETTINGS: Final = {
    "tcp_keepalives_idle": "5",
    "tcp_keepalives_interval": "2",
    "tcp_keepalives_count": "3",
    "tcp_user_timeout": "10000",
    "lock_timeout": f"{LOCK_TIMEOUT_S}s",
    # A large save leaves its transaction idle between batches.
    "idle_in_transaction_session_timeout": "0",
    "idle_session_timeout": "0",
    "statement_timeout": "0",
    "transaction_timeout": "0",
}
"""Session settings. Those that the server does not support are skipped."""

_DURABILITY_SETTINGS: Final = {
    "fsync": "set fsync = on in postgresql.conf and reload it",
    "full_page_writes": "set full_page_writes = on in postgresql.conf and reload it",
    "synchronous_commit": "set synchronous_commit = on, for the server and for this database and user",
}

_SELECT_LOCK_HOLDER: Final = """
SELECT pid, application_name, coalesce(host(client_addr), 'a local socket')
FROM pg_locks JOIN pg_stat_activity USING (pid)
WHERE locktype = 'advisory' AND classid = %s AND objid = %s AND granted AND database = (
  SELECT oid FROM pg_database WHERE datname = current_database())
"""

_COLUMN_TYPES: Final = {"INTEGER": "BIGINT", "TEXT": "TEXT", "BLOB": "BYTEA"}

_READ_ONLY_REMEDY: Final = "restart the node once it accepts writes; if it is a standby, point --store at the primary"
_POOLER_REMEDY: Final = "point --store directly at the server, because the node needs a session of its own"

_ACCESS_REMEDIES: Final = {"42501": "grant this user permission to create schemas in the database"}
_FAILURE_REMEDIES: Final = {
    "25006": _READ_ONLY_REMEDY,  # managed servers refuse writes for a while before a switchover, or if storage is low
    "53100": "the server's disk is full; free up space and restart the node",
    "55P03": "another session has locked its tables; terminate that session and restart the node",
}
"""Remedies by SQLSTATE prefix. Access errors need operator intervention; a restart alone does not fix them."""

_DISCONNECT_STATES: Final = ("08", "57P")
"""SQLSTATE prefixes that the server sends just before it disconnects. libpq may not have noticed the disconnect yet."""

_CORRUPTION_STATES: Final = ("XX001", "XX002")
_READ_CORRUPTION_STATES: Final = ("42P01", "42703")
"""A missing table and a missing column. All statements are constant and match the schema."""

_FOREIGN_SESSION_STATES: Final = ("26000", "42P05")
"""A prepared statement is missing or already exists, so the server session is not the one that prepared it."""


def connect(url: PostgresqlUrl, **defaults: str) -> psycopg.Connection[Any]:
    """Open an autocommit session. `defaults` are libpq parameters that the URL can override."""
    params: dict[str, Any] = {
        **_CONNECT_DEFAULTS,
        **defaults,
        **conninfo_to_dict(url.secret),
        "client_encoding": "utf8",
    }
    return psycopg.connect(make_conninfo(**params), autocommit=True)


def _get_server_pid(session: psycopg.Connection[Any]) -> int:
    ((pid,),) = session.execute("SELECT pg_backend_pid()", prepare=False).fetchall()
    return int(pid)


class PostgresqlStore:
    """A `Store` backed by a PostgreSQL database, plus the commit counts kept in the data directory."""

    def __init__(self, url: PostgresqlUrl, positions_path: Path, node: int) -> None:
        self._url = url
        self._positions = CommitPositions(positions_path, node)
        self._has_connected = False

    def is_initialized(self) -> bool:
        return self._positions.path.exists()

    def create(self, schema: Schema, owner: Owner) -> PostgresqlDatabase:
        return self._connect(schema, owner, create=True)

    def open(self, schema: Schema, owner: Owner) -> PostgresqlDatabase:
        return self._connect(schema, owner, create=False)

    def _connect(self, schema: Schema, owner: Owner, *, create: bool) -> PostgresqlDatabase:
        # The check needs a second connection, and a pool may have room for only the two that the node keeps open.
        check_pooling, self._has_connected = not self._has_connected, True
        return PostgresqlDatabase(self._url, schema, owner, self._positions, create=create, check_pooling=check_pooling)

    def close(self) -> None:
        """Do nothing: each database has its own connection."""


class PostgresqlDatabase(SqlDatabase):
    """One schema in the database, accessed through a connection that holds the schema's advisory lock."""

    driver_errors = (psycopg.Error, UnicodeDecodeError, OSError)  # OSError comes from `CommitPositions`
    wrong_owner_hint = "point --store at another database"

    def __init__(
        self,
        url: PostgresqlUrl,
        schema: Schema,
        owner: Owner,
        positions: CommitPositions,
        *,
        create: bool = False,
        check_pooling: bool = False,
    ) -> None:
        """Connect, take the advisory lock, and open or create the schema.

        In addition to the errors listed in `Store.open`, this raises `ForeignDatabase` if commits have been lost, and
        `StorageFailed` if another process holds the lock.
        """
        super().__init__(f"{DISPLAY_NAMES[schema.kind]} in {url}", schema, owner.node)
        self._positions = positions
        self._commit_count = 0
        self._is_proxied = False
        self._pipeline = ExitStack()
        self._schema_name = f"lessor_{schema.kind}"
        with self.translating_errors("open"):
            self._session = connect(url, application_name=f"lessor node {owner.node}")
        try:
            with self.translating_errors("open"):
                register_types(self._session)
                self.connection = _QmarkConnection(self._session)
                # A pooler makes up the process ID that it reports when the connection is opened.
                self._is_proxied = _get_server_pid(self._session) != self._session.info.backend_pid
                if self._is_proxied and check_pooling:
                    self._check_pooling(url)
                self._check_server()
                self._take_lock()
                self._session.execute(f"SET search_path TO {self._schema_name}")
                if create:
                    self._create(owner)
                else:
                    self._open(owner)
        except BaseException:
            self.close()
            raise

    # --- opening -----------------------------------------------------------------------------------------------------

    def _check_pooling(self, url: PostgresqlUrl) -> None:
        """Refuse a pooler that shares server sessions among its clients, since they would share the advisory lock too.

        Such a pooler either lends our idle session to the second connection, or gives us another one afterwards.
        """
        own = _get_server_pid(self._session)
        with connect(url, application_name=f"lessor node {self.node}") as other, other.transaction():
            if _get_server_pid(other) == own or _get_server_pid(self._session) != own:
                raise StorageForbidden(
                    f"cannot use {self.name}: a connection pooler, such as PgBouncer in transaction mode, shares its "
                    f"sessions among clients; {_POOLER_REMEDY}"
                )

    def _check_server(self) -> None:
        execute = self._session.execute
        execute(
            "SELECT set_config(name, %s::json ->> name, false) FROM pg_settings WHERE name = ANY(%s)",
            (json.dumps(_SESSION_SETTINGS), list(_SESSION_SETTINGS)),
        )
        settings: dict[str, str] = dict(execute("SELECT name, setting FROM pg_settings").fetchall())
        if settings["transaction_read_only"] == "on":  # first, since a standby may lack commits only for now
            raise StorageFailed(f"cannot use {self.name}: the server is read-only; {_READ_ONLY_REMEDY}")
        for name, remedy in _DURABILITY_SETTINGS.items():
            if settings[name] == "off":
                raise StorageForbidden(
                    f"cannot use {self.name}: the server has {name} = off, so a crash could lose the promises of "
                    f"node {self.node}; {remedy}, then restart the node"
                )
        if settings["server_encoding"] != "UTF8":
            raise StorageForbidden(
                f"cannot use {self.name}: the database encoding is {settings['server_encoding']}; point --store "
                "at a database created with ENCODING 'UTF8' TEMPLATE template0"
            )
        # Pin the value for this session, so that a later server-wide change cannot affect it.
        execute("SELECT set_config('synchronous_commit', %s, false)", (settings["synchronous_commit"],))

    def _take_lock(self) -> None:
        lock = (LOCK_CLASS, LOCK_IDS[self.schema.kind])
        try:
            self._session.execute("SELECT pg_advisory_lock(%s::int, %s::int)", lock)
        except LockNotAvailable:
            holder = self._session.execute(_SELECT_LOCK_HOLDER, lock).fetchone()
            pid, application, address = holder or ("unknown", "unknown", "unknown")
            raise StorageFailed(
                f"{self.name} is in use by server process {pid} ({application!r} from {address}); each node needs its "
                "own database. If that node is gone, the server will notice within seconds; then restart this node"
            ) from None

    def _create(self, owner: Owner) -> None:
        if self._has_table("meta") and self.read_owner() not in (None, owner):
            raise ForeignDatabase(
                f"{self.name} already exists and belongs to another node or data directory; point --store at an empty "
                "database, or drop this one if its node has been replaced"
            )
        self._positions.create(self.schema.kind)
        self.upgraded = not self.schema.deferred
        self.pending_migration = self.schema.next_deferred(())
        self.begin()
        for statement in (
            f"DROP SCHEMA IF EXISTS {self._schema_name} CASCADE",
            f"CREATE SCHEMA {self._schema_name}",
            "CREATE TABLE migrations (name TEXT PRIMARY KEY)",
            "CREATE TABLE commits (count BIGINT NOT NULL)",
            "INSERT INTO commits VALUES (0)",
        ):
            self._session.execute(statement)
        self._migrate(set())
        self.commit()

    def _open(self, owner: Owner) -> None:
        if not self._has_table("migrations"):
            raise ForeignDatabase(
                f"{self.name} is missing: either the database was emptied, or it is not the one that the data "
                f"directory was created with. Correct --store; if the data is gone, {replacement_advice(self.node)}"
            )
        applied = self._applied_migrations()
        self.upgraded = is_upgraded(self.schema, applied, self.name, self.node)
        self.pending_migration = self.schema.next_deferred(applied)
        self.verify_owner(owner)
        (self._commit_count,) = self.connection.execute("SELECT count FROM commits").fetchone()
        expected_commits = self._positions.read(self.schema.kind)
        if self._commit_count < expected_commits:
            raise ForeignDatabase(
                f"{self.name} has only {self._commit_count} of the {expected_commits} commits from node {self.node}: "
                "it was restored from a backup, or a lagging standby was promoted, so the node's promises are lost. If "
                f"a complete database still exists, point --store at it; otherwise, {replacement_advice(self.node)}"
            )
        if applied != expected_layout(self.schema, self.pending_migration)[0]:
            self.begin()
            self._migrate(applied)
            self.commit()

    def _has_table(self, table: str) -> bool:
        row = self._session.execute("SELECT to_regclass(%s) IS NOT NULL", (f"{self._schema_name}.{table}",)).fetchone()
        return row == (True,)

    def _applied_migrations(self) -> set[str]:
        return {name for (name,) in self.connection.execute("SELECT name FROM migrations").fetchall()}

    def _migrate(self, applied: AbstractSet[str]) -> None:
        """Add the tables and columns that the migrations would create in SQLite. No migration does anything else."""
        names, layout = expected_layout(self.schema, self.pending_migration)
        defaults = column_defaults(self.schema)
        existing_columns = self._session.execute(
            "SELECT table_name, column_name FROM information_schema.columns WHERE table_schema = %s",
            (self._schema_name,),
        ).fetchall()
        existing_tables = {table for table, _ in existing_columns}
        for qualified_name, columns in layout.items():
            _, table = qualified_name.split()
            definitions = []
            for column, sqlite_type, not_null, primary_key in columns:
                if (table, column) in existing_columns:
                    continue
                definition = f'"{column}" {_COLUMN_TYPES[sqlite_type]}'
                if not_null:
                    definition += " NOT NULL"
                if primary_key:
                    definition += " PRIMARY KEY"
                if (table, column) in defaults:
                    definition += " DEFAULT " + defaults[table, column].replace("X''", "''")  # SQLite's empty blob
                definitions.append(definition)
            if table not in existing_tables:
                self._session.execute(f"CREATE TABLE {table} ({', '.join(definitions)})")
            elif definitions:
                clauses = ", ".join(f"ADD COLUMN {definition}" for definition in definitions)
                self._session.execute(f"ALTER TABLE {table} {clauses}")
        self.connection.executemany("INSERT INTO migrations VALUES (?)", [(name,) for name in sorted(names - applied)])

    def probe(self) -> None:
        with self.reading():
            self.connection.execute("SELECT 1").fetchall()

    def upgrade(self) -> None:
        with self.transaction:
            self.upgraded = True
            applied = {*self._applied_migrations(), self.pending_migration or ""}
            self.pending_migration = self.schema.next_deferred(applied)
            self._migrate(self._applied_migrations())

    # --- rows --------------------------------------------------------------------------------------------------------

    def insert_many(self, table: Table, rows: Iterable[Row]) -> None:
        statement = f"COPY {table.name} ({', '.join(quote_columns(table))}) FROM STDIN (FORMAT BINARY)"
        with self._session.cursor().copy(statement) as copy:
            for row in rows:
                copy.write_row(row)

    def delete_many(self, table: Table, keys: Iterable[int]) -> None:
        # Not prepared, because a plan that was made while the table was small would scan all of it.
        statement = f'DELETE FROM {table.name} WHERE "{table.key}" = ANY(%s)'  # noqa: S608 - constants
        self._session.execute(statement, (list(keys),), prepare=False)

    # --- transactions ------------------------------------------------------------------------------------------------

    def begin(self) -> None:
        if self._session.info.transaction_status == TransactionStatus.IDLE:
            if self.schema.exclusive:  # the journal: peers wait for its commits, so send each in one round trip
                self._pipeline.enter_context(self._session.pipeline())
            self._session.execute("BEGIN")

    def commit(self) -> None:
        """Commit durably, and increment the commit count in the database and in the data directory."""
        self.connection.execute("UPDATE commits SET count = ?", (self._commit_count + 1,))
        result = self._session.execute("COMMIT")
        self._pipeline.close()  # waits for all results and raises the first error
        if result.statusmessage != "COMMIT":
            raise psycopg.InternalError("the server rolled back the transaction")
        self._commit_count += 1
        self._positions.write(self.schema.kind, self._commit_count, sync=not self.schema.irreplaceable)

    def rollback(self) -> None:
        with suppress(psycopg.Error):
            self._pipeline.close()
        with suppress(psycopg.Error, AttributeError):  # the connection may be broken, or may never have been opened
            if self._session.info.transaction_status != TransactionStatus.IDLE:
                self._session.execute("ROLLBACK")

    def translate_error(self, error: BaseException, action: str, *, reading: bool) -> LessorError:
        """Convert a psycopg error. The URL has been validated, so libpq's messages never include the password."""
        if isinstance(error, OSError):
            return translate_os_error(error, self._positions.path)
        sqlstate = getattr(error, "sqlstate", None) or ""
        message = " ".join(str(error).split())
        cause = f"cannot {action} {self.name}: {message}"
        for remedies, error_class in ((_ACCESS_REMEDIES, StorageForbidden), (_FAILURE_REMEDIES, StorageFailed)):
            for prefix, remedy in remedies.items():
                if sqlstate.startswith(prefix):
                    return error_class(f"{cause}; {remedy}")
        session = getattr(self, "_session", None)
        if session is None:
            return StorageFailed(f"{cause}; start the server or correct --store, then restart the node")
        if session.closed or sqlstate.startswith(_DISCONNECT_STATES):
            return StorageFailed(
                f"{cause}; the connection was lost, and the outcome of the last commit is unknown. Restart the node"
            )
        if sqlstate in _FOREIGN_SESSION_STATES or (self._is_proxied and sqlstate.startswith("42")):
            return StorageFailed(f"{cause}; a connection pooler is the likely cause, so {_POOLER_REMEDY}")
        is_undecodable = isinstance(error, UnicodeDecodeError | psycopg.DataError)
        if sqlstate in _CORRUPTION_STATES or (
            reading and (is_undecodable or sqlstate.startswith(_READ_CORRUPTION_STATES))
        ):
            return self.corruption_error(message)
        return StorageFailed(f"{cause} ({type(error).__name__}); the node is shutting down and must be restarted")

    def close(self) -> None:
        """Close the connection, which releases the advisory lock. Idempotent."""
        self.rollback()
        self._session.close()


class _QmarkConnection:
    """Adapts a psycopg connection to `SqlConnection`, whose statements use `?` placeholders."""

    def __init__(self, session: psycopg.Connection[Any]) -> None:
        self._session = session

    def execute(self, statement: str, parameters: Sequence[Any] = ()) -> SqlCursor:
        return self._session.cursor(binary=True).execute(_convert_placeholders(statement), parameters)

    def executemany(self, statement: str, rows: Iterable[Sequence[Any]]) -> None:
        self._session.cursor().executemany(_convert_placeholders(statement), rows)


@cache
def _convert_placeholders(statement: str) -> str:
    """Convert to psycopg placeholders. No statement contains a literal question mark or percent sign."""
    return statement.replace("?", "%s")
