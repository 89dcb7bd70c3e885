"""Combined rate limits and adjusted costs (P16)."""

from dataclasses import replace
from functools import partial

import pytest

from lessor.core import limits
from lessor.core.errors import BadRequest
from lessor.core.wire import causes, versions
from lessor.core.wire import commands as c
from lessor.core.wire.access import Allow, Grant, Right
from lessor.core.wire.inspection import ListBlockers
from lessor.core.wire.results import CANNOT_GROW, COUNT_TOO_LARGE, WAITING, NotHeld, PermitInfo, Throttled
from lessor.core.wire.validation import check_operation

from ....support.backlogs import drain
from ....support.leases import check_consistent
from ....support.marks import mark, permit, permits
from ...support.quotas import Marked, claim, exceeded_quota

HOUR_MS = 3_600_000
SHARED, ALICE = permit("shared", limit=2), permit("alice", limit=1, per_ms=HOUR_MS)
EITHER_ORDER = pytest.mark.parametrize("pair", [(SHARED, ALICE), (ALICE, SHARED)])


@pytest.fixture
def service():
    service = Marked()
    yield service
    check_consistent(service.state)


def used(service, name):
    return service.state.marks.window("default", (name,)).units


def adjust(service, name, status, units):
    return service.run(c.AdjustPermit("default", (name,), status.token, units))


# --- several limits --------------------------------------------------------------------------------------------------


@EITHER_ORDER
def test_a_refusal_uses_up_no_limit_and_names_the_slowest(service, pair):
    service.run(ALICE)
    assert service.run(permits(*pair)) == Throttled(HOUR_MS, pair.index(ALICE))
    assert used(service, "shared") == 0
    service.run(permit("shared", limit=2, cost=2))
    assert service.run(permits(*pair)) == Throttled(HOUR_MS, pair.index(ALICE))


def test_all_windows_begin_when_the_last_limit_has_room(service):
    service.run(ALICE)
    waiter = service.run(permits(SHARED, ALICE, wait_ms=c.FOREVER))
    assert service.run(ListBlockers(waiter.claim)).blockers[0].path == ("alice",)
    service.advance(HOUR_MS)
    (notice,) = service.pop_notices(service.admin)
    assert [(info.units_used, info.reset_after_ms) for info in notice.permits] == [(1, 1_000), (1, HOUR_MS)]
    assert service.ping(service.admin, waiter.claim).claims[0].permits == notice.permits
    service.advance(1_000)
    assert (used(service, "shared"), used(service, "alice")) == (0, 1)


@pytest.mark.slow
@EITHER_ORDER
@pytest.mark.parametrize("is_busy", [False, True])
def test_a_user_who_waits_for_her_own_limit_does_not_hold_up_a_shared_one(service, pair, is_busy):
    if is_busy:
        service.run(permit("shared", limit=2, cost=2))
    waiters = [service.run(permits(*pair, wait_ms=c.FOREVER)).claim for _ in range(2 * limits.ENTRY_WORK_MAX)]
    for _ in range(5):
        service.advance(1_000)
    assert service.run(SHARED).cause == causes.MARKED
    service.pop_notices(service.admin)
    service.advance(HOUR_MS)
    assert service.pop_ended(causes.MARKED) == [waiters[1]]


