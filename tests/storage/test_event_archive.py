"""Events that have left memory: a reader gets every one but renewals, or is told which ones it has missed."""

import sqlite3
from contextlib import closing
from unittest.mock import Mock

import pytest

from lessor.core import limits
from lessor.core.state.machine import StateMachine
from lessor.core.wire import versions
from lessor.core.wire.codec import dumps
from lessor.core.wire.commands import ReadEvents
from lessor.core.wire.events import Event, RenewalRun, expand_runs
from lessor.storage import event_archive, event_table
from lessor.storage.lease_tables import LeaseTables

from ..support.model.history_generator import HistoryGenerator
from ..support.tiers import mostly_slow
from .lease_tables import replay
from .stores import on_each_store

RETAINED = 20


@pytest.fixture(autouse=True)
def small_limits(monkeypatch):
    monkeypatch.setattr(limits, "EVENTS_RETAINED", RETAINED)
    monkeypatch.setattr(limits, "LIST_SEARCH_MAX", 30)
    monkeypatch.setattr(event_table, "EVENTS_PER_ROW", 7)
    monkeypatch.setattr(event_archive, "READ_BYTES", 600)
    monkeypatch.setattr(event_archive, "_FIRST_WINDOW", 4)


class Node:
    """Lease tables, and a record of everything that has happened."""

    def __init__(self, directory, rng, version=versions.LATEST):
        self.directory, self.rng = directory, rng
        self.events: list[Event] = []
        self.tables: LeaseTables = directory.open_lease_tables()
        self.state = self.tables.load()
        self.state.header.version, self.state.header.cluster = version, 2**60
        self.tables.replace(self.state)

    def emit(self, count, renewals=0.5):
        for _ in range(count):
            revision, rng = self.state.revision, self.rng
            namespace, name = rng.choice(("shop", "billing")), rng.choice(("orders", "orders-old", "report"))
            if rng.random() >= renewals:
                kind = rng.choice(("granted", "released", "expired"))
                item = Event(revision + 1, 1, 1, kind, namespace, (name, str(revision)), 1, 1, 1, "shop", 0)
            elif (size := rng.choice((1, 3, 25))) == 1:
                item = Event(revision + 1, 1, 1, "renewed", namespace, (name,), 1, 1, 1, "", 0)
            else:
                item = RenewalRun(
                    revision + size, size, 1, 1, 1, 0, 0, "", dumps([[1, 1, namespace, "", [name]]] * size)
                )
            self.state.header.revision = item.revision
            self.state.history.add([item])
            self.events += expand_runs([item])

    def save(self):
        self.tables.save(self.state)

    def fall_behind(self, count, sent=RETAINED):
        """Return the state of a peer that is `count` events ahead, with the last `sent` of them."""
        own, self.state = self.state, StateMachine.restore(self.state.snapshot())
        self.state.history.restore(own.history.after(0), own.revision)
        self.emit(count, renewals=0)
        peer, self.state = self.state, own
        peer.history.restore(peer.history.after(peer.revision - sent), peer.revision)
        return peer

    def install(self, state):
        self.state.discard()
        self.state = state
        self.tables.replace(state)

    def restart(self, statement=None):
        self.tables.close()
        if statement:
            with closing(sqlite3.connect(self.directory.path / "leases.db")) as shell, shell:
                assert shell.execute(statement).rowcount == 1
        self.tables = self.directory.open_lease_tables()
        self.state = self.tables.load()
        del self.events[self.state.revision :]

    def follow(self, after, namespace="", path=(), *, limit=9, between_slices=lambda: None, can_see=lambda *_: True):
        """Read pages for as long as a client does. Check them, and return the revisions reported as missed."""
        start, delivered, missed = after, [], set()
        while True:
            query = ReadEvents(namespace, path, below=True, after=after, limit=limit)
            for _, page in self.state.queries.run(query, can_see):
                self.tables.read_archive(self.state)
                if page is None:
                    between_slices()
            assert all(event.revision > page.missed_upto for event in page.events)
            missed |= set(range(after + 1, page.missed_upto + 1))
            delivered += page.events
            is_last = not page.events and page.cursor - after < limits.LIST_SEARCH_MAX
            after = page.cursor
            if is_last:
                break
        assert after == self.state.revision, "the reader believed that it had caught up"
        revisions = {event.revision for event in delivered}
        assert delivered == [
            event
            for event in self.events[start:]
            if event.concerns(namespace, path, below=True)
            and can_see(event.namespace, event.path)
            and event.revision not in missed
            and (event.kind != "renewed" or event.revision in revisions or event.revision > after - RETAINED)
        ]
        return missed


@pytest.fixture
def node(directory, rng):
    node = Node(directory, rng)
    yield node
    node.tables.close()


