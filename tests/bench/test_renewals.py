"""bench/renewals.py runs and reports both of its measurements."""

import re
import subprocess
import sys

import pytest

pytestmark = pytest.mark.deep


def test_reports_batched_and_individual_renewals() -> None:
    command = [sys.executable, "-m", "bench.renewals", "--leases", "10", "--rounds", "1"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert re.match(r"10 leases: [\d.]+ ms in one request, [\d.]+ ms one after the other", done.stdout)
