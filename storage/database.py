"""What the journal and the lease tables need of a store. `sqlite.py` and `postgresql.py` provide it.

What each store guarantees:
- A transaction that has returned is durable (P2).
- After a failure, nothing is written through this connection again: it is unknown what the failed write has left.
- A database that belongs to another node, is damaged, or comes from a newer version is not changed.

Statements are in the SQL that all stores share, with `?` for each parameter.
"""

import zlib
from abc import ABC, abstractmethod
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from types import TracebackType
from typing import Any, ClassVar, Final, Literal, Protocol

import sqlite_utils
from sqlite_utils.migrations import Migrations

from ..core.errors import ForeignDatabase, LessorError
from ..core.wire.codec import dumps
from .failures import damaged, lost

PAGE_BYTES: Final = 4096
"""SQLite's default page size, and the least that a commit adds to the log for each table that it changed."""


@dataclass(frozen=True, slots=True)
class Schema:
    """A kind of database, with its migrations. A released migration never changes.

    `irreplaceable`: losing a transaction from it breaks a promise, so its log is checked, too. `exclusive`: no other
    process reads it while it is open. `deferred` is the first migration that waits for `Database.upgrade`; until then
    an older release can open it. `deferred_next` is the first one that waits for a second upgrade.
    """

    kind: str
    migrations: Migrations
    irreplaceable: bool
    exclusive: bool = False
    deferred: str = ""
    deferred_next: str = ""

    def first_waiting(self, applied: Collection[str]) -> str | None:
        """Return the first migration that waits for an upgrade after these, None if none does."""
        return next((name for name in (self.deferred, self.deferred_next) if name and name not in applied), None)


@dataclass(frozen=True, slots=True)
class Owner:
    """The owner of a database: the node, its cluster, and the incarnation of the node's data directory."""

    cluster: str
    node: int
    incarnation: int


def new_schema(
    kind: str, *, irreplaceable: bool, exclusive: bool = False, deferred: str = "", deferred_next: str = ""
) -> Schema:
    """Return a schema whose first migration creates the table for the owner."""
    migrations = Migrations(f"lessor.{kind}")

    @migrations()
    def m000_meta(db: sqlite_utils.Database) -> None:
        columns = {"id": int, "kind": str, "cluster": str, "node": int, "incarnation": int, "checksum": int}
        db.table("meta").create(columns, pk="id", not_null=columns.keys() - {"id"})

    return Schema(kind, migrations, irreplaceable, exclusive, deferred, deferred_next)


def checksum(*columns: object) -> int:
    """Return the checksum of these columns, which is stored in the last column of the row."""
    return zlib.crc32(dumps(columns))


def without_defaults(columns: Sequence[Any], defaults: Sequence[Any]) -> Sequence[Any]:
    """Return the columns without those at the end that were added later and have their defaults.

    Only these count in the checksum of a row, so rows need not be rewritten when their table gets new columns.
    """
    count = len(columns)
    for default in reversed(defaults):
        if columns[count - 1] != default:
            break
        count -= 1
    return columns[:count]


def put(table: str, columns: Iterable[str]) -> str:
    """Return the statement that writes a row in place of the one with the same key, which is the first column."""
    names = [f'"{column}"' for column in columns]
    changes = ", ".join(f"{name} = excluded.{name}" for name in names[1:])
    return (
        f"INSERT INTO {table} ({', '.join(names)}) VALUES ({', '.join('?' * len(names))}) "  # noqa: S608 - constants
        f"ON CONFLICT ({names[0]}) DO UPDATE SET {changes}"
    )


class Rows(Protocol):
    """The result of a statement."""

    @property
    def rowcount(self) -> int:
        """How many rows it has changed, -1 if that is not known yet."""

    def fetchone(self) -> Any:
        """Return the next row, None after the last one."""

    def fetchall(self) -> list[Any]:
        """Return all other rows."""

    def __iter__(self) -> Iterator[Any]:
        """Iterate over the rows."""

    def close(self) -> None:
        """Forget the other rows."""


