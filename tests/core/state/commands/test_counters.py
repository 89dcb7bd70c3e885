"""The old permits of a quota's period merge into a counter (P16)."""

import pytest

from lessor.core import limits
from lessor.core.state.machine import StateMachine
from lessor.core.wire import commands as c
from lessor.core.wire import versions
from lessor.core.wire.results import NotHeld, Throttled

from ....support.backlogs import drain
from ....support.leases import check_consistent
from ....support.marks import DAY_MS, mark, permit
from ...support.quotas import Marked

TODAY, TOMORROW = ("calls", "quota-day@2030-01-01"), ("calls", "quota-day@2030-01-02")


@pytest.fixture
def service():
    service = Marked()
    yield service
    check_consistent(service.state)


def spend(service, path=TODAY, cost=1, limit=1000):
    return service.run(permit(*path, limit=limit, cost=cost, per_ms=2 * DAY_MS))


def list_units(state):
    return [(each.path, each.units) for each in state.marks.records()]


def test_a_period_takes_one_record_once_its_permits_are_old(service):
    for _ in range(limits.ENTRY_WORK_MAX + 50):
        spend(service, cost=2)
    spend(service, ("calls",))
    service.advance(limits.PERMIT_SETTLES_MS - 1)
    last = spend(service)
    assert len(service.state.marks) == limits.ENTRY_WORK_MAX + 52
    service.advance(1)
    assert service.run(c.AdjustPermit("default", TODAY, last.token, 400)).units_used == 1000
    assert isinstance(spend(service), Throttled)
    for state in service.state, StateMachine.restore(service.state.snapshot()):
        assert list_units(state) == [(TODAY, 600), (("calls",), 1), (TODAY, 400)]


def test_no_caller_can_change_a_counter_by_the_token_or_the_claim_that_it_has_kept(service):
    statuses = [spend(service), spend(service)]
    service.advance(limits.PERMIT_SETTLES_MS)
    for status in statuses:
        assert service.run(c.AdjustPermit("default", TODAY, status.token, 0)) == NotHeld()
        assert service.run(c.Release(status.token)) == NotHeld()
        service.run(c.Cancel(status.claim))
    assert list_units(service.state) == [(TODAY, 2)]


def test_permits_merge_only_from_their_state_version(service):
    service.state.header.version = versions.COUNTERS - 1
    spend(service), spend(service)
    service.advance(limits.PERMIT_SETTLES_MS)
    assert len(service.state.marks) == 2
    service.state.header.version = versions.COUNTERS
    drain(service)
    service.advance(1)
    assert list_units(service.state) == [(TODAY, 2)]


def test_a_quota_is_described_and_cleared_with_its_periods(service):
    spend(service, TODAY, 5), spend(service, ("calls", "other"))
    service.run(mark("calls", "quota-day@2029-01-01", keep_ms=9 * DAY_MS))

    def describe():
        page = service.run(c.ListMarks("default", ("calls",), below=False, after=0, limit=2))
        return page.count, [(row.path, row.units) for row in page.marks]

    assert describe() == (1, [(TODAY, 5)])
    service.advance(DAY_MS)
    assert describe() == (1, []), "its permits outlast the period"
    spend(service, TOMORROW, 2), spend(service, TOMORROW)
    assert describe() == (3, [(TOMORROW, 3)])
    assert service.run(c.ClearMarks("default", ("calls",), False, "a reset")).count == 3
    assert [path[-1] for path, _ in list_units(service.state)] == ["other", "quota-day@2029-01-01"]
