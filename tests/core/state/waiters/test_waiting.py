"""Absent waiters, pools and hopeless permits, in the state machine (docs/internals/decisions/0020-waiting.md)."""

import sys
from collections import Counter
from dataclasses import replace

import pytest

from lessor.core import limits
from lessor.core.errors import BadRequest, Corrupt, Malformed
from lessor.core.state.machine import StateMachine
from lessor.core.state.persistence.saving import to_primitives
from lessor.core.wire import commands as c
from lessor.core.wire import versions
from lessor.core.wire.access import Allow, Grant, Revoke, Right
from lessor.core.wire.codec import decode, dumps, encode, to_list
from lessor.core.wire.inspection import ListBlockers, Search
from lessor.core.wire.resources import COUNT, OBSERVE, READ, Resource
from lessor.core.wire.results import NOT_ALLOWED, WAITING, DeadlockDetected, Denied, Throttled
from lessor.core.wire.validation import check_operation

from ....support.leases import StateDriver, check_consistent
from ....support.marks import mark, once, permit
from ....support.tiers import mostly_deep, mostly_slow
from ...support.quotas import Marked, exceeded_quota

GRACE_MS, HOUR_MS = 500, 3_600_000
GPUS = [f"gpu/{number:03}" for number in range(500)]


def lock(name, *kind, **terms):
    resources = (Resource(tuple(name.split("/")), *kind),)
    return replace(c.Claim("default", resources, "h", b"", HOUR_MS, c.FOREVER, False), **terms)


def pool(names, **terms):
    resources = tuple(Resource(tuple(name.split("/"))) for name in names)
    return replace(c.ClaimAny("default", resources, "h", b"", HOUR_MS, c.FOREVER, False), **terms)


class Service(Marked):
    def disconnect(self, *sessions):
        self.batch(c.Command(0, 0, 0, 0, c.ReportDisconnects(sessions)))

    def leave(self, session):
        self.disconnect(session)
        self.advance(GRACE_MS)

    def token(self, status):
        served = [e.token for e in self.events if e.claim == status.claim and e.kind in ("granted", "marked")]
        return served[0] if served else 0

    def free(self, status):
        self.run(c.Release(self.token(status)))

    def names(self, status):
        return ["/".join(path) for path in self.ping(self.admin, status.claim).claims[0].paths]

    def info(self, status):
        return self.run(ListBlockers(status.claim)).claim


@pytest.fixture
def service():
    yield (service := Service())
    check_consistent(service.state)


# --- absent waiters --------------------------------------------------------------------------------------------------

WAITS = {
    "lock": lock("a"),
    "path": lock("a/b"),
    "units": lock("a", COUNT, 2, 3),
    "once": once("a", wait_ms=c.FOREVER),
    "permit": permit("a", limit=1, per_ms=HOUR_MS, wait_ms=c.FOREVER),
    "pool": pool("abc", count=2),
}
each_wait = pytest.mark.parametrize("wait", WAITS.values(), ids=WAITS)


@each_wait
def test_an_absent_waiter_is_passed_over_after_its_grace_and_keeps_its_place(service, wait):  # P7
    gone = service.session()
    held, first, second, third = service.run(wait), service.execute(gone, wait), service.run(wait), service.run(wait)
    service.disconnect(gone)
    service.free(held)
    assert service.state.next_deadline_ms() == GRACE_MS
    service.advance(GRACE_MS - 1)
    check_consistent(service.state)
    assert (service.token(first), service.token(second)) == (0, 0)
    service.advance(1)
    check_consistent(service.state)
    assert (service.token(first), service.token(second) > 0, service.info(first).passed_over) == (0, True, True)
    service.ping(gone)
    service.free(second)
    assert (service.token(first) > 0, service.token(third)) == (True, 0)


