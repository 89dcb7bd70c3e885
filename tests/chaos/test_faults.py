"""Which nodes and clients a chaos run strikes."""

from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from lessor.core.errors import BadRequest
from lessor.testing.chaos import nemesis
from lessor.testing.chaos.history import Fault, Recorder, read
from lessor.testing.chaos.names import PAUSE
from lessor.testing.chaos.nemesis import Faults, Kind, Whom, choose

from ..support.machine import Machine

TWO_FAULTS = 2
"""With this seed a second fault joins the first one."""


@pytest.mark.parametrize(("clients", "expected"), [(1, 0), (2, 1), (3, 2)])
def test_one_client_always_goes_on(
    clients: int, expected: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    machine = Machine()
    monkeypatch.setattr(nemesis, "now", lambda: machine.truth)
    monkeypatch.setattr(nemesis, "time", machine)
    recorder = Recorder(tmp_path / "run.jsonl")
    paused: set[int] = set()
    kind = Kind(PAUSE, Whom.CLIENT, paused.add, paused.remove, lasts=(0.0, 0.0))
    Faults([kind], {}, clients, Random(TWO_FAULTS), recorder, lambda _: None).cause_until(machine.truth + 0.1)
    recorder.close()
    struck = read([tmp_path / "run.jsonl"])
    assert (len(struck), paused) == (expected, set())
    assert all(isinstance(fault, Fault) for fault in struck)


@pytest.mark.parametrize("seed", range(4))
def test_a_fault_that_needs_the_others_never_overlaps(
    seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    machine = Machine()
    monkeypatch.setattr(nemesis, "now", lambda: machine.truth)
    monkeypatch.setattr(nemesis, "time", machine)
    active: list[str] = []
    together: set[tuple[str, ...]] = set()

    def kind(name: str, *, alone: bool) -> Kind:
        def begin(_: int) -> None:
            active.append(name)
            together.add(tuple(active))

        return Kind(name, Whom.CLIENT, begin, lambda _: active.remove(name), alone=alone)

    kinds = [kind("replace", alone=True), kind("pause", alone=False)]
    with closing(Recorder(tmp_path / "run.jsonl")) as recorder:
        Faults(kinds, {}, 3, Random(seed), recorder, lambda _: None).cause_until(machine.truth + 600)
    assert together == {("replace",), ("pause",), ("pause", "pause")}


def test_an_interruption_ends_all_faults_even_if_one_has_only_half_begun(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    machine = Machine()
    monkeypatch.setattr(nemesis, "now", lambda: machine.truth)
    monkeypatch.setattr(nemesis, "time", machine)
    paused: set[int] = set()

    def pause(client: int) -> None:
        if paused:
            raise KeyboardInterrupt
        paused.add(client)

    kind = Kind(PAUSE, Whom.CLIENT, pause, paused.remove, lasts=(0.0, 0.0))
    with closing(Recorder(tmp_path / "run.jsonl")) as recorder, pytest.raises(KeyboardInterrupt):
        Faults([kind], {}, 3, Random(TWO_FAULTS), recorder, lambda _: None).cause_until(machine.truth + 0.1)
    assert not paused


KINDS = [Kind(f"pause a {whom.value}", whom, print, print) for whom in (Whom.LEADER, Whom.FOLLOWER, Whom.CLIENT)]


@pytest.mark.parametrize("text", ["", "pause"])
def test_only_possible_faults_are_chosen(text: str) -> None:
    assert choose(KINDS, text, nodes=2, clients=2) == KINDS
    assert choose(KINDS, text, nodes=1, clients=1) == KINDS[:1]


@pytest.mark.parametrize(("text", "option"), [("follower", "--nodes"), ("client", "--clients")])
def test_a_fault_that_could_never_occur_is_refused(text: str, option: str) -> None:
    with pytest.raises(BadRequest, match=f"^{option} must be at least 2 for the fault 'pause a {text}', got 1$"):
        choose(KINDS, text, nodes=1, clients=1)
