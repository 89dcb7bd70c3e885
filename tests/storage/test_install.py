"""A snapshot is installed in bounded slices, and the store holds the old state or the new one at all times (P1, P2)."""

from collections.abc import Iterator
from itertools import groupby, pairwise
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any
from unittest import mock

import pytest

from lessor.actors.learner import LearnerActor
from lessor.core import limits
from lessor.core.effects import Effects
from lessor.core.errors import InvariantBroken
from lessor.core.paxos.installation import Installation
from lessor.core.state.machine import StateMachine
from lessor.core.state.records import MarkRecord, StateHeader
from lessor.core.wire import versions
from lessor.storage import key_value
from lessor.storage.commit_positions import CommitPositions
from lessor.storage.directory import DataDirectory
from lessor.storage.lease_tables import LeaseTables

from .histories import ALICE, LeaseHistory
from .lease_tables import load
from .stores import MemoryStore, on_each_store


@pytest.fixture(autouse=True)
def _small_slices(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "INSTALL_SLICE_BYTES", 1_000)
    monkeypatch.setattr(key_value, "LEFTOVERS_PER_COMMIT", 2)


def marked(tokens: range, version: int = versions.LATEST) -> StateMachine:
    """Return a state whose marks differ from those of any other range, even where their tokens are the same."""
    header = StateHeader(applied_upto=tokens.stop, last_token=tokens.stop, version=version, cluster=5)
    marks = [MarkRecord(n, "default", (str(n),), 0, 0, tokens.stop, "é\0\t\\", b"\0\n", 0, 0, "") for n in tokens]
    return StateMachine.from_records(header, *[[]] * 7, marks)


def install(tables: LeaseTables, new: StateMachine) -> Iterator[None]:
    """Install a state as the learner does, and pause after each slice that writes."""
    old = tables.load()
    shell: Any = mock.Mock(tables=tables, core=SimpleNamespace(state=old))
    installation = Installation(1, new.applied_upto, bytearray(new.snapshot()), old, lambda: True)
    while (state := installation.run_slice(effects := Effects())) is None:
        if effects.writes:
            LearnerActor.commit(shell, effects.writes)
            yield
    tables.replace(state)


@pytest.mark.slow
@on_each_store
def test_a_stop_after_any_slice_leaves_the_old_state(directory: DataDirectory) -> None:
    old = marked(range(1, 20))
    with directory.open_lease_tables() as tables:
        tables.replace(old)
    for slices in range(1, 100):
        new = marked(range(slices, slices + 20))  # each attempt gets another snapshot
        with directory.open_lease_tables() as tables:
            if len(list(zip(range(slices), install(tables, new), strict=False))) < slices:
                break
        assert load(directory).snapshot() == old.snapshot()
    assert slices > 6
    assert load(directory).snapshot() == new.snapshot()


@on_each_store
def test_states_of_every_kind_replace_each_other(directory: DataDirectory, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "INSTALL_SLICE_BYTES", 300)
    history = LeaseHistory(Random(3))
    history.apply_some(60)
    mixed = history.state
    for new in (mixed, marked(range(100, 130), versions.MARKS), marked(range(120, 150)), marked(range(150, 151))):
        with directory.open_lease_tables() as tables:
            assert list(install(tables, new))
        assert load(directory).snapshot() == new.snapshot()


class RecordingStore(MemoryStore):
    """Keeps what a kill after each commit would leave."""

    def __init__(self) -> None:
        super().__init__()
        self.versions: list[dict[bytes, bytes]] = []

    def commit(self, batch: Any) -> None:
        super().commit(batch)
        self.versions.append(dict(self.data))


@pytest.mark.slow
def test_every_commit_to_a_key_value_store_is_small_and_leaves_a_whole_state(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = RecordingStore()
    states = [marked(range(1, 60)), marked(range(40, 61)), marked(range(55, 62))]
    with (
        DataDirectory(tmp_path / "data", ALICE, store=store.open) as directory,
        directory.open_lease_tables() as tables,
    ):
        store.versions.clear()
        for state in states:
            list(install(tables, state))
        for _ in range(10):
            tables.probe()
    assert sum(key.startswith(b"lessor/leases/marks") for key in store.data) == 7, "the old rows are deleted"
    assert max(len(before.keys() ^ after.keys()) for before, after in pairwise(store.versions)) < 10
    monkeypatch.setattr(CommitPositions, "read", lambda *_: 0)  # or going back would count as a rollback
    found = []
    for data in list(store.versions):
        store.data = data
        with DataDirectory(tmp_path / "data", ALICE, store=store.open) as directory:
            found.append(load(directory).snapshot())
    assert [snapshot for snapshot, _ in groupby(found)] == [state.snapshot() for state in (StateMachine(), *states)]


def test_a_state_that_older_releases_can_read_stays_under_their_keys(tmp_path: Path) -> None:
    store = MemoryStore()
    with (
        DataDirectory(tmp_path / "data", ALICE, store=store.open) as directory,
        directory.open_lease_tables() as tables,
    ):
        list(install(tables, marked(range(1, 21), versions.MARKS)))
    assert sum(key.startswith(b"lessor/leases/marks/") for key in store.data) == 20


def test_half_of_a_snapshot_cannot_be_committed(directory: DataDirectory) -> None:
    new = marked(range(1, 5))
    with directory.open_lease_tables() as tables:
        old = tables.load()
        tables.begin_install(new.header.version)
        tables.stage_records("marks", new.marks.records()[:2])
        with pytest.raises(InvariantBroken):
            tables.save(old)
        with pytest.raises(InvariantBroken):
            tables.replace(new)
    assert load(directory).snapshot() == old.snapshot()