@each_wait
@pytest.mark.parametrize("rescue", ["ping", "ping in a late batch", "new leader"])
def test_a_live_waiter_keeps_its_turn(service, wait, rescue):  # P7
    session = service.session()
    held, first, second = service.run(wait), service.execute(session, wait), service.run(wait)
    service.disconnect(session)
    service.free(held)
    if rescue == "new leader":
        service.lead()
        service.advance(2 * GRACE_MS)
    else:
        service.elapsed_ms += 1 if rescue == "ping" else 2 * GRACE_MS
        service.ping(session)
    assert (service.token(first) > 0, service.token(second)) == (True, 0)


def test_a_silent_holder_costs_one_ttl_and_a_closed_connection_ends_no_lease(service):  # P4, P7
    silent = service.session()
    _, own = [service.execute(silent, lock("a", ttl_ms=2_000)) for _ in range(2)]
    kept, other = service.execute(silent, lock("b", ttl_ms=0)), service.run(lock("a"))
    service.advance(2_000)
    service.advance(GRACE_MS)
    assert (service.token(own), service.token(other) > 0) == (0, True)
    service.leave(silent)
    assert service.holding_token("b") == kept.token


def test_an_absent_writer_blocks_no_reader_and_an_absent_observer_is_answered(service):
    gone, reader = service.session(), service.run(lock("a", READ))
    _, observer = service.execute(gone, lock("a")), service.execute(gone, lock("a", OBSERVE))
    service.leave(gone)
    assert service.run(lock("a", READ, wait_ms=0)).token
    service.free(reader)
    assert service.state.claims.record(observer.claim) is None


def test_an_absent_waiter_still_constrains_its_semaphore(service):
    gone = service.session()
    service.run(c.CreateSemaphore("default", ("a",), 3, b""))
    held = service.run(lock("a", COUNT, 3)), service.run(lock("b", COUNT, 2, 2))
    waiter, _ = service.execute(gone, lock("a", COUNT, 3)), service.execute(gone, lock("b", COUNT, 2, 2))
    service.leave(gone)
    for lease in held:
        service.free(lease)
    assert service.run(c.ResizeSemaphore("default", ("a",), 2)).code == "semaphore_in_use"
    assert service.run(lock("b", COUNT, 1, 5)).code == "limit_differs"
    service.run(c.DeleteSemaphore("default", ("a",), force=True))
    assert service.state.claims.record(waiter.claim) is None


def test_an_absent_duplicate_is_skipped_however_its_name_is_marked(service):  # P15
    gone, held = service.session(), service.run(lock("a"))
    service.execute(gone, WAITS["once"])
    service.leave(gone)
    service.free(held)
    service.run(mark("a"))
    assert [status.cause for status in service.pop_notices(gone)] == ["already_marked"]


def test_a_waiter_cannot_return_into_a_deadlock(service):
    gone = service.session()
    service.run(lock("a", chain=1))
    service.run(lock("b"))
    service.execute(gone, replace(lock("a", chain=1), resources=pool("ab").resources))
    service.leave(gone)
    assert isinstance(service.run(lock("b", chain=1)), DeadlockDetected)


@each_wait
@pytest.mark.parametrize("count", mostly_slow([50, 600]))
def test_any_number_of_waiters_is_passed_over_in_one_entry(service, monkeypatch, wait, count):  # P1, P7, P10
    monkeypatch.setattr(limits, "ENTRY_WORK_MAX", 3)
    gone, held = service.session(), service.run(wait)
    waiters = [service.execute(gone, wait) for _ in range(count)]
    live, later = service.run(wait), service.run(wait)
    service.disconnect(gone)
    service.free(held)
    service.advance(GRACE_MS)
    assert service.token(live)
    restored = StateMachine.restore(service.state.snapshot())
    service.advance(0)
    restored.apply(service.state.applied_upto, service.log[-1])
    assert (restored.snapshot(), restored.header.grant_from) == (service.state.snapshot(), 0)
    service.ping(gone)
    service.free(live)
    assert (service.token(waiters[0]) > 0, service.token(later)) == (True, 0)