@pytest.mark.slow
@on_each_store
def test_a_reader_misses_only_renewals_across_saves_and_crashes(node, rng):
    for _ in range(40):
        node.emit(rng.choice((1, 5, 40)), renewals=rng.choice((0, 0.5, 1)))
        rng.choice((node.save, node.save, node.restart, lambda: node.tables.save_partial(node.state, 3)))()
        query = rng.choice((("", ()), ("shop", ()), ("billing", ("orders",)), ("nobody", ())))
        assert not node.follow(rng.randint(0, node.state.revision), *query, limit=rng.choice((2, 500)))
    assert not node.follow(0, can_see=lambda namespace, _: namespace == "shop")


def test_events_may_leave_memory_while_a_page_is_read(node):
    node.emit(60)
    node.save()
    rounds = iter(range(30))

    def more_events():
        if next(rounds, None) is not None:
            node.emit(4)
            node.save()

    revision = node.state.revision
    assert not node.follow(0, between_slices=more_events)
    assert node.state.revision > revision


def test_memory_keeps_only_the_latest_and_the_unsaved_events(node):
    """P10."""
    node.emit(100, renewals=0)
    assert len(node.state.history.after(0)) == 100
    node.save()
    node.emit(1, renewals=0)
    assert len(node.state.history.after(0)) == RETAINED


def test_renewals_take_no_space(node):
    node.emit(200, renewals=1)
    node.save()
    assert list(node.tables._database.rows(event_archive._BATCHES)) == []
    assert not node.follow(0)


def record_queries(node, monkeypatch):
    """Return a list that gets the number of rows that each query of the database returns."""
    database, counts = node.tables._database, []
    select = database.rows

    def rows(*arguments):
        found = list(select(*arguments))
        counts.append(len(found))
        yield from found

    monkeypatch.setattr(database, "rows", rows)
    return counts


@pytest.mark.slow
def test_a_read_that_starts_among_renewals_loads_few_of_the_rows_after_them(node, monkeypatch):
    """P10."""
    node.emit(100, renewals=1)
    end = node.state.revision
    node.emit(700, renewals=0)
    node.save()
    counts = record_queries(node, monkeypatch)
    for after in range(0, end, 13):
        event_archive.read(node.tables._database, node.tables._events._written.archive, after)
    assert max(counts) <= 3
    assert not node.follow(0)


@pytest.mark.slow
def test_a_read_of_scattered_events_makes_few_queries(node, monkeypatch):
    """P10."""
    monkeypatch.setattr(event_archive, "READ_BYTES", 100_000)
    for _ in range(100):
        node.emit(3, renewals=1)
        node.emit(1, renewals=0)
    node.save()
    counts = record_queries(node, monkeypatch)
    event_archive.read(node.tables._database, node.tables._events._written.archive, 0)
    assert len(counts) < 30
    assert not node.follow(0)


@pytest.mark.slow
@on_each_store
def test_the_oldest_events_are_deleted_and_reported_as_missed(node, monkeypatch):
    """P10."""
    monkeypatch.setattr(limits, "EVENT_ARCHIVE_BYTES_MAX", 4_000)
    for round_ in range(30):
        node.emit(200 if round_ == 20 else 12)
        node.save()
        if round_ % 7 == 0:
            node.restart()
        rows = list(node.tables._database.rows(event_archive._BATCHES))
        size = sum(event_archive.ROW_BYTES + len(row[3]) for row in rows)
        assert size <= 4_000
    assert size > 3_500
    assert node.follow(0) == set(range(1, rows[0][1] + 1)) != set()


@pytest.mark.parametrize("index", mostly_slow([0, 3, -1]))
@pytest.mark.parametrize(
    "damage",
    mostly_slow(
        [
            "UPDATE archive SET after = after - 1 WHERE last = {}",
            "UPDATE archive SET events = x'8180' WHERE last = {}",
            "DELETE FROM archive WHERE last = {}",
        ]
    ),
)
def test_a_damaged_row_is_reported_as_missed(node, damage, index):
    node.emit(50)
    node.save()
    last, after, *_ = list(node.tables._database.rows(event_archive._BATCHES))[index]
    node.emit(30, renewals=1)
    node.save()
    node.restart(damage.format(last))
    for namespace in ("", "nobody"):  # a gap also covers earlier revisions in which the page found nothing
        missed = node.follow(0, namespace)
        assert missed >= set(range(after + 1, last + 1))
        assert max(missed) == last


@pytest.mark.slow
@pytest.mark.parametrize("is_stale", [False, True])
def test_a_damaged_head_restarts_the_archive(node, is_stale):
    """A head from an earlier save would pass off all later events as renewals."""
    node.emit(50)
    node.save()
    [(_, *old)] = node.tables._database.rows(event_archive._HEAD)
    node.emit(50)
    node.save()
    stale = f"UPDATE archive_head SET (start, start_offset, last, last_offset, upto, checksum) = {tuple(old)}"
    node.restart(stale if is_stale else "DELETE FROM archive_head")
    lost_upto = node.state.revision - RETAINED
    assert node.follow(0) == set(range(1, lost_upto + 1))
    for _ in range(3):
        node.save()
        node.emit(30)
    assert not node.follow(lost_upto)


