"""bench/large_state.py measures waits while an empty node fetches a large state, and while it expires."""

import subprocess
import sys

import pytest

from .conftest import Program

pytestmark = pytest.mark.deep


def run(*argv: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "bench.large_state", *argv]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def test_the_longest_waits_are_printed() -> None:
    done = run("--claims", "300")
    assert done.returncode == 0, done.stderr
    alone, saved, before, during, expired = done.stdout.splitlines()
    assert alone.startswith("300 claims: the learner's longest step took ")
    assert saved.startswith("all claims changed: saved in ")
    assert before.startswith("two nodes, for 5 s: ")
    assert during.startswith("the third node caught up in ")
    assert expired.startswith("all leases expired at once: ")
    assert all(line.endswith(" ms") for line in (alone, before, during, expired))


def test_a_cluster_that_does_not_start_in_time_is_reported() -> None:
    done = run("--claims", "1", "--seconds", "0")
    assert (done.returncode, len(done.stdout.splitlines())) == (1, 2)
    assert "timed out after 0 s waiting for a leader" in done.stderr


def test_the_measured_state_has_the_requested_number_of_claims(program: Program) -> None:
    for claims in (1, 99, 100, 101):
        state = program("large_state").make_state(claims)
        assert (state.held, state.waiting, state.sessions) == (claims, 0, -(-claims // 100))
