"""Which nodes and clients a chaos run strikes."""

from pathlib import Path
from random import Random

import pytest

from lessor.cli.chaos import faults
from lessor.cli.chaos.faults import Faults, Kind, Whom
from lessor.cli.chaos.history import Fault, Recorder, read
from lessor.cli.chaos.names import PAUSE

from ..support.machine import Machine

TWO_FAULTS = 2
"""With this seed a second fault joins the first one."""


@pytest.mark.parametrize(("clients", "expected"), [(1, 0), (2, 1), (3, 2)])
def test_one_client_always_goes_on(
    clients: int, expected: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    machine = Machine()
    monkeypatch.setattr(faults, "now", lambda: machine.truth)
    monkeypatch.setattr(faults, "time", machine)
    recorder = Recorder(tmp_path / "run.jsonl")
    paused: set[int] = set()
    kind = Kind(PAUSE, Whom.CLIENT, paused.add, paused.remove, lasts=(0.0, 0.0))
    Faults([kind], {}, clients, Random(TWO_FAULTS), recorder, lambda _: None).cause_until(machine.truth + 0.1)
    recorder.close()
    struck = read([tmp_path / "run.jsonl"])
    assert (len(struck), paused) == (expected, set())
    assert all(isinstance(fault, Fault) for fault in struck)
