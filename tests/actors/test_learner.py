"""The learner actor: warnings from its core are logged once, and large changes are saved in slices."""

import threading
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

import lessor
from lessor.actors.inbox import Batch
from lessor.actors.learner import LearnerActor
from lessor.core import limits
from lessor.core.effects import Effects
from lessor.core.members.copy_progress import NOT_COPYING
from lessor.core.state.machine import StateMachine
from lessor.storage.lease_tables import LeaseTables

from ..support.nodes import running_node
from ..support.timeouts import TEST_CLOSE_TIMEOUT_S


def test_a_warning_of_the_core_is_counted_once() -> None:
    warnings: list[tuple[str, str]] = []
    shell: Any = LearnerActor.__new__(LearnerActor)
    shell.core = SimpleNamespace(
        applied_upto=0,
        state=StateMachine(),
        step=lambda _: Effects(),
        warning="a snapshot is too large",
        query_failures=[],
        copy_progress=NOT_COPYING,
        wake_at_ms=None,
        deferrable=(),
    )
    shell.links = SimpleNamespace(counters=SimpleNamespace(warn=lambda *args: warnings.append(args)), context=None)
    shell.inbox, shell._publish_state = SimpleNamespace(), lambda: None
    shell._copy_progress, shell.rng = NOT_COPYING, Random(0)
    shell.on_receive(Batch([]))
    shell.on_receive(Batch([]))
    assert warnings == [("snapshots_refused", "a snapshot is too large")]


def test_large_change_is_saved_in_slices_and_survives_a_restart(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "SAVE_SLICE_RECORDS", 5)
    calls: list[str] = []
    complete = threading.Event()
    save, save_some = LeaseTables.save, LeaseTables.save_partial

    def spy_save(self: LeaseTables, state: Any) -> None:
        save(self, state)
        if calls:
            complete.set()

    def spy_save_some(self: LeaseTables, state: Any, count: int) -> None:
        calls.append("some")
        save_some(self, state, count)

    monkeypatch.setattr(LeaseTables, "save", spy_save)
    monkeypatch.setattr(LeaseTables, "save_partial", spy_save_some)
    with running_node(tmp_path / "data") as node, lessor.connect(node.endpoints) as client:
        token = client.acquire("kept", ttl=600, detached=True).token
        with lessor.connect(node.endpoints) as other:
            for number in range(20):
                other.acquire(f"name {number}")
        assert complete.wait(TEST_CLOSE_TIMEOUT_S), "its end changes all of its claims at once"
    with running_node(tmp_path / "data") as node, lessor.connect(node.endpoints) as client:
        assert [view.token for view in client.leases()] == [token]
