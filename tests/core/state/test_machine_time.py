"""Deadlines, terms, events and notices in the state machine (P1 to P11)."""

import pytest

from lessor.core import limits
from lessor.core.ballot import NO_BALLOT, Ballot
from lessor.core.errors import Corrupt, InvariantBroken
from lessor.core.state.machine import StateMachine
from lessor.core.wire.codec import encode
from lessor.core.wire.commands import FOREVER, Cancel, CloseSession, Operation, Ping, Release, Renew
from lessor.core.wire.entries import Batch, Lead, NoOp
from lessor.core.wire.events import KINDS
from lessor.core.wire.results import ClaimPhase, ClaimStatus

from ...support import leases as leases_support
from ...support.backlogs import drain
from ...support.leases import StateDriver, check_consistent, check_nothing_overdue, claim, sample_history

HELD, GONE = ClaimPhase.HELD, ClaimPhase.GONE


# --- deadlines -------------------------------------------------------------------------------------------------------


def test_deadlines_are_handled_in_order_and_before_the_commands_of_the_batch() -> None:
    leases = StateDriver()
    anna, ben = leases.session(timeout_ms=2500), leases.session(timeout_ms=60_000)
    leases.claim(ben, "slow", ttl_ms=3000)
    leases.claim(ben, "fast", ttl_ms=1000)
    leases.claim(anna, "tied")
    leases.claim(ben, "slow", wait_ms=2000)
    leases.pop_event_kinds()
    leases.elapsed_ms = 3000
    assert leases.claim(ben, "slow").phase == HELD
    ends = [(event.kind, event.path or event.session) for event in leases.events]
    assert ends == [
        ("expired", ("fast",)),
        ("timed_out", ("slow",)),
        ("expired", ("tied",)),
        ("session_expired", anna),
        ("expired", ("slow",)),
        ("granted", ("slow",)),
    ]


def test_at_the_same_millisecond_a_lease_ends_before_a_wait_times_out() -> None:
    leases = StateDriver()
    anna, ben = leases.session(), leases.session()
    leases.claim(anna, "x", ttl_ms=1000)
    waiting = leases.claim(ben, "x", wait_ms=1000).claim
    leases.advance(1000)
    assert leases.ping(ben, waiting).claims[0].phase == HELD
    assert [status.phase for status in leases.pop_notices(ben)] == [HELD]


def test_a_lease_granted_late_by_a_late_batch_counts_from_that_batch() -> None:  # P4
    leases = StateDriver()
    anna, ben = leases.session(), leases.session()
    leases.claim(anna, "x", ttl_ms=1000)
    leases.claim(ben, "x", ttl_ms=1000, wait_ms=FOREVER)
    leases.advance(5000)
    assert leases.pop_notices(ben) == [ClaimStatus(2, HELD, 2, 6000, 0, ttl_ms=1000)]


def test_a_chain_of_deadlines_passed_at_once_leaves_nothing_overdue() -> None:
    leases = StateDriver()
    sessions = [leases.session(timeout_ms=500 + 10 * number) for number in range(20)]
    for session in sessions:
        leases.claim(session, "x", wait_ms=200 + 20 * session)
        leases.claim(session, f"x{session % 3}", ttl_ms=100 * session, wait_ms=FOREVER)
    for _ in range(12):
        leases.advance(150)
        check_consistent(leases.state)
        check_nothing_overdue(leases.state)
    leases.advance(100_000)
    assert leases.state.sessions == 0
    assert leases.state.waiting == 0


