"""No entry ends or grants more than its budget of claims, and the rest of the work survives a restore (P1, P10)."""

import pytest

from lessor.core import limits
from lessor.core.paxos.learner import Learner
from lessor.core.state.machine import StateMachine
from lessor.core.state.persistence.saving import clear_changes, count_changes, take_changes
from lessor.core.wire import versions
from lessor.core.wire.codec import encode
from lessor.core.wire.commands import (
    FOREVER,
    Adopt,
    Amend,
    AttachSession,
    Claim,
    DropNamespace,
    EndSession,
    Pin,
    Ping,
    Release,
    Renew,
    RenewMany,
    Unpin,
    Validate,
)
from lessor.core.wire.entries import Batch
from lessor.core.wire.messages import Chosen, NextDeadline, SaveSlice, Tick, Vote
from lessor.core.wire.resources import Mode, Resource
from lessor.core.wire.results import (
    SESSION_EXPIRED,
    ClaimPhase,
    DeadlockDetected,
    Denied,
    NotHeld,
    Renewed,
    SessionClosed,
)

from ....support import backlogs
from ....support.backlogs import BUDGET, BURSTS, COUNT, drain, has_backlog, hold_many
from ....support.leases import NAMESPACE, StateDriver, check_consistent
from ....support.model.history_checks import run_with_restored_nodes
from ....support.tiers import mostly_deep, mostly_slow


@pytest.fixture
def leases(monkeypatch):
    backlogs.set_budget(monkeypatch, BUDGET)
    return StateDriver(version=versions.LATEST)


@pytest.mark.slow
@pytest.mark.parametrize("burst", mostly_deep(mostly_slow(BURSTS)))
def test_a_burst_is_spread_over_entries_with_the_same_result(leases, burst):
    older = StateDriver(version=versions.BOUNDED_WORK - 1)
    burst(older)
    assert not has_backlog(older.state)
    burst(leases)
    assert has_backlog(leases.state)
    leases.lead()
    drain(leases)

    def changes(driver):
        return [(event.kind, event.claim, event.token) for event in driver.events if event.claim]

    assert changes(leases) == changes(older)
    assert leases.state.sessions == older.state.sessions
    assert leases.state.tombstones.blocking_count == older.state.tombstones.blocking_count
    replica = StateMachine()
    for slot, entry in enumerate(leases.log, 1):
        outcome = replica.apply(slot, entry)
        assert max(len(outcome.events), len(take_changes(replica, 1000)["claims"])) <= 2 * BUDGET
    run_with_restored_nodes(leases.log, postpones=True)


@pytest.mark.parametrize("burst", mostly_slow(BURSTS))
def test_other_clients_are_served_meanwhile(leases, burst):
    first, second = leases.session(600_000), leases.session(600_000)
    burst(leases)
    assert leases.claim(first, "x", namespace="other").token
    waiter = leases.claim(second, "x", namespace="other", wait_ms=FOREVER)
    leases.close(first)
    assert leases.state.claims.by_number[waiter.claim].token
    assert has_backlog(leases.state)


def test_nothing_is_promised_about_a_session_that_has_ended(leases):  # P3, P4
    other = leases.session()
    session = hold_many(leases, ttl_ms=5000)
    key = leases.state.open_sessions[session].record.key
    assert leases.execute(0, EndSession(session)) == SessionClosed(COUNT)
    assert leases.execute(session, Ping(())).code == SESSION_EXPIRED
    assert (
        leases.execute(0, AttachSession(session=session, key=key, attach=1, timeout_ms=1000, description="")).code
        == SESSION_EXPIRED
    )
    assert leases.renew(other, COUNT) == leases.execute(other, Adopt(COUNT)) == NotHeld()
    assert isinstance(leases.claim(other, f"n{COUNT}"), Denied)


@pytest.mark.slow
@pytest.mark.parametrize("burst", mostly_slow([backlogs.session_expiry, backlogs.detachment, backlogs.session_break]))
@pytest.mark.parametrize(
    "operation",
    mostly_slow(
        [
            Adopt(COUNT),
            Amend(COUNT, to_read=True),
            Pin(NAMESPACE, (f"n{COUNT}",), "e"),
            Release(COUNT),
            Renew(COUNT, 0),
        ]
    ),
    ids=lambda operation: type(operation).__name__,
)
def test_a_command_has_the_same_effect_before_and_after_a_sweep_reaches_its_lease(leases, burst, operation):  # P9
    def run(driver, *, waits):
        burst(driver)
        session = driver.session()
        if waits:
            drain(driver)
        assert has_backlog(driver.state) != waits
        result = driver.execute(session, operation)
        drain(driver)
        return result, driver.execute(0, Validate(COUNT))

    assert run(leases, waits=False) == run(StateDriver(version=versions.LATEST), waits=True)
    run_with_restored_nodes(leases.log, postpones=True)


