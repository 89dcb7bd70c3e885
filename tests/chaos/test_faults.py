"""Tests for how a chaos run selects faults and their targets."""

from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from lessor.core.errors import BadRequest
from lessor.testing.chaos import nemesis
from lessor.testing.chaos.config import PAUSE_CLIENT
from lessor.testing.chaos.history import Fault, Recorder, read_history
from lessor.testing.chaos.nemesis import FaultType, Nemesis, Victim, select_faults

from ..support.machine import FakeClocks

OVERLAP_SEED = 2
"""A seed for which a second fault overlaps the first."""


@pytest.mark.parametrize(("clients", "expected"), [(1, 0), (2, 1), (3, 2)])
def test_one_client_always_goes_on(
    clients: int, expected: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    machine = FakeClocks()
    monkeypatch.setattr(nemesis, "now", lambda: machine.true_time)
    monkeypatch.setattr(nemesis, "time", machine)
    recorder = Recorder(tmp_path / "run.jsonl")
    paused: set[int] = set()
    kind = FaultType(PAUSE_CLIENT, Victim.CLIENT, paused.add, paused.remove, duration_range=(0.0, 0.0))
    Nemesis([kind], {}, clients, Random(OVERLAP_SEED), recorder, lambda _: None).run_until(machine.true_time + 0.1)
    recorder.close()
    records = read_history([tmp_path / "run.jsonl"])
    assert (len(records), paused) == (expected, set())
    assert all(isinstance(fault, Fault) for fault in records)


@pytest.mark.parametrize("seed", range(4))
def test_a_fault_that_needs_the_others_never_overlaps(
    seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    machine = FakeClocks()
    monkeypatch.setattr(nemesis, "now", lambda: machine.true_time)
    monkeypatch.setattr(nemesis, "time", machine)
    active: list[str] = []
    together: set[tuple[str, ...]] = set()

    def kind(name: str, *, exclusive: bool) -> FaultType:
        def begin(_: int) -> None:
            active.append(name)
            together.add(tuple(active))

        return FaultType(name, Victim.CLIENT, begin, lambda _: active.remove(name), exclusive=exclusive)

    kinds = [kind("replace", exclusive=True), kind("pause", exclusive=False)]
    with closing(Recorder(tmp_path / "run.jsonl")) as recorder:
        Nemesis(kinds, {}, 3, Random(seed), recorder, lambda _: None).run_until(machine.true_time + 600)
    assert together == {("replace",), ("pause",), ("pause", "pause")}


def test_an_interruption_ends_all_faults_even_if_one_has_only_half_started(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    machine = FakeClocks()
    monkeypatch.setattr(nemesis, "now", lambda: machine.true_time)
    monkeypatch.setattr(nemesis, "time", machine)
    paused: set[int] = set()

    def pause(client: int) -> None:
        if paused:
            raise KeyboardInterrupt
        paused.add(client)

    kind = FaultType(PAUSE_CLIENT, Victim.CLIENT, pause, paused.remove, duration_range=(0.0, 0.0))
    with closing(Recorder(tmp_path / "run.jsonl")) as recorder, pytest.raises(KeyboardInterrupt):
        Nemesis([kind], {}, 3, Random(OVERLAP_SEED), recorder, lambda _: None).run_until(machine.true_time + 0.1)
    assert not paused


KINDS = [
    FaultType(f"pause a {victim.value}", victim, print, print)
    for victim in (Victim.LEADER, Victim.FOLLOWER, Victim.CLIENT)
]


@pytest.mark.parametrize("text", ["", "pause"])
def test_only_possible_faults_are_chosen(text: str) -> None:
    assert select_faults(KINDS, text, nodes=2, clients=2) == KINDS
    assert select_faults(KINDS, text, nodes=1, clients=1) == KINDS[:1]


@pytest.mark.parametrize(("text", "option"), [("follower", "--nodes"), ("client", "--clients")])
def test_a_fault_that_could_never_occur_is_refused(text: str, option: str) -> None:
    with pytest.raises(BadRequest, match=f"^{option} must be at least 2 for the fault 'pause a {text}', got 1$"):
        select_faults(KINDS, text, nodes=1, clients=1)
