"""A process that forks while its threads use SQLite."""

import subprocess
import sys
import textwrap

import pytest

from ..support.children import ALLOW_FORK, read_program


@pytest.mark.slow
@pytest.mark.parametrize("method", ["execute", "run"])
def test_a_fork_waits_for_a_running_call_and_then_both_processes_use_sqlite(method: str) -> None:
    program = read_program(__file__, "fork_during_call.py")
    result = run(program.replace("METHOD", method))
    assert (result.returncode, result.stdout, result.stderr) == (0, "[False]\n", "")


def test_a_fork_does_not_wait_for_a_call_that_hangs() -> None:
    program = read_program(__file__, "fork_during_hung_call.py")
    result = run(program)
    assert (result.returncode, result.stdout, result.stderr) == (0, "the parent continued\n", "")


def test_two_threads_may_fork_at_the_same_time() -> None:
    program = read_program(__file__, "concurrent_forks.py")
    result = run(program)
    assert (result.returncode, result.stdout, result.stderr) == (0, "[(1,)]\n", "")


def run(program: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, *ALLOW_FORK, "-c", textwrap.dedent(program)]
    return subprocess.run(command, capture_output=True, text=True, timeout=90, check=False)