def test_postponed_observers_do_not_miss_the_moment_when_their_path_was_free(leases):
    session, child = leases.session(), Resource(("x", "child"))
    token = backlogs.ask(leases, session, child).token
    backlogs.ask_many(leases, Resource(("x",), Mode.OBSERVE))
    leases.release(session, token)
    assert backlogs.ask(leases, session, child).token
    drain(leases)
    assert not leases.state.waiting
    run_with_restored_nodes(leases.log, postpones=True)


@pytest.mark.deep
def test_a_postponed_grant_does_not_hide_a_free_moment(leases):
    session = leases.session()
    tokens = [backlogs.ask(leases, session, Resource(path)).token for path in (("y", "a"), ("x",))]
    backlogs.ask_many(leases, backlogs.READER)
    leases.execute(session, Claim(NAMESPACE, (backlogs.READER, Resource(("y", "b"))), "h", b"", 0, FOREVER, False))
    backlogs.ask_many(leases, Resource(("y",), Mode.OBSERVE))
    leases.batch(*[leases.command(session, Release(token)) for token in tokens])
    drain(leases)
    assert not leases.state.waiting
    run_with_restored_nodes(leases.log, postpones=True)


def test_a_grant_that_was_pinned_when_its_session_expired_keeps_its_ttl(leases):
    session, other = hold_many(leases), leases.session(600_000)
    token = leases.claim(other, "x").token
    leases.execute(session, Claim(NAMESPACE, (Resource(("x",)),), "h", b"", 60_000, FOREVER, False, confirm_above_ms=1))
    leases.release(other, token)
    leases.execute(other, Pin(NAMESPACE, ("x",), "e"))
    leases.advance(10_000)
    leases.execute(other, Unpin(NAMESPACE, ("x",), "e"))
    drain(leases)
    assert list(leases.state.claims.by_token) == [token + 1]


def test_a_holder_whose_expiry_is_postponed_learns_that_its_pin_is_gone(leases):
    session = backlogs.ask_many(leases, backlogs.READER, ttl_ms=1000)
    leases.execute(session, Pin(NAMESPACE, ("x",), "e"))
    leases.advance(1000)
    leases.notices.clear()
    leases.execute(session, Unpin(NAMESPACE, ("x",), "e"))
    postponed = set(leases.state.claims.by_token)  # these can still be renewed, and then nothing else would tell
    assert len(postponed) == COUNT - BUDGET
    assert postponed <= {notice.status.token for notice in leases.notices if not notice.status.pinned}


def test_a_waiter_of_an_ended_session_is_not_granted(leases):
    holder, session = leases.session(), leases.session()
    token = leases.claim(holder, "x").token
    for _ in range(COUNT):
        leases.claim(session, "x", wait_ms=FOREVER)
    leases.claim(holder, "x", wait_ms=FOREVER)
    leases.close(session)
    leases.release(holder, token)
    drain(leases)
    assert [event.session for event in leases.events if event.kind == "granted"] == [holder, holder]


def test_a_deletion_stops_renewals_and_spares_later_claims(leases):  # P4
    backlogs.namespace_drop(leases)
    session = leases.state.claims.by_number[1].session
    assert leases.execute(session, RenewMany((1,), 5000, session, 0)).skipped == (1,)
    token = leases.claim(session, "later", namespace="batch").token
    drain(leases)
    assert list(leases.state.claims.by_token) == [token]


def test_an_overdue_lease_that_is_renewed_lasts_for_its_ttl(leases):  # P4
    backlogs.lease_expiry(leases)
    assert leases.renew(leases.session(), COUNT) == Renewed(2000)
    leases.advance(999)
    drain(leases)
    assert list(leases.state.claims.by_token) == [COUNT]


def test_a_new_reader_does_not_overtake_postponed_grants(leases):  # P5, P7
    backlogs.run_of_grants(leases)
    assert not backlogs.ask(leases, leases.session(), backlogs.READER).token
    drain(leases)
    assert [event.claim for event in leases.events if event.kind == "granted"] == list(range(1, COUNT + 3))


