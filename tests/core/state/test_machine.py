"""Claims, renewals, retries, sessions and limits in the state machine (P1 to P11)."""

from typing import Any

import pytest

from lessor.core import limits
from lessor.core.state.machine import StateMachine
from lessor.core.state.quotas.size import reply_bytes
from lessor.core.wire import causes
from lessor.core.wire.codec import INT_MAX, encode
from lessor.core.wire.commands import FOREVER, Cancel, Claim, CloseSession, OpenSession, Operation, Ping, Release, Renew
from lessor.core.wire.resources import Mode, Resource
from lessor.core.wire.results import (
    NO_SUCH_SEMAPHORE,
    NO_TTL,
    SESSION_EXPIRED,
    STALE_NUMBER,
    TOO_MANY,
    Cancelled,
    ClaimPhase,
    ClaimStatus,
    Denied,
    Failed,
    NotHeld,
    Released,
    Renewed,
    SessionClosed,
    SessionOpened,
)

from ...support.leases import StateDriver, claim

HELD, WAITING, GONE = ClaimPhase.HELD, ClaimPhase.WAITING, ClaimPhase.GONE


def test_a_free_name_is_granted_at_once_with_a_token_and_a_deadline() -> None:
    leases = StateDriver()
    anna = leases.session()
    leases.advance(400)
    assert leases.claim(anna, "x", ttl_ms=1000) == ClaimStatus(1, HELD, 1, 1400, 0, ttl_ms=1000)
    held = leases.holder("x")
    assert held is not None
    assert (held.holder, held.session, held.ttl_ms, held.since_ms) == ("holder of x", anna, 1000, 400)


def test_a_non_blocking_claim_on_a_held_name_is_denied_with_its_holder_and_expiry() -> None:  # P9
    leases = StateDriver()
    anna, ben = leases.session(), leases.session()
    leases.claim(anna, "x", ttl_ms=1000)
    before = leases.state.snapshot()
    assert leases.claim(ben, "x") == Denied("holder of x", token=1, expires_at_ms=1000)
    assert StateMachine.restore(before).claims.records() == leases.state.claims.records()


def test_two_claims_of_one_session_exclude_each_other() -> None:
    leases = StateDriver()
    anna = leases.session()
    leases.claim(anna, "x")
    assert isinstance(leases.claim(anna, "x"), Denied)
    assert leases.claim(anna, "x", wait_ms=FOREVER).phase == WAITING


def test_one_name_in_two_namespaces_is_two_resources() -> None:
    leases = StateDriver()
    anna = leases.session()
    assert leases.claim(anna, "x", namespace="one").phase == HELD
    assert leases.claim(anna, "x", namespace="two").phase == HELD


def test_waiting_claims_are_granted_in_order_and_notified() -> None:  # P7
    leases = StateDriver()
    sessions = [leases.session() for _ in range(6)]
    claims = [leases.claim(session, "x", wait_ms=FOREVER) for session in sessions]
    assert [status.waiters_ahead for status in claims] == [0, 0, 1, 2, 3, 4]
    for position, session in enumerate(sessions):
        assert leases.holding_token("x") == position + 1
        following = sessions[position + 1] if position < 5 else 0
        leases.release(session, position + 1)
        granted = ClaimStatus(position + 2, HELD, position + 2, leases.state.clock_ms + 10_000, int(position < 4))
        assert leases.pop_notices(following) == ([granted] if following else [])
    assert leases.state.held == leases.state.waiting == 0


def test_a_non_blocking_claim_does_not_overtake_waiters() -> None:  # P7
    leases = StateDriver()
    anna, ben, carl = leases.session(), leases.session(), leases.session()
    leases.claim(anna, "x")
    leases.claim(ben, "x", wait_ms=FOREVER)
    release = leases.command(anna, Release(1))
    attempt = leases.command(carl, claim("x"))
    assert leases.batch(release, attempt) == [Released(), Denied("holder of x", 2, 10_000)]


