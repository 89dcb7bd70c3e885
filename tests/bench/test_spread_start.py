"""bench/spread_start.py measures the start of many replicas."""

import re
import subprocess
import sys

import pytest

from ..support.platforms import needs_linux


@pytest.mark.deep
@needs_linux("the CPU time of other processes")
def test_a_start_is_measured_at_once_and_over_time() -> None:
    options = ["--shards", "6", "--replicas", "3", "--processes", "2", "--settle", "0.2", "--over", "0", "0.5"]
    command = [sys.executable, "-m", "bench.spread_start", *options]
    done = subprocess.run(command, check=False, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    row = r"\| (At once|Over 0.5 s)[^|]* \| [\d.]+ s \| [\d.]+ s \| (\d+) \| [\d,]+ \| [\d.]+ s \| [\d.]+ s \|"
    rows = [(label, int(starts) >= 6) for label, starts in re.findall(row, done.stdout)]
    assert rows == [("At once", True), ("Over 0.5 s", True)]
