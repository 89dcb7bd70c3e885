"""Unfinished work is saved with the state, and a restarted node continues it like the others (P1)."""

import pytest

from lessor.core.wire import versions

from ..support import backlogs
from ..support.leases import StateDriver
from ..support.tiers import mostly_slow
from .lease_tables import load, replay
from .stores import on_each_store


@on_each_store
@pytest.mark.parametrize(
    "burst",
    mostly_slow([backlogs.lease_expiry, backlogs.session_expiry, backlogs.semaphore_deletion, backlogs.run_of_grants]),
)
def test_a_restarted_node_resumes_the_backlog(directory, monkeypatch, burst):
    backlogs.set_budget(monkeypatch, backlogs.BUDGET)
    leases = StateDriver(version=versions.LATEST)
    with directory.open_lease_tables() as tables:
        tables.replace(leases.state)
        burst(leases)
        tables.save_partial(leases.state, 5)
        leases.batch()
        tables.save(leases.state)
    restarted = load(directory)
    assert backlogs.has_backlog(restarted)
    backlogs.drain(leases)
    assert replay(restarted, leases.log[restarted.applied_upto :]) == leases.state.snapshot()
