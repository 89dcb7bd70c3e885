"""Marks last their time, work is done once, and windows are exact (P14, P15, P16)."""

from dataclasses import replace
from random import Random

import pytest

from lessor.core import limits
from lessor.core.errors import BadRequest, Malformed
from lessor.core.state.machine import StateMachine
from lessor.core.state.persistence.saving import to_primitives
from lessor.core.state.restore import find_longest_lease
from lessor.core.wire import causes
from lessor.core.wire import commands as c
from lessor.core.wire.access import Allow, Grant, Right
from lessor.core.wire.inspection import ListBlockers
from lessor.core.wire.resources import COUNT, OBSERVE, READ, Resource
from lessor.core.wire.results import CANNOT_GROW, HELD, NOT_ALLOWED, WAITING, Denied, NotHeld, Released, Throttled
from lessor.core.wire.validation import check_operation

from ....support.leases import StateDriver, check_consistent
from ....support.marks import DAY_MS, mark, once, permit
from ...support.quotas import Marked, claim, exceeded_quota


@pytest.fixture
def service():
    service = Marked()
    yield service
    check_consistent(service.state)


# --- marks -----------------------------------------------------------------------------------------------------------


def test_a_mark_lasts_30_days_through_a_failover_and_a_restore_and_its_end_is_no_loss(service):
    service.run(mark("a", keep_ms=30 * DAY_MS))
    service.close(service.admin)
    service.lead()
    service.advance(DAY_MS)
    assert find_longest_lease(service.state) is None
    new = service.restore(0)
    new.advance(29 * DAY_MS - 1)
    assert new.run(claim("a", wait_ms=1)).phase == WAITING
    new.advance(1)
    assert new.pop_event_kinds()[-2:] == ["unmarked", "granted"]
    assert (new.state.context.stats.losses.total(), len(new.state.tombstones), new.state.marks.by_namespace) == (
        0,
        0,
        {},
    )


def test_a_mark_and_a_lease_exclude_each_other_only_on_the_same_name(service):
    service.run(mark("a", "b"))
    assert service.run(claim("a")).phase == HELD
    assert service.run(mark("a", "c")).cause == causes.MARKED
    assert isinstance(service.run(mark("a")), Denied)
    assert isinstance(service.run(mark("a", "b")), Denied)
    assert isinstance(service.run(replace(mark(), resources=(Resource(("x",)), Resource(("a",))))), Denied)
    assert len(service.state.marks) == 2


def test_an_older_client_can_see_await_and_release_a_mark_as_a_lease(service):
    token = service.run(replace(mark("job.started"), data=b"stamp")).token
    info = service.holder("job.started")
    assert (info.token, info.detached, info.data, info.ttl_ms) == (token, True, b"stamp", DAY_MS)
    assert service.list_claims().claims == ()
    observer = service.run(replace(claim("", wait_ms=c.FOREVER), resources=(Resource(("job.started",), OBSERVE),)))
    assert [blocker.reason for blocker in service.run(ListBlockers(observer.claim)).blockers] == ["marked"]
    assert service.run(c.Renew(token, 0)) == NotHeld()
    assert service.run(c.Release(token)) == Released()
    assert service.pop_ended(causes.FREE) == [observer.claim]


@pytest.mark.parametrize("overdue", [False, True])
def test_the_marker_of_a_job_can_be_validated_and_extended_but_not_shortened(service, overdue):
    service.run(c.Pin("default", ("job.started",), "operator"))
    token = service.run(mark("job.started", keep_ms=100)).token
    service.advance(200 if overdue else 50)
    assert service.run(c.Renew(token, 1_000)) == service.run(c.Renew(token, 200))
    service.run(c.Unpin("default", ("job.started",), "operator"))
    service.advance(999)
    assert service.run(c.Validate(token)) != NotHeld()
    service.advance(1)
    assert service.run(c.Validate(token)) == NotHeld()


@pytest.mark.parametrize("operation", [mark("a"), permit("job.started", limit=1)])
def test_the_token_of_any_other_mark_is_not_a_lease(service, operation):
    token = service.run(operation).token
    assert service.run(c.Renew(token, 1_000)) == service.run(c.Validate(token)) == NotHeld()


