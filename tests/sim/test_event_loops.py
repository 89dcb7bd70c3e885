"""A blocked event loop keeps the leases of its work, and no others. A stopped one keeps none (decision 18)."""

import pytest

from ..support.seeds import derive_seed
from .event_loops import FAULTY_CLUSTER, HEALTHY_CLUSTER
from .mutants.transfer import QUIET
from .shrink import command
from .swarm import Stats, run_seed, run_seeds

WORLDS = 60
ANY_STALL = {"a grant for a stalled event loop"}
EACH_CELL = {
    f"a lease {ttl} a TTL {fate}"
    for ttl in ("with", "without")
    for fate in ("kept by a blocked loop", "lost by a blocked event loop", "lost by a stopped event loop")
}


@pytest.mark.parametrize(("kind", "seed"), [(HEALTHY_CLUSTER, 1), (HEALTHY_CLUSTER, 4), (FAULTY_CLUSTER, 2)])
def test_a_world_with_stalled_event_loops_keeps_every_guarantee(kind: int, seed: int) -> None:
    verdict = run_seed(seed, changes=QUIET | {"event_loops": kind})
    assert not verdict.failure
    assert verdict.faults.keys() & {"a blocked event loop", "a stopped event loop"}


@pytest.mark.deep
@pytest.mark.timeout(900)
@pytest.mark.parametrize(("kind", "states"), [(HEALTHY_CLUSTER, ANY_STALL | EACH_CELL), (FAULTY_CLUSTER, ANY_STALL)])
def test_a_swarm_with_stalled_event_loops_reaches_each_case(kind: int, states: set[str]) -> None:
    first, changes, stats = derive_seed("event loops"), {"event_loops": kind}, Stats()
    for verdict in run_seeds(range(first, first + WORLDS), changes=changes):
        assert not verdict.failure, f"{verdict.failure}\nreproduce: {command(verdict.seed, changes)}"
        stats.add(verdict)
    assert states <= stats.coverage.keys()