def test_outdated_deadlines_are_skipped() -> None:
    leases = StateDriver()
    assert leases.state.next_deadline_ms() == 0
    anna, ben = leases.session(timeout_ms=9000), leases.session(timeout_ms=8000)
    leases.claim(anna, "x", ttl_ms=1000)
    leases.claim(anna, "x", wait_ms=500)
    leases.claim(anna, "y", wait_ms=300)  # granted at once, so its wait deadline does not matter
    assert leases.state.next_deadline_ms() == 500
    leases.cancel(anna, 2)
    assert leases.state.next_deadline_ms() == 1000
    leases.release(anna, 1)
    assert leases.state.next_deadline_ms() == 8000
    leases.close(ben)
    assert leases.state.next_deadline_ms() == 9000
    leases.close(anna)
    assert leases.state.next_deadline_ms() == 0


@pytest.mark.deep
def test_a_hundred_thousand_short_lived_names_leave_nothing_behind(monkeypatch: pytest.MonkeyPatch) -> None:  # P10
    monkeypatch.setattr(StateMachine, "_decode_commands", lambda _, commands: commands)  # the codec would take long
    monkeypatch.setattr(leases_support, "encode", lambda command: command)
    leases = StateDriver()
    anna = leases.session(timeout_ms=60_000)
    quiet = len(leases.state.snapshot())
    longest = 0
    for first in range(1, 100_000, 500):  # most expire and some are released; all were willing to wait
        leases.elapsed_ms += 100
        tokens, acked = range(first, first + 500), leases.last_number + 1
        names = [claim(f"x{token}", ttl_ms=100 if token % 5 else 3_600_000, wait_ms=50_000) for token in tokens]
        leases.batch(*(leases.command(anna, name, acked_below=acked) for name in names))
        leases.batch(*(leases.command(anna, Release(token)) for token in tokens if token % 5 == 0))
        longest = max(longest, len(leases.state.deadlines))
        leases.log.clear()
        leases.events.clear()
        leases.notices.clear()
    leases.elapsed_ms += 100
    leases.execute(anna, Ping(()), acked_below=leases.last_number + 1)
    drain(leases)
    assert leases.state.header.last_token == 100_000
    assert longest < 4000
    assert len(leases.state.claims.queues) == len(leases.state.claims.by_number) == leases.state.held == 0
    assert len(leases.state.tombstones) == limits.TOMBSTONES_MAX, "recently ended leases stay readable for a while"
    leases.advance(limits.TOMBSTONE_RETENTION_MS)
    assert len(leases.state.snapshot()) < quiet + 50


@pytest.mark.slow
def test_repeated_renewals_do_not_grow_the_state() -> None:  # P10
    leases = StateDriver()
    anna = leases.session(timeout_ms=60_000)
    leases.claim(anna, "x", ttl_ms=1000)
    for _ in range(5000):
        leases.elapsed_ms += 10
        number = leases.last_number + 1
        leases.execute(anna, Renew(1, 0), acked_below=number)
    assert len(leases.state.deadlines) <= 3
    assert leases.holding_token("x") == 1


# --- terms in the log ------------------------------------------------------------------------------------------------


def straggler(leases: StateDriver, term: Ballot, elapsed_ms: int) -> Batch:
    """Return a batch from another term that claims everything."""
    operations: list[Operation] = [claim("free", ttl_ms=100), Release(1), Renew(1, 90_000), Cancel(1), CloseSession()]
    return Batch(term, elapsed_ms, tuple(encode(leases.command(1, operation)) for operation in operations))


@pytest.mark.parametrize("term", [Ballot(1, 2), Ballot(2, 2), Ballot(3, 2), Ballot(3, 4), Ballot(4, 1), Ballot(9, 9)])
@pytest.mark.parametrize("elapsed_ms", [0, 1500, 10**9])
def test_a_batch_of_another_term_has_no_effect_at_all(term: Ballot, elapsed_ms: int) -> None:
    leases = StateDriver()
    while leases.term != Ballot(3, 3):
        leases.lead()
    leases.claim(leases.session(), "x", ttl_ms=30_000)
    leases.advance(1000)
    before = leases.state.snapshot()
    outcome = leases.apply(straggler(leases, term, elapsed_ms))
    leases.state.header.applied_upto -= 1
    assert leases.state.snapshot() == before
    assert (outcome.responses, outcome.events, outcome.notices) == ([], [], [])


