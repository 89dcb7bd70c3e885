"""Stepping down: a stuck leader makes way for another node, and an isolated node does not delay elections."""

from typing import Any

import pytest

from lessor.core import limits
from lessor.core.ballot import NO_BALLOT, Ballot
from lessor.core.effects import Address, Role, Send
from lessor.core.paxos.proposer import Stage
from lessor.core.wire.messages import (
    Alive,
    HandOver,
    Heartbeat,
    HeartbeatResponse,
    LivenessCheck,
    Nack,
    PeerLost,
    PreVote,
    PreVoteResponse,
    Submit,
)

from ..support.proposers import (
    LEADER_BALLOT,
    NODE,
    CheckedProposer,
    announcements,
    apply,
    follow,
    lead,
    leader,
    prepare,
    promise,
    resignations,
    start_pre_vote,
)

PEERS = (1, 3)
STUCK = limits.LEADER_STUCK_MS


def pass_time(proposer: CheckedProposer, for_ms: int, *, present: tuple[Role, ...] = ()) -> list[Send]:
    """Run a leader whose peers and `present` local roles respond; return its last messages."""
    end_ms = proposer.now_ms + for_ms
    sent: list[Send] = []
    while proposer.now_ms < end_ms and proposer.core.stage is Stage.LEADER:
        sent = proposer.tick(min(100, end_ms - proposer.now_ms))
        proposer.run(*[HeartbeatResponse(proposer.core.ballot, peer, 0) for peer in PEERS])
        proposer.run(*[Alive(send.to.role) for send in health_checks(sent) if send.to.role in present])
    return sent


def health_checks(sends: list[Send]) -> list[Any]:
    return [send for send in sends if isinstance(send.message, LivenessCheck)]


@pytest.mark.parametrize(("named", "successor"), [(0, 3), (1, 1)])
def test_a_leader_hands_over_to_the_named_or_the_most_advanced_follower(named: int, successor: int) -> None:
    proposer = leader()
    ballot = proposer.core.ballot
    proposer.run(HeartbeatResponse(ballot, 1, 4), HeartbeatResponse(ballot, 3, 5))
    sent = proposer.run(HandOver(named))
    last = [send.message for send in sent if isinstance(send.message, Heartbeat)]
    assert last == [Heartbeat(ballot, proposer.core.applied_upto, stepping_down=True, successor=successor)] * 2
    proposer.tick(limits.ELECTION_TIMEOUT_MIN_MS - 1)
    assert proposer.core.stage is Stage.FOLLOWER, "the others get time to elect a leader"


def test_a_follower_ignores_a_leadership_transfer() -> None:
    proposer = CheckedProposer()
    follow(proposer)
    assert proposer.run(HandOver()) == []


@pytest.mark.parametrize(
    ("successor", "stage"), [(0, Stage.PRE_CANDIDATE), (NODE, Stage.PRE_CANDIDATE), (3, Stage.FOLLOWER)]
)
def test_the_named_successor_campaigns_first(successor: int, stage: Stage) -> None:
    """The others do not campaign early when their connections to the former leader break."""
    proposer = CheckedProposer()
    follow(proposer)
    proposer.run(Heartbeat(LEADER_BALLOT, 0, stepping_down=True, successor=successor))
    proposer.tick()
    proposer.run(PeerLost(LEADER_BALLOT.node))
    proposer.tick(limits.ELECTION_LEADER_LOST_JITTER_MS)
    assert proposer.core.stage is stage
    proposer.tick(2 * limits.ELECTION_RETRY_JITTER_MS)
    assert proposer.core.stage is Stage.PRE_CANDIDATE, "it does not wait forever"


def propose(proposer: CheckedProposer) -> None:
    proposer.run(Submit(proposer.core.ballot, (b"x",)))
    proposer.tick()


# --- nothing is chosen -----------------------------------------------------------------------------------------------


def test_a_leader_without_progress_steps_down_and_notifies_its_peers() -> None:
    proposer = leader()
    ballot, chosen_upto = proposer.core.ballot, proposer.applied
    propose(proposer)
    pass_time(proposer, STUCK - 1)
    assert proposer.core.stage is Stage.LEADER
    assert pass_time(proposer, 1) == [*resignations(ballot, chosen_upto, PEERS), *announcements("follower")]


def test_an_idle_leader_does_not_step_down() -> None:
    proposer = leader()
    pass_time(proposer, 20 * STUCK)
    assert proposer.core.stage is Stage.LEADER