def test_the_last_of_many_names_is_passed_over_promptly_and_taken_back_at_once(service, monkeypatch):  # P7
    monkeypatch.setattr(limits, "ENTRY_WORK_MAX", 3)
    monkeypatch.setattr(limits, "COMMAND_WORK_MIN", 1)
    gone, held = service.session(), service.run(lock("gpu"))
    for name in GPUS:
        service.execute(gone, lock(name))
    live = service.run(lock(GPUS[-1]))
    service.disconnect(gone)
    service.free(held)
    service.advance(GRACE_MS)
    service.advance(0)
    assert service.token(live)
    service.ping(gone)
    assert isinstance(service.run(lock(GPUS[-2], wait_ms=0)), Denied)


def test_the_queues_of_a_pool_are_listed_whichever_of_its_waiters_are_absent(service):
    service.run(pool("abc", count=3))
    for session in (sessions := [service.session(), service.session()]):
        service.execute(session, pool("abc"))
    for session in sessions:
        service.leave(session)
        assert [row.path for row in service.run(Search("queues", "name")).rows] == [("a",), ("b",), ("c",)]


def test_absent_waiters_do_not_inflate_retry_after(service, monkeypatch):
    monkeypatch.setattr(limits, "WAITERS_COUNTED_MAX", 2)
    gone, wait = service.session(), WAITS["permit"]
    for _ in range(6):
        service.execute(gone, replace(wait, wait_ms=HOUR_MS + 1))
    service.leave(gone)
    assert service.run(replace(wait, wait_ms=0)) == Throttled(HOUR_MS - GRACE_MS)
    assert [service.run(replace(wait, wait_ms=HOUR_MS)).waiters_ahead for _ in range(2)] == [0, 1]
    assert service.run(replace(wait, wait_ms=0)) == Throttled(2 * HOUR_MS - GRACE_MS), "the second will time out"


def test_absent_waiters_hide_no_blocker_and_are_ahead_of_nobody(service, monkeypatch):
    monkeypatch.setattr(limits, "LIST_SEARCH_MAX", 5)
    gone, _ = service.session(), service.run(lock("a", READ))
    for _ in range(10):
        service.execute(gone, lock("a"))
    service.leave(gone)
    writer, reader = service.run(lock("a")), service.run(lock("a", READ))
    assert (writer.waiters_ahead, reader.waiters_ahead) == (0, 1)
    assert service.run(ListBlockers(reader.claim)).blockers[0].claims[0].claim == writer.claim


def test_a_change_to_a_parent_does_not_visit_the_queues_of_absent_waiters(service):  # P10
    gone, held = service.session(), service.run(lock("gpu"))
    for name in GPUS:
        service.execute(gone, lock(name))
    live = service.run(lock(GPUS[-1]))
    service.leave(gone)
    assert count_calls(lambda: service.free(held)) < len(GPUS)
    assert service.token(live)


@pytest.mark.slow
def test_passing_over_waiters_of_a_parent_searches_its_subtree_only_a_few_times(service):  # P10
    gone = service.session()
    for name in GPUS:
        service.run(lock(name))
    for number in range(100):
        service.execute(gone, replace(lock("gpu"), resources=pool(["gpu", str(number)]).resources))
    for name in GPUS:
        service.run(lock(name))
    service.disconnect(gone)
    assert count_calls(lambda: service.advance(GRACE_MS)) < 100 * len(GPUS)


def test_a_hopeless_call_gets_its_place_back_behind_many_absent_ones(service):  # P7
    gone, spent = service.session(), service.run(spend(600))
    for _ in range(50):
        service.execute(gone, spend(500, c.FOREVER))
    service.leave(gone)
    for _ in range(2):  # the first return replaces the queue, and its shortlist with it
        hopeless, later = service.run(spend(600, 8_000)), service.run(spend(600, c.FOREVER))
        service.free(spent)
        assert (service.token(hopeless) > 0, service.token(later)) == (True, 0)
        service.free(hopeless)
        spent = later


