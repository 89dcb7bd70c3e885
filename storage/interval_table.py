"""Persists recent holds and waits in `leases.db`, so that timelines survive a restart.

Like events, they are written in the same transaction as the state, and the state does not depend on them. If a row is
corrupt or missing, the history starts after it.
"""

from collections.abc import Callable
from contextlib import closing
from typing import Any, Final, TypeVar

import sqlite_utils

from ..core import limits
from ..core.errors import Malformed
from ..core.state import timeline
from ..core.state.timeline import ClockSample, IntervalLog, parse_rows, parse_samples
from ..core.wire.codec import dumps, loads
from .database import Database, Row, Table, checksum

T = TypeVar("T")

INTERVALS_PER_ROW: Final = 500

_INTERVALS: Final = Table("intervals", ("last", "items"))

_SAMPLES_KEY: Final = 2**62
"""The key of the row that holds the clock samples. It sorts after all other rows, so it is never trimmed."""


def create(db: sqlite_utils.Database) -> None:
    """Create the table. Intervals are numbered from 1, and each row holds a batch that ends with number `last`."""
    columns = {"last": int, "items": bytes, "checksum": int}
    db.table("intervals").create(columns, pk="last", not_null=columns.keys() - {"last"})


class IntervalTable:
    """Mirrors an `IntervalLog` in the table: appends new intervals and deletes those that the log no longer retains."""

    def __init__(self) -> None:
        self._written: tuple[int, ClockSample | None] = (0, None)  # the latest interval and the latest sample
        self._committed: tuple[int, ClockSample | None] = (0, None)

    def write(self, database: Database, log: IntervalLog, count: int = limits.INTERVALS_RETAINED) -> int:
        """Write up to `count` new intervals and return the approximate number of bytes added to the write-ahead log."""
        last, written_sample = self._written
        rows: list[tuple[int, bytes, int]] = []
        if intervals := log.after(last):
            last, intervals = log.count - len(intervals), intervals[:count]
            for start in range(0, len(intervals), INTERVALS_PER_ROW):
                batch = intervals[start : start + INTERVALS_PER_ROW]
                last += len(batch)
                rows.append(_encode_row(last, batch))
            database.delete_upto(_INTERVALS, last - limits.INTERVALS_RETAINED)
        if log.latest_sample != written_sample:
            rows.append(_encode_row(_SAMPLES_KEY, log.samples_to_primitives()))
        if rows:
            database.put_many(_INTERVALS, rows)
        self._written = (last, log.latest_sample)
        return sum(len(data) for _, data, _ in rows)

    def replace(self, database: Database, log: IntervalLog) -> None:
        """Replace the table's contents with the intervals in `log`."""
        database.clear(_INTERVALS)
        self._written = (0, None)
        self.write(database, log)

    def on_commit(self) -> None:
        self._committed = self._written

    def on_rollback(self) -> None:
        self._written = self._committed

    def load(self, database: Database, log: IntervalLog) -> None:
        """Fill an empty log with the saved clock samples and the last unbroken run of intervals."""
        intervals: list[timeline.Row] = []
        samples: list[ClockSample] = []
        last = 0
        with closing(database.rows(_INTERVALS)) as rows:
            for row in rows:
                if row[0] >= _SAMPLES_KEY:
                    samples += _decode_row(row, parse_samples)
                    continue
                batch = _decode_row(row, parse_rows)
                if row[0] != last + len(batch):
                    intervals.clear()
                intervals += batch
                last = row[0]
        log.restore(last, samples, intervals)
        self._written = self._committed = (log.count, log.latest_sample)


def _encode_row(key: int, items: list[Any]) -> tuple[int, bytes, int]:
    data = dumps(items)
    return key, data, checksum(key, data)


def _decode_row(row: Row, parse: Callable[[Any], list[T]]) -> list[T]:
    """Return the items in a row, or an empty list if the row is corrupt."""
    key, data, stored_checksum = row
    try:
        return parse(loads(data)) if checksum(key, data) == stored_checksum else []
    except Malformed:
        return []
