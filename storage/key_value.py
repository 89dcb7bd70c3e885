"""The storage backend for a key-value store that the user provides (`lessor.store`).

Format 1: a row is a CBOR array under `lessor/<kind>/<table>/<key as 16 hex digits>`, and `lessor/control/` holds
`format`, `writer` and, for each kind of database, a head with its commit number and migrations.

A large snapshot would be too much for one commit, so each table has a second place, `<table>-b`. A *rewrite* fills the
unused place in many commits, and the last one switches the head to it. Later commits delete the old rows.

The interface has no locks, so a process takes over a store by writing a random `writer` ID before it loads any data.
Every commit reads the control keys before and after it writes. If the second read still finds this process's ID, any
successor will see the commit; otherwise, the commit fails and is never acknowledged. As with PostgreSQL, commit numbers
are also recorded in the data directory, and a store that has lost commits is rejected.
"""

import os
import secrets
from collections import defaultdict
from collections.abc import Collection, Generator, Iterable, Mapping
from pathlib import Path
from typing import Any, Final

from ..core.errors import ForeignDatabase, LessorError, Malformed
from ..core.wire.codec import INT_MAX, dumps, loads
from ..platforms.fsync import sync_directory, sync_file
from .commit_positions import CommitPositions
from .database import DISPLAY_NAMES, Database, Owner, Row, Schema, Table, append_checksum, checksum
from .failures import AdvisedMessage, StorageFailed, corruption_error, replacement_advice, translate_os_error
from .migrations import expected_layout, is_upgraded
from .store_connection import CONTRACT_HINT, StoreConnection
from .store_files import COMMITS_FILE, NAME_FILE, STORE_DIRECTORY, read_store_name
from .store_spec import CustomStore

FORMAT: Final = 1
"""The version of the key layout. Changes to tables are tracked as migrations instead, as in the SQL backends."""

_CONTROL_PREFIX: Final = b"lessor/control/"
_FORMAT_KEY: Final = _CONTROL_PREFIX + b"format"
_WRITER_KEY: Final = _CONTROL_PREFIX + b"writer"
_AFTER_ALL: Final = b"z"
"""Appended to a prefix, this sorts after every key that lessor writes under it."""

_KEY_DIGITS: Final = 16

_MOVED: Final = "moved:"
"""Precedes the name of a table that is in its second place. The head lists these among its migrations, so that a
release that would look in the wrong place refuses the store as too new."""

LEFTOVERS_PER_COMMIT: Final = 1_000
"""How many rows a commit deletes from unused places. That takes a few milliseconds, for which votes have to wait."""