def test_a_leader_with_slow_progress_does_not_step_down() -> None:
    proposer = leader()
    for _ in range(10):
        propose(proposer)
        propose(proposer)
        pass_time(proposer, STUCK - 100)
        apply(proposer, proposer.applied + 1)
    assert proposer.core.stage is Stage.LEADER


def test_time_in_which_the_leader_did_not_run_does_not_count() -> None:
    proposer = leader()
    propose(proposer)
    proposer.tick(60_000)
    pass_time(proposer, STUCK - 100)
    assert proposer.core.stage is Stage.LEADER
    pass_time(proposer, 100)
    assert proposer.core.stage is Stage.FOLLOWER


def test_after_stepping_down_without_progress_a_node_starts_no_election_until_slots_are_chosen() -> None:
    for learns in (True, False):
        proposer = leader()
        propose(proposer)
        pass_time(proposer, STUCK)
        stepped_down_ms = proposer.now_ms
        if learns:
            apply(proposer, proposer.applied + 1)
        start_pre_vote(proposer)
        after_ms = proposer.now_ms - stepped_down_ms
        assert (after_ms >= limits.LEADER_COOLDOWN_MS) != learns, f"it campaigned after {after_ms} ms"


def test_a_leader_that_stepped_down_within_the_last_minute_waits_twice_as_long_up_to_a_limit() -> None:
    proposer = leader()
    for timeout_ms in (STUCK, 2 * STUCK, 4 * STUCK, 8 * STUCK, 20_000, 20_000):
        propose(proposer)
        start_ms = proposer.now_ms
        pass_time(proposer, 100 * STUCK)
        assert proposer.now_ms - start_ms == timeout_ms
        apply(proposer, proposer.applied + 1)
        lead(proposer)
        proposer.tick()
        apply(proposer, proposer.applied + 1)


@pytest.mark.parametrize(("after_ms", "timeout_ms"), [(500, STUCK), (STUCK, 2 * STUCK)], ids=["soon", "late"])
def test_a_leader_waits_no_longer_than_before_if_another_one_did_better(after_ms: int, timeout_ms: int) -> None:
    proposer = leader()
    propose(proposer)
    pass_time(proposer, STUCK)
    proposer.tick(after_ms)
    proposer.run(Heartbeat(Ballot(proposer.core.highest_ballot.counter + 1, 3), proposer.applied + 1))
    apply(proposer, proposer.applied + 1)
    lead(proposer)
    proposer.tick()
    apply(proposer, proposer.applied + 1)
    propose(proposer)
    start_ms = proposer.now_ms
    pass_time(proposer, 100 * STUCK)
    assert proposer.now_ms - start_ms == timeout_ms