@pytest.mark.parametrize("ballot", [Ballot(0, 0), Ballot(2, 9), Ballot(3, 2), Ballot(3, 3)])
def test_a_lower_or_repeated_lead_entry_has_no_effect(ballot: Ballot) -> None:
    leases = StateDriver()
    while leases.term != Ballot(3, 3):
        leases.lead()
    leases.advance(1000)
    before = leases.state.snapshot()
    leases.apply(Lead(ballot))
    leases.state.header.applied_upto -= 1
    assert leases.state.snapshot() == before
    leases.advance(500)
    assert leases.state.clock_ms == 1500, "the clock still counts from where the leader took over"


def test_a_batch_before_the_first_leader_has_no_effect_at_all() -> None:
    state = StateMachine()
    empty = state.snapshot()
    state.apply(1, Batch(NO_BALLOT, 5000, ()))
    state.header.applied_upto = 0
    assert state.snapshot() == empty


def test_a_no_op_has_no_effect() -> None:
    leases = StateDriver()
    leases.claim(leases.session(), "x")
    before = leases.state.snapshot()
    leases.apply(NoOp())
    leases.state.header.applied_upto -= 1
    assert leases.state.snapshot() == before


def test_the_clock_continues_across_three_leaders_and_no_ttl_restarts() -> None:  # P4
    leases = StateDriver()
    anna = leases.session(timeout_ms=60_000)
    leases.claim(anna, "x", ttl_ms=3000)
    leases.advance(1000)
    leases.lead()
    assert leases.state.clock_ms == 1000, "a change of leader costs a lease nothing"
    leases.advance(900)
    leases.advance(100)
    leases.lead()
    leases.lead()
    leases.elapsed_ms = 999
    assert leases.ping(anna, 1).claims == (ClaimStatus(1, HELD, 1, 3000, 0, ttl_ms=3000),)
    assert leases.state.clock_ms == 2999
    leases.advance(1)
    assert leases.holder("x") is None


def test_a_leader_that_was_cut_off_cannot_make_the_clock_jump_when_its_batches_are_adopted() -> None:
    leases = StateDriver()
    anna = leases.session(timeout_ms=60_000)
    leases.claim(anna, "x", ttl_ms=10_000)
    old = leases.term
    leases.lead()
    leases.advance(2000)
    leases.apply(Batch(old, 50_000, ()))  # found after our own entries, and adopted by the next leader
    leases.lead()
    leases.advance(2000)
    assert leases.state.clock_ms == 4000
    assert leases.holding_token("x") == 1


def test_a_lease_clock_going_backwards_stops_the_node() -> None:
    leases = StateDriver()
    leases.advance(1000)
    leases.lead()
    leases.advance(500)
    leases.elapsed_ms = 499
    with pytest.raises(InvariantBroken, match="1500 to 1499"):
        leases.batch()


@pytest.mark.parametrize("slot", [0, 1, 3, 5])
def test_a_slot_out_of_order_stops_the_node(slot: int) -> None:
    leases = StateDriver()
    leases.advance(0)
    assert leases.state.applied_upto == 3
    with pytest.raises(InvariantBroken, match="cannot follow slot 3"):
        leases.state.apply(slot, NoOp())


@pytest.mark.parametrize("data", [b"", b"\xff", encode(NoOp()), encode(claim("x"))])
def test_a_command_that_cannot_be_read_stops_the_node(data: bytes) -> None:
    leases = StateDriver()
    with pytest.raises(Corrupt, match="slot 3"):
        leases.apply(Batch(leases.term, 0, (data,)))


# --- events and notices ----------------------------------------------------------------------------------------------


