"""PostgreSQL as the store of one node: a schema for each kind of tables, and one connection for each open one.

What keeps the promises of a node there:
- The server must sync commits to its disk, or the node refuses it.
- Each connection holds an advisory lock as long as it lives. Whoever gets the lock later sees every commit made under
  it. A lost connection may mean a lost lock, so it is never replaced: the node stops.
- Commits are counted in the database and in the data directory. So a database that lost some is refused.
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
from .commit_marks import CommitMarks
from .database import Database, Owner, Rows, Schema
from .failures import StorageFailed, StorageForbidden, damaged, exclusion_advice, lost, unusable
from .migrations import defaults_of, expected_shape, has_upgraded
from .postgresql_types import register_types
from .postgresql_url import PostgresqlUrl

LOCK_WAIT_S: Final = 5
"""How long to wait for a lock, such as that of a session which is ending."""

LOCK_CLASS: Final = 0x6C657373
"""Keeps lessor's advisory locks apart from those of other programs."""

LOCKS: Final = {"journal": 1, "leases": 2}
_TITLES: Final = {"journal": "the journal", "leases": "the lease state"}

_CONNECTION: Final = {
    "connect_timeout": 10,
    "target_session_attrs": "read-write",  # not a standby
    # both sides notice within about ten seconds that the other machine is gone
    "keepalives_idle": 5,
    "keepalives_interval": 2,
    "keepalives_count": 3,
    "tcp_user_timeout": 10_000,
}
"""For libpq, unless the URL says something else."""

_SESSION: Final = {
    "tcp_keepalives_idle": "5",
    "tcp_keepalives_interval": "2",
    "tcp_keepalives_count": "3",
    "tcp_user_timeout": "10000",
    "lock_timeout": f"{LOCK_WAIT_S}s",
    # a large save pauses between its parts
    "idle_in_transaction_session_timeout": "0",
    "idle_session_timeout": "0",
    "statement_timeout": "0",
    "transaction_timeout": "0",
}
"""Settings for the session, as far as the server has them."""

_MUST_BE_ON: Final = {
    "fsync": "set fsync = on in postgresql.conf and reload it",
    "full_page_writes": "set full_page_writes = on in postgresql.conf and reload it",
    "synchronous_commit": "set synchronous_commit = on, for the server and for this database and user",
}

_HOLDER: Final = """
SELECT pid, application_name, coalesce(host(client_addr), 'a local socket')
FROM pg_locks JOIN pg_stat_activity USING (pid)
WHERE locktype = 'advisory' AND classid = %s AND objid = %s AND granted AND database = (
  SELECT oid FROM pg_database WHERE datname = current_database())
"""

_TYPES: Final = {"INTEGER": "BIGINT", "TEXT": "TEXT", "BLOB": "BYTEA"}

_FORBIDDEN: Final = {
    "42501": "let this user create schemas in the database",
    "25006": "it is read-only, as a standby is: name the primary in --store",
}
_REMEDIES: Final = {
    "53100": "the disk of the server is full: make room, then start the node again",
    "55P03": "another session has locked its tables: end that session, then start the node again",
}
"""What to do, by the beginning of the SQLSTATE. The first ones take an operator."""

_SESSION_ENDED: Final = ("08", "57P")
"""The server sends these before it closes the connection, so libpq may not have noticed the end yet."""

_DAMAGE: Final = ("XX001", "XX002")
_NONSENSE: Final = ("XX", "22", "42")
"""Kinds of errors that mean damage when the tables are read: our statements are constant, and match the schema."""


def connect(url: PostgresqlUrl, **defaults: str) -> "psycopg.Connection[Any]":
    """Open a session without implicit transactions. `defaults` are for libpq, unless the URL says something else."""
    given: dict[str, Any] = {**_CONNECTION, **defaults, **conninfo_to_dict(url.secret), "client_encoding": "utf8"}
    return psycopg.connect(make_conninfo(**given), autocommit=True)


class PostgresqlStore:
    """The database of one node."""

    def __init__(self, url: PostgresqlUrl, marks: Path, node: int) -> None:
        """`marks` is the file that counts commits. Nothing is opened yet."""
        self._url = url
        self._marks = CommitMarks(marks, node)

    def used(self) -> bool:
        """Return whether the data directory belongs to such a database."""
        return self._marks.path.exists()

    def create(self, schema: Schema, owner: Owner) -> "PostgresqlDatabase":
        """Create a schema in place of what an interrupted first opening has left."""
        return PostgresqlDatabase(self._url, schema, owner, self._marks, create=True)

    def open(self, schema: Schema, owner: Owner) -> "PostgresqlDatabase":
        """Open a schema of this owner, if it has all commits that the node has made."""
        return PostgresqlDatabase(self._url, schema, owner, self._marks)


