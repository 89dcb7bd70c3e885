"""bench/keyed_acquires.py fills the table of keys, and reports every status."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.deep


def test_reports_the_statuses_and_the_keys() -> None:
    options = ["--rate", "5", "--seconds", "1", "--nodes", "1", "--keys", "70"]
    command = [sys.executable, "-m", "bench.keyed_acquires", *options]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert "{201: 5}" in done.stdout
    assert "75 keys are left of 75" in done.stdout
