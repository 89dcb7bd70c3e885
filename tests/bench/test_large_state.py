"""bench/large_state.py builds a state of marks, and reports each operation on it."""

import subprocess
import sys
from pathlib import Path

import pytest

from lessor.cli.commands.backup.archive import read_backup
from lessor.core.state.machine import StateMachine

from ..support import postgres
from .conftest import Program

pytestmark = pytest.mark.deep


def test_every_phase_is_reported() -> None:
    store = "postgresql" if postgres.programs() else "sqlite"
    command = [sys.executable, "-m", "bench.large_state", "--marks", "300", "--stores", store]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert [line.partition(":")[0].strip() for line in done.stdout.splitlines()] == [
        "300 marks",
        "restore",
        "memory",
        "backup",
        "restart the leader",
        f"replace on {store}, without traffic",
        f"replace on {store}, with traffic",
        f"restart a follower on {store}",
    ]


def test_the_measured_state_has_the_requested_number_of_marks(program: Program, tmp_path: Path) -> None:
    program("large_state").write_marks(tmp_path / "backup", 7)
    _, snapshot = read_backup(tmp_path / "backup")
    assert len(StateMachine.restore(snapshot).marks) == 7
