"""The lease state of a node on disk, in tables that an operator can read with the sqlite3 shell.

They lack the log entries since the last save, which the journal can replay. Each row ends with a checksum. The header
has the number of rows and the sum of their checksums. So changes by anything but lessor are detected, and also a page
whose write the disk has lost, which has old rows with correct checksums. The latest events have a table of their own:
see `event_table`.
"""

import json
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing
from dataclasses import asdict, astuple
from json.encoder import encode_basestring
from operator import attrgetter
from types import TracebackType
from typing import Any, Final, Self

import sqlite_utils

from ..core.ballot import Ballot
from ..core.errors import Corrupt, InvariantBroken, Malformed
from ..core.state.machine import LeaseState
from ..core.state.records import RECORD_KINDS, StateHeader
from ..core.wire import versions
from ..core.wire.codec import dumps, from_list, loads, to_list
from ..core.wire.commands import NamespaceConfig
from ..core.wire.entries import NO_CHANGE, Members, Voter
from ..core.wire.resources import Resource
from . import event_table
from .database import PAGE_BYTES, Connection, Owner, Store, checksum, new_schema, put, without_defaults
from .event_table import EventTable
from .failures import damaged

SCHEMA: Final = new_schema(
    "leases", irreplaceable=False, deferred="m002_state_version_2", deferred_next="m006_byte_quotas"
)

ROW_BYTES: Final = 256
"""What a changed row adds to the log besides its blobs, about."""

_HEADER: Final = {
    "id": int, "applied_upto": int, "clock_ms": int, "base_ms": int, "term_counter": int, "term_node": int,
    "last_token": int, "last_claim": int, "last_session": int, "revision": int, "last_item": int,
    "rows": int, "rows_sum": int, "snapshot_upto": int,
}  # fmt: skip
_COLUMNS: Final[dict[str, dict[str, type]]] = {
    "sessions": {
        "session": int, "key": bytes, "timeout_ms": int, "description": str, "expires_at_ms": int, "acked_below": int,
        "refused_below": int, "replies": bytes, "namespace": str, "attach": int,
    },
    "claims": {
        "claim": int, "namespace": str, "resources": str, "holder": str, "data": bytes, "session": int, "detached": int,
        "ttl_ms": int, "since_ms": int, "token": int, "ends_at_ms": int, "max_hold_ms": int, "hold_until_ms": int,
        "chain": int, "watermark": int,
    },
    "lapses": {
        "number": int, "claim": int, "namespace": str, "resources": str, "holder": str, "token": int, "since_ms": int,
        "ended_at_ms": int, "closed_until_ms": int, "why": str,
    },
    "semaphores": {"number": int, "namespace": str, "path": str, "limit": int, "data": bytes},
    "pins": {"number": int, "namespace": str, "path": str, "entities": str},
    "registers": {"number": int, "namespace": str, "path": str, "version": int, "token": int, "data": bytes},
    "namespaces": {"number": int, "name": str, "config": str},
}  # fmt: skip
"""The columns of each kind of record, in the order of its fields. The first one is its number."""

_ADDED: Final[dict[str, dict[str, int | str]]] = {
    "header": {"version": versions.FIRST, "cluster": 0, "members": ""},
    "lapses": {"cause": "", "owner": ""},
    "sessions": {"owner": ""},
    "claims": {"owner": ""},
    "semaphores": {"owner": ""},
    "pins": {"owner": ""},
    "registers": {"owner": ""},
}
"""The columns that later versions of the state added, by table, with their defaults.

The checksum of a row includes them only up to the last one without its default value. So existing rows need not be
rewritten when the columns are added."""

_to_json: Final = json.JSONEncoder(ensure_ascii=False).encode


def _resources_to_text(resources: tuple[Resource, ...]) -> str:
    """Return the same text as `_to_json` would, without creating an encoder. This runs for every renewal."""
    items = [
        f"[[{', '.join(map(encode_basestring, one.path))}], {one.mode:d}, {one.count:d}, {one.limit:d}]"
        for one in resources
    ]
    return f"[{', '.join(items)}]"


