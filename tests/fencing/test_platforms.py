"""The file guard on simulated macOS."""

import os
import subprocess
import sys
from pathlib import Path

from ..support.patience import python_path
from ..support.platforms import needs_linux
from ..support.project import MACOS


def run_program(program: str, directory: Path, **variables: str) -> list[str]:
    command = [sys.executable, "-c", program]
    result = subprocess.run(command, cwd=directory, env=os.environ | variables, capture_output=True, check=False)
    assert result.returncode == 0, result.stderr.decode()
    return result.stdout.decode().splitlines()


@needs_linux("the simulation of macOS")
def test_the_file_guard_syncs_fully_on_macos(tmp_path: Path) -> None:
    program = "from lessor.fencing import guarded_write; guarded_write('report', b'42', 7)"
    run_program(program, tmp_path, PYTHONPATH=python_path(MACOS), SYNC_LOG="syncs")
    syncs = [line.split(maxsplit=1) for line in (tmp_path / "syncs").read_text().splitlines()]
    assert {kind for kind, _ in syncs} == {"F_FULLFSYNC"}
    assert {Path(path).suffix for _, path in syncs} == {"", ".fence", ".new", ".draft"}
    assert (tmp_path / "report").read_bytes() == b"42"
