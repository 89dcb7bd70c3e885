"""A mark that has run out holds nothing up, however many others are due before it (P13, P14, P16)."""

from dataclasses import replace

import pytest

from lessor.core import limits
from lessor.core.state.machine import StateMachine
from lessor.core.wire import causes, versions
from lessor.core.wire import commands as c
from lessor.core.wire.access import Allow
from lessor.core.wire.resources import OBSERVE, Resource
from lessor.core.wire.results import HELD, WAITING, NotHeld, Throttled, Transacted

from ....support.leases import check_consistent
from ....support.marks import mark, once, permit
from ....support.tiers import mostly_deep
from ...support.quotas import Marked, claim, exceeded_quota

BACKLOG, WORK = 200, 5
OBSERVER = replace(claim(""), resources=(Resource(("a",), OBSERVE),))


@pytest.fixture
def service(monkeypatch):
    """Far more marks end after 500 ms than the entries of a test can remove."""
    monkeypatch.setattr(limits, "ENTRY_WORK_MAX", WORK)
    service = Marked()
    for number in range(BACKLOG):
        service.run(mark(str(number), keep_ms=500, namespace="other"))
    yield service
    assert service.state.marks.usage.in_namespace("other").marks > BACKLOG // 2
    check_consistent(service.state)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("operation", "is_free"),
    mostly_deep(
        [
            (once("a"), lambda result: result.phase == HELD),
            (claim("a"), lambda result: result.phase == HELD),
            (replace(claim("a"), any_of=True), lambda result: result.status.phase == HELD),
            (mark("a"), lambda result: result.cause == causes.MARKED),
            (permit("a", limit=1), lambda result: result.cause == causes.MARKED),
            (OBSERVER, lambda result: result.cause == causes.FREE),
            (c.Transact((c.PathIsFree("default", ("a",)),), ()), lambda result: isinstance(result, Transacted)),
            (c.Describe("default", ("a",)), lambda page: not page.claims),
            (c.ListMarks("default", ("a",), False, 0, 9), lambda page: not (page.marks or page.count or page.units)),
            (c.ListMarks("default", ("a",), True, 0, 9), lambda page: not (page.marks or page.count)),
        ],
        keep=4,
    ),
)
def test_its_name_is_free(service, operation, is_free):
    service.run(mark("a", keep_ms=1_000))
    service.run(permit("a", limit=1))
    service.advance(999)
    assert service.run(once("a")).cause == causes.ALREADY_MARKED
    assert service.run(permit("a", limit=1)) == Throttled(1)
    service.advance(1)
    assert is_free(service.run(operation))


@pytest.mark.parametrize("use", [c.Validate, c.Release, lambda t: c.Renew(t, 500), lambda t: c.Break(t, "r")])
def test_its_token_is_gone(service, use):
    token = service.run(mark("job.started", keep_ms=1_000)).token
    service.advance(1_000)
    assert service.run(use(token)) == NotHeld()


@pytest.mark.parametrize("wrap", [lambda pin: pin, lambda pin: c.Transact((), (pin,))])
def test_only_a_pin_that_came_in_time_keeps_it(service, wrap):
    for name in ("early", "late"):
        service.run(mark(name, keep_ms=1_000))
    service.run(wrap(c.Pin("default", ("early",), "operator")))
    service.advance(1_000)
    service.run(wrap(c.Pin("default", ("late",), "operator")))
    assert (service.run(once("early")).cause, service.run(once("late")).phase) == (causes.ALREADY_MARKED, HELD)


def test_a_costly_permit_does_not_wait_for_the_removal_of_its_own_window(service):
    for _ in range(100):
        service.run(permit("a", limit=101))
    service.run(permit("a", limit=101, per_ms=1_700))
    service.advance(1_000)
    service.pop_event_kinds()
    assert service.run(permit("a", limit=101, cost=101)) == Throttled(700)
    assert service.run(permit("a", limit=101, cost=100)).cause == causes.MARKED
    assert service.pop_event_kinds().count("unmarked") == 2 * WORK


@pytest.mark.parametrize("wait_ms", [1_000, c.FOREVER])
@pytest.mark.parametrize(
    ("waiter", "cause"), [(claim("a"), ""), (OBSERVER, causes.FREE), (permit("a", limit=1), causes.MARKED)]
)
def test_its_waiter_is_served(service, waiter, cause, wait_ms):
    service.run(mark("a", keep_ms=1_000))
    service.run(permit("a", limit=1))
    status = service.run(replace(waiter, wait_ms=wait_ms))
    service.advance(999)
    assert (status.phase, service.state.waiting) == (WAITING, 1)
    service.advance(1)
    assert service.pop_ended(cause) == [status.claim]


def test_more_waiters_than_the_budget_are_served_alike_after_a_restart(service):
    for name in "abcdefghijk":
        service.run(mark(name, keep_ms=1_000))
        service.run(claim(name, wait_ms=c.FOREVER))
    for _ in range(6):
        restarted = StateMachine.restore(service.state.snapshot())
        service.advance(1_000)
        restarted.apply(service.state.applied_upto, service.log[-1])
        assert restarted.snapshot() == service.state.snapshot()
    assert (service.state.held, service.state.waiting) == (11, 0)


@pytest.mark.parametrize("ttl_ms", [0, 900])
def test_the_lock_of_a_dead_holder_does_not_wait_behind_marks(service, ttl_ms):
    service.execute(service.session(timeout_ms=1_000), claim("a", ttl_ms))
    waiter = service.run(claim("a", wait_ms=c.FOREVER))
    service.advance(1_000)
    assert service.holder("a").claim == waiter.claim


@pytest.mark.parametrize("limit", ["marks_of_key", "marks_in_namespace", "bytes_of_key"])
def test_it_gives_up_its_place_in_a_quota(service, limit):
    session = service.open("ann").session
    {
        "marks_of_key": lambda: service.set_quota("ann", 0, 3, 0),
        "marks_in_namespace": lambda: service.run(c.CreateNamespace("default", c.NamespaceConfig(claims_max=3))),
        "bytes_of_key": lambda: service.run(Allow("ann", b"", (), bytes_max=1_000)),
    }[limit]()
    results = [service.execute_as("ann", permit("a", limit=99), session) for _ in range(9)]
    assert exceeded_quota(results[-1]) == limit
    service.advance(1_000)
    assert service.execute_as("ann", permit("b", limit=1), session).cause == causes.MARKED
    assert not any(event.who for event in service.events if event.kind == "unmarked"), "nobody has cleared them"


def test_it_counts_until_its_turn_while_an_older_node_may_apply_the_same_log(service):  # P1
    service.state.header.version = versions.PROMPT_MARK_ENDS - 1
    service.run(mark("a", keep_ms=1_000))
    service.run(permit("a", limit=1))
    service.run(claim("b", ttl_ms=900))
    service.advance(1_000)
    assert service.run(once("a")).cause == causes.ALREADY_MARKED
    assert (service.run(permit("a", limit=1)), service.state.held) == (Throttled(1), 1)
    service.state.header.version = versions.PROMPT_MARK_ENDS
    assert (service.run(permit("a", limit=1)).cause, service.state.held) == (causes.MARKED, 0)
    assert service.run(once("a")).phase == HELD
