"""bench/encryption.py measures a plain and an encrypted cluster in one run."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.deep


def test_both_modes_are_measured() -> None:
    command = [sys.executable, "-m", "bench.encryption", "--rounds", "1", "--seconds", "0.5"]
    done = subprocess.run([*command, "--workers", "2"], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    rows = [line.split() for line in done.stdout.splitlines()[1:]]
    assert [row[:2] for row in rows] == [["2", "plain"], ["2", "encrypted"]]
    assert all(float(number) > 0 for row in rows for number in row[2:])
