"""bench/many_clients.py works with a few clients."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.deep


def test_every_client_holds_its_lock_until_the_end() -> None:
    command = [sys.executable, "-m", "bench.many_clients", "--clients", "7", "--processes", "2"]
    done = subprocess.run([*command, "--seconds", "1"], check=False, capture_output=True, text=True, timeout=300)
    first, costs, last = done.stdout.splitlines()
    assert first.startswith("7 clients hold a lock each")
    assert "kB of memory and 1.0" in costs
    assert last.startswith("all locks are still held")