def test_a_dead_waiter_of_a_pool_causes_no_lock_delay(service):
    service.run(c.CreateNamespace("default", c.NamespaceConfig(lock_delay_ms=20_000)))
    turn = replace(claim(""), resources=(Resource((".lock_any-0123456789abcdef",)),), ttl_ms=100)
    service.run(turn)
    service.advance(200)
    assert service.run(turn).claim


def test_a_full_window_throttles_even_at_a_full_quota(service):
    service.run(c.CreateNamespace("default", c.NamespaceConfig(claims_max=1)))
    service.run(permit("a", limit=1))
    assert service.run(permit("a", limit=1)) == Throttled(1_000)


def test_a_full_window_throttles_even_in_a_full_state(service, monkeypatch):
    service.run(permit("a", limit=1))
    monkeypatch.setattr(limits, "STATE_BYTES_MAX", 1)
    assert service.run(permit("a", limit=1)) == Throttled(1_000)


def test_a_pin_keeps_a_mark(service):
    service.run(c.Pin("default", ("a",), "operator"))
    service.run(mark("a", keep_ms=100))
    service.advance(500)
    assert len(service.state.marks) == 1
    service.run(c.Unpin("default", ("a",), "operator"))
    service.advance(0)
    assert len(service.state.marks) == 0


def test_a_key_can_neither_see_nor_clear_the_marks_of_others(service):
    service.run(Allow("eve", bytes(32), (Grant(Right.MANAGE, "default", ("own",)),)))
    theirs, own = service.run(mark("theirs")), service.run(mark("own", "x"))
    session = service.open("eve").session
    clear, describe = c.ClearMarks("default", (), True, "r"), c.ListMarks("default", ("theirs",), False, 0, 9)
    for operation in (c.Release(theirs.token), c.Break(theirs.token, "r"), once("theirs"), clear, describe):
        assert service.execute_as("eve", operation, session).code == NOT_ALLOWED
    for number in (session, service.admin):
        service.execute_as("eve", c.Cancel(theirs.claim), number)
    assert len(service.state.marks) == 2
    for namespace in ("", "default"):
        assert service.execute_as("eve", c.ListMarks(namespace, (), True, 0, 0)).count == 1
        page = service.execute_as("eve", c.ListMarks(namespace, (), True, 0, 9))
        assert [info.token for info in page.marks] == [own.token]


@pytest.mark.parametrize("below", [False, True])
def test_clearing_ends_although_new_marks_keep_coming(service, monkeypatch, below):
    monkeypatch.setattr(limits, "CLEAR_MARKS_MAX", 2)
    service.run(mark("other"))
    for number in range(12):
        service.run(permit("a", limit=5, wait_ms=c.FOREVER))
        service.run(mark("a", str(number)))
    pages = [service.run(c.ClearMarks("default", ("a",), below, "r"))]
    while pages[-1].cursor:
        pages.append(service.run(c.ClearMarks("default", ("a",), below, "r", pages[-1].cursor)))
    assert sum(page.count for page in pages) == (17 if below else 5)
    window = service.run(c.ListMarks("default", ("a",), False, 0, 1))
    assert (window.count, window.units, window.waiting, len(window.marks)) == (5, 5, 2, 1)
    assert service.state.context.stats.losses.total() == 0


def test_a_dropped_namespace_loses_its_marks_in_steps_and_keeps_later_ones(service):
    for start in (0, 300):
        service.batch(*[service.command(service.admin, mark(str(start + n), namespace="n")) for n in range(300)])
    service.run(c.DropNamespace("n", True))
    service.run(mark("later", namespace="n"))
    assert 1 < len(service.state.marks) < 600
    assert len(service.restore(0).state.marks) == 1
    service.advance(1)
    assert [record.path for record in service.state.marks.records()] == [("later",)]


# --- once ------------------------------------------------------------------------------------------------------------