def test_a_wait_times_out_exactly_and_later_claims_move_up() -> None:
    leases = StateDriver()
    anna, ben, carl = leases.session(), leases.session(), leases.session()
    leases.claim(anna, "x")
    with_timeout = leases.claim(ben, "x", wait_ms=300).claim
    without_timeout = leases.claim(carl, "x", wait_ms=FOREVER).claim
    leases.advance(299)
    assert leases.ping(ben, with_timeout).claims[0].phase == WAITING
    leases.advance(1)
    assert leases.pop_notices(ben) == [ClaimStatus(with_timeout, GONE, 0, 0, 0, cause=causes.TIMED_OUT)]
    assert leases.ping(ben, with_timeout).claims[0].phase == GONE
    assert leases.ping(carl, without_timeout).claims[0].waiters_ahead == 0
    leases.advance(5000)
    assert leases.ping(carl, without_timeout).claims[0].phase == WAITING


def test_a_claim_that_is_cancelled_while_it_waits_is_never_granted() -> None:
    leases = StateDriver()
    anna, ben, carl = leases.session(), leases.session(), leases.session()
    leases.claim(anna, "x")
    waiting = leases.claim(ben, "x", wait_ms=FOREVER).claim
    leases.claim(carl, "x", wait_ms=FOREVER)
    assert leases.cancel(ben, waiting) == Cancelled(WAITING)
    leases.release(anna, 1)
    held = leases.holder("x")
    assert held is not None
    assert held.session == carl


def test_cancelling_a_granted_claim_releases_it() -> None:
    leases = StateDriver()
    anna, ben = leases.session(), leases.session()
    leases.claim(anna, "x")
    waiting = leases.claim(ben, "x", wait_ms=FOREVER).claim
    leases.release(anna, 1)  # crosses the cancel in transit
    assert leases.cancel(ben, waiting) == Cancelled(HELD)
    assert leases.cancel(ben, waiting) == Cancelled(GONE)
    assert leases.holder("x") is None


def test_nobody_can_cancel_the_claim_of_another_session() -> None:
    leases = StateDriver()
    anna, ben = leases.session(), leases.session()
    leases.claim(anna, "x")
    assert leases.cancel(ben, 1) == Cancelled(GONE)
    assert leases.holding_token("x") == 1


def test_a_queue_position_survives_a_leader_change() -> None:  # P7
    leases = StateDriver()
    anna, ben, carl = leases.session(), leases.session(), leases.session()
    leases.claim(anna, "x")
    leases.claim(ben, "x", wait_ms=FOREVER)
    leases.lead()
    leases.claim(carl, "x", wait_ms=FOREVER)
    leases.release(anna, 1)
    assert leases.ping(ben, 2).claims[0].phase == HELD


def test_tokens_increase_across_releases_leaders_and_restarts() -> None:  # P5
    leases = StateDriver()
    tokens = []
    for _ in range(3):
        anna = leases.session()
        tokens.append(leases.claim(anna, "x").token)
        tokens.append(leases.claim(anna, "y").token)
        leases.close(anna)  # no held lease is left to show which tokens were used
        leases = StateDriver(StateMachine.restore(leases.state.snapshot()))
        leases.lead()
    assert tokens == sorted(set(tokens))
    assert len(tokens) == 6


# --- renew and release -----------------------------------------------------------------------------------------------


def test_renew_counts_from_now_and_defaults_to_the_original_ttl() -> None:
    leases = StateDriver()
    anna = leases.session()
    leases.claim(anna, "x", ttl_ms=1000)
    leases.advance(600)
    assert leases.renew(anna, 1) == Renewed(1600)
    assert leases.renew(anna, 1, ttl_ms=3000) == Renewed(3600)


def test_renew_never_shortens() -> None:  # P4; Juju's current SQL store does shorten
    leases = StateDriver()
    anna = leases.session()
    leases.claim(anna, "x", ttl_ms=5000)
    assert leases.renew(anna, 1, ttl_ms=100) == Renewed(5000)
    leases.advance(4999)
    assert leases.holding_token("x") == 1
    leases.advance(1)
    assert leases.holder("x") is None


def test_a_lease_without_a_ttl_cannot_be_renewed() -> None:
    leases = StateDriver()
    anna = leases.session()
    leases.claim(anna, "x")
    response = leases.renew(anna, 1, ttl_ms=1000)
    assert isinstance(response, Failed)
    assert response.code == NO_TTL


