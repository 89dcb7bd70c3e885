"""bench/keyed_acquires.py compares acquires with and without a key."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.deep


def test_reports_both_comparisons() -> None:
    options = ["--rounds", "1", "--pairs", "3", "--waiters", "5", "--nodes", "1", "--keys", "70"]
    command = [sys.executable, "-m", "bench.keyed_acquires", *options]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert done.stdout.count("ms with one") == 2
