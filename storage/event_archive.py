"""The long history of a node: every event but renewals, up to `EVENT_ARCHIVE_BYTES_MAX`, in `leases.db`.

Each row holds a batch, and names the revision at which the previous row ends, so a reader notices one that is missing
or corrupt, and the events that the node never saw because it caught up from a snapshot. Renewals are not stored: a
batch covers those that precede it, and the head covers those after the last one. Loading reads only the head.
"""

from collections.abc import Iterator, Sequence
from contextlib import closing
from typing import Final, NamedTuple

import sqlite_utils

from ..core import limits
from ..core.state.history.events import ArchivedBatch, revision_before
from ..core.wire.events import Event, EventOrRun, encode_events
from .database import Database, Row, Table, append_checksum

READ_BYTES: Final = 256 * 1024
"""A read ends once it has this many bytes. It takes about a millisecond, during which the node does nothing else."""

READ_QUERIES: Final = 16
"""A read that has found anything also ends after this many queries, each of which may be a network round trip."""

ROW_BYTES: Final = 48
"""What a row takes besides its events."""

_FIRST_WINDOW: Final = 2_000
"""Revisions to select at first. Some stores return a whole range at once, so a read widens it only as needed."""


class Head(NamedTuple):
    """The extent of the archive. An offset is the number of bytes ever written to it, up to some row."""

    start: int
    """The events up to this revision have been deleted, or were never archived."""
    start_offset: int
    last: int
    """The revision at which the next row begins."""
    last_offset: int
    upto: int
    """The last revision that the archive covers. Those after `last` are renewals."""


_HEAD: Final = Table("archive_head", ("id", *Head._fields))
_BATCHES: Final = Table("archive", ("last", "after", "last_offset", "events"))
_NO_EVENTS: Final = encode_events([])


def create(db: sqlite_utils.Database) -> None:
    for table in (_HEAD, _BATCHES):
        columns = {name: bytes if name == "events" else int for name in (*table.columns, "checksum")}
        db.table(table.name).create(columns, pk=table.key, not_null=columns.keys() - {table.key})


def load(database: Database, revision: int) -> Head | None:
    """Return the head, or None unless it is intact and ends at the saved `revision`."""
    heads = [Head(*row[1:-1]) for row in _intact_rows(database, _HEAD, 1, 1)]
    return heads[0] if heads and heads[0].upto == revision else None


def clear(database: Database, revision: int) -> Head:
    """Start an empty archive for the events after `revision`."""
    database.clear(_BATCHES)
    return _write_head(database, Head(start=revision, start_offset=0, last=revision, last_offset=0, upto=revision))


def append(database: Database, head: Head, batches: Sequence[tuple[list[EventOrRun], bytes]]) -> Head:
    """Archive consecutive batches, each given with its encoding, and delete the oldest rows beyond the limit."""
    head = skip_to(database, head, revision_before(batches[0][0][0]))
    last = head.last
    rows = []
    for items, encoded in batches:
        if events := [item for item in items if type(item) is Event and item.kind != "renewed"]:
            batch = items[-1].revision, encoded if len(events) == len(items) else encode_events(events)
            for end, data in (*[(end, _NO_EVENTS) for end in _midpoints(last, events[0].revision)], batch):
                rows.append(ArchivedBatch(last, end, data))
                last = end
    return _add_rows(database, head, rows, batches[-1][0][-1].revision)


def skip_to(database: Database, head: Head, revision: int) -> Head:
    """Leave a gap for any events up to `revision` that the archive does not cover. Its rows cover nothing."""
    if revision <= head.upto:
        return head
    rows = [ArchivedBatch(last, last, _NO_EVENTS) for last in (*_midpoints(head.last, revision), revision)]
    return _add_rows(database, head, rows, revision)


def read(database: Database, head: Head, after: int) -> list[ArchivedBatch]:
    """Return the first few batches that end after the revision `after`."""
    batches, size = [], 0
    for count, rows in enumerate(_select_after(database, head, after), 1):
        for last, previous, _, data, _ in rows:
            batches.append(ArchivedBatch(previous, last, data))
            size += ROW_BYTES + len(data)
            if size >= READ_BYTES:
                return batches
        if batches and count >= READ_QUERIES:
            return batches
    return [*batches, ArchivedBatch(head.last, head.upto, _NO_EVENTS)]


def _midpoints(after: int, before: int) -> Iterator[int]:
    """Yield where to put empty rows between two revisions, so that each halves the remaining distance.

    A read doubles its window until it finds a row. Without these, it could end up selecting the whole archive.
    """
    while before - after > 2 * _FIRST_WINDOW:
        after = (after + before) // 2
        yield after


def _add_rows(database: Database, head: Head, batches: Sequence[ArchivedBatch], upto: int) -> Head:
    last, offset = head.last, head.last_offset
    rows = []
    for after, last, data in batches:
        offset += ROW_BYTES + len(data)
        rows.append(append_checksum((last, after, offset, data)))
    if rows:
        database.put_many(_BATCHES, rows)
    return _write_head(database, _prune(database, Head(head.start, head.start_offset, last, offset, upto)))


def _prune(database: Database, head: Head) -> Head:
    if head.last_offset - head.start_offset <= limits.EVENT_ARCHIVE_BYTES_MAX:
        return head
    fitting = (
        (last, offset)
        for rows in _select_after(database, head, head.start)
        for last, _, offset, *_ in rows
        if head.last_offset - offset <= limits.EVENT_ARCHIVE_BYTES_MAX
    )
    start, offset = next(fitting, (head.last, head.last_offset))
    database.delete_upto(_BATCHES, start)
    return head._replace(start=start, start_offset=offset)


def _write_head(database: Database, head: Head) -> Head:
    database.put(_HEAD, append_checksum((1, *head)))
    return head


def _select_after(database: Database, head: Head, after: int) -> Iterator[list[Row]]:
    """Yield the rows that end after a revision, one query's worth at a time."""
    after, window = max(after, head.start), _FIRST_WINDOW
    while after < head.last:
        last = min(after + window, head.last)
        rows = _intact_rows(database, _BATCHES, after + 1, last)
        yield rows
        after, window = last, _FIRST_WINDOW if rows else 2 * window


def _intact_rows(database: Database, table: Table, first: int, last: int) -> list[Row]:
    with closing(database.rows(table, first, last)) as rows:
        return [row for row in rows if append_checksum(row[:-1]) == tuple(row)]
