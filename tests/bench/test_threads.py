"""bench/threads.py says which threads take the CPU time of a request."""

import json
import subprocess
import sys

import pytest

pytestmark = pytest.mark.deep


def test_each_node_is_measured() -> None:
    command = [sys.executable, "-m", "bench.threads", "--workers", "0", "2", "--seconds", "0.5", "--json"]
    done = subprocess.run(command, check=False, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    found = json.loads(done.stdout)
    assert set(found) == {"0", "2"}
    for threads in (found["2"]["leader"], found["2"]["follower"]):
        assert min(threads["Python"], threads["ZeroMQ"]) > 0
