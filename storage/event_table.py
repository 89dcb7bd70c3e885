"""Persists recent events in `leases.db`, so that readers can resume from a revision after a restart.

Events are written in the same transaction as the state, so the table ends at the saved revision and journal replay
continues from there. The state does not depend on events: if a row is corrupt or missing, its events and all earlier
ones are reported to readers as missed.
"""

from contextlib import closing
from typing import Final

import sqlite_utils

from ..core import limits
from ..core.errors import Malformed
from ..core.state.history import History
from ..core.wire.codec import dumps, from_list, loads, to_list
from ..core.wire.events import Event
from .database import Database, Row, Table, checksum

EVENTS_PER_ROW: Final = 500
"""Maximum batch size. Compared with one event per row, batching takes a third of the time and half the space."""

_EVENTS: Final = Table("events", ("last", "count", "events"))


def create(db: sqlite_utils.Database) -> None:
    """Create the table. Each row holds `count` events, ending at revision `last`."""
    columns = {"last": int, "count": int, "events": bytes, "checksum": int}
    db.table("events").create(columns, pk="last", not_null=columns.keys() - {"last"})


class EventTable:
    """Mirrors a `History` in the table: appends new events and deletes those that the history no longer retains."""

    def __init__(self) -> None:
        self._written_revision = 0
        self._committed_revision = 0

    def write(self, database: Database, history: History, count: int = limits.EVENTS_RETAINED) -> int:
        """Write up to `count` new events and return the approximate number of bytes added to the write-ahead log."""
        events = history.after(self._written_revision)[:count]
        if not events:
            return 0
        rows = [_encode_row(events[start : start + EVENTS_PER_ROW]) for start in range(0, len(events), EVENTS_PER_ROW)]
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
        events: list[Event] = []
        with closing(database.rows(_EVENTS)) as rows:
            for row in rows:
                batch = _decode_row(row)
                if not batch:  # corrupt row: discard all earlier events too
                    events.clear()
                events += batch
        history.restore(events, revision)
        self._written_revision = self._committed_revision = revision


def _encode_row(events: list[Event]) -> tuple[int, int, bytes, int]:
    columns = (events[-1].revision, len(events), dumps(list(map(to_list, events))))
    return (*columns, checksum(*columns))


def _decode_row(row: Row) -> list[Event]:
    """Return the events in a row, or an empty list if the row is corrupt."""
    *columns, stored_checksum = row
    if checksum(*columns) != stored_checksum:
        return []
    try:
        events = list(map(from_list, loads(row[2])))
    except Malformed:
        return []
    return events if all(isinstance(event, Event) for event in events) else []
