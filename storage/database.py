"""The storage interface behind the journal and the lease tables, with operations on rows.

`sqlite.py` and `postgresql.py` implement it with SQL (`sql.py`), and `key_value.py` on a store that the user provides.

Every backend guarantees that:
- a committed transaction is durable, as Paxos requires (P2);
- a connection is never written to again after a failure, because the outcome of the failed write is unknown;
- a database that is corrupt, belongs to another node or was written by a newer release is left untouched.
"""

import zlib
from abc import ABC, abstractmethod
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass
from io import BytesIO
from types import TracebackType
from typing import Any, ClassVar, Final, Literal, Protocol, Self

import sqlite_utils
from cbor2 import CBOREncoder
from sqlite_utils.migrations import Migrations

from ..core.errors import Corrupt, ForeignDatabase, LessorError
from ..core.wire.codec import INT_MAX, dumps
from .failures import ANOTHER_DIRECTORY, corruption_error, data_loss_error

PAGE_BYTES: Final = 4096
"""The page size of every SQLite file. A commit adds at least one page to the write-ahead log for each table it changes.

A page must fill a disk block. A lost write is detected by comparing pages, and would go unnoticed if it reverted a vote
together with the page that holds the sum of the votes (P2)."""

DISPLAY_NAMES: Final = {"journal": "the journal", "leases": "the lease state"}
"""What error messages call each kind of database, unless it has a file name."""


@dataclass(frozen=True, slots=True)
class Schema:
    """One kind of database and its migrations. A migration must never change once it has been released.

    Attributes:
        irreplaceable: whether losing a transaction would break a Paxos promise. If so, the WAL is verified too.
        exclusive: whether this process is the database's only reader while it is open.
        deferred: the first migration of each group that is postponed until a call to `Database.upgrade`, so that older
            releases can still open the database.
    """

    kind: str
    migrations: Migrations
    irreplaceable: bool
    exclusive: bool = False
    deferred: tuple[str, ...] = ()

    def next_deferred(self, applied: Collection[str]) -> str | None:
        """Return the first deferred migration that is not in `applied`, or None."""
        return next((name for name in self.deferred if name not in applied), None)


Row = tuple[Any, ...]
"""The values of a table's columns, followed by their checksum."""


@dataclass(frozen=True, slots=True, eq=False)
class Table:
    """A table as of one schema version.

    Attributes:
        columns: all columns but the checksum. The first is the primary key, a non-negative integer.
        defaults: the default values of the trailing columns that were added by migrations. See `strip_defaults`.
    """

    name: str
    columns: tuple[str, ...]
    defaults: tuple[int | str | bytes, ...] = ()

    @property
    def key(self) -> str:
        return self.columns[0]


META: Final = Table("meta", ("id", "kind", "cluster", "node", "incarnation"))


@dataclass(frozen=True, slots=True)
class Owner:
    """Identifies the cluster, node and data directory incarnation that a database belongs to."""

    cluster: str
    node: int
    incarnation: int


def define_schema(kind: str, *, irreplaceable: bool, exclusive: bool = False, deferred: tuple[str, ...] = ()) -> Schema:
    """Return a new schema whose first migration creates the `meta` table, which records the owner."""
    migrations = Migrations(f"lessor.{kind}")

    @migrations()
    def m000_meta(db: sqlite_utils.Database) -> None:
        columns = {"id": int, "kind": str, "cluster": str, "node": int, "incarnation": int, "checksum": int}
        db.table("meta").create(columns, pk="id", not_null=columns.keys() - {"id"})

    return Schema(kind, migrations, irreplaceable, exclusive, deferred)


def checksum(*columns: object) -> int:
    """Compute the checksum that is stored in the last column of a row."""
    return zlib.crc32(dumps(columns))


def checksum_each(rows: Iterable[Sequence[object]]) -> tuple[int, ...]:
    """Compute the `checksum` of many rows, without a Python call or a new encoder for each."""
    return tuple(map(zlib.crc32, map(CBOREncoder(BytesIO()).encode_to_bytes, rows)))


def strip_defaults(columns: Sequence[Any], defaults: Sequence[Any]) -> Sequence[Any]:
    """Drop trailing columns that were added by a migration and still hold their default value.

    A row's checksum covers only the remaining columns, so adding a column does not require rewriting existing rows.
    """
    count = len(columns)
    for default in reversed(defaults):
        if columns[count - 1] != default:
            break
        count -= 1
    return columns[:count]


def append_checksum(columns: Sequence[Any], defaults: Sequence[Any] = ()) -> Row:
    """Return a complete row: the columns followed by their checksum. See `strip_defaults` for `defaults`."""
    return (*columns, checksum(*strip_defaults(columns, defaults)))


class Rows(Protocol):
    """The result of a table scan, which the caller must close."""

    def __iter__(self) -> Iterator[Row]: ...

    def close(self) -> None: ...