class PostgresqlDatabase(Database):
    """One schema of the database, on a connection that holds the lock of this schema."""

    errors = (psycopg.Error, UnicodeDecodeError, OSError)  # the last one from the count in the data directory
    another = "give --store another database"

    def __init__(
        self, url: PostgresqlUrl, schema: Schema, owner: Owner, marks: CommitMarks, *, create: bool = False
    ) -> None:
        """Connect and take the lock. Then open the schema, or create it.

        Raises:
            ForeignDatabase: it is missing, has another owner, lacks commits, or was written by a newer version.
            Corrupt: it is damaged.
            StorageFailed: the server cannot be used, or another process has the lock.
        """
        super().__init__(f"{_TITLES[schema.kind]} in {url}", schema, owner.node)
        self._marks = marks
        self._commits = 0
        self._queue = ExitStack()
        self._space = f"lessor_{schema.kind}"
        with self.translating_errors("open"):
            self._session = connect(url, application_name=f"lessor node {owner.node}")
        try:
            with self.translating_errors("open"):
                register_types(self._session)
                self.connection = _Connection(self._session)
                self._check_server()
                self._take_lock()
                self._session.execute(f"SET search_path TO {self._space}")
                if create:
                    self._create(owner)
                else:
                    self._open(owner)
        except BaseException:
            self.close()
            raise

    # --- opening -----------------------------------------------------------------------------------------------------

    def _check_server(self) -> None:
        ask = self._session.execute
        names = list(_SESSION)
        ask(
            "SELECT set_config(name, %s::json ->> name, false) FROM pg_settings WHERE name = ANY(%s)",
            (json.dumps(_SESSION), names),
        )
        settings: dict[str, str] = dict(ask("SELECT name, setting FROM pg_settings").fetchall())
        for name, remedy in _MUST_BE_ON.items():
            if settings[name] == "off":
                raise StorageForbidden(
                    f"cannot use {self.name}: the server has {name} = off, so it could lose promises of node "
                    f"{self.node} in a crash; {remedy}, then start the node again"
                )
        if settings["server_encoding"] != "UTF8":
            raise StorageForbidden(
                f"cannot use {self.name}: the database has the encoding {settings['server_encoding']}; give --store "
                "one that was created with ENCODING 'UTF8' TEMPLATE template0"
            )
        # from now on a change for the whole server does not matter
        ask("SELECT set_config('synchronous_commit', %s, false)", (settings["synchronous_commit"],))

    def _take_lock(self) -> None:
        lock = (LOCK_CLASS, LOCKS[self.schema.kind])
        try:
            self._session.execute("SELECT pg_advisory_lock(%s::int, %s::int)", lock)
        except LockNotAvailable:
            holder = self._session.execute(_HOLDER, lock).fetchone() or ("unknown", "unknown", "unknown")
            raise StorageFailed(
                "{} is in use by process {} of the server, for {!r} from {}: give each node its own database. If that "
                "node is gone, the server notices within seconds; start this one again".format(self.name, *holder)
            ) from None

    def _create(self, owner: Owner) -> None:
        if self._has("meta") and self.owner() not in (None, owner):
            raise ForeignDatabase(
                f"{self.name} is already there, and belongs to another node or data directory: give --store an empty "
                "database, or drop this one if its node was replaced"
            )
        self._marks.create(self.schema.kind)
        self.upgraded = not self.schema.deferred
        self.waiting = self.schema.first_waiting(())
        self.begin()
        for statement in (
            f"DROP SCHEMA IF EXISTS {self._space} CASCADE",
            f"CREATE SCHEMA {self._space}",
            "CREATE TABLE migrations (name TEXT PRIMARY KEY)",
            "CREATE TABLE commits (count BIGINT NOT NULL)",
            "INSERT INTO commits VALUES (0)",
        ):
            self._session.execute(statement)
        self._migrate(set())
        self.commit()

    def _open(self, owner: Owner) -> None:
        if not self._has("migrations"):
            raise lost(self.name, self.node, "is missing")
        applied = self._applied()
        self.upgraded = has_upgraded(self.schema, applied, self.name, self.node)
        self.waiting = self.schema.first_waiting(applied)
        self.require(owner)
        (self._commits,) = self.connection.execute("SELECT count FROM commits").fetchone()
        made = self._marks.read(self.schema.kind)
        if self._commits < made:
            raise ForeignDatabase(
                f"{self.name} has only {self._commits} of the {made} commits of node {self.node}: it was restored from "
                "a backup, or a standby that was behind took over. So promises of the node are lost. If a database "
                f"that has them is still there, name it in --store; if not, {exclusion_advice(self.node)}"
            )
        if applied != expected_shape(self.schema, self.waiting)[0]:
            self.begin()
            self._migrate(applied)
            self.commit()

    def _has(self, table: str) -> bool:
        found = self._session.execute("SELECT to_regclass(%s) IS NOT NULL", (f"{self._space}.{table}",)).fetchone()
        return found == (True,)

    def _applied(self) -> set[str]:
        return {name for (name,) in self.connection.execute("SELECT name FROM migrations").fetchall()}

    def _migrate(self, applied: AbstractSet[str]) -> None:
        """Add the tables and columns that SQLite has after the migrations. So far, migrations do nothing else."""
        names, shape = expected_shape(self.schema, self.waiting)
        defaults = defaults_of(self.schema)
        found = self._session.execute(
            "SELECT table_name, column_name FROM information_schema.columns WHERE table_schema = %s", (self._space,)
        ).fetchall()
        tables = {table for table, _ in found}
        for title, columns in shape.items():
            _, table = title.split()
            added = []
            for column, kind, needed, key in columns:
                default = defaults.get((table, column))
                text = f'"{column}" {_TYPES[kind]}{" NOT NULL" if needed else ""}{" PRIMARY KEY" if key else ""}'
                if (table, column) not in found:
                    added.append(text + (f" DEFAULT {default}" if default is not None else ""))
            if table not in tables:
                self._session.execute(f"CREATE TABLE {table} ({', '.join(added)})")
            elif added:
                self._session.execute(f"ALTER TABLE {table} {', '.join(f'ADD COLUMN {text}' for text in added)}")
        self.connection.executemany("INSERT INTO migrations VALUES (?)", [(name,) for name in sorted(names - applied)])

    def probe(self) -> None:
        """Make a round trip to the server."""
        with self.reading():
            self.connection.execute("SELECT 1").fetchall()

    def upgrade(self) -> None:
        """Run the next deferred migrations. From then on no older release can open the schema.

        Raises:
            StorageFailed: they may or may not have run; the node must stop.
        """
        with self.transaction:
            self.upgraded = True
            self.waiting = self.schema.first_waiting({*self._applied(), self.waiting or ""})
            self._migrate(self._applied())

    # --- reading and writing -----------------------------------------------------------------------------------------

    def begin(self) -> None:
        """Begin a transaction, unless one is open."""
        if self._session.info.transaction_status == TransactionStatus.IDLE:
            if self.schema.exclusive:  # the journal, for which other nodes wait: one round trip for all statements
                self._queue.enter_context(self._session.pipeline())
            self._session.execute("BEGIN")

    def commit(self) -> None:
        """Commit the transaction, and count it. The server has synced it to its disk."""
        self.connection.execute("UPDATE commits SET count = ?", (self._commits + 1,))
        done = self._session.execute("COMMIT")
        self._queue.close()  # waits for the answers, and raises the first error
        if done.statusmessage != "COMMIT":
            raise psycopg.InternalError("the server has rolled back the transaction")
        self._commits += 1
        self._marks.write(self.schema.kind, self._commits, sync=not self.schema.irreplaceable)

    def roll_back(self) -> None:
        """Roll back the open transaction, if there is one."""
        with suppress(psycopg.Error):
            self._queue.close()
        with suppress(psycopg.Error, AttributeError):  # there may be no connection any more, or not yet
            if self._session.info.transaction_status != TransactionStatus.IDLE:
                self._session.execute("ROLLBACK")

    def explain(self, error: BaseException, doing: str, *, reading: bool) -> LessorError:
        """Return our error for one of psycopg. No error of libpq has the password, since the URL was checked."""
        if isinstance(error, OSError):
            return unusable(error, self._marks.path)
        state = getattr(error, "sqlstate", None) or ""
        why = f"cannot {doing} {self.name}: {' '.join(str(error).split())}"
        for remedies, kind in ((_FORBIDDEN, StorageForbidden), (_REMEDIES, StorageFailed)):
            for start, remedy in remedies.items():
                if state.startswith(start):
                    return kind(f"{why}; {remedy}")
        session = getattr(self, "_session", None)
        if session is None:
            return StorageFailed(f"{why}; start the server or correct --store, then start the node again")
        if session.closed or state.startswith(_SESSION_ENDED):
            return StorageFailed(
                f"{why}; the connection is lost, and the last commit may be there or not. Start the node again"
            )
        if state in _DAMAGE or (reading and (not state or state.startswith(_NONSENSE))):
            return damaged(self.name, self.node, " ".join(str(error).split()))
        return StorageFailed(f"{why} ({type(error).__name__}); the node stops, start it again")

    def check(self) -> None:
        """Do nothing: the rows have checksums, and the server checks its own structures."""

    def note_written(self, count: int) -> None:
        """Do nothing: the server looks after its own log."""

    def tidy_up(self) -> None:
        """Do nothing: the server tidies up by itself (autovacuum)."""

    def close(self) -> None:
        """Close the connection, and so give back the lock; may be called twice."""
        self.roll_back()
        self._session.close()


class _Connection:
    """A connection that takes the statements that all stores share."""

    def __init__(self, session: "psycopg.Connection[Any]") -> None:
        self._session = session

    def execute(self, statement: str, parameters: Sequence[Any] = ()) -> Rows:
        return self._session.cursor(binary=True).execute(_native(statement), parameters)

    def executemany(self, statement: str, rows: Iterable[Sequence[Any]]) -> None:
        self._session.cursor().executemany(_native(statement), rows)


@cache
def _native(statement: str) -> str:
    """Return a statement with psycopg's placeholders. None of ours has a question mark or a percent sign in it."""
    return statement.replace("?", "%s")
