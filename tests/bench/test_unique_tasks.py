"""bench/unique_tasks.py times the sending of unique Celery tasks, and bench/unique_worker.py their running."""

import re
import shutil
import subprocess
import sys

import pytest

pytestmark = pytest.mark.deep


@pytest.mark.skipif(not shutil.which("redis-server"), reason="Redis is not installed")
def test_each_kind_of_call_is_reported_as_a_multiple_of_a_plain_one() -> None:
    command = [sys.executable, "-m", "bench.unique_tasks", "--calls", "3"]
    done = subprocess.run(command, check=False, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    rows = dict(re.findall(r"^(.+?) +[\d.]+ ms +([\d.]+)×$", done.stdout, re.MULTILINE))
    assert list(rows) == ["a plain task", "a new unique task", "a duplicate"]
    assert rows["a plain task"] == "1.0"


@pytest.mark.skipif(not shutil.which("redis-server"), reason="Redis is not installed")
def test_a_workers_rate_is_reported_with_and_without_signing() -> None:
    command = [sys.executable, "-m", "bench.unique_worker", "--tasks", "3", "--rounds", "1"]
    done = subprocess.run(command, check=False, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    assert re.findall(r"^(\w+) +\d+ tasks/s", done.stdout, re.MULTILINE) == ["unsigned", "signed"]