class Connection(Protocol):
    """A connection to a database."""

    def execute(self, statement: str, parameters: Sequence[Any] = ..., /) -> Rows:
        """Execute a statement."""

    def executemany(self, statement: str, rows: Iterable[Sequence[Any]], /) -> object:
        """Execute a statement once for each row of parameters."""


class Transaction:
    """`with database.transaction as connection:` after the block, all of it is durable, or none of it.

    `with database.uncommitted as connection:` does not commit: the next block of either kind continues the transaction.
    """

    __slots__ = ("_commits", "_database")

    def __init__(self, database: "Database", *, commits: bool = True) -> None:
        self._database = database
        self._commits = commits

    def __enter__(self) -> Connection:
        """Begin a transaction. Raises if the database has failed before."""
        database = self._database
        database.raise_if_failed()
        try:
            database.begin()
        except database.errors as error:
            raise database.fail(error, "write to") from error
        return database.connection

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> Literal[False]:
        """Commit, or roll back after an exception. After any failure, nothing more is written."""
        database = self._database
        if error is None:
            try:
                if self._commits:
                    database.commit()
            except database.errors as refused:
                raise database.fail(refused, "write to") from refused
        else:
            failure = database.fail(error, "write to")
            if isinstance(error, database.errors):
                raise failure from error
        return False


