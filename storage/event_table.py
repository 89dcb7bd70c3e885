"""Persists recent events in `leases.db`, so that readers can resume from a revision after a restart.

Events are written in the same transaction as the state, so the table ends at the saved revision and journal replay
continues from there. The state does not depend on events: if a row is corrupt or missing, its events and all earlier
ones are reported to readers as missed.
"""

from bisect import bisect_left
from collections.abc import Iterator
from contextlib import closing
from operator import attrgetter
from typing import Final

import sqlite_utils

from ..core import limits
from ..core.errors import Malformed
from ..core.state.history import History
from ..core.wire.codec import dumps, from_list, loads, to_list
from ..core.wire.events import EventOrRun, count_events, is_readable
from .database import Database, Row, Table, checksum

EVENTS_PER_ROW: Final = 500
"""Maximum batch size. Compared with one event per row, batching takes a third of the time and half the space."""

_EVENTS: Final = Table("events", ("last", "count", "events"))


def create(db: sqlite_utils.Database) -> None:
    """Create the table. Each row holds `count` events or runs, ending at revision `last`."""
    columns = {"last": int, "count": int, "events": bytes, "checksum": int}
    db.table("events").create(columns, pk="last", not_null=columns.keys() - {"last"})


class EventTable:
    """Mirrors a `History` in the table: appends new events and deletes those that the history no longer retains."""

    def __init__(self) -> None:
        self._written_revision = 0
        self._committed_revision = 0

    def write(self, database: Database, history: History, count: int = limits.EVENTS_RETAINED) -> int:
        """Write up to `count` new events or runs, and return the approximate growth of the write-ahead log."""
        events = history.after(self._written_revision)[:count]
        if not events:
            return 0
        rows = list(map(_encode_row, _split(events)))
        database.put_many(_EVENTS, rows)
        self._written_revision = events[-1].revision
        database.delete_upto(_EVENTS, self._written_revision - limits.EVENTS_RETAINED)
        return sum(len(data) for _, _, data, _ in rows)

    def replace(self, database: Database, history: History) -> None:
        """Replace the table's contents with the events in `history`."""
        database.clear(_EVENTS)
        self._written_revision = 0
        self.write(database, history)

    def on_commit(self) -> None:
        self._committed_revision = self._written_revision

    def on_rollback(self) -> None:
        self._written_revision = self._committed_revision

    def load(self, database: Database, history: History, revision: int) -> None:
        """Restore `history` for a state that was saved at `revision`."""
        events: list[EventOrRun] = []
        with closing(database.rows(_EVENTS)) as rows:
            for row in rows:
                batch = _decode_row(row)
                if not batch:  # corrupt row: discard all earlier events too
                    events.clear()
                events += batch
        history.restore(events, revision)
        self._written_revision = self._committed_revision = revision


def _split(items: list[EventOrRun]) -> Iterator[list[EventOrRun]]:
    """Split the items into rows. A row ends once it stands for `EVENTS_PER_ROW` events."""
    start = 0
    while start < len(items):
        last_revision = items[start].revision - count_events(items[start]) + EVENTS_PER_ROW
        end = bisect_left(items, last_revision, start, key=attrgetter("revision")) + 1
        yield items[start:end]
        start = end


def _encode_row(events: list[EventOrRun]) -> tuple[int, int, bytes, int]:
    columns = (events[-1].revision, len(events), dumps(list(map(to_list, events))))
    return (*columns, checksum(*columns))


def _decode_row(row: Row) -> list[EventOrRun]:
    """Return the events in a row, or an empty list if the row is corrupt."""
    *columns, stored_checksum = row
    if checksum(*columns) != stored_checksum:
        return []
    try:
        events = list(map(from_list, loads(row[2])))
    except Malformed:
        return []
    return events if all(map(is_readable, events)) else []