def test_the_waiters_that_a_backlog_skipped_are_answered_on_their_return(service, monkeypatch):  # P7, P15
    gone, held, spent = service.session(), service.run(lock("a")), service.run(spend(600))
    for wait in [WAITS["once"]] * 5 + [spend(500, 8_000)] * 2:
        service.execute(gone, wait)
    service.leave(gone)
    service.free(held)
    with monkeypatch.context() as patch:
        patch.setattr(limits, "ENTRY_WORK_MAX", 1)
        patch.setattr(limits, "COMMAND_WORK_MIN", 1)
        service.run(mark("a"))
        service.free(spent)
    service.advance(0)
    check_consistent(service.state)
    service.ping(gone)
    assert [status.cause for status in service.pop_notices(gone)] == ["already_marked"] * 5 + ["marked"] * 2


def test_a_crashed_holder_is_told_from_a_detached_lease_until_it_renews(service):
    gone = service.session()
    crashed, deliberate = service.execute(gone, lock("a")), service.execute(gone, lock("b", detached=True))
    service.advance(700)
    service.disconnect(gone)

    def describe():
        return [(info.orphaned, info.unresponsive_since_ms) for info in map(service.info, (crashed, deliberate))]

    assert describe() == [(False, 700), (False, 0)]
    service.advance(10_000)
    assert describe() == [(True, 700), (False, 0)]
    service.run(c.RenewMany((crashed.token,), HOUR_MS, gone, 0))
    assert describe() == [(True, 0), (False, 0)]


def test_the_old_rules_apply_until_the_upgrade(monkeypatch):  # P1
    old = StateDriver(version=versions.MARKS)
    session = old.session()
    for operation in (lock("a", ttl_ms=100), lock("a"), spend(600), spend(500, 8_000), spend(500, 8_000)):
        old.execute(session, operation)
    old.advance(100)
    assert old.holder("a").claim == 2
    assert old.execute(session, spend(10)) == Throttled(HOUR_MS)
    monkeypatch.setattr(limits, "ENTRY_WORK_MAX", 1)
    monkeypatch.setattr(limits, "COMMAND_WORK_MIN", 1)
    old.cancel(session, 4)
    monkeypatch.undo()
    assert (old.state.header.grant_from, len(to_primitives(old.state))) == (0, 1 + 8)
    old.advance(10_000)
    assert not old.holder("a").orphaned
    with pytest.raises(Corrupt):
        old.batch(c.Command(0, 0, 0, 0, c.ReportDisconnects((session,))))


# --- pools -----------------------------------------------------------------------------------------------------------


def test_nobody_overtakes_a_waiter_for_two_names(service):  # P7
    a, b, _ = [service.run(lock(name)) for name in "abc"]
    two, one, plain = service.run(pool("abc", count=2)), service.run(pool("ac")), service.run(lock("a"))
    assert [status.claim for status in service.pop_notices(service.admin) if status.contended][:3] == [1, 2, 3]
    service.free(a)
    assert isinstance(service.run(pool("ab", wait_ms=0)), Denied)
    service.free(b)
    assert (service.names(two), service.token(one)) == (["a", "b"], 0)
    service.free(two)
    assert (service.names(one), service.token(plain), len(service.state.claims.pools.table)) == (["a"], 0, 0)


def test_the_names_that_a_waiter_leaves_go_to_those_behind_it(service):
    parent = service.run(lock("gpu"))
    waiters = [service.run(pool(GPUS[:3])) for _ in range(4)]
    again = service.run(lock("gpu"))
    service.free(parent)
    assert sorted(name for waiter in waiters for name in service.names(waiter)) == GPUS[:3]
    for waiter in waiters:
        assert not service.token(again)
        service.free(waiter)
    assert service.token(again)


def test_a_marked_name_is_taken_until_its_mark_ends(service):  # P14
    service.run(lock("a"))
    service.run(mark("b", keep_ms=100))
    waiter = service.run(pool("ab"))
    assert waiter.phase == WAITING
    service.advance(100)
    assert service.names(waiter) == ["b"]


