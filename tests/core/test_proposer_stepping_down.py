"""The proposer: a leader without progress lets another node lead, and an isolated node delays no election."""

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
    HeartbeatAnswer,
    LivenessCheck,
    PeerLost,
    PreVote,
    PreVoteAnswer,
    Refuse,
    Submit,
)

from ..support.proposers import (
    LED_BY,
    NODE,
    Watched,
    announced,
    apply,
    ask,
    follow,
    lead,
    leader,
    prepare,
    promise,
    resigned,
)

PEERS = (1, 3)
STUCK = limits.LEADER_STUCK_MS


def pass_time(watched: Watched, for_ms: int, *, present: tuple[Role, ...] = ()) -> list[Send]:
    """Run a leader, answered by its peers and by these own roles; return its last messages."""
    end_ms = watched.now_ms + for_ms
    said: list[Send] = []
    while watched.now_ms < end_ms and watched.core.stage is Stage.LEADER:
        said = watched.tick(min(100, end_ms - watched.now_ms))
        watched.run(*[HeartbeatAnswer(watched.core.ballot, peer, 0) for peer in PEERS])
        watched.run(*[Alive(send.to.role) for send in asked(said) if send.to.role in present])
    return said


def asked(sends: list[Send]) -> list[Any]:
    return [send for send in sends if isinstance(send.message, LivenessCheck)]


@pytest.mark.parametrize(("named", "successor"), [(0, 3), (1, 1)])
def test_a_leader_hands_over_to_the_named_or_the_most_advanced_follower(named: int, successor: int) -> None:
    watched = leader()
    ballot = watched.core.ballot
    watched.run(HeartbeatAnswer(ballot, 1, 4), HeartbeatAnswer(ballot, 3, 5))
    said = watched.run(HandOver(named))
    last = [send.message for send in said if isinstance(send.message, Heartbeat)]
    assert last == [Heartbeat(ballot, watched.core.applied_upto, steps_down=True, successor=successor)] * 2
    watched.tick(limits.ELECTION_TIMEOUT_MIN_MS - 1)
    assert watched.core.stage is Stage.FOLLOWER, "the others get time to elect a leader"


def test_a_follower_hands_nothing_over() -> None:
    watched = Watched()
    follow(watched)
    assert watched.run(HandOver()) == []


@pytest.mark.parametrize(
    ("successor", "stage"), [(0, Stage.PRE_CANDIDATE), (NODE, Stage.PRE_CANDIDATE), (3, Stage.FOLLOWER)]
)
def test_the_named_successor_stands_for_election_first(successor: int, stage: Stage) -> None:
    """The connection that breaks when the former leader stops does not hurry the others."""
    watched = Watched()
    follow(watched)
    watched.run(Heartbeat(LED_BY, 0, steps_down=True, successor=successor))
    watched.tick()
    watched.run(PeerLost(LED_BY.node))
    watched.tick(limits.ELECTION_HINT_SPREAD_MS)
    assert watched.core.stage is stage
    watched.tick(2 * limits.ELECTION_RETRY_SPREAD_MS)
    assert watched.core.stage is Stage.PRE_CANDIDATE, "it does not wait for ever"


def propose(watched: Watched) -> None:
    watched.run(Submit(watched.core.ballot, (b"x",)))
    watched.tick()


# --- nothing is chosen -----------------------------------------------------------------------------------------------


def test_a_leader_without_progress_steps_down_and_tells_its_peers() -> None:
    watched = leader()
    ballot, chosen_upto = watched.core.ballot, watched.applied
    propose(watched)
    pass_time(watched, STUCK - 1)
    assert watched.core.stage is Stage.LEADER
    assert pass_time(watched, 1) == [*resigned(ballot, chosen_upto, PEERS), *announced("follower")]


def test_an_idle_leader_does_not_step_down() -> None:
    watched = leader()
    pass_time(watched, 20 * STUCK)
    assert watched.core.stage is Stage.LEADER