def _resources_of_text(text: str) -> tuple[Resource, ...]:
    return tuple(Resource(tuple(path), mode, count, limit) for path, mode, count, limit in json.loads(text))


def _members_to_text(members: Members) -> str:
    return _to_json([members.epoch, *map(astuple, members.voters)]) if members != NO_CHANGE else ""


def _members_of_text(text: str) -> Members:
    if not text:
        return NO_CHANGE
    epoch, *voters = json.loads(text)
    return Members(epoch, tuple(Voter(*voter) for voter in voters))


_CONVERTERS: Final[dict[str, tuple[Callable[[Any], Any], Callable[[Any], Any]]]] = {
    "resources": (_resources_to_text, _resources_of_text),
    "path": (lambda path: _to_json(list(path)), lambda text: tuple(json.loads(text))),
    "entities": (lambda names: _to_json(list(names)), lambda text: tuple(json.loads(text))),
    "config": (lambda config: _to_json(asdict(config)), lambda text: NamespaceConfig(**json.loads(text))),
    "replies": (
        lambda replies: dumps([to_list(reply) for reply in replies]),
        lambda blob: tuple(from_list(reply) for reply in loads(blob)),
    ),
    "detached": (int, bool),
    "members": (_members_to_text, _members_of_text),
}
"""For fields that SQLite has no column type for: how to write and read them."""

_AS_IT_IS: Final = (lambda field: field, lambda column: column)


@SCHEMA.migrations()
def m001_lease_state(db: sqlite_utils.Database) -> None:
    """Create a table for each kind of record, and the header with its single row."""
    for name, columns in ({"header": _HEADER} | _COLUMNS).items():
        key, *others = columns
        db.table(name).create({**columns, "checksum": int}, pk=key, not_null={*others, "checksum"})


@SCHEMA.migrations()
def m002_state_version_2(db: sqlite_utils.Database) -> None:
    """Add the columns that version 2 of the state needs."""
    db.table("header").add_column("version", int, not_null_default=versions.FIRST)
    db.table("header").add_column("cluster", int, not_null_default=0)
    db.table("lapses").add_column("cause", str, not_null_default="")


@SCHEMA.migrations()
def m003_events(db: sqlite_utils.Database) -> None:
    """Add the table of the latest events."""
    event_table.create(db)


@SCHEMA.migrations()
def m004_members(db: sqlite_utils.Database) -> None:
    """Add the members, which the log can change from version 3 of the state on."""
    db.table("header").add_column("members", str, not_null_default="")


@SCHEMA.migrations()
def m005_owners(db: sqlite_utils.Database) -> None:
    """Add in whose quota a session or claim counts, from version 3 of the state on."""
    for table in ("sessions", "claims"):
        db.table(table).add_column("owner", str, not_null_default="")


@SCHEMA.migrations()
def m006_byte_quotas(db: sqlite_utils.Database) -> None:
    """Add in whose byte quota the other records count, from version 4 of the state on."""
    for table in ("lapses", "semaphores", "pins", "registers"):
        db.table(table).add_column("owner", str, not_null_default="")


class _Header:
    """The SQL for the header, and its row."""

    def __init__(self, added: dict[str, int | str]) -> None:
        self._added = tuple(added)
        self.defaults = tuple(added.values())
        self.columns = (*_HEADER, *added)
        self.put = put("header", (*self.columns, "checksum"))

    def row(self, state: LeaseState, snapshot_upto: int, rows_sum: int) -> tuple[Any, ...]:
        """Return the header row of a state."""
        header = state.header
        columns = (
            1,
            header.applied_upto,
            header.clock_ms,
            header.base_ms,
            *header.term,
            header.last_token,
            header.last_claim,
            header.last_session,
            header.revision,
            header.last_item,
            sum(len(part) for part in state.tables.values()),
            rows_sum,
            snapshot_upto,
            *[_CONVERTERS.get(name, _AS_IT_IS)[0](getattr(header, name)) for name in self._added],
        )
        return _row(columns, self.defaults)

    def read_added(self, columns: Sequence[Any]) -> list[Any]:
        """Return the fields of the columns that were added."""
        return [_CONVERTERS.get(name, _AS_IT_IS)[1](column) for name, column in zip(self._added, columns, strict=True)]