def test_the_choice_among_free_names_is_spread(service):
    service.run(pool("abcd", count=4))
    counts = Counter()
    for _ in range(200):
        counts[(lease := service.run(pool("abcdefgh"))).paths] += 1
        service.free(lease)
    assert (len(counts), min(counts.values()) > 40) == (4, True)


def count_calls(function):
    calls = Counter()
    sys.setprofile(lambda _frame, kind, _argument: calls.update([kind]))
    try:
        function()
    finally:
        sys.setprofile(None)
    return calls["call"]


@pytest.mark.slow
@pytest.mark.parametrize(
    "burst", mostly_deep(["other readers leave", "last readers leave", "waiters leave", "parents leave"])
)
def test_a_batch_searches_a_large_pool_only_a_few_times(service, burst):  # P10
    readers = [service.run(lock(name, READ)) for name in GPUS]
    others = [service.run(lock(name, READ)) for name in GPUS[-50:]]
    if burst == "parents leave":
        service.run(lock("gpu"))
    waiters = [service.run(pool(GPUS)) for _ in range(50)]
    parents = [service.run(lock("gpu")) for _ in range(50)]
    leaving = {"other": others, "last": readers[:50], "waiters": waiters, "parents": parents}[burst.split()[0]]
    commands = [service.command(service.admin, c.Cancel(status.claim)) for status in leaving]
    assert count_calls(lambda: service.batch(*commands)) < 200 * len(GPUS)
    while service.state.header.grant_from:
        service.advance(0)
    assert all(map(service.token, waiters)) == (burst == "last readers leave")


def test_listing_the_queues_of_overlapping_pools_takes_linear_time(service):  # P10
    service.run(lock("gpu"))
    for number in range(60):
        service.run(pool(GPUS[:number] + GPUS[number + 1 : 60]))
    assert count_calls(lambda: service.run(Search("queues", "name"))) < 30 * 60 * 60


def test_a_waiter_adds_nothing_to_the_cost_of_a_release_and_no_copy_of_its_pool(service):  # P10
    held, wait = [service.run(lock(name)) for name in GPUS], pool(GPUS)

    def measure(more_waiters):
        for _ in range(more_waiters):
            service.run(wait)
        notices = len(service.notices)
        calls = count_calls(lambda: service.run(c.Release(held.pop().token)))
        assert len(service.notices) == notices + 1
        return calls, len(service.state.snapshot())

    (few_calls, few_bytes), (many_calls, many_bytes) = measure(3), measure(50)
    assert many_calls < 1.1 * few_calls
    assert many_bytes - few_bytes < 50 * 100


@pytest.mark.parametrize(
    ("holders", "waits", "is_deadlock"),
    [
        ("ab", [(1, pool("ab"))], False),
        ("ab", [(1, pool("ab", count=2))], True),
        ("ab", [(1, pool("ab")), (2, pool("ab"))], True),
        ("abc", [(1, pool("abc")), (2, pool("abc"))], False),
        ("abc", [(1, pool("abc")), (2, pool("abc")), (3, pool("abc"))], True),
        ("abc", [(1, pool("bc")), (2, lock("a"))], False),
        ("abc", [(1, pool("bc")), (2, lock("a")), (3, lock("a"))], True),
        ("abc", [(1, pool("bc", count=2)), (2, lock("a"))], True),
        ("a", [(2, pool("ab", count=2)), (1, lock("b"))], True),
        ("a", [(2, pool("ab", count=2)), (1, pool("ab"))], True),
    ],
)
def test_a_wait_is_deadlocked_only_if_too_few_names_can_become_free(service, holders, waits, is_deadlock):
    for task, name in enumerate(holders, 1):
        service.run(lock(name, chain=task))
    results = [service.run(replace(wait, chain=task)) for task, wait in waits]
    assert [isinstance(result, DeadlockDetected) for result in results] == [False] * (len(waits) - 1) + [is_deadlock]


