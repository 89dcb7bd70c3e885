"""Tokens that start from the wall clock keep increasing when a cluster loses all or part of its past."""

import pytest

from ..support.tiers import mostly_deep
from .replacement import NEW, OLD_COPIES, RESTORED
from .swarm import MUTANT_DEFAULTS, run_seed


@pytest.mark.slow
@pytest.mark.parametrize("kind", mostly_deep([NEW, OLD_COPIES, RESTORED]), ids=["emptied", "reverted", "restored"])
def test_a_single_server_never_reissues_a_token(kind: int) -> None:
    changes = MUTANT_DEFAULTS | {"nodes": 1, "clock_tokens": 1, "replaced": kind}
    verdicts = [run_seed(seed, changes=changes) for seed in range(1, 4)]
    assert [verdict.failure for verdict in verdicts if verdict.failure] == []
    assert any("the tokens of a single server raised" in verdict.coverage for verdict in verdicts)