class Database(ABC):
    """One kind of tables of a node. Only one thread at a time may use it."""

    errors: ClassVar[tuple[type[Exception], ...]]
    """What the driver raises."""

    connection: Connection
    """Where statements are executed."""

    upgraded: bool
    """Whether the first deferred migrations have run."""

    waiting: str | None
    """The first migration that waits for `upgrade`, None if all have run."""

    def __init__(self, name: str, schema: Schema, node: int) -> None:
        """`name` says in errors which database it is."""
        self.name = name
        self.schema = schema
        self.node = node
        self.transaction = Transaction(self)
        self.uncommitted = Transaction(self, commits=False)
        self._failure: LessorError | None = None

    # --- what a store provides ---------------------------------------------------------------------------------------

    @abstractmethod
    def begin(self) -> None:
        """Begin a transaction, unless one is open."""

    @abstractmethod
    def commit(self) -> None:
        """Commit the transaction. When this returns, it is durable."""

    @abstractmethod
    def roll_back(self) -> None:
        """Roll back the open transaction, if there is one."""

    @abstractmethod
    def explain(self, error: BaseException, doing: str, *, reading: bool) -> LessorError:
        """Return our error for one of the driver. `doing` completes the sentence "cannot ... DATABASE"."""

    @abstractmethod
    def upgrade(self) -> None:
        """Run the next deferred migrations. From then on no older release can open the database.

        Raises:
            StorageFailed: they may or may not have run; the node must stop.
        """

    @abstractmethod
    def check(self) -> None:
        """Check what can be checked besides the rows.

        Raises:
            Corrupt: it is damaged.
            StorageFailed: it cannot be read.
        """

    def probe(self) -> None:  # noqa: B027 - a file can show that its disk works only by being written
        """Wait for the store to respond, so that one that hangs is noticed while the cluster is idle.

        Raises:
            StorageFailed: it has failed.
        """

    @abstractmethod
    def note_written(self, count: int) -> None:
        """Note that about `count` bytes were committed. A store may use the time to tidy up.

        Raises:
            StorageFailed: that failed.
        """

    @abstractmethod
    def tidy_up(self) -> None:
        """Tidy up after a large transaction.

        Raises:
            StorageFailed: that failed.
        """

    @abstractmethod
    def close(self) -> None:
        """Close the connection; may be called twice."""

    # --- ownership ---------------------------------------------------------------------------------------------------

    def owner(self) -> Owner | None:
        """Return the owner of the database, None if none was ever written.

        Raises:
            Corrupt: the row with the owner is damaged.
            StorageFailed: it cannot be read.
        """
        row = self.read_row("meta", ("id", "kind", "cluster", "node", "incarnation"))
        if row is None:
            return None
        _, kind, cluster, node, incarnation = row
        if kind != self.schema.kind:
            raise damaged(
                self.name, self.node, f"it says that it is a {kind} database, not a {self.schema.kind} database"
            )
        return Owner(cluster, node, incarnation)

    def write_owner(self, owner: Owner) -> None:
        """Write the owner of the database, within a transaction."""
        row = (1, self.schema.kind, owner.cluster, owner.node, owner.incarnation)
        self.connection.execute("INSERT INTO meta VALUES (?, ?, ?, ?, ?, ?)", (*row, checksum(*row)))

    def read_row(self, table: str, columns: Sequence[str], defaults: Sequence[Any] = ()) -> tuple[Any, ...] | None:
        """Return these columns of a table with one row and a checksum, None if there is no row.

        `defaults` are those of the last columns, if they were added later.

        Raises:
            Corrupt: the row is damaged.
            StorageFailed: it cannot be read.
        """
        with self.reading():
            rows = self.connection.execute(f"SELECT {', '.join(columns)}, checksum FROM {table}").fetchall()  # noqa: S608 - constants
        if not rows:
            return None
        *values, stored = rows[0]
        if len(rows) != 1 or checksum(*without_defaults(values, defaults)) != stored:
            raise damaged(self.name, self.node, f"the row in its table {table} is wrong")
        return tuple(values)

    def require(self, owner: Owner) -> None:
        """Raise unless the database has this owner.

        Raises:
            ForeignDatabase: it belongs to another node, another cluster, or another data directory of this node.
            Corrupt: it does not say who owns it.
            StorageFailed: it cannot be read.
        """
        found = self.owner()
        if found is None:
            raise damaged(self.name, self.node, "it does not say who owns it")
        if (found.cluster, found.node) != (owner.cluster, owner.node):
            raise ForeignDatabase(
                f"{self.name} belongs to node {found.node} of cluster {found.cluster!r}, this is node {owner.node} of "
                f"cluster {owner.cluster!r}: {self.another}"
            )
        if found.incarnation != owner.incarnation:
            raise lost(self.name, owner.node, "belongs to another data directory than the files beside it")

    another: ClassVar[str] = "give --data another directory"
    """What to do if the database belongs to another node."""

    # --- reading and writing -----------------------------------------------------------------------------------------

    @contextmanager
    def reading(self) -> Iterator[None]:
        """Translate the driver's errors in this block into ours.

        Raises:
            Corrupt: the data read makes no sense.
            StorageFailed: it could not be read, or the database has failed before.
        """
        self.raise_if_failed()
        with self.translating_errors("read"):
            yield

    @contextmanager
    def translating_errors(self, doing: str) -> Iterator[None]:
        """As `reading`, also while the database is being opened."""
        try:
            yield
        except self.errors as error:
            raise self.fail(error, doing, reading=True) from error

    def fail(self, error: BaseException, doing: str, *, reading: bool = False) -> LessorError:
        """Roll back if possible, refuse all further use, and return the error to raise."""
        self._failure = self.explain(error, doing, reading=reading)
        self.roll_back()
        return self._failure

    def raise_if_failed(self) -> None:
        """Raise the error with which this database has failed before, if any."""
        if self._failure is not None:
            raise type(self._failure)(*self._failure.args)


class Store(Protocol):
    """Where a node keeps its journal and its lease tables."""

    def used(self) -> bool:
        """Return whether a node has stored anything there."""

    def create(self, schema: Schema, owner: Owner) -> Database:
        """Create the empty tables of a schema, and return them open.

        What an interrupted first opening of this owner has left is deleted.

        Raises:
            ForeignDatabase: there are tables of another owner; they are not changed.
            StorageFailed: they cannot be written.
        """

    def open(self, schema: Schema, owner: Owner) -> Database:
        """Open the tables of a schema.

        Raises:
            ForeignDatabase: they are missing, have another owner, or were written by a newer version of lessor.
            Corrupt: they are damaged.
            StorageFailed: they cannot be opened, read or written.
        """
