"""bench/marks.py runs and reports each of its measurements."""

import os
import subprocess
import sys

import pytest

pytestmark = pytest.mark.deep


def test_reports_events_state_permits_and_the_pool():
    command = [sys.executable, "-m", "bench.marks", "--scale", "0.01", "--rounds", "1"]
    without_redis = os.environ | {"PATH": ""}
    done = subprocess.run(command, env=without_redis, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    for line in ("requests for a duplicate: 1.", "per done mark", "with a limit of 100:", "4 callers on 5 names"):
        assert line in done.stdout
    assert "a free pool of 500" in done.stdout
    assert "20 waiters on a pool of 5" in done.stdout
    assert "a refusal from lessor" in done.stdout