def test_all_duplicates_are_dismissed_even_behind_a_plain_lock_and_beyond_the_budget(service):
    lease = service.run(once("e"))
    service.run(claim("e", wait_ms=c.FOREVER))
    waiters = service.batch(*[service.command(service.admin, once("e", wait_ms=c.FOREVER)) for _ in range(400)])
    service.run(c.Release(lease.token, done=True))
    check_consistent(service.state)
    service.advance(0)
    assert service.pop_ended(causes.ALREADY_MARKED) == [waiter.claim for waiter in waiters]
    assert (service.state.held, service.state.waiting) == (0, 1)


@pytest.mark.parametrize("ending", [c.Release(1), c.Cancel(1), c.Break(1, "r"), None])
def test_a_duplicate_takes_over_from_work_that_did_not_succeed(service, ending):
    service.run(once("e"))
    waiter = service.run(once("e", wait_ms=c.FOREVER))
    service.run(ending) if ending else service.advance(30_000)
    assert service.run(c.Release(1, done=True)) == NotHeld()
    assert (service.holder("e").claim, len(service.state.marks)) == (waiter.claim, 0)


def test_nothing_that_was_meant_for_the_lease_clears_its_mark(service):
    lease, number = service.run(once("e")), service.last_number
    assert service.execute(service.admin, c.Amend(lease.claim, to_read=True)).code == CANNOT_GROW
    done = c.Release(lease.token, done=True)
    for operation in (done, done, c.Release(lease.token), c.Cancel(lease.claim), c.Withdraw((number,))):
        service.execute(service.admin, operation)
    assert service.run(once("e")).cause == causes.ALREADY_MARKED


@pytest.mark.parametrize("limit", ["marks_of_key", "marks_in_namespace", "bytes_of_key", "state_full", "marks"])
def test_a_limit_refuses_only_new_work(service, monkeypatch, limit):
    session = service.open("ann").session
    leases = [service.execute_as("ann", once(name), session) for name in "abdef"]  # enough to fill the reserve
    {
        "marks_of_key": lambda: service.set_quota("ann", 0, 1, 0),
        "marks_in_namespace": lambda: service.run(c.CreateNamespace("default", c.NamespaceConfig(claims_max=1))),
        "bytes_of_key": lambda: service.run(Allow("ann", b"", (), bytes_max=1)),
        "state_full": lambda: monkeypatch.setattr(limits, "STATE_BYTES_MAX", 1),
        "marks": lambda: monkeypatch.setattr(limits, "MARKS_MAX", 1),
    }[limit]()
    for name, lease in zip("abdef", leases, strict=True):
        assert service.execute_as("ann", c.Release(lease.token, done=True), session) == Released()
        assert service.execute_as("ann", once(name), session).cause == causes.ALREADY_MARKED
    for operation in (once("c"), mark("c"), permit("c", limit=1)):
        assert exceeded_quota(service.execute_as("ann", operation, session)) == limit


# --- permits ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("seed", range(3))
def test_the_window_and_the_time_to_retry_are_exact_while_the_limit_changes(service, seed):
    rng, given = Random(seed), []
    for _ in range(200):
        service.advance(rng.choice((0, 1, 50, 400)))
        now_ms, cost, limit, per_ms = (
            service.state.clock_ms,
            rng.randint(1, 3),
            rng.choice((3, 9)),
            rng.choice((500, 900)),
        )
        given = [(end_ms, units) for end_ms, units in given if end_ms > now_ms]
        fits_at_ms = min(
            at_ms
            for at_ms, _ in [(now_ms, 0), *given]
            if cost + sum(units for end_ms, units in given if end_ms > at_ms) <= limit
        )
        result = service.run(permit("api", limit=limit, cost=cost, per_ms=per_ms))
        if fits_at_ms == now_ms:
            assert result.cause == causes.MARKED
            given.append((now_ms + per_ms, cost))
        else:
            assert result == Throttled(fits_at_ms - now_ms)
    service.advance(900)
    assert service.state.marks.by_namespace == service.state.namespaces.claim_counts == {}


def test_the_time_to_retry_is_not_too_early_beyond_the_scanned_permits(service, monkeypatch):
    monkeypatch.setattr(limits, "PERMITS_SCANNED_MAX", 2)
    for _ in range(9):
        service.run(permit("api", limit=9))
        service.advance(10)
    assert service.run(permit("api", limit=9, cost=5)) == Throttled(950)


