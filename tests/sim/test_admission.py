"""A new node is admitted, and a member that was away catches up, within seconds although the log keeps growing."""

import pytest

from ..support.tiers import mostly_deep, mostly_slow
from .admission import KINDS
from .mutants.transfer import QUIET
from .swarm import run_seed


@pytest.mark.slow
@pytest.mark.parametrize("kind", mostly_deep(mostly_slow(KINDS)))
def test_a_node_catches_up_under_steady_traffic(kind: int) -> None:
    verdict = run_seed(kind, changes=QUIET | {"admission": kind, "snapshot_every": 32})
    assert not verdict.failure
    assert "a node that catches up under steady traffic" in verdict.faults
