"""The watchers of one name share a scan of the history, and each still gets exactly its own events."""

from random import Random

import pytest

from lessor.core import limits
from lessor.core.state.containers.work import ROW_COST, Meter
from lessor.core.state.history import recent_reads
from lessor.core.state.history.events import History, PageBuilder
from lessor.core.state.records import StateHeader
from lessor.core.wire.commands import ReadEvents
from lessor.core.wire.events import Event
from lessor.core.wire.results import EventPage

from ....support.calls import count_calls
from ....support.seeds import quick_and_deep_seeds


def make_event(revision: int, *path: str) -> Event:
    return Event(revision, 1, 0, "granted", "default", path, 1, 1, 1, "anna", 0)


def make_history(count: int, matches: set[int]) -> History:
    history = History()
    history.add([make_event(number, "plan" if number in matches else "other") for number in range(1, count + 1)])
    return history


def read(history: History, query: ReadEvents, latest: int, hidden: tuple[str, ...] = ()) -> tuple[EventPage, int]:
    """Return the page and the work that it took, for a reader who may not see one path."""
    page = PageBuilder(query, lambda _, path: path != hidden, meter := Meter(), StateHeader())
    history.read_recent(page)
    return history.page(page, latest), meter.work


def watch(name: str, after: int) -> ReadEvents:
    return ReadEvents("default", (name,), False, after, 100)


def test_an_event_that_does_not_match_costs_two_calls() -> None:
    history = make_history(1_000, set())
    assert count_calls(lambda: read(history, watch("plan", 1), 1_000)) < 2_100


def test_a_second_watcher_examines_only_the_matches() -> None:
    history = make_history(1_000, {200, 700})
    assert read(history, watch("plan", 1), 1_000)[1] == 999 + 2 * ROW_COST
    history.add([make_event(1_001, "other")])
    page, work = read(history, watch("plan", 300), 1_001)
    assert ([event.revision for event in page.events], page.cursor, work) == ([700], 1_001, 1 + ROW_COST)


def test_only_so_many_names_and_events_are_remembered() -> None:
    count = recent_reads.EVENTS_PER_NAME_MAX + 1
    history = make_history(100, set(range(2, count + 2)))
    read(history, watch("plan", 1), 100)
    assert read(history, watch("plan", 1), 100)[1] == 99 + count * ROW_COST
    assert read(history, watch("plan", 50), 100)[1] == 0
    for number in range(recent_reads.NAMES_MAX):
        read(history, watch(str(number), 99), 100)
    assert read(history, watch("plan", 50), 100)[1] == 50


def test_a_restored_history_forgets_what_was_read() -> None:
    history = make_history(10, {5})
    read(history, watch("plan", 1), 10)
    history.restore(make_history(10, {6}).after(0), 10)
    assert [event.revision for event in read(history, watch("plan", 1), 10)[0].events] == [6]


@pytest.mark.parametrize("seed", quick_and_deep_seeds(10, 300))
def test_every_page_has_all_visible_events_of_the_range_that_it_covers(
    monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    monkeypatch.setattr(limits, "EVENTS_RETAINED", 40)
    monkeypatch.setattr(limits, "LIST_SEARCH_MAX", 25)
    monkeypatch.setattr(recent_reads, "EVENTS_PER_NAME_MAX", 3)
    random, history, events = Random(seed), History(), []
    paths = [("a",), ("a", "b"), ("a", "c"), *[("other",)] * 12]
    for _ in range(300):
        for _ in range(random.choice([0, 1, 5, 30]) if events else 1):
            events.append(make_event(len(events) + 1, *random.choice(paths)))
            history.add(events[-1:])
        after, hidden = max(0, len(events) - random.randrange(60)), random.choice([(), ("a", "b")])
        query = ReadEvents("default", random.choice(paths[:2]), random.random() < 0.5, after, random.choice([1, 2, 99]))
        page, _ = read(history, query, len(events), hidden)
        covered = events[max(after, page.missed_upto) : page.cursor]
        wanted = [event for event in covered if event.concerns("default", query.path, below=query.below)]
        assert list(page.events) == [event for event in wanted if event.path != hidden]
        assert page.missed_upto <= max(0, len(events) - 40)
        assert page.events or page.cursor >= min(len(events), after + 25)
