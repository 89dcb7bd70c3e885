"""Reading events that are no longer in memory from the archive's batches."""

import pytest

from lessor.core import limits
from lessor.core.state.containers.work import Meter
from lessor.core.state.history.events import ArchivedBatch, History, PageBuilder
from lessor.core.state.records import StateHeader
from lessor.core.wire.codec import dumps
from lessor.core.wire.commands import ReadEvents
from lessor.core.wire.events import Event, encode_events
from lessor.core.wire.results import EventPage


def batch(revision: int) -> ArchivedBatch:
    event = Event(revision, 1, 0, "granted", "default", ("x",), 1, 1, 1, "anna", 0)
    return ArchivedBatch(revision - 1, revision, encode_events([event]))


def read(*batches: ArchivedBatch) -> tuple[EventPage, list[int]]:
    """Return a page of the batches, and the revision that it had reached at the end of each turn."""
    history, cursors = History(), []
    history.archived_upto = batches[-1].last
    page = PageBuilder(ReadEvents("", (), True, 0, 100), lambda *_: True, Meter(), StateHeader())
    for _ in history.read_archive(page):
        cursors.append(page.cursor)
        page.meter.work = 0
        while history.archive_reads:
            history.archive_reads.pop().batches = batches
    return page.build(batches[-1].last), cursors


@pytest.mark.parametrize("data", [b"\xff", dumps(7), dumps([7])])
def test_an_unreadable_batch_is_reported_as_a_gap(data: bytes) -> None:  # P11
    page, _ = read(ArchivedBatch(0, 5, data), batch(6))
    assert (page.missed_upto, [event.revision for event in page.events]) == (5, [6])


def test_a_long_read_is_spread_over_turns_without_losing_events(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "QUERY_WORK_PER_TURN", 1)
    page, cursors = read(batch(1), batch(2), batch(3))
    assert cursors == [0, 1, 2]
    assert (page.missed_upto, [event.revision for event in page.events]) == (0, [1, 2, 3])