def test_a_renewed_lease_is_not_ended_by_its_old_deadline() -> None:  # P4; in TrexLock, a stale index entry ends it
    leases = StateDriver()
    anna = leases.session()
    leases.claim(anna, "x", ttl_ms=1000)
    leases.advance(999)
    leases.renew(anna, 1)
    for _ in range(9):
        leases.advance(111)
        assert leases.holding_token("x") == 1
    leases.advance(1)
    assert leases.holder("x") is None
    assert leases.pop_notices(anna) == [ClaimStatus(1, GONE, 1, 0, 0, cause=causes.EXPIRED)]


def test_a_renewal_at_exactly_the_deadline_is_too_late() -> None:
    leases = StateDriver()
    anna = leases.session()
    leases.claim(anna, "x", ttl_ms=1000)
    leases.elapsed_ms = 1000
    assert leases.renew(anna, 1) == NotHeld()


@pytest.mark.parametrize("ended", ["released", "expired", "cancelled"])
@pytest.mark.parametrize("late", [Renew(1, 5000), Release(1)])
def test_a_late_renew_or_release_cannot_touch_the_next_holder(ended: str, late: Operation) -> None:  # P6
    leases = StateDriver()
    anna, ben = leases.session(), leases.session()
    leases.claim(anna, "x", ttl_ms=1000)
    leases.claim(ben, "x", ttl_ms=2000, wait_ms=FOREVER)
    match ended:
        case "released":
            leases.release(anna, 1)
        case "expired":
            leases.advance(1000)
        case _:
            leases.cancel(anna, 1)
    before = leases.holder("x")
    assert before is not None
    assert before.session == ben
    assert leases.execute(anna, late) == NotHeld()
    assert leases.holder("x") == before


@pytest.mark.parametrize("token", [0, 1, 2, 99])
def test_a_token_that_was_never_granted_is_not_held(token: int) -> None:
    leases = StateDriver()
    anna = leases.session()
    leases.claim(anna, "y")
    leases.release(anna, 1)
    assert leases.release(anna, token) == NotHeld()
    assert leases.renew(anna, token, 1000) == NotHeld()


# --- retries ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "operation",
    [
        claim("x"),
        claim("y"),
        claim("x", wait_ms=1000),
        claim("y", ttl_ms=1000, detached=True),
        Cancel(1),
        Cancel(2),
        Cancel(99),
        Renew(1, 5000),
        Renew(99, 5000),
        Release(1),
        Release(99),
    ],
    ids=str,
)
def test_a_retried_command_has_one_effect_and_one_response(operation: Operation) -> None:  # P6
    leases = StateDriver()
    anna, ben = leases.session(), leases.session()
    leases.claim(anna, "x", ttl_ms=9000)
    leases.claim(ben, "x", ttl_ms=9000, wait_ms=FOREVER)
    command = leases.command(anna, operation)
    first = leases.batch(command)
    after_first, revision = leases.state.claims.records(), leases.state.revision
    leases.lead()  # the retry may reach another leader much later
    leases.advance(700)
    assert leases.batch(command, command) == first * 2
    assert leases.state.claims.records() == after_first
    assert leases.state.revision == revision


def test_a_retried_release_gets_its_old_response_even_when_the_name_is_held_again() -> None:  # P6
    leases = StateDriver()
    anna = leases.session()
    leases.claim(anna, "x")
    release = leases.command(anna, Release(1))
    assert leases.batch(release) == [Released()]
    leases.claim(anna, "x")
    assert leases.batch(release) == [Released()]
    assert leases.holding_token("x") == 2


def test_request_numbers_of_two_sessions_are_independent() -> None:
    leases = StateDriver()
    anna, ben = leases.session(), leases.session()
    assert leases.execute(anna, claim("x"), number=7) == ClaimStatus(1, HELD, 1, 10_000, 0)
    assert isinstance(leases.execute(ben, claim("x"), number=7), Denied)


