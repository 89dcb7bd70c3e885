"""Worlds with scheduled jobs, which the swarm does not draw."""

import pytest

from .mutants.jobs import JOBS
from .mutants.marks import BUSY
from .swarm import MUTANT_DEFAULTS, run_seed


@pytest.mark.slow
@pytest.mark.parametrize("seeds", [range(4, 6), pytest.param(range(6, 25), marks=pytest.mark.deep)], ids=str)
def test_only_early_calls_take_the_next_period(seeds: range) -> None:
    verdicts = [run_seed(seed, changes=MUTANT_DEFAULTS | BUSY | JOBS) for seed in seeds]
    assert [verdict.failure for verdict in verdicts if verdict.failure] == []
    assert any("an early call that waits" in verdict.coverage for verdict in verdicts)