@pytest.mark.parametrize(("promise_ms", "timeout_ms"), [(3_000, 12_000), (600_000, 20_000)], ids=["slow", "hung"])
def test_a_leader_with_a_slow_disk_waits_longer_before_it_steps_down(promise_ms: int, timeout_ms: int) -> None:
    proposer = CheckedProposer()
    prepare(proposer)
    for _ in range(promise_ms // 100):  # a new ballot would not be faster
        proposer.tick(100)
    proposer.run(promise(proposer, NODE), promise(proposer, 1))
    assert proposer.core.stage is Stage.LEADER
    proposer.tick()
    pass_time(proposer, timeout_ms - 100)
    assert proposer.core.stage is Stage.LEADER
    pass_time(proposer, 200)
    assert proposer.core.stage is Stage.FOLLOWER


def choose_after(proposer: CheckedProposer, delay_ms: int) -> None:
    """Propose a slot, and let it be chosen with all earlier ones after the delay."""
    propose(proposer)
    pass_time(proposer, delay_ms)
    apply(proposer, proposer.core.term.next_slot - 1)


def measure_timeout_ms(proposer: CheckedProposer) -> int:
    """Let the leader's disk hang, and return how long it goes on leading, to within a heartbeat."""
    propose(proposer)
    start_ms = proposer.now_ms
    pass_time(proposer, 100 * STUCK)
    return (proposer.now_ms - start_ms) // limits.HEARTBEAT_MS * limits.HEARTBEAT_MS


@pytest.mark.parametrize(("next_slot_ms", "timeout_ms"), [(10, STUCK), (100, 3_200)], ids=["prompt", "slow"])
def test_a_slot_that_lost_packets_held_up_is_forgotten_after_a_prompt_one(next_slot_ms: int, timeout_ms: int) -> None:
    proposer = leader()
    choose_after(proposer, 800)
    choose_after(proposer, next_slot_ms)
    assert measure_timeout_ms(proposer) == timeout_ms


def test_a_slot_that_closely_follows_a_slow_one_is_not_prompt() -> None:
    proposer = leader()
    propose(proposer)
    propose(proposer)
    pass_time(proposer, 800)
    apply(proposer, proposer.applied + 1)
    apply(proposer, proposer.applied + 1)
    assert measure_timeout_ms(proposer) == 3_200


@pytest.mark.parametrize(("own_ms", "peer_ms"), [(3_000, 0), (0, 3_000)], ids=["own", "peer"])
def test_a_slow_promise_is_forgotten_after_a_prompt_slot(own_ms: int, peer_ms: int) -> None:
    proposer = CheckedProposer()
    prepare(proposer)
    for node, delay_ms in ((NODE, own_ms), (1, peer_ms)):
        for _ in range(delay_ms // 100):
            proposer.tick(100)
        proposer.run(promise(proposer, node))
    proposer.tick()
    apply(proposer, proposer.applied + 1)
    assert measure_timeout_ms(proposer) == STUCK


@pytest.mark.parametrize(("led_ms", "timeout_ms"), [(0, 2 * STUCK), (limits.LEADER_STUCK_WINDOW_MS, STUCK)])
def test_a_doubled_timeout_outlasts_prompt_slots_for_a_minute(led_ms: int, timeout_ms: int) -> None:
    proposer = leader()
    measure_timeout_ms(proposer)
    apply(proposer, proposer.applied + 1)
    lead(proposer)
    proposer.tick()
    apply(proposer, proposer.applied + 1)
    pass_time(proposer, led_ms)
    choose_after(proposer, 10)
    assert measure_timeout_ms(proposer) == timeout_ms


@pytest.mark.parametrize(("promise_ms", "delay_ms"), [(1_000, 2_000), (600_000, 10_000)], ids=["slow", "hung"])
def test_with_a_slow_disk_the_wait_after_a_failed_election_is_longer(promise_ms: int, delay_ms: int) -> None:
    """But once storage that hung under all nodes is back, they must not wait for as long again (P12)."""
    proposer = CheckedProposer()
    prepare(proposer)
    for _ in range(promise_ms // 100):
        proposer.tick(100)
    proposer.run(Nack(proposer.core.ballot, NODE, Ballot(proposer.core.ballot.counter, 3)))
    proposer.tick(0, 0.5)
    assert proposer.core.wake_at_ms == proposer.now_ms + delay_ms


def test_a_slow_promise_delays_no_election_long_afterwards() -> None:
    proposer = CheckedProposer()
    prepare(proposer)
    proposer.tick(5_000)
    proposer.run(Nack(proposer.core.ballot, NODE, Ballot(proposer.core.ballot.counter, 3)))
    proposer.tick(limits.LEADER_STUCK_WINDOW_MS, 0.5)
    assert proposer.core.wake_at_ms <= proposer.now_ms + 2 * limits.ELECTION_RETRY_JITTER_MS


def test_large_slots_do_not_extend_the_longest_wait_of_a_stuck_leader() -> None:
    proposer = CheckedProposer()
    prepare(proposer)
    proposer.tick(5_000)
    proposer.run(promise(proposer, NODE), promise(proposer, 1))
    proposer.tick()
    apply(proposer, proposer.applied + 1)
    proposer.run(Submit(proposer.core.ballot, (bytes(limits.BATCH_BYTES_MAX),)))
    proposer.tick()
    pass_time(proposer, 20_100)
    assert proposer.core.stage is Stage.FOLLOWER


# --- a role hangs ----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("hangs", [Role.GATEWAY, Role.EXPIRY_TIMER])
def test_a_leader_with_a_role_that_hangs_steps_down_until_the_role_responds(hangs: Role) -> None:
    proposer = leader()
    roles = (Role.GATEWAY, Role.EXPIRY_TIMER)
    proposer.run(*map(Alive, roles))
    pass_time(proposer, 5_000, present=roles)
    assert proposer.core.stage is Stage.LEADER
    start_ms = proposer.now_ms
    pass_time(proposer, 5_000, present=tuple(role for role in roles if role is not hangs))
    assert proposer.core.stage is Stage.FOLLOWER
    assert proposer.core.warning == f"its {hangs.name.lower().replace('_', ' ')} is not responding"
    assert proposer.now_ms - start_ms <= limits.ROLE_TIMEOUT_MS + limits.ROLE_CHECK_INTERVAL_MS + 100
    for _ in range(100):
        proposer.tick(1_000)
        assert proposer.core.stage is Stage.FOLLOWER
    proposer.run(Alive(hangs))
    start_pre_vote(proposer)


def test_a_busy_leader_without_a_majority_steps_down_by_the_next_heartbeat() -> None:
    proposer = leader()
    due_ms = proposer.now_ms + limits.ELECTION_TIMEOUT_MIN_MS + limits.ELECTION_TIMEOUT_JITTER_MS
    while proposer.core.stage is Stage.LEADER:
        assert proposer.now_ms < due_ms + limits.HEARTBEAT_MS
        sent = proposer.tick(7)
        proposer.run(*[Alive(send.to.role) for send in health_checks(sent)])
    assert proposer.now_ms >= due_ms


def test_the_other_roles_are_checked_regularly_and_not_again_before_they_respond() -> None:
    proposer = CheckedProposer()
    lead(proposer)
    apply(proposer, proposer.applied + 1)
    checks = health_checks(proposer.tick())
    assert [send.to for send in checks] == [Address(NODE, Role.GATEWAY), Address(NODE, Role.EXPIRY_TIMER)]
    proposer.run(Alive(Role.GATEWAY), Alive(Role.EXPIRY_TIMER))
    assert health_checks(proposer.tick(limits.ROLE_CHECK_INTERVAL_MS - 1)) == []
    assert health_checks(proposer.tick(1)) == checks
    proposer.run(Alive(Role.GATEWAY))
    assert health_checks(proposer.tick(limits.ROLE_CHECK_INTERVAL_MS)) == checks[:1]


# --- the other nodes -------------------------------------------------------------------------------------------------


def test_followers_start_an_election_at_once_when_the_leader_steps_down() -> None:
    for resigns, at_once in (
        (LEADER_BALLOT, True),
        (Ballot(LEADER_BALLOT.counter - 1, LEADER_BALLOT.node), False),
        (Ballot(9, 3), False),
    ):
        proposer = CheckedProposer()
        follow(proposer)
        proposer.run(Heartbeat(resigns, 0, stepping_down=True))
        proposer.tick()
        waits_ms = proposer.core.wake_at_ms - proposer.now_ms
        assert (waits_ms <= limits.ELECTION_LEADER_LOST_JITTER_MS) == at_once, f"{resigns}"


def test_a_persistent_candidate_may_go_first_only_once() -> None:
    for campaigned in (True, False):
        proposer = CheckedProposer()
        follow(proposer)
        request = PreVote(Ballot(LEADER_BALLOT.counter + 1, 3), 3)
        if campaigned:
            proposer.run(request)
        proposer.tick(5_000)
        assert proposer.core.stage is Stage.PRE_CANDIDATE
        start_ms = proposer.now_ms
        while proposer.core.stage is not Stage.CANDIDATE and proposer.now_ms < start_ms + 5_000:
            response = proposer.run(request)[-1]
            assert response.message == PreVoteResponse(request.ballot, NODE, True, proposer.core.highest_ballot)
            proposer.tick(10)
            if proposer.core.stage is Stage.PRE_CANDIDATE:
                proposer.run(PreVoteResponse(proposer.core.ballot, 1, True, NO_BALLOT))
        assert proposer.core.stage is Stage.CANDIDATE
        assert proposer.now_ms - start_ms <= (10 if campaigned else 2 * limits.ELECTION_RETRY_JITTER_MS + 10)


@pytest.mark.parametrize("resigns", [False, True])
def test_a_node_that_is_far_behind_lets_the_others_campaign_first_but_only_once(resigns: bool) -> None:  # noqa: FBT001
    waits_ms = {}
    for behind in (0, limits.ELECTION_LAG_SLOTS, limits.ELECTION_LAG_SLOTS + 1):
        proposer = CheckedProposer()
        follow(proposer)
        proposer.run(Heartbeat(LEADER_BALLOT, proposer.core.applied_upto + behind, stepping_down=False))
        proposer.tick()
        since_ms = proposer.now_ms
        if resigns:
            proposer.run(Heartbeat(LEADER_BALLOT, 0, stepping_down=True))
            proposer.tick(0)
        while proposer.core.stage is Stage.FOLLOWER and proposer.now_ms < since_ms + 10_000:
            proposer.tick(proposer.core.wake_at_ms - proposer.now_ms)
        waits_ms[behind] = proposer.now_ms - since_ms
    near, limit, far = waits_ms.values()
    assert near == limit == far - limits.ELECTION_TIMEOUT_JITTER_MS
