"""bench/dead_holder.py measures the speed and the idle cost of a session directory."""

import re
import subprocess
import sys

import pytest

pytestmark = [pytest.mark.deep, pytest.mark.skipif(sys.platform != "linux", reason="a session directory needs Linux")]


def run(*arguments: str) -> str:
    command = [sys.executable, "-m", "bench.dead_holder", *arguments, "--rounds", "1"]
    done = subprocess.run(command, check=False, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_a_kill_is_timed_in_both_orders() -> None:
    assert re.findall(r"started (\w+) \| \d+ ms", run("kill")) == ["last", "first"]


def test_idle_clients_are_measured_with_and_without_a_directory() -> None:
    assert re.search(r"\| 2 \| [\d.]+% \| [\d.]+% \|", run("idle", "--clients", "2", "--seconds", "0.1"))