class _Table:
    """The SQL for one kind of record, and its rows."""

    def __init__(self, name: str, added: dict[str, int | str]) -> None:
        columns = (*_COLUMNS[name], *added)
        self._defaults = tuple(added.values())
        self.name = name
        self.put = put(name, (*columns, "checksum"))
        self.drop = f"DELETE FROM {name} WHERE {columns[0]} = ?"  # noqa: S608
        self.drop_all = f"DELETE FROM {name}"  # noqa: S608
        names = ", ".join(f'"{column}"' for column in columns)
        self.all = f"SELECT {names}, checksum FROM {name} ORDER BY {columns[0]}"  # noqa: S608
        self._cls: type = RECORD_KINDS[name]
        self._fields = attrgetter(*columns)
        self._converters = [
            (place, *_CONVERTERS[column]) for place, column in enumerate(columns) if column in _CONVERTERS
        ]
        self._blobs = [place for place, kind in enumerate(_COLUMNS[name].values()) if kind is bytes]

    def row(self, record: Any) -> tuple[Any, ...]:
        """Return the row of a record."""
        columns = [*self._fields(record)]
        for place, write, _ in self._converters:
            columns[place] = write(columns[place])
        return _row(columns, self._defaults)

    def record(self, row: tuple[Any, ...]) -> Any:
        """Return the record of a row. Raises if anything is wrong with it."""
        *columns, stored = row
        if checksum(*without_defaults(columns, self._defaults)) != stored:
            raise Malformed("its checksum is wrong")
        for place, _, read in self._converters:
            columns[place] = read(columns[place])
        return self._cls(*columns)

    def size(self, row: tuple[Any, ...]) -> int:
        """Return about how many bytes a row adds to the log."""
        size = ROW_BYTES
        for place in self._blobs:
            size += len(row[place])
        return size


class _Format:
    """The tables with the columns that were added up to some state version."""

    def __init__(self, added: dict[str, dict[str, int | str]]) -> None:
        self.header = _Header(added.get("header", {}))
        self.tables = [_Table(name, added.get(name, {})) for name in RECORD_KINDS]


_FORMATS: Final = {
    SCHEMA.deferred: _Format({}),
    SCHEMA.deferred_next: _Format(
        {name: _ADDED[name] for name in ("header", "sessions", "claims")} | {"lapses": {"cause": ""}}
    ),
    None: _Format(_ADDED),
}
"""By the first migration that the file still lacks."""

_NEEDED_FROM: Final = {SCHEMA.deferred: versions.CODES, SCHEMA.deferred_next: versions.BYTE_QUOTAS}
"""The state version that needs each deferred migration. Until then a node can go back to an older release."""


