"""bench/slow_follower.py compares asking a majority first with asking every follower."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.deep


def test_both_variants_are_measured() -> None:
    command = [sys.executable, "-m", "bench.slow_follower", "--delays", "5", "--turns", "1"]
    done = subprocess.run([*command, "--seconds", "1"], check=False, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    _, *rows = done.stdout.splitlines()
    assert [" ".join(row.split()[1:-3]) for row in rows] == ["a majority first", "every follower"]
    assert all(float(figure) > 0 for row in rows for figure in row.split()[-3:])
