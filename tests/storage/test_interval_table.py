"""Saving and loading the holds and waits that make up a timeline."""

from dataclasses import replace

import pytest

from lessor.core import limits
from lessor.core.state.machine import StateMachine
from lessor.core.wire import versions
from lessor.core.wire.entries import Batch
from lessor.storage import interval_table
from lessor.storage.directory import DataDirectory

from ..support.model.history_generator import HistoryGenerator
from .lease_tables import load
from .stores import on_each_store


def contents(state: StateMachine) -> tuple[object, ...]:
    return list(state.intervals.samples), *[(ring.count, list(ring.rows)) for ring in state.intervals.rings]


def fill(directory: DataDirectory, version: int = versions.LATEST) -> StateMachine:
    with directory.open_lease_tables() as tables:
        state = tables.load()
        for slot, entry in enumerate(HistoryGenerator(3, version).generate(300), 1):
            state.apply(slot, replace(entry, wall_ms=10**12 + slot * 100) if isinstance(entry, Batch) else entry)
            if slot % 10 == 0:
                tables.save(state)
            elif slot % 3 == 0:
                tables.save_partial(state, 1)
        tables.save(state)
    return state


@pytest.mark.slow
@on_each_store
def test_the_retained_intervals_survive_a_restart(directory: DataDirectory, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "INTERVALS_RETAINED", 10)
    monkeypatch.setattr(limits, "NOTABLE_INTERVALS_RETAINED", 4)
    monkeypatch.setattr(interval_table, "INTERVALS_PER_ROW", 2)
    state = fill(directory)
    assert all(ring.count > 2 * ring.capacity for ring in state.intervals.rings)
    assert contents(load(directory)) == contents(state)
    with directory.open_lease_tables() as tables:
        for table, ring in zip(interval_table._RINGS, state.intervals.rings, strict=True):
            assert len(list(tables._database.rows(table))) <= ring.capacity, "the table is trimmed (P10)"
        tables.replace(state)
    assert contents(load(directory)) == contents(state)


@on_each_store
def test_the_history_starts_after_a_corrupt_row(directory: DataDirectory) -> None:
    state = fill(directory)
    with directory.open_lease_tables() as tables, tables._database.transaction:
        key, data, _ = list(tables._database.rows(interval_table._RINGS[0]))[3]
        tables._database.put(interval_table._RINGS[0], (key, data, 0))
    loaded = load(directory)
    assert loaded.snapshot() == state.snapshot()
    assert list(loaded.intervals.routine.rows) == list(state.intervals.routine.rows)[key:]
    assert loaded.intervals.history_start_ms > state.intervals.history_start_ms


def test_nothing_is_saved_while_an_older_release_may_open_the_database(directory: DataDirectory) -> None:
    assert fill(directory, versions.INSPECTION - 1).intervals.routine.rows
    assert contents(load(directory)) == ([], (0, []), (0, []))
