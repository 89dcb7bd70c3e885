"""The latest events on disk: they match the saved state, and lost events are reported as missing, never wrong (P1)."""

import random
import sqlite3
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from lessor.core import limits
from lessor.core.state.history.events import History
from lessor.core.state.machine import StateMachine
from lessor.core.wire import versions
from lessor.core.wire.commands import ReadEvents
from lessor.core.wire.events import Event
from lessor.core.wire.results import EventPage
from lessor.storage import event_table
from lessor.storage.directory import DataDirectory

from ..support.model.history_generator import HistoryGenerator
from .histories import ALICE
from .lease_tables import load, migrations, replay
from .processes import crash_copy
from .stores import on_each_store

LATEST = versions.LATEST


def all_events(state: StateMachine) -> list[Event]:
    return state.history.after(0)


def read_events(state: StateMachine, after: int) -> EventPage:
    return state.queries.evaluate(ReadEvents("", (), below=True, after=after, limit=9_999))


def execute_sql(directory: DataDirectory, statement: str) -> int:
    with closing(sqlite3.connect(directory.path / "leases.db")) as shell, shell:
        return shell.execute(statement).rowcount


@pytest.mark.deep
def test_events_are_the_same_after_a_restart_at_any_time(
    directory: DataDirectory, rng: random.Random, tmp_path: Path
) -> None:
    """A crash loses uncommitted events together with the uncommitted state. The journal replays both."""
    log = HistoryGenerator(5, LATEST).generate(300)
    for round_ in range(5):
        with directory.open_lease_tables() as tables:
            state = tables.load()
            if not state.applied_upto:
                replay(state, log[:3])  # up to the upgrade: before it, no events are saved
            for _ in range(12):
                saved = all_events(state)
                for _ in range(rng.randint(0, 2)):
                    replay(state, log[state.applied_upto :][: rng.randint(0, 6)])
                    tables.save_partial(state, rng.choice((1, 3, 30)))
                tables.save(state)
                assert all_events(load(directory)) == all_events(state)
                assert all_events(state)[: len(saved)] == saved
            replay(state, log[state.applied_upto :][:3])
            tables.save_partial(state, 30)
            crashed = crash_copy(directory.path, tmp_path / f"crash {round_}")
        with DataDirectory(crashed, ALICE) as copy:
            restarted = load(copy)
            replay(restarted, log[restarted.applied_upto : state.applied_upto])
        assert all_events(restarted) == all_events(state)
    assert len(all_events(state)) == state.revision > 50
    assert {event.wall_ms > 0 for event in all_events(state)[5:]} == {True}


@on_each_store
def test_events_from_before_an_upgrade_are_saved_with_it(directory: DataDirectory) -> None:
    with directory.open_lease_tables() as tables:
        state = tables.load()
        replay(state, HistoryGenerator(3).generate(40))
        tables.save(state)
        assert all_events(load(directory)) == [], "the first release has no such table"
        state.header.version, state.header.cluster = LATEST, 2**60
        tables.save(state)
    assert all_events(load(directory)) == all_events(state) != []


def test_tables_without_events_can_be_opened_and_missing_events_are_reported(directory: DataDirectory) -> None:
    """Nodes of older releases did not store events."""
    log = HistoryGenerator(3, LATEST).generate(80)
    with directory.open_lease_tables() as tables:
        state = tables.load()
        replay(state, log[:60])
        tables.save(state)
    execute_sql(directory, "DROP TABLE events")
    assert execute_sql(directory, "DELETE FROM _sqlite_migrations WHERE name = 'm003_events'") == 1
    with directory.open_lease_tables() as tables:
        loaded = tables.load()
        assert loaded.snapshot() == state.snapshot()
        assert read_events(loaded, 2) == EventPage((), state.revision, missed_upto=state.revision)
        replay(loaded, log[60:])
        tables.save(loaded)
    assert migrations(directory)[-1] == "m003_events"
    again = load(directory)
    assert read_events(again, 2).missed_upto == state.revision
    assert [event.revision for event in all_events(again)] == list(range(state.revision + 1, again.revision + 1))


@pytest.mark.slow
@on_each_store
def test_a_snapshot_of_another_cluster_replaces_all_earlier_events(directory: DataDirectory) -> None:
    with directory.open_lease_tables() as tables:
        replay(tables.load(), HistoryGenerator(3, LATEST).generate(80))
        other = StateMachine()
        replay(other, HistoryGenerator(4, LATEST).generate(90))
        for known in (all_events(other), all_events(other)[-5:], []):
            other = StateMachine.restore(other.snapshot())
            other.header.cluster += 1
            other.history.restore(known, other.revision)
            tables.replace(other)
            assert all_events(load(directory)) == known
            assert read_events(load(directory), 0).missed_upto == other.revision - len(known)


@pytest.mark.slow
@pytest.mark.parametrize(
    "damage",
    [
        "UPDATE events SET checksum = checksum + 1 WHERE last = {row}",
        "UPDATE events SET events = x'81' WHERE last = {row}",
        "DELETE FROM events WHERE last = {row}",
    ],
)
def test_damaged_events_are_reported_as_missing_and_the_state_is_unaffected(
    directory: DataDirectory, damage: str
) -> None:
    """No lease depends on events, so the node continues."""
    log = HistoryGenerator(3, LATEST).generate(60)
    rows = []
    with directory.open_lease_tables() as tables:
        state = tables.load()
        for entry in log:
            before = state.revision
            replay(state, [entry])
            tables.save(state)
            if state.revision > before:
                rows.append(state.revision)
    for row in (rows[len(rows) // 2], rows[-1]):
        assert execute_sql(directory, damage.format(row=row)) == 1
        loaded = load(directory)
        assert loaded.snapshot() == state.snapshot()
        assert all_events(loaded) == all_events(state)[row:]
        assert read_events(loaded, 0).missed_upto == row


@pytest.mark.slow
@on_each_store
def test_the_event_table_is_limited_to_the_retained_events(
    directory: DataDirectory, monkeypatch: pytest.MonkeyPatch
) -> None:
    """P10."""
    monkeypatch.setattr(limits, "EVENTS_RETAINED", 30)
    monkeypatch.setattr(event_table, "EVENTS_PER_ROW", 7)
    with directory.open_lease_tables() as tables:
        state = tables.load()
        for entry in HistoryGenerator(3, LATEST).generate(300):
            replay(state, [entry])
            if state.applied_upto % 4 == 0:
                tables.save(state)
        tables.save(state)
        retained = sum(count for _, count, _, _ in tables._database.rows(event_table._EVENTS))
    assert state.revision > 100
    assert 30 <= retained < 30 + 7
    assert all_events(load(directory)) == all_events(state)
    assert len(all_events(state)) == 30


def test_only_the_newest_events_are_loaded_from_an_oversized_table(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "EVENTS_RETAINED", 5)
    state = StateMachine()
    replay(state, HistoryGenerator(3, LATEST).generate(60))
    retained = all_events(state)
    older = [replace(retained[0], revision=retained[0].revision - 1), *retained]
    history = History()
    history.restore(older, state.revision)
    assert history.after(0) == retained
