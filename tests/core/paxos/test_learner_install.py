"""The learner installs a large snapshot in slices, and acts on it only once it is durable (P1, P2, P10)."""

from collections.abc import Iterator
from typing import Any

import pytest

from lessor.core import limits
from lessor.core.effects import Effects
from lessor.core.members.copy_progress import NOT_COPYING
from lessor.core.wire.messages import (
    HOLD_LOG,
    BeginInstall,
    Chosen,
    DropRecords,
    Fetch,
    FetchSnapshot,
    Installed,
    Probe,
    ReplaceState,
    SaveState,
    SnapshotChunk,
    SnapshotNeeded,
    StageRecords,
    Tick,
    Watermark,
)

from ..support.learners import ME, TERM, CheckedLearner, snapshot_after, vote

OLD, NEW, LAST = 20, 200, 240


@pytest.fixture(autouse=True)
def _small_slices(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "INSTALL_SLICE_BYTES", 500)


def start(data: bytes, slot: int = NEW) -> CheckedLearner:
    """Return a learner that has an unsaved slot, and has just received the whole of a snapshot."""
    learner = CheckedLearner.at(OLD - 1)
    chunk = SnapshotChunk(1, slot, 0, len(data), data)
    for message in (Chosen(vote(OLD)), Watermark(TERM, LAST), SnapshotNeeded(1), chunk):
        learner.step(message)
    return learner


def ticks(learner: CheckedLearner, interval_ms: int = 10) -> Iterator[Effects]:
    """Tick whenever the learner has asked for it."""
    for now_ms in range(0, 300 * interval_ms, interval_ms):
        if learner.core.wake_at_ms is not None and now_ms >= learner.core.wake_at_ms:
            learner.step(Tick(now_ms, 0.5))
            yield learner.effects


def sent(effects: Effects, *kinds: type) -> list[Any]:
    return [send.message for send in effects.sends if isinstance(send.message, kinds)]


def test_the_old_state_is_saved_first_and_stays_in_effect_until_the_commit() -> None:
    learner, writes, percents = start(snapshot_after(NEW)), [], []
    for effects in ticks(learner):
        if sent(effects, Installed):
            break
        writes += effects.writes
        assert len(effects.writes) <= 2
        percents.append(learner.core.copy_progress.snapshot_installed_percent)
        assert not sent(effects, Fetch, FetchSnapshot)
        assert learner.step(Probe(1, 1, 3))
        assert not learner.step(SnapshotNeeded(3))
        learner.step(Chosen(vote(OLD + 1)))
        assert learner.applied_upto == OLD
    assert effects.writes == [ReplaceState()]
    assert learner.tables == snapshot_after(NEW)
    assert learner.core.copy_progress == NOT_COPYING
    assert list(dict.fromkeys(map(type, writes))) == [SaveState, BeginInstall, DropRecords, StageRecords]
    assert max(len(write.records) for write in writes if isinstance(write, StageRecords)) <= 3
    assert max(write.count for write in writes if isinstance(write, DropRecords)) <= 3
    assert percents == sorted(percents)
    assert len(set(percents)) > 20


def test_entries_that_were_chosen_meanwhile_are_applied_in_slices_after_the_commit() -> None:
    learner = start(snapshot_after(NEW))
    for slot in range(NEW + 1, LAST + 1):
        learner.step(Chosen(vote(slot)))
    applied = list(dict.fromkeys(learner.applied_upto for _ in ticks(learner)))
    assert applied[:2] == [OLD, NEW]
    assert len(applied) > 4
    learner.step(Chosen(vote(LAST + 1)))
    assert learner.core.state.snapshot() == snapshot_after(LAST + 1)


def test_a_slow_install_keeps_the_sources_log_and_then_fetches_it() -> None:
    learner = start(snapshot_after(NEW))
    fetches = [fetch for effects in ticks(learner, 1_000) for fetch in sent(effects, Fetch)]
    assert list(dict.fromkeys(fetches)) == [Fetch(ME, HOLD_LOG), Fetch(ME, NEW + 1)]


@pytest.mark.parametrize(("end", "slot"), [(-30, NEW), (None, NEW + 1)])
def test_a_snapshot_that_turns_out_to_be_invalid_writes_nothing(end: int | None, slot: int) -> None:
    learner = start(snapshot_after(NEW)[:end], slot)
    assert not learner.core.warning
    turns = list(ticks(learner))
    assert "cannot be read" in learner.core.warning
    assert [write for effects in turns for write in effects.writes] == [SaveState()]
    assert any(Fetch(ME, OLD + 1) in sent(effects, Fetch) for effects in turns)
