"""bench/encryption.py measures a plain and an encrypted cluster in one run."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.deep


def test_both_modes_are_measured() -> None:
    command = [sys.executable, "-m", "bench.encryption", "--rounds", "1", "--seconds", "0.5"]
    done = subprocess.run([*command, "--workers", "2"], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    workers, *numbers = done.stdout.splitlines()[1].split()
    assert (workers, [float(number) > 0 for number in numbers]) == ("2", [True] * 3)