@pytest.mark.parametrize("names", ["ab", "ba"])
@pytest.mark.parametrize(
    ("per_ms", "windows"), [(1_000, 2), (HOUR_MS, 3)]
)  # in a long wait, it gives way for one window
def test_two_busy_limits_do_not_starve_a_claim_for_both(service, names, per_ms, windows):
    single = partial(permit, limit=1, per_ms=per_ms)
    for name in names:  # so that they are never free at the same moment
        service.run(single(name))
        service.advance(per_ms * 4 // 10)
    both = service.run(permits(single("a"), single("b"), wait_ms=c.FOREVER))
    for name in names * 20:
        service.run(single(name, wait_ms=c.FOREVER))
    for _ in range(10 * windows):
        service.advance(per_ms // 10)
    assert both.claim in service.pop_ended(causes.MARKED)


def test_claims_for_the_same_limits_are_served_in_order_whatever_their_costs(service, rng):
    service.run(permit("tokens", limit=100, cost=100))
    costs = [permit("tokens", limit=100, cost=rng.randint(1, 100), per_ms=700) for _ in range(40)]
    waiters = [service.run(permits(SHARED, tokens, wait_ms=c.FOREVER)).claim for tokens in costs]
    for _ in range(400):
        service.advance(100)
    assert service.pop_ended(causes.MARKED) == waiters


@pytest.mark.parametrize("used_units", [100_000, 99_990])  # with the latter, a cheap call is behind an expensive one
def test_a_long_wait_for_a_generous_limit_does_not_hold_up_a_stricter_one(service, used_units):
    tokens = partial(permit, "tokens", limit=100_000, per_ms=HOUR_MS)
    status = service.run(tokens())
    service.run(permit("shared", limit=2, cost=2))
    waiters = [service.run(permits(SHARED, tokens(cost=cost), wait_ms=c.FOREVER)).claim for cost in (11, 1)]
    adjust(service, "tokens", status, used_units)
    service.advance(1_000)
    assert service.run(SHARED).cause == causes.MARKED
    service.advance(HOUR_MS - 1_000)
    assert service.pop_ended(causes.MARKED) == waiters


def test_a_user_who_overtakes_her_own_call_does_not_hold_up_a_shared_limit(service):
    tokens = partial(permit, "tokens", limit=100_000, per_ms=HOUR_MS)
    service.run(permit("shared", limit=2, cost=2))
    service.run(permits(SHARED, tokens(), wait_ms=c.FOREVER))
    assert service.run(permits(permit("other", limit=1), tokens(cost=100_000))).cause == causes.MARKED
    service.advance(1_000)
    assert service.run(SHARED).cause == causes.MARKED


def test_a_refusal_allows_for_a_first_waiter_that_waits_for_another_limit(service):
    tokens = partial(permit, "tokens", limit=100_000, per_ms=4_000)
    service.run(tokens(cost=100_000))
    service.run(permit("shared", limit=2, cost=2))
    service.run(permits(SHARED, tokens(), wait_ms=c.FOREVER))
    service.advance(1_000)
    assert service.run(SHARED) == Throttled(3_000)
    service.advance(3_000)
    assert service.run(SHARED).cause == causes.MARKED


def test_withdrawing_the_claim_returns_every_permit(service):
    service.run(c.Cancel(service.run(permits(SHARED, ALICE)).claim))
    assert len(service.state.marks) == 0


def test_a_waiter_takes_the_room_of_all_its_permits_in_a_quota(service):
    service.run(c.CreateNamespace("default", c.NamespaceConfig(claims_max=4)))
    service.run(ALICE)
    waiter = service.run(permits(SHARED, ALICE, wait_ms=c.FOREVER))
    assert waiter.phase == WAITING
    assert exceeded_quota(service.run(permits(SHARED, ALICE, wait_ms=c.FOREVER))) == "marks_in_namespace"
    assert service.run(c.Amend(waiter.claim, replace_data=True, data=b"x")).code == CANNOT_GROW


@pytest.mark.parametrize(
    "operation",
    [
        permits(SHARED),
        permits(SHARED, SHARED),
        permits(SHARED, mark("a")),
        permits(SHARED, permit("a", limit=0)),
        permits(SHARED, permit(limit=1)),
        permits(SHARED, permit("a", limit=1, per_ms=0)),
        permits(*[permit(name, limit=1) for name in "abcdefghi"]),
        replace(permits(SHARED, ALICE), windows_ms=(1_000,)),
        c.AdjustPermit("default", ("a",), 1, -1),
    ],
)
def test_an_invalid_request_is_rejected(operation):
    with pytest.raises(BadRequest):
        check_operation(operation)


def test_a_key_that_may_not_see_a_limit_is_not_told_its_usage(service):
    service.run(Allow("eve", bytes(32), (Grant(Right.MANAGE, "default", ("own",)),)))
    ping = c.Ping((service.run(SHARED).claim,))
    assert service.execute_as("ann", ping, service.admin).claims[0].permits
    assert not service.execute_as("eve", ping, service.admin).claims[0].permits


# --- the true cost ---------------------------------------------------------------------------------------------------


def test_a_cost_above_the_limit_counts_until_the_permit_ends(service):
    status = service.run(SHARED)
    service.advance(400)
    assert adjust(service, "shared", status, 5) == PermitInfo(status.token, 5, 600)
    assert service.run(SHARED) == Throttled(600)
    assert used(service.restore(0), "shared") == 5
    service.advance(600)
    assert adjust(service, "shared", status, 9) == NotHeld()
    assert used(service, "shared") == 0


@pytest.mark.parametrize("units", [0, 1])
@pytest.mark.parametrize("wait_ms", [500, c.FOREVER])  # the first cannot fit in time, and steps out of the queue
def test_a_lower_cost_lets_a_waiter_through(service, units, wait_ms):
    status = service.run(permit("shared", limit=2, cost=2))
    waiter = service.run(permits(SHARED, ALICE, wait_ms=wait_ms))
    assert adjust(service, "shared", status, units).units_used == units + 1
    assert service.pop_ended(causes.MARKED) == [waiter.claim]


def test_only_a_permit_on_the_given_name_can_be_adjusted(service):
    for name, operation in [("other", SHARED), ("a", mark("a")), ("b", claim("b"))]:
        assert adjust(service, name, service.run(operation), 0) == NotHeld()
    assert len(service.state.marks) == 2


def test_the_units_of_a_window_cannot_overflow(service):
    first, _ = service.run(SHARED), service.run(SHARED)
    assert adjust(service, "shared", first, limits.SEMAPHORE_LIMIT_MAX).code == COUNT_TOO_LARGE


# --- the time to retry -----------------------------------------------------------------------------------------------


def retry_until_admitted(service, call):
    told_ms, waited_ms = service.run(call).retry_after_ms, 0
    while isinstance(service.run(call), Throttled):
        service.advance(1_000)
        drain(service)
        waited_ms += 1_000
    return told_ms, waited_ms


@pytest.mark.parametrize("waiters", [1, 3, 32, 33, 101])
@pytest.mark.parametrize("wait_ms", [c.FOREVER, 1_500, 30_500])
@pytest.mark.parametrize("limit", [2, 1_000])
def test_the_time_to_retry_allows_for_the_limits_and_timeouts_of_waiters(service, waiters, wait_ms, limit):
    for _ in range(2 + waiters):
        service.run(permit("api", limit=2, wait_ms=wait_ms))
    told_ms, waited_ms = retry_until_admitted(service, permit("api", limit=limit))
    assert told_ms == waited_ms


@pytest.mark.slow
@pytest.mark.parametrize(
    "queue",
    [
        [(500, 10, 1_500), (1, 10, c.FOREVER)],
        [(40, 10, 1_500), (300, 10, c.FOREVER), (1, 10, 1_500)],
        [(40, 10, c.FOREVER), (500, 100, c.FOREVER)],
        [(31, 100, c.FOREVER), (1, 10, c.FOREVER), (300, 100, c.FOREVER)],
        [(30, 100, c.FOREVER), (1, 2, c.FOREVER)],
    ],
)
def test_the_time_to_retry_behind_unlike_waiters_is_never_late_and_at_least_half(service, queue):
    service.run(permit("api", limit=queue[0][1], cost=queue[0][1]))
    for count, limit, wait_ms in queue:
        for _ in range(count):
            service.run(permit("api", limit=limit, wait_ms=wait_ms))
    told_ms, waited_ms = retry_until_admitted(service, permit("api", limit=max(limit for _, limit, _ in queue)))
    assert waited_ms / 2 <= told_ms <= waited_ms


# --- waiters that cannot fit in time ---------------------------------------------------------------------------------


def test_returned_units_go_to_the_earliest_waiters_that_fit(service):
    full = service.run(permit("api", limit=10, cost=10))
    costs = 9, 3, 4, 2, 1
    waiters = [service.run(permit("api", limit=10, cost=cost, wait_ms=500)).claim for cost in costs]
    adjust(service, "api", full, 5)
    assert [notice.claim for notice in service.pop_notices(service.admin)] == [waiters[1], waiters[3]]


@pytest.mark.parametrize("version", [10, versions.LATEST])
@pytest.mark.parametrize("order", ["ab", "ba"])
def test_a_waiter_that_fits_at_neither_limit_is_served_once_both_have_room(service, version, order):
    service.state.header.version = version
    calls = {name: permit(name, limit=1) for name in "ab"}
    taken = {name: service.run(call) for name, call in calls.items()}
    waiter = service.run(permits(*calls.values(), wait_ms=500))
    for name in order:
        assert service.state.claims.record(waiter.claim).hopeless
        adjust(service, name, taken[name], 0)
        service.execute(0, c.Upgrade(versions.LATEST, 77))
    assert [notice.claim for notice in service.pop_notices(service.admin)] == [waiter.claim]


def test_a_longer_timeout_counts_when_units_are_returned_later(service):
    service.run(permit("api", limit=2))
    lasting = service.run(permit("api", limit=2, per_ms=HOUR_MS))
    waiter = service.run(permit("api", limit=2, cost=2, wait_ms=500))
    service.run(c.Amend(waiter.claim, wait_ms=5_000))
    adjust(service, "api", lasting, 0)
    service.advance(1_000)
    assert [notice.cause for notice in service.pop_notices(service.admin)] == [causes.MARKED]