def test_a_cheap_claim_does_not_overtake_a_costly_one(service):
    service.run(permit("api", limit=3, cost=2))
    costly, cheap, last = [service.run(permit("api", limit=3, cost=cost, wait_ms=5_000)) for cost in (3, 1, 2)]
    assert [status.waiters_ahead for status in (costly, cheap, last)] == [0, 1, 2]
    assert service.run(permit("api", limit=3)) == Throttled(2_000)
    service.run(c.Cancel(costly.claim))
    assert service.pop_ended(causes.MARKED) == [cheap.claim]
    service.advance(1_000)
    assert service.pop_ended(causes.MARKED) == [last.claim]


def test_permits_are_independent_of_locks_and_of_other_names(service):
    service.run(permit("api", "ann", limit=1))
    assert service.run(permit("api", "ann", limit=1, wait_ms=500)).phase == WAITING
    assert service.run(replace(claim(""), resources=(Resource(("api",), COUNT, 1, 1),))).phase == HELD
    assert (
        service.run(permit("api", limit=9)).cause == service.run(permit("api", "bob", limit=1)).cause == causes.MARKED
    )


def test_the_pause_after_a_restore_holds_up_permits_but_not_duplicates(service):
    service.run(mark("e"))
    new = service.restore(5_000)
    assert new.run(once("e")).cause == causes.ALREADY_MARKED
    assert new.run(permit("api", limit=1)) == Throttled(5_000)
    waiter = new.run(permit("api", limit=1, wait_ms=c.FOREVER))
    assert new.run(ListBlockers(waiter.claim)).blockers[0].tombstones[0].cause == causes.RESTORED
    new.advance(5_000)
    assert new.pop_ended(causes.MARKED) == [waiter.claim]


# --- pools -----------------------------------------------------------------------------------------------------------


def test_a_claim_for_any_name_takes_one_that_is_neither_held_awaited_nor_marked(service):
    a, b, *_ = resources = tuple(Resource((name,)) for name in "abcde")
    service.run(claim("a"))
    service.run(replace(claim("", wait_ms=500), resources=(a, b)))
    service.run(mark("c"))
    pool = replace(claim(""), resources=resources, any_of=True)
    assert [service.run(pool).index for _ in range(2)] == [3, 4]
    service.execute(service.admin, c.Withdraw((service.last_number,)))
    assert service.run(pool).index == 4
    assert isinstance(service.run(pool), Denied)


# --- bad input -------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "operation",
    [
        *(mark(), mark("a", keep_ms=limits.MARK_MS_MAX + 1), once("a", keep_ms=0)),
        *(replace(mark("a"), **{field: 500}) for field in ("wait_ms", "ttl_ms", "max_hold_ms")),
        *(replace(kind("a"), resources=(Resource(("a",), READ),)) for kind in (mark, once)),
        replace(mark(), resources=(Resource(("a",)),) * 2),
        *(permit("a", limit=0), permit("a", limit=1, cost=2)),
        *(replace(other, any_of=True) for other in (once("a"), claim("a", wait_ms=1))),
        *(c.Release(1, loss="broken"), c.Cancel(1, "broken"), c.ListMarks("", (), False, 0, 1)),
    ],
)
def test_an_invalid_request_is_refused(operation):
    with pytest.raises(BadRequest):
        check_operation(operation)


@pytest.mark.parametrize(
    "change", [{"path": ("held",)}, {"path": ("a",)}, {"token": 1}, {"token": 9}, {"ends_at_ms": 0}]
)
def test_an_inconsistent_mark_is_not_loaded(service, change):  # P11
    for operation in (claim("held"), mark("a"), mark("b")):
        service.run(operation)
    *rows, (first, second), _, _ = [table.records() for table in service.state.tables.values()]
    with pytest.raises(Malformed):
        StateMachine.from_records(service.state.header, *rows, [first, replace(second, **change)])


def test_a_snapshot_has_a_table_of_marks_only_once_every_node_can_read_it():
    assert [len(to_primitives(StateDriver(version=version).state)) for version in (8, 9)] == [8, 9]
