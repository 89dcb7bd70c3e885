"""The poll of a watch costs the same however many events other names have had, and however many names are watched."""

from random import Random
from unittest.mock import Mock

import pytest
from cbor2 import dumps

from lessor.core import limits
from lessor.core.state.containers.work import ROW_COST
from lessor.core.state.history import renewed_names, watched_names
from lessor.core.wire import events as wire_events
from lessor.core.wire.commands import ReadEvents
from lessor.core.wire.events import Event, RenewalRun, expand_runs

from ....support.seeds import quick_and_deep_seeds
from .test_recent_reads import make_event, make_history, read, watch


@pytest.mark.parametrize("below", [False, True])
def test_a_poll_examines_only_the_events_of_its_name_even_if_the_others_have_left_memory(monkeypatch, below):
    monkeypatch.setattr(limits, "EVENTS_RETAINED", 100)
    history = make_history(1, set())
    queries = [ReadEvents("default", (str(number),), below, 1, 100) for number in range(300)]
    for query in queries:
        read(history, query, 1)
    history.add([make_event(revision, "7" if revision == 990 else "busy") for revision in range(2, 1_001)])
    for query in queries:
        page, work = read(history, query, 1_000)
        expected = ([990], 1 + ROW_COST) if query.path == ("7",) else ([], 0)
        assert ([event.revision for event in page.events], work) == expected
        assert (page.cursor, page.missed_upto) == (1_000, 0)


@pytest.mark.parametrize("after", [0, 2**62], ids=["a poll", "its start"])
def test_a_name_is_watched_from_its_first_read_even_in_a_new_cluster(after):
    history = make_history(0, set())
    for _ in range(2):
        read(history, watch("plan", after), 0)
    history.add([make_event(revision, "busy") for revision in range(1, 101)])
    page, work = read(history, watch("plan", 0), 100)
    assert (page.cursor, work) == (100, 0)


def test_names_are_forgotten_if_they_are_too_many_or_no_longer_read(monkeypatch):
    monkeypatch.setattr(watched_names, "BYTES_MAX", 2_500)
    monkeypatch.setattr(watched_names, "UNREAD_REVISIONS_MAX", 10)
    history = make_history(1, set())
    for name in "abcde":
        read(history, watch(name, 1), 1)
    assert len(history._watched.notes) == 3
    history.add([make_event(revision, "busy") for revision in range(2, 13)])
    read(history, ReadEvents("default", (), True, 2**62, 1), 12)  # asks only for the revision
    assert not history._watched.notes


def renew(history, revision, name, count=100):
    leases = dumps([[1, 1, "default", "anna", [name, str(number)]] for number in range(count)])
    history.add([RenewalRun(revision + count, count, 1, 0, 1, 0, 0, "", leases)])
    return revision + count


def test_the_leases_of_a_repeated_renewal_are_decoded_once_however_many_names_are_added(monkeypatch):
    monkeypatch.setattr(wire_events, "loads", loads := Mock(wraps=wire_events.loads))
    history, revision = make_history(1, set()), 1
    for number in range(50):
        read(history, watch(str(number), revision), revision)
        revision = renew(history, revision, "jobs")
    assert read(history, watch("0", 1), revision)[1] == 0
    assert loads.call_count == 1


@pytest.mark.parametrize(("path", "below", "count"), [(("jobs", "7"), False, 1), (("jobs",), True, 100)])
def test_a_name_that_is_watched_later_gets_the_renewals_of_a_known_run(path, below, count):
    history = make_history(1, set())
    read(history, watch("other", 1), 1)
    first = renew(history, 1, "jobs")
    read(history, query := ReadEvents("default", path, below, first, 1_000), first)
    assert len(read(history, query, renew(history, first, "jobs"))[0].events) == count


def test_the_remembered_renewals_are_limited(monkeypatch):
    monkeypatch.setattr(renewed_names, "BYTES_MAX", 10_000)
    history, revision = make_history(1, set()), 1
    read(history, watch("other", 1), 1)
    for number in range(20):
        revision = renew(history, revision, str(number))
    assert 0 < sum(map(len, history._watched._renewed._checksums)) < 10_000


def test_names_with_the_same_checksum_both_get_their_renewals(monkeypatch):
    monkeypatch.setattr(renewed_names, "_extend", lambda *_: 0)
    history = make_history(1, set())
    queries = [ReadEvents("default", ("jobs", name), False, 1, 100) for name in "12"]
    for query in queries:
        read(history, query, 1)
    revision = renew(history, 1, "jobs")
    for query in queries:
        assert [event.path for event in read(history, query, revision)[0].events] == [query.path]


@pytest.mark.parametrize("seed", quick_and_deep_seeds(10, 300))
def test_watches_get_each_event_or_a_gap_with_renewals_and_claims_of_several_paths(monkeypatch, seed):
    monkeypatch.setattr(limits, "EVENTS_RETAINED", 30)
    monkeypatch.setattr(watched_names, "REVISIONS_PER_NAME_MAX", 3)
    monkeypatch.setattr(watched_names, "UNREAD_REVISIONS_MAX", 150)
    random, history = Random(seed), make_history(1, set())
    events, paths = [make_event(1, "other")], [("a",), ("a", "b"), ("c",), *[("other",)] * 30]
    cursors = {(path, below): 1 for path in [(), *paths[:3]] for below in (False, True)}
    for _ in range(500):
        leases = [[1, 1, "default", "anna", *random.sample(paths, 2)] for _ in range(random.choice([1, 1, 9]))]
        path, other = random.sample(paths, 2)
        item = RenewalRun(len(events) + len(leases), len(leases), 1, 0, 1, 0, 0, "", dumps(leases))
        if random.random() < 0.5:
            item = Event(len(events) + 1, 1, 0, "granted", "default", path, 1, 1, 1, "anna", 0, (other,))
        history.add([item])
        events += expand_runs([item])
        (path, below), after = random.choice(list(cursors.items()))
        page, _ = read(history, ReadEvents("default", path, below, after, random.choice([1, 99])), len(events))
        covered = events[max(after, page.missed_upto) : page.cursor]
        assert list(page.events) == [event for event in covered if event.concerns("default", path, below=below)]
        assert page.missed_upto <= max(0, len(events) - 30)
        assert page.cursor > after
        cursors[path, below] = page.cursor