def test_a_leader_with_slow_progress_does_not_step_down() -> None:
    watched = leader()
    for _ in range(10):
        propose(watched)
        propose(watched)
        pass_time(watched, STUCK - 100)
        apply(watched, watched.applied + 1)
    assert watched.core.stage is Stage.LEADER


def test_time_in_which_the_leader_did_not_run_does_not_count() -> None:
    watched = leader()
    propose(watched)
    watched.tick(60_000)
    pass_time(watched, STUCK - 100)
    assert watched.core.stage is Stage.LEADER
    pass_time(watched, 100)
    assert watched.core.stage is Stage.FOLLOWER


def test_after_stepping_down_without_progress_a_node_starts_no_election_until_slots_are_chosen() -> None:
    for learns in (True, False):
        watched = leader()
        propose(watched)
        pass_time(watched, STUCK)
        stepped_down_ms = watched.now_ms
        if learns:
            apply(watched, watched.applied + 1)
        ask(watched)
        after_ms = watched.now_ms - stepped_down_ms
        assert (after_ms >= limits.LEADER_REST_MS) != learns, f"it stood after {after_ms} ms"


def test_a_leader_that_stepped_down_within_the_last_minute_waits_twice_as_long() -> None:
    watched = leader()
    for patience_ms in (STUCK, 2 * STUCK, 4 * STUCK):
        propose(watched)
        began_ms = watched.now_ms
        pass_time(watched, 100 * STUCK)
        assert watched.now_ms - began_ms == patience_ms
        apply(watched, watched.applied + 1)
        lead(watched)
        watched.tick()
        apply(watched, watched.applied + 1)


@pytest.mark.parametrize(("after_ms", "patience_ms"), [(500, STUCK), (STUCK, 2 * STUCK)], ids=["soon", "late"])
def test_a_leader_waits_no_longer_than_before_if_another_one_did_better(after_ms: int, patience_ms: int) -> None:
    watched = leader()
    propose(watched)
    pass_time(watched, STUCK)
    watched.tick(after_ms)
    watched.run(Heartbeat(Ballot(watched.core.highest.counter + 1, 3), watched.applied + 1))
    apply(watched, watched.applied + 1)
    lead(watched)
    watched.tick()
    apply(watched, watched.applied + 1)
    propose(watched)
    began_ms = watched.now_ms
    pass_time(watched, 100 * STUCK)
    assert watched.now_ms - began_ms == patience_ms


def test_a_leader_with_a_slow_disk_waits_longer_before_it_steps_down() -> None:
    watched = Watched()
    prepare(watched)
    for _ in range(100):  # ten seconds for a promise: a new ballot would not be faster
        watched.tick(100)
    watched.run(promise(watched, NODE), promise(watched, 1))
    assert watched.core.stage is Stage.LEADER
    watched.tick()
    pass_time(watched, 39_900)
    assert watched.core.stage is Stage.LEADER
    pass_time(watched, 200)
    assert watched.core.stage is Stage.FOLLOWER


def test_with_a_slow_disk_the_wait_after_a_failed_election_is_longer() -> None:
    watched = Watched()
    prepare(watched)
    for _ in range(10):
        watched.tick(100)
    watched.run(Refuse(watched.core.ballot, NODE, Ballot(watched.core.ballot.counter, 3)))
    watched.tick(0, 0.5)
    assert watched.core.wake_at_ms == watched.now_ms + 2_000


# --- a role hangs ----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("hangs", [Role.GATEWAY, Role.EXPIRY_TIMER])
def test_a_leader_with_a_role_that_hangs_steps_down_until_the_role_answers(hangs: Role) -> None:
    watched = leader()
    roles = (Role.GATEWAY, Role.EXPIRY_TIMER)
    watched.run(*map(Alive, roles))
    pass_time(watched, 5_000, present=roles)
    assert watched.core.stage is Stage.LEADER
    began_ms = watched.now_ms
    pass_time(watched, 5_000, present=tuple(role for role in roles if role is not hangs))
    assert watched.core.stage is Stage.FOLLOWER
    assert watched.core.warning == f"its {hangs.name.lower().replace('_', ' ')} does not answer"
    assert watched.now_ms - began_ms <= limits.ROLE_SILENT_MS + limits.ROLE_ASKED_EVERY_MS + 100
    for _ in range(100):
        watched.tick(1_000)
        assert watched.core.stage is Stage.FOLLOWER
    watched.run(Alive(hangs))
    ask(watched)