def test_a_pool_needs_the_right_to_every_name_for_as_long_as_it_waits(service):
    rights = [Grant(Right.HOLD, "default", (name,)) for name in "ab"]
    service.run(Allow("team", bytes(32), tuple(rights)))
    service.run(pool("abc", count=3))
    session = service.open("team").session
    assert service.execute_as("team", pool("abc"), session).code == NOT_ALLOWED
    assert service.execute_as("team", pool("ab"), session).phase == WAITING
    foreign = service.run(pool("ac", detached=True))
    assert service.execute_as("team", c.Amend(foreign.claim, wait_ms=0), session).code == NOT_ALLOWED
    service.run(Revoke("team", b"", (rights[1],)))
    assert [status.cause for status in service.pop_notices(session)] == ["right_revoked"]


def test_a_waiter_counts_against_quotas_and_does_not_grow_when_it_is_granted(service):  # P10
    _, long = service.run(lock("a")), service.run(lock("b" * 1_000))
    service.set_quota("ann", 0, 2, 0)
    session, usage = service.open("ann").session, service.state.context.size.bytes_by_owner
    results = [service.execute_as("ann", pool(["a", "b" * 1_000]), session) for _ in range(3)]
    assert list(map(exceeded_quota, results)) == ["", "", "claims_of_key"]
    before = usage["ann"]
    service.free(long)
    assert (service.token(results[0]) > 0, usage["ann"]) == (True, before)


def test_a_restore_drops_the_pools_and_its_pause_holds_up_new_ones(service):  # P3
    service.run(pool("ab", count=2))
    service.run(pool("ab"))
    assert service.restore(closed_ms=1_000).run(pool("xy")).phase == WAITING


def test_a_long_grant_that_a_silent_waiter_never_confirms_ends_with_its_session(service):
    held = service.run(lock("a"))
    service.execute(service.session(), pool("a", confirm_above_ms=30_000))
    service.free(held)
    service.advance(10_000)
    assert service.holder("a") is None


def test_a_waiter_that_returns_to_its_pool_is_ahead_of_other_pools_again(service):  # P7
    gone, held, _ = service.session(), service.run(lock("a")), service.run(lock("b"))
    first, _, _ = service.execute(gone, pool("a")), service.run(pool("ab")), service.run(pool("a"))
    service.leave(gone)
    check_consistent(service.state)  # this looks up the name's first waiter, which the index remembers
    service.ping(gone)
    service.free(held)
    assert service.token(first)


def test_an_unfinished_deletion_of_one_name_dooms_the_waiters_of_its_pool(service, monkeypatch):  # P1
    service.run(c.CreateSemaphore("default", ("b",), 1, b""))
    held, _ = service.run(lock("a")), service.run(lock("b"))
    waiters = [service.run(pool("ab")) for _ in range(5)]
    monkeypatch.setattr(limits, "ENTRY_WORK_MAX", 2)
    monkeypatch.setattr(limits, "COMMAND_WORK_MIN", 2)
    service.run(c.DeleteSemaphore("default", ("b",), force=True))
    service.free(held)
    assert not any(map(service.token, waiters))


def test_a_search_that_exceeds_its_limit_uses_none_of_what_it_saw(service, monkeypatch):  # P1
    monkeypatch.setattr(limits, "DEADLOCK_SEARCH_MAX", 3)
    for name in GPUS[:5]:
        service.run(lock(name, chain=1))
    assert service.run(lock("gpu", chain=1)).phase == WAITING


def test_a_key_pays_for_a_pool_once(service):  # P10
    service.run(lock("gpu"))
    service.run(Allow("ann", b"", (), bytes_max=30_000))
    session = service.open("ann").session
    results = [service.execute_as("ann", pool(names, data=b"x"), session) for names in (GPUS, GPUS, GPUS[1:])]
    assert list(map(exceeded_quota, results)) == ["", "", "bytes_of_key"]


def test_a_large_pool_is_decoded_once_and_never_mistaken_for_another():  # P11
    claims = pool(GPUS), pool(GPUS, holder="other"), pool(GPUS[::-1])
    first, second, unsorted = decoded = tuple(decode(encode(claim)) for claim in claims)
    assert (decoded, first.resources is second.resources) == (claims, True)
    check_operation(first)
    with pytest.raises(BadRequest):
        check_operation(unsorted)
    code, namespace, names, *others = to_list(first)
    for damaged in (names[:-1], dumps([1]), dumps(names)):
        with pytest.raises(Malformed):
            decode(dumps([code, namespace, damaged, *others]))