class Transaction:
    """A reusable context manager that runs a block inside a transaction.

    `with database.transaction` commits the block atomically and durably. `with database.uncommitted` leaves the
    transaction open for the next block of either kind. Any failure rolls back and disables the database.
    """

    __slots__ = ("_commit_on_exit", "_database")

    def __init__(self, database: Database, *, commit_on_exit: bool = True) -> None:
        self._database = database
        self._commit_on_exit = commit_on_exit

    def __enter__(self) -> None:
        database = self._database
        database.raise_if_failed()
        try:
            database.begin()
        except database.driver_errors as error:
            raise database.fail(error, "write to") from error

    def __exit__(
        self, exc_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> Literal[False]:
        database = self._database
        if error is None:
            try:
                if self._commit_on_exit:
                    database.commit()
            except database.driver_errors as commit_error:
                raise database.fail(commit_error, "write to") from commit_error
        else:
            failure = database.fail(error, "write to")
            if isinstance(error, database.driver_errors):
                raise failure from error
        return False


class Database(ABC):
    """An open database holding one schema. Only one thread may use it at a time.

    Methods raise `Corrupt` if they find invalid data, and `StorageFailed` if the backend fails or has failed before.
    The outcome of a failed write is unknown, so the node must stop.
    """

    driver_errors: ClassVar[tuple[type[Exception], ...]]
    """The exception types that are translated into lessor errors."""

    wrong_owner_hint: ClassVar[str] = f"correct --node-id or --cluster-name, or {ANOTHER_DIRECTORY}"
    """Advice for the operator if the database belongs to another node."""

    upgraded: bool
    """Whether the first group of deferred migrations has been applied."""

    pending_migration: str | None
    """The first migration that the next `upgrade` will apply, or None if the schema is up to date."""

    def __init__(self, name: str, schema: Schema, node: int) -> None:
        self.name = name  # identifies the database in error messages
        self.schema = schema
        self.node = node
        self.transaction = Transaction(self)
        self.uncommitted = Transaction(self, commit_on_exit=False)
        self._failure: LessorError | None = None

    # --- backend interface -------------------------------------------------------------------------------------------

    @abstractmethod
    def begin(self) -> None:
        """Begin a transaction unless one is already open."""

    @abstractmethod
    def commit(self) -> None:
        """Commit the transaction durably."""

    @abstractmethod
    def rollback(self) -> None:
        """Roll back the open transaction, if any."""

    @abstractmethod
    def translate_error(self, error: BaseException, action: str, *, reading: bool) -> LessorError:
        """Convert a driver error into a lessor error. `action` is the verb in "cannot <action> <database>"."""

    @abstractmethod
    def upgrade(self) -> None:
        """Apply the next group of deferred migrations. Older releases cannot open the database afterwards."""

    def check_integrity(self) -> None:  # noqa: B027 - optional: only SQLite needs this
        """Verify the backend's own structures, which row checksums do not cover."""

    def probe(self) -> None:  # noqa: B027 - optional: a local disk can only be probed by writing to it
        """Make a round trip to the backend, so that a hung store is noticed even while the cluster is idle."""

    def maybe_checkpoint(self, bytes_committed: int) -> None:  # noqa: B027 - optional: only SQLite needs this
        """Account for the approximate size of a commit, and checkpoint once enough data has accumulated."""

    def checkpoint(self) -> None:  # noqa: B027 - optional: only SQLite needs this
        """Checkpoint the write-ahead log now, typically after a large transaction."""

    @abstractmethod
    def close(self) -> None:
        """Close the connection. Idempotent."""

    # --- rows: read inside `reading` or a transaction, and write inside a transaction --------------------------------

    @abstractmethod
    def rows(self, table: Table, first: int = -INT_MAX - 1, last: int = INT_MAX) -> Rows:
        """Return the rows with keys from `first` to `last`, in key order. The caller verifies their checksums."""

    @abstractmethod
    def last_key(self, table: Table) -> int:
        """Return the largest key, or 0 if the table is empty."""

    @abstractmethod
    def sum_checksums(self, table: Table, first: int, last: int) -> int:
        """Add up the stored checksums of the rows with keys from `first` to `last`, inclusive."""

    @abstractmethod
    def put(self, table: Table, row: Row) -> None:
        """Insert a row, or replace the one with the same key."""

    @abstractmethod
    def put_many(self, table: Table, rows: Iterable[Row]) -> None:
        """Insert or replace several rows."""

    def begin_rewrite(self, tables: Collection[Table]) -> None:  # noqa: B027 - optional: SQL has long transactions
        """Announce a long transaction that replaces all rows of these tables, with `delete_many` and `insert_many`.

        It does not read them. `find_leftovers` must come first, and again after a rewrite that was rolled back.
        """

    def find_leftovers(self, tables: Collection[Table]) -> None:  # noqa: B027 - as above
        """Look for rows that an earlier process left behind when it rewrote these tables, to delete them later."""

    def insert_many(self, table: Table, rows: Iterable[Row]) -> None:
        """Insert rows whose keys are not in the table, which some backends can do much faster."""
        self.put_many(table, rows)

    @abstractmethod
    def delete_many(self, table: Table, keys: Iterable[int]) -> None:
        """Delete the rows with these keys, where they exist."""

    @abstractmethod
    def delete_upto(self, table: Table, last: int) -> int:
        """Delete the rows with keys up to and including `last`. Return their number, or 0 if it is not known yet."""

    @abstractmethod
    def clear(self, table: Table) -> None:
        """Delete all rows."""

    # --- ownership ---------------------------------------------------------------------------------------------------

    def read_owner(self) -> Owner | None:
        """Return the recorded owner, or None if there is none yet."""
        row = self.read_single_row(META)
        if row is None:
            return None
        _, kind, cluster, node, incarnation = row
        if kind != self.schema.kind:
            raise self.corruption_error(f"it is marked as a {kind} database, not a {self.schema.kind} database")
        return Owner(cluster, node, incarnation)

    def write_owner(self, owner: Owner) -> None:
        """Record the owner. Must be called inside a transaction."""
        row = (1, self.schema.kind, owner.cluster, owner.node, owner.incarnation)
        self.put(META, append_checksum(row))

    def verify_owner(self, expected: Owner) -> None:
        """Raise `ForeignDatabase` unless the database belongs to the expected cluster, node and data directory."""
        actual = self.read_owner()
        if actual is None:
            raise self.corruption_error("it has no recorded owner")
        if (actual.cluster, actual.node) != (expected.cluster, expected.node):
            raise ForeignDatabase(
                f"{self.name} belongs to node {actual.node} of cluster {actual.cluster!r}, but this is node "
                f"{expected.node} of cluster {expected.cluster!r}; {self.wrong_owner_hint}"
            )
        if actual.incarnation != expected.incarnation:
            raise data_loss_error(self.name, expected.node, "belongs to another data directory")

    # --- reading and error handling ----------------------------------------------------------------------------------

    def read_single_row(self, table: Table) -> tuple[Any, ...] | None:
        """Read and verify the only row of a table, and return its columns. Return None if the table is empty."""
        with self.reading(), closing(self.rows(table)) as scan:
            rows = list(scan)
        if not rows:
            return None
        *values, stored_checksum = rows[0]
        if len(rows) != 1 or checksum(*strip_defaults(values, table.defaults)) != stored_checksum:
            raise self.corruption_error(f"the row in table {table.name} is invalid")
        return tuple(values)

    @contextmanager
    def reading(self) -> Iterator[None]:
        """Wrap a block of reads, translating driver errors."""
        self.raise_if_failed()
        with self.translating_errors("read"):
            yield

    @contextmanager
    def translating_errors(self, action: str) -> Iterator[None]:
        """Translate driver errors as `reading` does. This can also be used while the database is being opened."""
        try:
            yield
        except self.driver_errors as error:
            raise self.fail(error, action, reading=True) from error

    def corruption_error(self, detail: str) -> Corrupt:
        return corruption_error(self.name, self.node, detail)

    def fail(self, error: BaseException, action: str, *, reading: bool = False) -> LessorError:
        """Mark the database as failed, roll back if possible, and return the error to raise."""
        self._failure = self.translate_error(error, action, reading=reading)
        self.rollback()
        return self._failure

    def raise_if_failed(self) -> None:
        """Re-raise the earlier failure, if there was one."""
        if self._failure is not None:
            raise type(self._failure)(*self._failure.args)


class DatabaseClient:
    """Base class for the journal and the lease tables, each of which owns an open database."""

    _database: Database

    def probe(self) -> None:
        """See `Database.probe`."""
        self._database.probe()

    def close(self) -> None:
        """Close the database. Idempotent."""
        self._database.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc_info: object) -> None:
        self.close()


class Store(Protocol):
    """A backend that stores a node's journal and lease tables."""

    def is_initialized(self) -> bool:
        """Return whether a node has already stored data here."""

    def create(self, schema: Schema, owner: Owner) -> Database:
        """Create and open an empty database, discarding anything left by this owner's interrupted initialization.

        Raises:
            ForeignDatabase: the store holds another owner's tables, which are left untouched.
            StorageFailed: the database cannot be written.
        """

    def open(self, schema: Schema, owner: Owner) -> Database:
        """Open an existing database.

        Raises:
            ForeignDatabase: the database is missing, belongs to another owner, or was written by a newer release.
            Corrupt: the database is corrupt.
            StorageFailed: the database cannot be opened, read or written.
        """

    def close(self) -> None:
        """Release whatever the databases share. Close them first. Idempotent."""
