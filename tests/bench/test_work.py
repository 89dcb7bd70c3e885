"""bench/work.py measures what watching the work costs."""

import re
import subprocess
import sys

import pytest

from ..support.platforms import needs_linux


@pytest.mark.deep
@needs_linux("the CPU time of other processes")
def test_each_page_is_measured_after_the_baseline_and_the_first_reading() -> None:
    options = ["--jobs", "2", "--shards", "6", "--replicas", "2", "--registers", "60", "--seconds", "0.2"]
    command = [sys.executable, "-m", "bench.work", *options, "--settle", "0.2"]
    done = subprocess.run(command, check=False, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    assert re.findall(r"\| 60 \| (Nobody|The first reading)", done.stdout) == ["Nobody", "The first reading"]
    row = r"\| 60 \| A scraper and the ([\w ]+) \| [-+][\d.]+% \| [-+][\d.]+% \| [\d,]+ ms \| \d+ s \| \d+ s \|"
    assert re.findall(row, done.stdout) == ["Work page", "overview"]
