"""The backward search for a name's latest events, against a node's real history."""

from collections.abc import Callable

import pytest

from lessor.core import limits
from lessor.core.latest_events import LatestEvents, find_latest_events
from lessor.core.state.containers.work import Meter
from lessor.core.state.history.events import History, PageBuilder
from lessor.core.state.records import StateHeader
from lessor.core.wire.codec import INT_MAX
from lessor.core.wire.commands import ReadEvents
from lessor.core.wire.events import Event
from lessor.core.wire.results import EventPage

from ..support.tiers import mostly_slow

Read = Callable[[ReadEvents], EventPage]


def make_event(revision: int, name: str, kind: str = "granted") -> Event:
    return Event(revision, 1, 0, kind, "default", (name,), 1, 1, 1, "anna", 0)


def make_reader(events: list[Event], **header: int) -> Read:
    history = History()
    history.add(events)
    return lambda query: history.page(
        PageBuilder(query, lambda *_: True, Meter(), StateHeader(**header)), events[-1].revision
    )


def search(read: Read, name: str, upto: int = INT_MAX) -> tuple[LatestEvents, list[EventPage]]:
    steps, pages = find_latest_events("default", (name,), 200, upto), []
    query = next(steps)
    while True:
        pages.append(read(query))
        try:
            query = steps.send(pages[-1])
        except StopIteration as stop:
            return stop.value, pages


def search_all(read: Read, name: str) -> tuple[list[int], bool]:
    results = [search(read, name)[0]]
    while results[-1].rest:
        results.append(search(read, name, results[-1].rest)[0])
    return [event.revision for one in results for event in one.events], any(one.has_gaps for one in results)


def test_a_busy_name_costs_no_more_than_the_events_that_are_shown() -> None:
    latest, pages = search(make_reader([make_event(revision, "busy") for revision in range(1, 9_001)]), "busy")
    assert [event.revision for event in latest.events] == list(range(9_000, 8_800, -1))
    assert (latest.revision, latest.rest, latest.has_gaps) == (9_000, 8_800, False)
    assert sum(len(page.events) for page in pages) == 201


@pytest.mark.parametrize("every", mostly_slow([1, 7, 997, 99_999]))
def test_the_pages_hold_each_retained_event_once_and_no_renewals(every: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "EVENTS_RETAINED", 3_000 if every < 10 else 100_000)
    events = [
        make_event(revision, "other" if revision % every else "x", "granted" if revision % 2 else "renewed")
        for revision in range(1, limits.EVENTS_RETAINED + 500)
    ]
    wanted = [one.revision for one in events[-limits.EVENTS_RETAINED :] if one.path == ("x",) and one.kind != "renewed"]
    read = make_reader(events)
    assert search_all(read, "x") == (wanted[::-1], True)
    assert len(search(read, "x")[1]) <= 15


def test_a_gap_of_any_length_is_crossed() -> None:
    far = 10**15
    old, new = make_reader([make_event(1, "x")]), make_reader([make_event(far + 1, "x")])
    assert search_all(lambda query: (new if query.after else old)(query), "x") == ([far + 1, 1], True)


@pytest.mark.parametrize("last_session", [1, 10**15], ids=["a single server", "restored"])
def test_the_revisions_before_the_start_are_no_gap(last_session: int) -> None:
    start = 10**15
    read = make_reader([make_event(start + 1, "x")], start_revision=start, last_session=last_session)
    latest, pages = search(read, "x")
    assert (len(latest.events), latest.rest, latest.has_gaps, len(pages)) == (1, 0, False, 3)


def test_a_search_ends_if_the_cluster_is_replaced_by_one_with_fewer_events() -> None:
    old = make_reader([make_event(revision, "x") for revision in range(1, 10)])
    readers = [old, old, make_reader([make_event(1, "other")]), make_reader([make_event(1, "other")])]

    def read(query: ReadEvents) -> EventPage:
        assert readers, "it repeats a read that makes no progress"
        return readers.pop(0)(query)

    assert not search(read, "x")[0].events
