"""bench/subscribers.py compares leases with and without subscribers, which must get every event."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.deep


def test_the_cost_of_subscribers_is_printed() -> None:
    command = [sys.executable, "-m", "bench.subscribers", "--subscribers", "2", "--threads", "3"]
    done = subprocess.run([*command, "--turns", "2"], check=False, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    without, with_them, *costs = done.stdout.splitlines()
    assert without.startswith("no subscriber: ")
    assert with_them.startswith("2 subscribers: ")
    assert [cost.partition(" with subscribers: ")[0] for cost in costs] == [
        "pairs a second",
        "CPU time of nodes and client",
        "the leader's part in that",
    ]