class LeaseTables:
    """The open lease tables. Other processes may read them in the meantime.

    New records reuse the space of deleted ones. So the file grows only to what the cluster once held at the same time,
    which is limited.
    """

    def __init__(self, store: Store, owner: Owner) -> None:
        """Open the lease tables of `owner`.

        Raises:
            ForeignDatabase: they have another owner, or were written by a newer version of lessor.
            Corrupt: they are damaged.
            StorageFailed: they cannot be opened, read or written.
        """
        self.snapshot_upto = 0
        """The slot of the snapshot that these tables last started from, 0 if they started empty."""
        self._state: LeaseState | None = None  # the state that the rows belong to, so that a save writes only changes
        self._sums: dict[str, dict[int, int]] = {}  # by table and number: the checksum of each row
        self._rows_sum = 0
        self._uncommitted: list[dict[str, list[int]]] = []  # by table: records written but not committed
        self._uncommitted_bytes = 0
        self._events = EventTable()
        self._database = store.open(SCHEMA, owner)
        self._format = _FORMATS[self._database.waiting]
        try:
            self._read_header()
        except BaseException:
            self._database.close()
            raise

    @classmethod
    def create(cls, store: Store, owner: Owner) -> None:
        """Create the lease tables of an empty state for `owner`, durably.

        Raises:
            StorageFailed: they cannot be written.
        """
        database = store.create(SCHEMA, owner)
        try:
            with database.transaction as connection:
                database.write_owner(owner)
                header = _FORMATS[database.waiting].header
                connection.execute(header.put, header.row(LeaseState(), 0, 0))
            database.tidy_up()
        finally:
            database.close()

    def load(self) -> LeaseState:
        """Check the file and return its state.

        Raises:
            Corrupt: the file is damaged, or its state is inconsistent.
            StorageFailed: it cannot be read, or it has failed before.
        """
        database = self._database
        self._roll_back_uncommitted()
        database.check()
        header, expected, sum_expected = self._read_header()
        self._clear_sums()
        kinds: list[list[Any]] = []
        for table in self._format.tables:
            with database.reading(), closing(database.connection.execute(table.all)) as rows:
                kinds.append([self._record(table, row) for row in rows])
        found = sum(map(len, kinds))
        if found != expected:
            raise self._damaged(f"it has {found} records, its header says {expected}")
        if self._rows_sum != sum_expected:
            raise self._damaged("its records are not the last ones written")
        try:
            self._state = LeaseState.from_records(header, *kinds)
        except Malformed as error:
            raise self._damaged(str(error)) from error
        if database.upgraded:
            with database.reading():
                self._events.load(database.connection, self._state.history, header.revision)
        return self._state

    def save(self, state: LeaseState) -> None:
        """Write durably what has changed in `state` since the last save.

        Raises:
            InvariantBroken: `state` is not the one that was loaded from these tables or last replaced their contents,
        so its
                changes do not fit them; nothing is written.
            StorageFailed: it may or may not have been written; the node must stop.
            Corrupt: the file was found to be damaged; the node must stop.
        """
        self._require_loaded(state)
        self._upgrade_for(state)
        with self._database.transaction as connection:
            self._write_changes(connection, state, state.count_changes())
            if self._database.upgraded:
                self._uncommitted_bytes += self._events.write(connection, state.history)
            header = self._format.header
            connection.execute(header.put, header.row(state, self.snapshot_upto, self._rows_sum))
        written = self._uncommitted_bytes + 4 * PAGE_BYTES
        self._events.committed()
        self._forget_uncommitted()
        self._database.note_written(written)

    def save_some(self, state: LeaseState, count: int) -> None:
        """Write up to `count` changed records of `state`, and as many events, so that the next `save` has less to do.

        Until that save the file has the state of the last one, also after a crash. Records that change again are
        written again, so that in the end all are from the same slot.

        Raises:
            InvariantBroken, StorageFailed, Corrupt: as `save` does.
        """
        self._require_loaded(state)
        self._upgrade_for(state)
        with self._database.uncommitted as connection:
            self._uncommitted.append(self._write_changes(connection, state, count))
            if self._database.upgraded:
                self._uncommitted_bytes += self._events.write(connection, state.history, count)

    def replace(self, state: LeaseState) -> None:
        """Replace the contents with `state`, which was just restored from a snapshot.

        Raises:
            StorageFailed: it may or may not have been written; the node must stop.
            Corrupt: the file was found to be damaged; the node must stop.
        """
        self._roll_back_uncommitted()
        self._upgrade_for(state)
        self._clear_sums()
        parts = state.tables
        with self._database.transaction as connection:
            for table in self._format.tables:
                connection.execute(table.drop_all)
                connection.executemany(table.put, self._all_rows(table, parts[table.name].records()))
            if self._database.upgraded:
                self._events.replace(connection, state.history)
            header = self._format.header
            connection.execute(header.put, header.row(state, state.applied_upto, self._rows_sum))
        self._events.committed()
        self.snapshot_upto = state.applied_upto
        self._state = state
        state.forget_changes()
        self._database.tidy_up()

    def probe(self) -> None:
        """See `Database.probe`."""
        self._database.probe()

    def close(self) -> None:
        """Close the database; may be called twice."""
        self._database.close()

    def __enter__(self) -> Self:
        """Return the tables, to be closed after the block."""
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        """Close the tables."""
        self.close()

    def _write_changes(self, connection: Connection, state: LeaseState, count: int) -> dict[str, list[int]]:
        """Write up to `count` changed records as they are now. Return their numbers by table."""
        taken = state.take_changes(count)
        parts = state.tables
        for table in self._format.tables:
            put, drop = [], []
            record_of, stored = parts[table.name].record, self._sums[table.name]
            for number in taken[table.name]:
                record = record_of(number)
                if record is not None:
                    put.append(row := table.row(record))
                    self._count_sum(table, number, row[-1])
                    self._uncommitted_bytes += table.size(row)
                elif number in stored:  # most claims end before the next save
                    drop.append((number,))
                    self._count_sum(table, number, None)
                    self._uncommitted_bytes += ROW_BYTES
            if drop:
                connection.executemany(table.drop, drop)
            if put:
                connection.executemany(table.put, put)
        return taken

    def _all_rows(self, table: _Table, records: Iterable[Any]) -> Iterator[tuple[Any, ...]]:
        for record in records:
            row = table.row(record)
            self._count_sum(table, row[0], row[-1])
            yield row

    def _roll_back_uncommitted(self) -> None:
        """Roll back what `save_some` has written, and count it as changed again."""
        self._database.roll_back()
        for taken in self._uncommitted:
            for name, numbers in taken.items():
                assert self._state is not None
                self._state.tables[name].changed.update(dict.fromkeys(numbers))
                for number in numbers:
                    self._sums[name].setdefault(number, 0)  # a row that was deleted is back
        self._events.rolled_back()
        self._forget_uncommitted()

    def _forget_uncommitted(self) -> None:
        self._uncommitted, self._uncommitted_bytes = [], 0

    def _require_loaded(self, state: LeaseState) -> None:
        if state is not self._state:
            raise InvariantBroken(f"a state that is not the one in {self._database.name} cannot be saved there")

    def _upgrade_for(self, state: LeaseState) -> None:
        while self._database.waiting and state.header.version >= _NEEDED_FROM[self._database.waiting]:
            self._roll_back_uncommitted()  # tables cannot be altered within this transaction
            self._database.upgrade()
            self._format = _FORMATS[self._database.waiting]

    def _clear_sums(self) -> None:
        self._sums = {name: {} for name in RECORD_KINDS}
        self._rows_sum = 0

    def _count_sum(self, table: _Table, number: int, row_sum: int | None) -> None:
        """Replace the checksum of a row in the total; None if the row was deleted."""
        sums = self._sums[table.name]
        self._rows_sum -= sums.pop(number, 0)
        if row_sum is not None:
            self._rows_sum += row_sum
            sums[number] = row_sum

    def _read_header(self) -> tuple[StateHeader, int, int]:
        form = self._format.header
        row = self._database.read_row("header", form.columns, form.defaults)
        if row is None:
            raise self._damaged("it has no header")
        known, added = row[: len(_HEADER)], row[len(_HEADER) :]
        _, applied_upto, clock_ms, base_ms, term_counter, term_node, *last, rows, rows_sum, snapshot_upto = known
        self.snapshot_upto = snapshot_upto
        header = StateHeader(
            applied_upto, clock_ms, base_ms, Ballot(term_counter, term_node), *last, *form.read_added(added)
        )
        return header, rows, rows_sum

    def _record(self, table: _Table, row: tuple[Any, ...]) -> Any:
        try:
            record = table.record(row)
        except (Malformed, ValueError, TypeError) as error:
            raise self._damaged(f"row {row[0]} of {table.name} is wrong: {error}") from error
        self._count_sum(table, row[0], row[-1])
        return record

    def _damaged(self, what: str) -> Corrupt:
        return damaged(self._database.name, self._database.node, what)


def _row(columns: Sequence[Any], defaults: Sequence[Any]) -> tuple[Any, ...]:
    return (*columns, checksum(*without_defaults(columns, defaults)))