class KeyValueBackend:
    """A `Store` backed by a user's key-value store, plus the commit numbers kept in the data directory."""

    def __init__(self, spec: CustomStore, directory: Path, node: int, *, read_only: bool = False) -> None:
        """Open the user's store. With `read_only`, do not take it over; the caller must check `commits`."""
        self.positions: Final = CommitPositions(directory / COMMITS_FILE, node)
        self.writer_id: Final = secrets.token_hex(16).encode()
        self.commits: Final[dict[str, int]] = {}
        """The number of the last commit that each kind of database had when it was opened."""
        self._spec = spec
        self._directory = directory
        self._node = node
        self._read_only = read_only
        self._control: dict[bytes, bytes] = {}  # the control keys as this process left them; empty until it takes over
        try:
            (directory / STORE_DIRECTORY).mkdir(mode=0o700, exist_ok=True)
        except OSError as error:
            raise translate_os_error(error, directory) from error
        self.connection: Final = StoreConnection(spec, directory / STORE_DIRECTORY)

    def is_initialized(self) -> bool:
        return (self._directory / NAME_FILE).exists()

    def create(self, schema: Schema, owner: Owner) -> KeyValueDatabase:
        database = KeyValueDatabase(self, schema, owner.node)
        self._require_unused(database, owner)
        self._take_over()
        self._require_unused(database, owner)  # another node may have been initializing the store
        with database.translating_errors("create"):
            self._record_name()
            self.positions.create(schema.kind)
        database.start_empty()
        return database

    def open(self, schema: Schema, owner: Owner) -> KeyValueDatabase:
        database = KeyValueDatabase(self, schema, owner.node)
        self._verify(database, owner)
        if not self._read_only and not self._control:
            self._take_over()
            self._verify(database, owner)  # the previous writer may have committed in the meantime
        return database

    def close(self) -> None:
        self.connection.close()

    # --- opening -----------------------------------------------------------------------------------------------------

    def _require_unused(self, database: KeyValueDatabase, owner: Owner) -> None:
        self._check_format(self._read_control())
        # This owner's interrupted initialization leaves only rows that the next one overwrites.
        if database.read_owner() != owner and database.has_rows():
            raise ForeignDatabase(
                f"{database.name} already exists and belongs to another node or data directory; each node needs its "
                "own store, so point --store at an empty one, or empty this one if its node has been replaced"
            )

    def _verify(self, database: KeyValueDatabase, owner: Owner) -> None:
        control = self._read_control()
        self._check_format(control)
        if database.head_key not in control:
            raise ForeignDatabase(
                AdvisedMessage(
                    f"{database.name} is missing: either the store was emptied, or it is not the one that the data "
                    f"directory was created with ({read_store_name(self._directory)})",
                    f"Correct --store and its options; if the data is gone, {replacement_advice(owner.node)}",
                )
            )
        self.commits[database.schema.kind] = commit_number = database.load_head(control[database.head_key])
        database.verify_owner(owner)
        if self._read_only:
            return
        with database.translating_errors("open"):
            expected = self.positions.read(database.schema.kind)
        if commit_number < expected:
            raise ForeignDatabase(
                f"{database.name} ends at commit {commit_number}, but node {owner.node} has made commit {expected}: it "
                "was restored from a backup, or does not commit durably, so the node's promises are lost. If a "
                f"complete store still exists, point --store at it; otherwise, {replacement_advice(owner.node)}"
            )

    def _check_format(self, control: Mapping[bytes, bytes]) -> None:
        if not control:
            return
        version = control.get(_FORMAT_KEY, b"")
        if version == b"%d" % FORMAT:
            return
        if version.isdigit() and int(version[:9]) > FORMAT:
            raise ForeignDatabase(
                f"{self.connection.name} has format {version.decode()}, but this release of lessor supports only "
                f"{FORMAT}: it was written by a newer one; use that release, because the format cannot be downgraded"
            )
        raise corruption_error(self.connection.name, self._node, "its format version is invalid")

    def _record_name(self) -> None:
        """Tie the data directory to a key-value store, and make the store's own new files durable."""
        with os.fdopen(
            os.open(self._directory / NAME_FILE, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb"
        ) as file:
            file.write(f"{self._spec}\n".encode())
            file.flush()
            sync_file(file.fileno())
        sync_directory(self._directory / STORE_DIRECTORY)
        sync_directory(self._directory)

    # --- a single writer ---------------------------------------------------------------------------------------------

    def _take_over(self) -> None:
        with self.connection.lock:
            if self._control:
                return
            self.connection.commit({_FORMAT_KEY: b"%d" % FORMAT, _WRITER_KEY: self.writer_id})
            control = self._read_control()
            if control.get(_WRITER_KEY) != self.writer_id:
                raise StorageFailed(
                    f"{self.connection.name} did not return what was just committed. If another node uses it, give "
                    f"each node its own store; otherwise, {CONTRACT_HINT}"
                )
            self._control = control

    def commit(self, batch: Mapping[bytes, bytes | None], head_key: bytes, head: bytes) -> None:
        """Commit a database's changes together with its new head, unless another process has taken over."""
        with self.connection.lock:
            self.check_control()
            self.connection.commit({**batch, head_key: head})
            self._control[head_key] = head
            self.check_control()

    def check_control(self) -> None:
        """Raise `ForeignDatabase` unless the control keys are as this process left them."""
        with self.connection.lock:
            if self._read_control() != self._control:
                message = AdvisedMessage(
                    f"{self.connection.name} changed while node {self._node} was using it: another process took it "
                    "over, or it was emptied or rolled back",
                    "Make sure that only this node uses it, then restart the node",
                )
                raise self.connection.fail(ForeignDatabase(message))

    def _read_control(self) -> dict[bytes, bytes]:
        return self.connection.read(_CONTROL_PREFIX, _CONTROL_PREFIX + _AFTER_ALL)


class KeyValueDatabase(Database):
    """One schema in the store. A transaction is buffered in memory, and committed as a single batch."""

    driver_errors = (StorageFailed, ForeignDatabase, OSError)  # OSError comes from the data directory
    wrong_owner_hint = "point --store at another store"

    def __init__(self, backend: KeyValueBackend, schema: Schema, node: int) -> None:
        """Create the handle. `load_head` or `start_empty` must follow."""
        super().__init__(f"{DISPLAY_NAMES[schema.kind]} in {backend.connection.name}", schema, node)
        self.head_key: Final = _CONTROL_PREFIX + schema.kind.encode()
        self._backend = backend
        self._prefix = f"lessor/{schema.kind}/".encode()
        self._changes: defaultdict[str, dict[bytes, bytes | None]] = defaultdict(dict)  # uncommitted, by table
        self._commit_number = 0
        self._moved: set[str] = set()  # the tables that are in their second place
        self._rewriting: set[str] = set()  # the tables that change places when the transaction commits
        self._replaced: dict[bytes, None] = {}  # their old rows
        self._leftovers: dict[bytes, None] = {}  # the rows in unused places, except those of the current rewrite

    def load_head(self, head: bytes) -> int:
        """Restore the schema version from the stored head, and return the number of the last commit."""
        match _decode(head):
            case [int(number), bytes(writer_id), str(migrations), stored] if stored == checksum(
                number, writer_id, migrations
            ):
                names = migrations.split()
                self._set_migrations({name for name in names if not name.startswith(_MOVED)})
                self._moved = {name.removeprefix(_MOVED) for name in names if name.startswith(_MOVED)}
                # Skip a number, because a commit from the previous writer may still be in flight. If it overwrites
                # one of ours, it then lowers the commit number, which the next start detects.
                self._commit_number = number + 1
                return number
        raise self.corruption_error("its commit number is unreadable")

    def start_empty(self) -> None:
        """Set the schema version of a new database."""
        self._set_migrations(set(expected_layout(self.schema, self.schema.next_deferred(()))[0]))

    def has_rows(self) -> bool:
        return bool(self._backend.connection.read(self._prefix, self._prefix + _AFTER_ALL))

    def _set_migrations(self, applied: set[str]) -> None:
        """Apply all migrations up to the next deferred one. No row changes: missing columns have their defaults."""
        self.upgraded = is_upgraded(self.schema, applied, self.name, self.node)
        self.pending_migration = self.schema.next_deferred(applied)
        self._migrations = " ".join(sorted(expected_layout(self.schema, self.pending_migration)[0]))

    def upgrade(self) -> None:
        with self.transaction:
            assert self.pending_migration is not None
            self._set_migrations({*self._migrations.split(), self.pending_migration})

    # --- rows --------------------------------------------------------------------------------------------------------

    def rows(self, table: Table, first: int = 0, last: int = INT_MAX) -> Generator[Row]:
        for key, value in self._scan(table, first, last).items():
            yield _decode_row(table, self._parse_key(table, key), value)

    def last_key(self, table: Table) -> int:
        keys = self._scan(table)
        return self._parse_key(table, max(keys)) if keys else 0

    def sum_checksums(self, table: Table, first: int, last: int) -> int:
        total = 0
        for key, value in self._scan(table, first, last).items():
            row = _decode_row(table, self._parse_key(table, key), value)
            if type(row[-1]) is not int:
                raise self.corruption_error(f"row {row[0]} of {table.name} is invalid")
            total += row[-1]
        return total

    def put(self, table: Table, row: Row) -> None:
        self._changes[table.name][self._build_key(table, row[0])] = _encode_row(row)

    def put_many(self, table: Table, rows: Iterable[Row]) -> None:
        for row in rows:
            self.put(table, row)

    def begin_rewrite(self, tables: Collection[Table]) -> None:
        self._rewriting = {table.name for table in tables}

    def find_leftovers(self, tables: Collection[Table]) -> None:
        with self.reading():
            for table in tables:
                start, stop = (self._build_key(table, key, unused=True) for key in (0, INT_MAX + 1))
                self._leftovers.update(dict.fromkeys(self._backend.connection.read(start, stop)))

    def insert_many(self, table: Table, rows: Iterable[Row]) -> None:
        if table.name in self._rewriting:
            self._commit_batch({self._build_key(table, row[0], unused=True): _encode_row(row) for row in rows})
        else:
            self.put_many(table, rows)

    def delete_many(self, table: Table, keys: Iterable[int]) -> None:
        deletions = {self._build_key(table, key): None for key in keys}
        if table.name in self._rewriting:
            self._replaced.update(deletions)
            self._delete_leftovers()
        else:
            self._changes[table.name].update(deletions)

    def delete_upto(self, table: Table, last: int) -> int:
        keys = self._scan(table, 0, last)
        self._changes[table.name].update(dict.fromkeys(keys))
        return len(keys)

    def clear(self, table: Table) -> None:
        self.delete_upto(table, INT_MAX)

    def _build_key(self, table: Table, key: int, *, unused: bool = False) -> bytes:
        place = b"-b" if (table.name in self._moved) != unused else b""
        return b"%s%s%s/%0*x" % (self._prefix, table.name.encode(), place, _KEY_DIGITS, key)

    def _parse_key(self, table: Table, key: bytes) -> int:
        digits = key[-_KEY_DIGITS:]
        if not digits.strip(b"0123456789abcdef") and key == self._build_key(table, number := int(digits, 16)):
            return number
        raise self.corruption_error(f"table {table.name} has the invalid key {key!r}")

    def _scan(self, table: Table, first: int = 0, last: int = INT_MAX) -> dict[bytes, bytes]:
        """Read the rows from `first` to `last` in key order, including the changes made by the open transaction."""
        if first > last:
            return {}
        start, stop = self._build_key(table, first), self._build_key(table, last + 1)
        stored = self._backend.connection.read(start, stop)
        changes = {key: value for key, value in self._changes[table.name].items() if start <= key < stop}
        if not changes:
            return stored
        return {key: value for key, value in sorted({**stored, **changes}.items()) if value is not None}

    # --- transactions ------------------------------------------------------------------------------------------------

    def begin(self) -> None:
        """Do nothing: the store is not involved until the commit."""

    def commit(self) -> None:
        batch = {key: value for changes in self._changes.values() for key, value in changes.items()}
        self._changes.clear()
        if self._rewriting:
            while self._leftovers:  # they must not become part of the new tables
                self._delete_leftovers()
            self._moved ^= self._rewriting
            self._leftovers, self._replaced, self._rewriting = self._replaced, {}, set()
        self._commit_batch(batch)

    def _delete_leftovers(self) -> None:
        if self._leftovers:
            self._commit_batch({})

    def _commit_batch(self, batch: dict[bytes, bytes | None]) -> None:
        """Commit durably, and record the commit's number in the store and in the data directory."""
        if leftovers := self._leftovers:
            for key in batch:
                leftovers.pop(key, None)
            batch.update(leftovers.popitem() for _ in range(min(len(leftovers), LEFTOVERS_PER_COMMIT)))
        self._commit_number += 1
        migrations = " ".join([self._migrations, *sorted(_MOVED + name for name in self._moved)])
        head = dumps(append_checksum((self._commit_number, self._backend.writer_id, migrations)))
        self._backend.commit(batch, self.head_key, head)
        self._backend.positions.write(self.schema.kind, self._commit_number, sync=not self.schema.irreplaceable)

    def rollback(self) -> None:
        self._changes.clear()
        self._replaced, self._rewriting = {}, set()

    def translate_error(self, error: BaseException, action: str, *, reading: bool) -> LessorError:  # noqa: ARG002
        if isinstance(error, LessorError):  # already translated
            return type(error)(*error.args)
        if isinstance(error, OSError):
            return translate_os_error(error, self._backend.positions.path.parent)
        return StorageFailed(
            f"cannot {action} {self.name}: {error} ({type(error).__name__}); the node is shutting down and must be "
            "restarted"
        )

    def probe(self) -> None:
        with self.reading():
            self._backend.check_control()
        with self.uncommitted:
            self._delete_leftovers()  # an idle node makes no other commits

    def close(self) -> None:
        """Discard the open transaction. The store itself stays open until the data directory is closed."""
        self.rollback()
        self._failure = self._failure or StorageFailed(f"{self.name} is closed")


def _encode_row(row: Row) -> bytes:
    if any(isinstance(value, int) and not -INT_MAX <= value <= INT_MAX for value in row):
        raise OverflowError("int out of range")  # as in the SQL backends; it might not be readable again
    return dumps(row)


def _decode(value: bytes) -> list[Any]:
    """Decode a stored array of plain values. Return an empty list if `value` is anything else."""
    try:
        items = loads(value)
    except Malformed:
        return []
    return items if type(items) is list and all(type(item) in (int, str, bytes) for item in items) else []


def _decode_row(table: Table, key: int, value: bytes) -> Row:
    """Decode a row, filling in the columns that were added after it was written.

    An unreadable or misplaced value becomes a row without a checksum, so that the caller treats it as it would any
    other corrupt row.
    """
    items = _decode(value)
    missing = len(table.columns) + 1 - len(items)
    if not 0 <= missing <= len(table.defaults) or items[0] != key:
        return (key, *[None] * len(table.columns))
    return (*items[:-1], *table.defaults[len(table.defaults) - missing :], items[-1])
