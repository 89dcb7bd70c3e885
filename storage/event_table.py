"""Persists events in `leases.db`, so that readers can resume from a revision after a restart.

Events are written in the same transaction as the state, so the table ends at the saved revision and journal replay
continues from there. The state does not depend on events: if a row is corrupt or missing, its events and all earlier
ones are left to the archive, or else reported to readers as missed.
"""

from bisect import bisect_left
from collections.abc import Iterator
from contextlib import closing
from operator import attrgetter
from typing import Final, NamedTuple

import sqlite_utils

from ..core import limits
from ..core.state.history.events import History, revision_before
from ..core.wire.events import EventOrRun, decode_events, encode_events
from . import event_archive
from .database import Database, Row, Table, append_checksum, checksum

EVENTS_PER_ROW: Final = 500
"""Maximum batch size. Compared with one event per row, batching takes a third of the time and half the space."""

_EVENTS: Final = Table("events", ("last", "count", "events"))


def create(db: sqlite_utils.Database) -> None:
    """Create the table. Each row holds `count` events or runs, ending at revision `last`."""
    columns = {"last": int, "count": int, "events": bytes, "checksum": int}
    db.table("events").create(columns, pk="last", not_null=columns.keys() - {"last"})


class _Position(NamedTuple):
    """The last revision in the table, and the head of the archive if it has been started."""

    revision: int = 0
    archive: event_archive.Head | None = None


class EventTable:
    """Mirrors the latest events of a `History` in the table, and copies them to the archive if the schema has one."""

    def __init__(self) -> None:
        self._written = self._committed = _Position()

    def write(self, database: Database, history: History, count: int | None = None, *, archive: bool) -> int:
        """Write up to `count` new events or runs, and return the approximate growth of the write-ahead log."""
        revision, head = self._written
        if archive and head is None:  # start the archive with everything in memory
            database.clear(_EVENTS)
            revision, count = 0, None
        events = history.after(revision)[:count]
        if not events:
            return 0
        batches = _put_rows(database, events)
        revision = events[-1].revision
        database.delete_upto(_EVENTS, revision - limits.EVENTS_RETAINED)
        if archive:
            head = head or event_archive.clear(database, revision_before(events[0]))
            head = event_archive.append(database, head, batches)
            history.archived_upto = revision
        self._written = _Position(revision, head)
        return (1 + archive) * sum(len(data) for _, data in batches)

    def replace(
        self, database: Database, history: History, revision: int, earlier: History | None, *, archive: bool
    ) -> None:
        """Switch to the events in `history`, which end at `revision`.

        `earlier` is the history that was saved until now, if the new one continues it. Its events are still true, so
        the archive keeps them. Otherwise the archive starts again.
        """
        head = None
        if earlier is not None:
            self.write(database, earlier, archive=archive)
            history.inherit(earlier, revision)
            head = self._written.archive
        database.clear(_EVENTS)
        items = history.after(0)
        if items:
            _put_rows(database, items)
        if archive:
            start = revision_before(items[0]) if items else revision
            head = event_archive.skip_to(database, head, start) if head else event_archive.clear(database, start)
            if unseen := history.after(head.upto):
                head = event_archive.append(database, head, _encode_batches(unseen))
        history.archived_upto = revision if archive else None
        self._written = _Position(revision, head)

    def on_commit(self) -> None:
        self._committed = self._written

    def on_rollback(self) -> None:
        self._written = self._committed

    def load(self, database: Database, history: History, revision: int, *, archive: bool) -> None:
        """Restore `history` for a state that was saved at `revision`."""
        events: list[EventOrRun] = []
        with closing(database.rows(_EVENTS)) as rows:
            for row in rows:
                batch = _decode_row(row)
                if not batch:  # corrupt row: discard all earlier events too
                    events.clear()
                events += batch
        history.restore(events, revision)
        head = event_archive.load(database, revision) if archive else None
        history.archived_upto = None if head is None else revision
        self._written = self._committed = _Position(revision, head)

    def serve_reads(self, database: Database, history: History) -> None:
        """Answer the history's requests for archived events."""
        head = self._written.archive
        while history.archive_reads:
            read = history.archive_reads.pop()
            read.batches = () if head is None else event_archive.read(database, head, read.after)


def _put_rows(database: Database, events: list[EventOrRun]) -> list[tuple[list[EventOrRun], bytes]]:
    batches = _encode_batches(events)
    database.put_many(_EVENTS, [append_checksum((items[-1].revision, len(items), data)) for items, data in batches])
    return batches


def _encode_batches(events: list[EventOrRun]) -> list[tuple[list[EventOrRun], bytes]]:
    return [(items, encode_events(items)) for items in _split(events)]


def _split(items: list[EventOrRun]) -> Iterator[list[EventOrRun]]:
    """Split the items into rows. A row ends once it stands for `EVENTS_PER_ROW` events."""
    start = 0
    while start < len(items):
        last_revision = revision_before(items[start]) + EVENTS_PER_ROW
        end = bisect_left(items, last_revision, start, key=attrgetter("revision")) + 1
        yield items[start:end]
        start = end


def _decode_row(row: Row) -> list[EventOrRun]:
    """Return the events in a row, or an empty list if the row is corrupt."""
    *columns, stored_checksum = row
    return (checksum(*columns) == stored_checksum and decode_events(row[2])) or []