def test_the_other_roles_are_checked_regularly_and_not_again_before_they_answer() -> None:
    watched = Watched()
    lead(watched)
    apply(watched, watched.applied + 1)
    questions = asked(watched.tick())
    assert [send.to for send in questions] == [Address(NODE, Role.GATEWAY), Address(NODE, Role.EXPIRY_TIMER)]
    watched.run(Alive(Role.GATEWAY), Alive(Role.EXPIRY_TIMER))
    assert asked(watched.tick(limits.ROLE_ASKED_EVERY_MS - 1)) == []
    assert asked(watched.tick(1)) == questions
    watched.run(Alive(Role.GATEWAY))
    assert asked(watched.tick(limits.ROLE_ASKED_EVERY_MS)) == questions[:1]


# --- the other nodes -------------------------------------------------------------------------------------------------


def test_followers_start_an_election_at_once_when_the_leader_steps_down() -> None:
    for resigns, at_once in ((LED_BY, True), (Ballot(LED_BY.counter - 1, LED_BY.node), False), (Ballot(9, 3), False)):
        watched = Watched()
        follow(watched)
        watched.run(Heartbeat(resigns, 0, steps_down=True))
        watched.tick()
        waits_ms = watched.core.wake_at_ms - watched.now_ms
        assert (waits_ms <= limits.ELECTION_HINT_SPREAD_MS) == at_once, f"{resigns}"


def test_a_candidate_that_keeps_asking_may_try_first_only_once() -> None:
    for asked_while_led in (True, False):
        watched = Watched()
        follow(watched)
        asks = PreVote(Ballot(LED_BY.counter + 1, 3), 3)
        if asked_while_led:
            watched.run(asks)
        watched.tick(5_000)
        assert watched.core.stage is Stage.PRE_CANDIDATE
        began_ms = watched.now_ms
        while watched.core.stage is not Stage.CANDIDATE and watched.now_ms < began_ms + 5_000:
            answer = watched.run(asks)[-1]
            assert answer.message == PreVoteAnswer(asks.ballot, NODE, True, watched.core.highest)
            watched.tick(10)
            if watched.core.stage is Stage.PRE_CANDIDATE:
                watched.run(PreVoteAnswer(watched.core.ballot, 1, True, NO_BALLOT))
        assert watched.core.stage is Stage.CANDIDATE
        assert watched.now_ms - began_ms <= (10 if asked_while_led else 2 * limits.ELECTION_RETRY_SPREAD_MS + 10)


@pytest.mark.parametrize("resigns", [False, True])
def test_a_node_that_is_far_behind_lets_the_others_stand_first_but_only_once(resigns: bool) -> None:  # noqa: FBT001
    waits_ms = {}
    for behind in (0, limits.ELECTION_BEHIND_SLOTS, limits.ELECTION_BEHIND_SLOTS + 1):
        watched = Watched()
        follow(watched)
        watched.run(Heartbeat(LED_BY, watched.core.applied_upto + behind, steps_down=False))
        watched.tick()
        since_ms = watched.now_ms
        if resigns:
            watched.run(Heartbeat(LED_BY, 0, steps_down=True))
            watched.tick(0)
        while watched.core.stage is Stage.FOLLOWER and watched.now_ms < since_ms + 10_000:
            watched.tick(watched.core.wake_at_ms - watched.now_ms)
        waits_ms[behind] = watched.now_ms - since_ms
    near, limit, far = waits_ms.values()
    assert near == limit == far - limits.ELECTION_TIMEOUT_SPREAD_MS