@on_each_store
@pytest.mark.parametrize("absent", mostly_slow([0, 1, RETAINED]))
def test_a_snapshot_whose_events_connect_loses_nothing(node, absent):
    node.emit(50)
    node.save()
    node.emit(50)
    node.tables.save_partial(node.state, 3)
    node.install(node.fall_behind(absent))
    assert not node.follow(0)
    node.emit(50)
    node.save()
    node.restart()
    assert not node.follow(0)


def test_a_snapshot_with_few_events_leaves_the_recent_renewals_in_memory(node):
    node.emit(50, renewals=1)
    node.install(node.fall_behind(3, sent=3))
    assert not node.follow(0)
    node.restart()
    assert not node.follow(0)


@pytest.mark.slow
@on_each_store
@pytest.mark.parametrize("sent", mostly_slow([0, 1, RETAINED]))
def test_only_the_events_between_the_archive_and_a_snapshot_are_missed(node, sent):
    gaps = set()
    for _ in range(2):
        node.emit(30)
        node.save()
        node.emit(5, renewals=0)
        start = node.state.revision
        node.install(node.fall_behind(100, sent=sent))
        gaps |= set(range(start + 1, node.state.revision - sent + 1))
        assert node.follow(0, limit=500) == gaps
        node.restart()
        assert node.follow(0, limit=500) == gaps
    node.emit(50)
    node.save()
    assert node.follow(0, limit=500) == gaps


def test_a_read_that_starts_in_a_gap_loads_few_of_the_rows_after_it(node, monkeypatch):
    """P10."""
    node.emit(5, renewals=0)
    node.install(node.fall_behind(1_000))
    end = node.state.revision - RETAINED
    node.emit(700, renewals=0)
    node.save()
    counts = record_queries(node, monkeypatch)
    for after in range(0, end, 13):
        event_archive.read(node.tables._database, node.tables._events._written.archive, after)
    assert max(counts) <= 10  # of the 100 that follow


@pytest.mark.slow
def test_events_before_a_gap_are_deleted_first(node, monkeypatch):
    """P10."""
    monkeypatch.setattr(limits, "EVENT_ARCHIVE_BYTES_MAX", 4_000)
    for _ in range(10):
        node.emit(12)
        node.install(node.fall_behind(100))
        rows = list(node.tables._database.rows(event_archive._BATCHES))
        assert sum(event_archive.ROW_BYTES + len(row[3]) for row in rows) <= 4_000
        assert node.follow(0) >= set(range(1, rows[0][1] + 1))


@on_each_store
@pytest.mark.parametrize("absent", [5, 100])
def test_an_interrupted_install_leaves_the_archive_as_it_was(node, monkeypatch, absent):
    node.emit(80)
    node.save()
    revision = node.state.revision
    node.emit(10)
    monkeypatch.setattr(node.tables._intervals, "replace", Mock(side_effect=KeyboardInterrupt))  # after the events
    with pytest.raises(KeyboardInterrupt):
        node.install(node.fall_behind(absent))
    node.restart()
    assert node.state.revision == revision
    assert not node.follow(0)
    node.install(node.fall_behind(5))
    assert not node.follow(0)


@on_each_store
def test_a_snapshot_of_another_cluster_restarts_the_archive(node):
    node.emit(50)
    node.save()
    state = node.fall_behind(5, sent=5)
    state.header.cluster += 1
    node.install(state)
    assert node.follow(0) == set(range(1, state.revision - 5 + 1))


def test_a_snapshot_that_brings_the_archive_keeps_the_events_in_memory(directory, rng):
    node = Node(directory, rng, versions.EVENT_ARCHIVE - 1)
    node.emit(RETAINED, renewals=0)
    node.save()
    state = node.fall_behind(RETAINED)
    state.header.version = versions.EVENT_ARCHIVE
    node.install(state)
    with node.tables:
        assert not node.follow(0)


@on_each_store
def test_the_archive_starts_with_the_upgrade(directory):
    """Until then, the previous release can still open the tables."""
    with directory.open_lease_tables() as tables:
        state = tables.load()
        replay(state, HistoryGenerator(3, versions.EVENT_ARCHIVE - 1).generate(80))
        tables.save(state)
        assert (tables._database.pending_migration, state.history.archived_upto) == ("m010_event_archive", None)
        state.header.version = versions.EVENT_ARCHIVE
        tables.save(state)
    with directory.open_lease_tables() as tables:
        loaded = tables.load()
        assert loaded.history.archived_upto == state.revision > RETAINED
        assert loaded.history.after(0) == state.history.after(0)
        assert event_archive.load(tables._database, state.revision).start == state.revision - RETAINED