def test_acknowledged_responses_are_dropped_and_their_numbers_refused() -> None:  # P10
    leases = StateDriver()
    anna = leases.session()
    for number in range(1, 11):
        leases.execute(anna, claim(f"x{number}"), number=number)
    leases.execute(anna, Ping(()), acked_below=8)
    record = leases.state.open_sessions.record(anna)
    assert record is not None
    assert [reply.number for reply in record.replies] == [8, 9, 10]
    response = leases.execute(anna, claim("y"), number=7)
    assert isinstance(response, Failed)
    assert response.code == STALE_NUMBER
    assert leases.holder("y") is None
    assert leases.execute(anna, claim("x8"), number=8).phase == HELD  # type: ignore[union-attr]  # the stored response


def test_a_client_with_too_many_unacknowledged_responses_is_refused_until_it_acknowledges(
    monkeypatch: pytest.MonkeyPatch,
) -> None:  # P10
    monkeypatch.setattr(limits, "REPLIES_PER_SESSION_MAX", 3)
    leases = StateDriver()
    anna = leases.session()
    for number in (1, 2, 3):
        leases.execute(anna, claim(f"x{number}"), number=number)
    refused = leases.execute(anna, claim("y"), number=4)
    assert isinstance(refused, Failed)
    assert refused.code == TOO_MANY
    assert leases.holder("y") is None
    assert leases.execute(anna, claim("x1"), number=1) == ClaimStatus(1, HELD, 1, 10_000, 0)
    assert leases.execute(anna, claim("y"), number=5, acked_below=3) == ClaimStatus(4, HELD, 4, 10_000, 0)


def test_a_client_with_too_many_unacknowledged_bytes_is_refused_until_it_acknowledges(
    monkeypatch: pytest.MonkeyPatch,
) -> None:  # P10
    monkeypatch.setattr(limits, "REPLIES_BYTES_PER_SESSION_MAX", 3000)
    leases = StateDriver()
    anna = leases.session()
    too_long = Claim("n", (Resource(("p" * 900,), Mode.COUNT, 1),), "h", b"", 0, 0, detached=False)
    responses = [leases.execute(anna, too_long, number=number) for number in range(1, 5)]
    assert all(isinstance(response, Failed) and response.code == NO_SUCH_SEMAPHORE for response in responses)
    refused = leases.execute(anna, claim("y"), number=5)
    assert isinstance(refused, Failed)
    assert refused.code == TOO_MANY
    cached_bytes = leases.state.open_sessions[anna].cached_bytes
    assert 3000 < sum(len(encode(response)) for response in responses) <= cached_bytes
    assert StateMachine.restore(leases.state.snapshot()).open_sessions[anna].cached_bytes == cached_bytes, (
        "on every node (P1)"
    )
    assert leases.execute(anna, too_long, number=2) == responses[1], "stored responses are still sent (P6)"
    assert leases.execute(anna, claim("y"), number=5).code == TOO_MANY  # type: ignore[union-attr]
    granted: Any = leases.execute(anna, claim("y"), number=6, acked_below=5)
    assert granted.phase == HELD
    leases.execute(anna, Ping(()), acked_below=7)
    assert leases.state.open_sessions[anna].cached_bytes == 0


def test_typical_responses_hit_the_count_limit_before_the_size_limit() -> None:
    usual = reply_bytes(ClaimStatus(INT_MAX, HELD, INT_MAX, INT_MAX, INT_MAX, INT_MAX, INT_MAX, "expired"))
    assert limits.REPLIES_PER_SESSION_MAX * usual < limits.REPLIES_BYTES_PER_SESSION_MAX


def test_a_late_copy_of_a_refused_command_has_no_effect(
    monkeypatch: pytest.MonkeyPatch,
) -> None:  # P6, P9: the client received "no effect", so nobody would hold a lock granted now
    monkeypatch.setattr(limits, "REPLIES_PER_SESSION_MAX", 3)
    leases = StateDriver()
    anna = leases.session()
    for number in (1, 2, 3):
        leases.execute(anna, claim(f"x{number}"), number=number)
    refused = leases.command(anna, claim("y"), number=4)
    assert isinstance(leases.batch(refused)[0], Failed)
    leases.execute(anna, Ping(()), acked_below=3)
    assert isinstance(leases.batch(refused)[0], Failed)
    assert leases.holder("y") is None


# --- sessions --------------------------------------------------------------------------------------------------------


