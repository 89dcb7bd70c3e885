"""bench/event_history.py runs and reports on both of its consumers."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.deep


def test_reports_what_each_consumer_received() -> None:
    command = [sys.executable, "-m", "bench.event_history", "--away", "1", "--leases", "10"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert done.stdout.count("200 of 200 grants and releases, 0 gaps") == 2
