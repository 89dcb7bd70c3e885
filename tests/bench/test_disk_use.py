"""A data directory stays small under endless load, also if its limits are reached all the time."""

from pathlib import Path

import pytest

from lessor.core import limits

from .conftest import Program

pytestmark = pytest.mark.deep


def test_the_journal_and_the_lease_tables_reuse_their_space(
    program: Program, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    small = {"JOURNAL_RETAIN_SLOTS": 20, "JOURNAL_RETAIN_BYTES": 1_000_000, "SAVE_EVERY_SLOTS": 10}
    for name, value in (small | {"SAVE_EVERY_BYTES": 1_000_000, "EVENTS_RETAINED": 1_000}).items():
        monkeypatch.setattr(limits, name, value)
    commands, data = 8_000, b"x" * 20_000
    node = program("disk_use").measure(tmp_path / "data", commands, 100, data, 10**9)
    assert node.learner.state.held == 100
    assert node.peak_size < commands // 2 * len(data) / 4, "everything that was written would need four times as much"


def test_a_lagging_save_cannot_fill_the_journal(
    program: Program, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The journal keeps what is not saved, so large entries are saved sooner."""
    monkeypatch.setattr(limits, "SAVE_EVERY_MS", 10**9)
    monkeypatch.setattr(limits, "SAVE_EVERY_BYTES", 2_000_000)
    monkeypatch.setattr(limits, "JOURNAL_RETAIN_BYTES", 1_000_000)
    node = program("disk_use").measure(tmp_path / "data", 2_000, 10, b"x" * 20_000, 10**9)
    assert sum(len(vote.entry) for vote in node.acceptor.votes.values()) < 4_000_000
