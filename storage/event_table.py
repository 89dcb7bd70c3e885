"""The latest events, in a table of `leases.db`: after a restart, readers can continue from a revision.

They are written in the transactions that save the state, so they end with its newest revision, and what the journal
replays continues there. The state does not depend on them: events whose row is damaged or missing, and all before them,
are reported to readers as missed.
"""

from typing import Final

import sqlite_utils

from ..core import limits
from ..core.errors import Malformed
from ..core.state.history import History
from ..core.wire.codec import dumps, from_list, loads, to_list
from ..core.wire.events import Event
from .database import Connection, checksum, put

EVENTS_IN_ROW: Final = 500
"""The most events of one row. Together they take a third of the time and half of the space of a row for each."""

_PUT: Final = put("events", ("last", "count", "events", "checksum"))
_ALL: Final = "SELECT last, count, events, checksum FROM events ORDER BY last"
_DROP_UPTO: Final = "DELETE FROM events WHERE last <= ?"
_DROP_ALL: Final = "DELETE FROM events"


def create(db: sqlite_utils.Database) -> None:
    """Create the table. A row has `count` events, and `last` is the revision of its last one."""
    columns = {"last": int, "count": int, "events": bytes, "checksum": int}
    db.table("events").create(columns, pk="last", not_null=columns.keys() - {"last"})


class EventTable:
    """Writes the events of a history that are not in the table yet, and deletes those that the history has dropped."""

    def __init__(self) -> None:
        """Start without knowing any."""
        self._written_upto = 0
        self._saved_upto = 0

    def write(self, connection: Connection, history: History, count: int = limits.EVENTS_KEPT) -> int:
        """Write up to `count` new events. Return how many bytes that adds to the log, about."""
        events = history.after(self._written_upto)[:count]
        if not events:
            return 0
        rows = [_row(events[start : start + EVENTS_IN_ROW]) for start in range(0, len(events), EVENTS_IN_ROW)]
        connection.executemany(_PUT, rows)
        self._written_upto = events[-1].revision
        connection.execute(_DROP_UPTO, (self._written_upto - limits.EVENTS_KEPT,))
        return sum(len(data) for _, _, data, _ in rows)

    def replace(self, connection: Connection, history: History) -> None:
        """Replace all events by those of a history."""
        connection.execute(_DROP_ALL)
        self._written_upto = 0
        self.write(connection, history)

    def committed(self) -> None:
        """Note that what was written is on disk."""
        self._saved_upto = self._written_upto

    def rolled_back(self) -> None:
        """Note that what was written since the last commit is not in the table."""
        self._written_upto = self._saved_upto

    def load(self, connection: Connection, history: History, revision: int) -> None:
        """Fill the history of a state whose newest event has this revision."""
        events: list[Event] = []
        for row in connection.execute(_ALL).fetchall():
            found = _events(row)
            if not found:
                events.clear()
            events += found
        history.restore(events, revision)
        self._written_upto = self._saved_upto = revision


def _row(events: list[Event]) -> tuple[int, int, bytes, int]:
    columns = (events[-1].revision, len(events), dumps(list(map(to_list, events))))
    return (*columns, checksum(*columns))


def _events(row: tuple[int, int, bytes, int]) -> list[Event]:
    """Return the events of a row, none if it is damaged."""
    *columns, stored = row
    if checksum(*columns) != stored:
        return []
    try:
        found = list(map(from_list, loads(row[2])))
    except Malformed:
        return []
    return found if all(isinstance(event, Event) for event in found) else []