def test_the_end_of_a_session_ends_leases_without_ttl_and_waiting_claims_at_once() -> None:
    leases = StateDriver()
    anna, ben = leases.session(timeout_ms=1000), leases.session()
    leases.claim(anna, "x")
    leases.claim(ben, "y")
    leases.claim(anna, "y", wait_ms=FOREVER)
    leases.claim(anna, "y", ttl_ms=9000, wait_ms=9000, detached=True)
    leases.elapsed_ms = 999
    leases.ping(ben)
    assert leases.state.sessions == 2
    leases.advance(1)
    assert leases.state.sessions == 1
    assert leases.holder("x") is None
    leases.release(ben, 2)
    assert leases.holder("y") is None, "no dead claim stays in a queue (P7)"
    assert leases.state.held == leases.state.waiting == 0


def test_a_grant_with_a_ttl_outlives_its_session_until_its_deadline() -> None:  # P4
    leases = StateDriver()
    anna, ben = leases.session(timeout_ms=1000), leases.session()
    leases.claim(anna, "x", ttl_ms=5000)
    leases.advance(1000)
    assert leases.state.sessions == 1
    held = leases.holder("x")
    assert held is not None
    assert (held.token, held.expires_at_ms, held.session) == (1, 5000, 0)
    assert leases.renew(ben, 1) == Renewed(6000), "any client with the token can renew it"
    leases.elapsed_ms = 5999
    assert leases.holding_token("x") == 1
    leases.advance(1)
    assert leases.holder("x") is None


def test_closing_a_session_releases_its_leases_and_withdraws_its_waiting_claims() -> None:
    leases = StateDriver()
    anna, ben = leases.session(), leases.session()
    leases.claim(anna, "x")
    leases.claim(anna, "x", wait_ms=FOREVER)
    leases.claim(anna, "y", ttl_ms=9000)
    leases.claim(ben, "x", wait_ms=FOREVER)
    leases.claim(ben, "y", wait_ms=FOREVER)
    assert leases.close(anna) == SessionClosed(released=2)
    assert [status.phase for status in leases.pop_notices(ben)] == [HELD, HELD]
    assert leases.state.held == 2
    assert leases.state.waiting == 0


@pytest.mark.parametrize("end", ["close", "expiry"])
def test_a_detached_lease_survives_its_session_and_any_session_can_keep_or_release_it(end: str) -> None:
    leases = StateDriver()
    anna, ben = leases.session(timeout_ms=1000), leases.session(timeout_ms=20_000)
    leases.claim(anna, "x", ttl_ms=3000, detached=True)
    if end == "close":
        assert leases.close(anna) == SessionClosed(released=0)
    else:
        leases.advance(1000)
    assert leases.state.sessions == 1
    leases.elapsed_ms = 2999
    assert leases.renew(ben, 1) == Renewed(5999)
    assert leases.release(ben, 1) == Released()


def test_every_command_except_a_query_keeps_its_session_alive() -> None:
    leases = StateDriver()
    anna = leases.session(timeout_ms=1000)
    for operation in (Ping(()), claim("x"), claim("x"), Cancel(9), Renew(1, 1000), Release(9)):
        leases.elapsed_ms += 999
        assert leases.execute(anna, operation) != Failed(SESSION_EXPIRED, "")
        assert leases.ping(anna).expires_at_ms == leases.state.clock_ms + 1000
    leases.elapsed_ms += 500
    leases.describe("x")
    leases.list_claims()
    leases.advance(500)
    assert leases.state.sessions == 0


def test_opening_a_session_again_with_its_key_attaches_to_it_and_keeps_it_alive() -> None:
    leases = StateDriver()
    key = b"k" * limits.SESSION_KEY_BYTES
    anna = leases.session(timeout_ms=1000, key=key)
    leases.claim(anna, "x")
    leases.advance(900)
    assert leases.session(timeout_ms=1000, key=key) == anna
    leases.advance(999)
    assert leases.ping(anna, 1).claims[0].phase == HELD
    assert leases.pop_event_kinds().count("session_opened") == 1


def test_the_key_of_a_session_that_ended_opens_a_new_one_with_a_new_number() -> None:
    leases = StateDriver()
    key = b"k" * limits.SESSION_KEY_BYTES
    anna = leases.session(key=key)
    leases.claim(anna, "x")
    leases.close(anna)
    again = leases.session(key=key)
    assert again > anna
    assert leases.ping(again, 1).claims[0].phase == GONE


