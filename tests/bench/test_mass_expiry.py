"""bench/mass_expiry.py measures waits while many leases expire."""

import subprocess
import sys

import pytest

from .conftest import Program

pytestmark = pytest.mark.deep


def run(*argv: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "bench.mass_expiry", *argv]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def test_the_longest_waits_are_printed() -> None:
    done = run("--claims", "300")
    assert done.returncode == 0, done.stderr
    saved, expired = done.stdout.splitlines()
    assert saved.startswith("all claims changed: saved in ")
    assert expired.startswith("all leases expired at once: ")
    assert expired.endswith(" ms")


def test_a_cluster_that_does_not_start_in_time_is_reported() -> None:
    done = run("--claims", "1", "--seconds", "0")
    assert (done.returncode, len(done.stdout.splitlines())) == (1, 1)
    assert "timed out after 0 s waiting for a leader" in done.stderr


def test_the_measured_state_has_the_requested_number_of_claims(program: Program) -> None:
    for claims in (1, 99, 100, 101):
        state = program("mass_expiry").make_state(claims)
        assert (state.held, state.waiting, state.sessions) == (claims, 0, -(-claims // 100))