def test_the_learner_asks_for_one_entry_at_a_time_and_its_saves_keep_up(leases, monkeypatch):
    monkeypatch.setattr(limits, "SAVE_SLICE_RECORDS", BUDGET)  # less than an entry changes
    backlogs.session_expiry(leases)
    state = leases.state
    clear_changes(state)
    learner = Learner(1, (1,), state)
    learner.leading = leases.term
    while has_backlog(state):
        slot = state.applied_upto + 1
        learner.step(Chosen(Vote(slot, leases.term, encode(Batch(leases.term, leases.elapsed_ms, ())))))
        for expected in (1, 0):
            effects = learner.step(Tick(slot * limits.SAVE_EVERY_MS, 0.0))
            assert sum(isinstance(send.message, NextDeadline) for send in effects.sends) == expected
            assert count_changes(state) <= 4 * BUDGET
            for write in effects.writes:
                take_changes(state, write.count if isinstance(write, SaveSlice) else count_changes(state))


def test_the_end_of_a_session_does_not_grant_its_postponed_waiter(leases):
    holder, readers, leaver = (leases.session(600_000) for _ in range(3))

    def claim(session, name, mode=Mode.WRITE):
        return leases.execute(
            session, Claim("default", (Resource((name,), mode),), "h", b"", 60_000, FOREVER, session == leaver)
        )

    leases.execute(holder, Claim("default", (Resource(("x",)), Resource(("y",))), "h", b"", 60_000, 0, False))
    for _ in range(10 * COUNT):
        claim(readers, "x", Mode.READ)
    first, _ = claim(leaver, "y"), claim(leaver, "y")
    leases.close(holder)
    assert not leases.state.claims.by_number[first.claim].token
    leases.close(leaver)
    drain(leases)
    assert first.claim not in leases.state.claims.by_number


def claim_in_task(leases, session, name, namespace="doomed"):
    return leases.execute(session, Claim(namespace, (Resource((name,)),), "h", b"", 0, FOREVER, False, chain=1))


def start_slow_drop(leases):
    """Drop a namespace whose sweep needs many entries to reach the claims made so far."""
    session = leases.session()
    for number in range(10 * COUNT):
        leases.claim(session, f"filler {number}", namespace="doomed")
    leases.execute(session, DropNamespace("doomed", force=True))


def test_a_claim_does_not_deadlock_with_its_own_doomed_grant(leases):
    anna = leases.session()
    claim_in_task(leases, anna, "elsewhere", NAMESPACE)
    doomed = claim_in_task(leases, anna, "x")
    start_slow_drop(leases)
    waiter = claim_in_task(leases, anna, "x")
    assert doomed.claim in leases.state.claims.by_number
    assert waiter.phase == ClaimPhase.WAITING
    assert isinstance(claim_in_task(leases, anna, "elsewhere", NAMESPACE), DeadlockDetected), "real ones still count"
    drain(leases)
    assert leases.state.claims.by_number[waiter.claim].token


def test_a_doomed_waiter_closes_no_cycle(leases):
    anna, ben = leases.session(), leases.session()
    claim_in_task(leases, anna, "a", NAMESPACE)
    claim_in_task(leases, ben, "b", NAMESPACE)
    claim_in_task(leases, anna, "x")
    doomed = claim_in_task(leases, ben, "x")
    start_slow_drop(leases)
    assert claim_in_task(leases, anna, "b", NAMESPACE).phase == ClaimPhase.WAITING
    assert doomed.claim in leases.state.claims.by_number


def test_earlier_versions_still_count_doomed_grants_as_deadlocks(monkeypatch):
    backlogs.set_budget(monkeypatch, BUDGET)
    leases = StateDriver(version=versions.DEADLOCKS_IGNORE_DOOMED - 1)
    anna = leases.session()
    claim_in_task(leases, anna, "x")
    start_slow_drop(leases)
    assert isinstance(claim_in_task(leases, anna, "x"), DeadlockDetected)


def test_a_renewed_lease_that_a_deletion_dooms_ends_without_its_deadline(monkeypatch):
    backlogs.set_budget(monkeypatch, BUDGET)
    leases = StateDriver(version=versions.LATEST)
    session = hold_many(leases, ttl_ms=1000)
    leases.renew(session, 1, ttl_ms=60_000)
    leases.execute(session, DropNamespace("default", force=True))
    leases.advance(1000)
    assert 1 in leases.state.claims.by_token
    check_consistent(leases.state)
    drain(leases)
    assert leases.state.held == 0
