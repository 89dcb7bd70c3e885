"""P13: a quiet cluster logs its clock for as long as anything has a deadline, and no longer."""

import pytest

from lessor.core import limits

from .checkers.catalogue import ALL
from .clock import MS
from .idle_lease import KILLED, STOPPED
from .mutants.transfer import QUIET
from .world import World


@pytest.mark.parametrize(("nodes", "kind"), [(1, STOPPED), (3, KILLED)])
def test_a_new_leader_does_not_restart_an_idle_lease_and_is_silent_after_it(nodes: int, kind: int) -> None:
    world = World(1, ALL, changes=QUIET | {"nodes": nodes, "idle_lease": kind})
    world.run()
    assert "a quiet leader that goes away" in world.fault_counts
    (grant,) = [grant for grant in world.ledger.grants.values() if grant.name == "idle"]
    assert grant.ending == "expired"
    world.run_until(grant.ended_us + 2 * limits.CLOCK_RECORD_MS * MS)
    assert world.referee.applied_us[-1] < grant.ended_us + 500 * MS