@pytest.mark.parametrize("operation", [Ping(()), CloseSession(), claim("x"), Cancel(1), Renew(1, 1000), Release(1)])
@pytest.mark.parametrize("session", [0, 1, 99])
def test_commands_of_an_unknown_or_ended_session_are_refused(operation: Operation, session: int) -> None:
    leases = StateDriver()
    assert leases.session() == 1
    other = leases.session()
    leases.claim(other, "x", ttl_ms=9000)
    leases.close(1)
    revision = leases.state.revision
    response = leases.execute(session, operation)
    assert isinstance(response, Failed)
    assert response.code == SESSION_EXPIRED
    assert leases.state.revision == revision


def test_a_retry_after_the_end_of_its_session_is_refused_even_if_the_first_copy_took_effect() -> None:  # P9
    leases = StateDriver()
    anna = leases.session(timeout_ms=1000)
    command = leases.command(anna, claim("x", ttl_ms=30_000))
    leases.batch(command)  # its response is lost
    leases.advance(1000)
    refused = leases.batch(command)[0]
    assert isinstance(refused, Failed)
    assert refused.code == SESSION_EXPIRED
    assert leases.holding_token("x") == 1, "so a client that sent it before must not call this definite"


def test_a_ping_returns_the_status_of_the_claims_of_its_own_session() -> None:
    leases = StateDriver()
    anna, ben = leases.session(), leases.session()
    leases.claim(ben, "x", ttl_ms=700)
    leases.claim(anna, "y")
    leases.claim(anna, "x", wait_ms=FOREVER)
    leases.claim(anna, "x", wait_ms=FOREVER)
    assert leases.ping(anna, 2, 4, 3, 1, 99).claims == (
        ClaimStatus(2, HELD, 2, 10_000, 0),
        ClaimStatus(4, WAITING, 0, 0, 1),
        ClaimStatus(3, WAITING, 0, 0, 0),
        ClaimStatus(1, GONE, 0, 0, 1),
        ClaimStatus(99, GONE, 0, 0, 0),
    )


def test_queue_positions_are_counted_up_to_a_limit(monkeypatch: pytest.MonkeyPatch) -> None:  # P10
    monkeypatch.setattr(limits, "WAITERS_COUNTED_MAX", 3)
    leases = StateDriver()
    anna = leases.session()
    ahead = [leases.claim(anna, "x", wait_ms=FOREVER).waiters_ahead for _ in range(8)]
    assert ahead == [0, 0, 1, 2, 3, 3, 3, 3]


# --- limits ----------------------------------------------------------------------------------------------------------


def test_one_session_too_many_is_refused_until_another_ends(monkeypatch: pytest.MonkeyPatch) -> None:  # P10
    monkeypatch.setattr(limits, "SESSIONS_MAX", 2)
    leases = StateDriver()
    anna, _ = leases.session(key=b"a" * 16), leases.session(key=b"b" * 16)
    open_third = leases.command(0, OpenSession(b"c" * 16, 1000, ""))
    refused = leases.batch(open_third)[0]
    assert isinstance(refused, Failed)
    assert refused.code == TOO_MANY
    assert leases.session(key=b"a" * 16) == anna, "an open session can still be attached to"
    leases.close(anna)
    assert isinstance(leases.batch(open_third)[0], SessionOpened)


@pytest.mark.parametrize("wait_ms", [0, 1000, FOREVER])
def test_one_claim_too_many_is_refused_until_another_ends(monkeypatch: pytest.MonkeyPatch, wait_ms: int) -> None:  # P10
    monkeypatch.setattr(limits, "CLAIMS_MAX", 2)
    leases = StateDriver()
    anna = leases.session()
    leases.claim(anna, "x")
    leases.claim(anna, "x", wait_ms=FOREVER)
    refused = leases.claim(anna, "y", wait_ms=wait_ms)
    assert isinstance(refused, Failed)
    assert refused.code == TOO_MANY
    leases.release(anna, 1)
    assert leases.claim(anna, "y", wait_ms=wait_ms).phase == HELD
