"""Worlds with a session directory, of which a short swarm draws too few."""

import pytest

from .mutants.deaths import NEIGHBORS
from .swarm import MUTANT_DEFAULTS, run_seed


@pytest.mark.slow
def test_a_lease_that_outlives_its_session_ends_early_only_after_a_death() -> None:
    goals = {"a dead client's lease freed after its session", "a live client's bound lease renewed after its session"}
    for seed in range(1, 100):
        verdict = run_seed(seed, changes=MUTANT_DEFAULTS | NEIGHBORS | {"wide": 0})
        assert not verdict.failure, f"world {seed}: {verdict.failure}"
        goals -= verdict.coverage.keys()
        if not goals:
            return
    pytest.fail(f"never reached: {goals}")
