"""Persists recent holds and waits in `leases.db`, so that timelines survive a restart.

Like events, they are written in the same transaction as the state, and the state does not depend on them. If a row is
corrupt or missing, the history starts after it.
"""

from collections.abc import Callable
from contextlib import closing
from typing import Any, Final, NamedTuple

import sqlite_utils

from ..core.errors import Malformed
from ..core.state.history import timeline
from ..core.state.history.timeline import ClockSample, IntervalLog, SavedRing, parse_rows, parse_samples
from ..core.wire.codec import dumps, loads
from .database import Database, Row, Table, checksum

INTERVALS_PER_ROW: Final = 500

_RINGS: Final = (Table("intervals", ("last", "items")), Table("notable_intervals", ("last", "items")))
"""A table for each of `IntervalLog.rings`. Intervals are numbered from 1, and each row holds a batch up to `last`."""

_SAMPLES: Final = Table("clock_samples", ("id", "items"))
"""A single row with all the samples."""


def create(db: sqlite_utils.Database) -> None:
    for table in (*_RINGS, _SAMPLES):
        key = table.columns[0]
        columns = {key: int, "items": bytes, "checksum": int}
        db.table(table.name).create(columns, pk=key, not_null=columns.keys() - {key})


class _Position(NamedTuple):
    """The number of each ring's latest interval, and the latest clock sample."""

    counts: tuple[int, ...] = (0,) * len(_RINGS)
    sample: ClockSample | None = None


class IntervalTable:
    """Mirrors an `IntervalLog` on disk: appends new intervals and deletes those that the log no longer retains."""

    def __init__(self) -> None:
        self._written = self._committed = _Position()

    def write(self, database: Database, log: IntervalLog, count: int | None = None) -> int:
        """Write up to `count` new intervals per ring, and return the approximate growth of the write-ahead log."""
        counts: list[int] = []
        size = 0
        for table, ring, written in zip(_RINGS, log.rings, self._written.counts, strict=True):
            last = written
            if intervals := ring.after(written):
                last, intervals = ring.count - len(intervals), intervals[:count]
                rows: list[tuple[int, bytes, int]] = []
                for start in range(0, len(intervals), INTERVALS_PER_ROW):
                    batch = intervals[start : start + INTERVALS_PER_ROW]
                    last += len(batch)
                    rows.append(_encode_row(last, batch))
                database.delete_upto(table, last - ring.capacity)
                database.put_many(table, rows)
                size += sum(len(data) for _, data, _ in rows)
            counts.append(last)
        if log.latest_sample != self._written.sample:
            database.put(_SAMPLES, row := _encode_row(1, log.samples_to_primitives()))
            size += len(row[1])
        self._written = _Position(tuple(counts), log.latest_sample)
        return size

    def replace(self, database: Database, log: IntervalLog) -> None:
        """Replace everything that has been saved with the contents of `log`."""
        for table in (*_RINGS, _SAMPLES):
            database.clear(table)
        self._written = _Position()
        self.write(database, log)

    def on_commit(self) -> None:
        self._committed = self._written

    def on_rollback(self) -> None:
        self._written = self._committed

    def load(self, database: Database, log: IntervalLog) -> None:
        """Fill an empty log with the saved clock samples and intervals."""
        with closing(database.rows(_SAMPLES)) as rows:
            samples = [sample for row in rows for sample in _decode_row(row, parse_samples)]
        log.restore(samples, [_load_ring(database, table) for table in _RINGS])
        self._written = self._committed = _Position(tuple([ring.count for ring in log.rings]), log.latest_sample)


def _load_ring(database: Database, table: Table) -> SavedRing:
    """Return the number of the latest interval, and the last unbroken run of intervals."""
    intervals: list[timeline.Row] = []
    last = 0
    with closing(database.rows(table)) as rows:
        for row in rows:
            batch = _decode_row(row, parse_rows)
            if row[0] != last + len(batch):
                intervals.clear()
            intervals += batch
            last = row[0]
    return last, intervals


def _encode_row(key: int, items: list[Any]) -> tuple[int, bytes, int]:
    data = dumps(items)
    return key, data, checksum(key, data)


def _decode_row[T](row: Row, parse: Callable[[Any], list[T]]) -> list[T]:
    """Return the items in a row, or an empty list if the row is corrupt."""
    key, data, stored_checksum = row
    try:
        return parse(loads(data)) if checksum(key, data) == stored_checksum else []
    except Malformed:
        return []