def test_a_waiter_is_found_under_any_of_its_names(service):
    service.run(lock("gpu"))
    waiter, last = service.run(pool(GPUS, count=2)), ("gpu", "499")
    service.run(Allow("team", bytes(32), (Grant(Right.SEE, "default", last),)))
    (described,) = service.execute_as("team", c.Describe("default", last)).claims
    (found,) = service.run(Search("claims", "claim", text="499")).rows
    assert described == found == service.execute_as("team", c.ListClaims("default", 0, 9)).claims[0]
    assert (found.claim, found.path, found.pool_count, found.pool_size) == (waiter.claim, last, 2, 500)
    assert [blocker.path for blocker in service.run(ListBlockers(waiter.claim)).blockers] == [("gpu",)]


@pytest.mark.parametrize(
    "claim",
    [
        *(
            pool(names)
            for names in ("", "ba", "aa", [f"{n:04}" for n in range(1025)], [f"{n:01000}" for n in range(66)])
        ),
        *(pool("ab", count=0), pool("ab", count=3), pool(GPUS, count=65)),
        pool([f"{n:01000}" for n in range(9)], count=9),
        replace(pool("a"), resources=lock("a", READ).resources),
    ],
)
def test_an_invalid_pool_is_rejected(claim):
    with pytest.raises(BadRequest):
        check_operation(claim)


@pytest.mark.parametrize("change", [{"pool": 0}, {"pool": 99}, {"owner": "ann"}, {"hopeless": True}, {"picked": True}])
def test_an_inconsistent_waiter_is_not_loaded(service, change):  # P11
    service.run(pool("ab", count=2))
    service.run(pool("ab"))
    sessions, (lease, waiter), *others = [table.records() for table in service.state.tables.values()]
    with pytest.raises(Malformed):
        StateMachine.from_records(service.state.header, sessions, [lease, replace(waiter, **change)], *others)


# --- hopeless permits ------------------------------------------------------------------------------------------------


def spend(cost, wait_ms=0, per_ms=HOUR_MS):
    return permit("tokens", limit=1_000, cost=cost, per_ms=per_ms, wait_ms=wait_ms)


def test_a_hopeless_claim_holds_up_nobody_and_takes_its_timeout(service):  # P16
    service.run(spend(600))
    large = service.run(spend(500, 8_000))
    assert service.run(spend(10)).token
    service.advance(7_999)
    assert service.info(large).passed_over
    service.advance(1)
    assert service.pop_ended("timed_out") == [large.claim]


def test_a_claim_that_fits_at_its_timeout_is_not_overtaken(service):  # P16
    service.run(spend(400))
    service.run(spend(200, per_ms=8_000))
    large = service.run(spend(600, 8_000))
    assert isinstance(service.run(spend(10)), Throttled)
    service.advance(8_000)
    assert service.token(large)


def test_a_claim_loses_hope_when_those_ahead_take_the_room(service):  # P16
    service.run(spend(1_000, per_ms=1_000))
    waiters = [service.run(spend(cost, 8_000)) for cost in (600, 500, 10)]
    assert service.run(spend(10)) == Throttled(1_000)
    service.advance(1_000)
    assert [service.token(waiter) > 0 for waiter in waiters] == [True, False, True]


def test_a_hopeless_claim_returns_if_a_permit_ends_early_or_it_waits_longer(service):  # P16
    spent, first, second = service.run(spend(600)), service.run(spend(600, 8_000)), service.run(spend(600, 8_000))
    service.free(spent)
    assert (service.token(first) > 0, service.info(second).passed_over) == (True, True)
    service.run(c.Amend(second.claim, wait_ms=c.FOREVER))
    assert isinstance(service.run(spend(10)), Throttled)