def test_every_change_causes_an_event_in_order() -> None:
    history = sample_history()
    notices = [f"{event.clock_ms} {event.kind} {event.claim or event.session}" for event in history.events]
    assert notices == [
        "0 session_opened 1",
        "0 session_opened 2",
        "0 session_opened 3",
        "0 granted 1",
        "0 queued 2",
        "0 queued 3",
        "0 queued 4",
        "500 timed_out 2",
        "500 renewed 1",
        "500 granted 5",
        "500 queued 6",
        "1700 cancelled 6",
        "1700 expired 5",
        "1700 session_expired 1",
        "2500 expired 1",
        "2500 granted 3",
        "2500 released 3",
        "2500 granted 4",
        "2500 granted 7",
        "2500 session_closed 3",
        "2600 expired 7",
        "2600 namespace_created 0",
        "2600 namespace_altered 0",
        "2600 semaphore_created 0",
        "2600 semaphore_updated 0",
        "2600 granted 8",
        "2600 amended 8",
        "2600 pinned 0",
        "2600 written 0",
        "2600 erased 0",
        "2600 written 0",
        "2600 erased 0",
        "2600 registers_purged 0",
        "2600 unpinned 0",
        "2600 session_opened 4",
        "2600 session_attached 4",
        "2600 adopted 8",
        "2600 broken 8",
        "2600 unblocked 8",
        "2600 semaphore_deleted 0",
        "2600 namespace_dropped 0",
        "2600 key_allowed 0",
        "2600 key_revoked 0",
        "2600 members_changed 0",
        "3300 marked 9",
        "3300 unmarked 9",
        "3300 marks_cleared 0",
    ]
    assert {event.kind for event in history.events} == set(KINDS)


def test_revisions_have_no_gaps_and_slots_and_clocks_never_decrease() -> None:
    history = sample_history()
    assert [event.revision for event in history.events] == list(range(1, history.state.revision + 1))
    for before, after in zip(history.events, history.events[1:], strict=False):
        assert before.slot <= after.slot <= history.state.applied_upto
        assert before.clock_ms <= after.clock_ms


def test_the_event_of_a_grant_has_holder_path_token_and_expiry() -> None:
    leases = StateDriver()
    anna = leases.session()
    leases.claim(anna, "x", ttl_ms=1000)
    leases.renew(anna, 1, 5000)
    granted, renewed = leases.events[-2:]
    assert (granted.namespace, granted.path, granted.claim, granted.token) == ("default", ("x",), 1, 1)
    assert (granted.session, granted.holder, granted.expires_at_ms) == (anna, "holder of x", 1000)
    assert renewed.expires_at_ms == 5000


def test_a_renewal_that_changes_nothing_causes_no_event() -> None:
    leases = StateDriver()
    anna = leases.session()
    leases.claim(anna, "x", ttl_ms=1000)
    leases.pop_event_kinds()
    leases.renew(anna, 1)
    assert leases.pop_event_kinds() == []


def test_only_unrequested_changes_are_pushed() -> None:
    leases = StateDriver()
    anna, ben = leases.session(), leases.session()
    leases.claim(anna, "x", ttl_ms=1000)
    leases.claim(ben, "x", ttl_ms=1000, wait_ms=FOREVER)
    assert [(notice.session, notice.status.contended) for notice in leases.notices] == [(anna, True)]
    leases.notices.clear()
    leases.advance(1000)
    leases.cancel(ben, 2)
    pushed = [(notice.session, notice.clock_ms, notice.status.claim, notice.status.phase) for notice in leases.notices]
    assert pushed == [(anna, 1000, 1, GONE), (ben, 1000, 2, HELD)]


def test_a_node_that_does_not_respond_to_clients_reaches_the_same_state() -> None:  # P1
    history = sample_history()
    history.describe("x")
    follower = StateMachine()
    events = []
    for slot, entry in enumerate(history.log, start=1):
        outcome = follower.apply(slot, entry, responding=False)
        assert outcome.responses == []
        events += outcome.events
    assert follower.snapshot() == history.state.snapshot()
    assert events == history.events
