"""A follower: how long it waits for its leader, and what it answers to heartbeats."""

from itertools import product

import pytest

from lessor.core.ballot import Ballot
from lessor.core.effects import Address, Role, Send
from lessor.core.paxos.proposer import Stage
from lessor.core.wire.messages import Heartbeat, HeartbeatAnswer, LivenessCheck, PeerLost, Progress, Tick, Watermark

from ..support.proposers import APPLIED, LED_BY, NODE, START_MS, Watched, election_after, follow, to_proposer

SENDERS = (1, 2, 3, 9)
LUCKS = (0.0, 0.3, 0.5, 0.999)
SIZES = (2, 3, 4, 5)
IDLE = Heartbeat(LED_BY, APPLIED)


@pytest.mark.parametrize("luck", LUCKS)
@pytest.mark.parametrize("size", SIZES)
def test_a_starting_node_waits_for_a_running_leader(size: int, luck: float) -> None:
    watched = Watched(tuple(range(1, size + 1)))
    assert [type(send.message) for send in watched.tick(START_MS, luck)] == [LivenessCheck] * 2
    assert watched.core.wake_at_ms == START_MS + 200 + int(luck * 300)
    assert election_after(watched, luck) == 200 + int(luck * 300)


@pytest.mark.parametrize("luck", LUCKS)
def test_a_follower_starts_an_election_after_the_timeout_that_each_heartbeat_resets(luck: float) -> None:
    watched = Watched()
    follow(watched)
    watched.run(Heartbeat(LED_BY, APPLIED), Tick(START_MS + 100, luck))
    assert watched.core.wake_at_ms == watched.now_ms + 700 + int(luck * 700)
    watched.tick(690 + int(luck * 700), luck)
    watched.run(Heartbeat(LED_BY, APPLIED))
    watched.tick(9, luck)
    assert election_after(watched, luck) == 700 + int(luck * 700)
    own = Ballot(LED_BY.counter + 1, NODE)
    assert (watched.core.stage, watched.core.ballot) == (Stage.PRE_CANDIDATE, own)


def test_a_heartbeat_that_waited_unread_through_a_pause_still_counts() -> None:
    watched = Watched()
    follow(watched)
    watched.run(Heartbeat(LED_BY, APPLIED))
    watched.tick(60_000)
    assert watched.core.stage is Stage.FOLLOWER


@pytest.mark.parametrize("luck", LUCKS)
@pytest.mark.parametrize("lost", SENDERS)
def test_followers_start_an_election_at_once_when_the_leaders_connection_breaks(lost: int, luck: float) -> None:
    for sequence in product((PeerLost(lost), Heartbeat(LED_BY, APPLIED)), repeat=3):
        watched = Watched()
        follow(watched)
        watched.run(*sequence)
        watched.tick(50, luck)
        hinted = lost == LED_BY.node and isinstance(sequence[-1], PeerLost)
        wait_ms = int(luck * 30) if hinted else 700 + int(luck * 700)
        if any(isinstance(message, Heartbeat) for message in sequence) or hinted:
            assert election_after(watched, luck) == wait_ms, f"{sequence}"
    watched = Watched()
    follow(watched)
    watched.run(PeerLost(LED_BY.node), Tick(START_MS + 1, 0.999), Heartbeat(LED_BY, APPLIED))
    watched.tick(1, luck)
    assert election_after(watched, luck) == 700 + int(luck * 700), "a leader that is heard again is not suspected"


# --- answers ---------------------------------------------------------------------------------------------------------


def test_an_idle_follower_answers_at_least_three_times_a_second() -> None:
    """A leader that hears nothing for more than a second counts it as lost."""
    watched = Watched()
    follow(watched)
    answers = []
    for _ in range(30):
        answers.append(to_proposer(LED_BY.node, HeartbeatAnswer(LED_BY, NODE, APPLIED)) in watched.run(IDLE))
        watched.tick(100)
    assert answers[1:] == [number % 3 == 0 for number in range(1, 30)]


def test_a_follower_that_has_applied_something_answers_the_next_heartbeat() -> None:
    watched = Watched()
    follow(watched)
    watched.run(IDLE)
    for slot in range(APPLIED + 1, APPLIED + 5):
        watched.run(Progress(slot, 0, LED_BY))
        assert watched.run(Heartbeat(LED_BY, slot)) == [to_proposer(LED_BY.node, HeartbeatAnswer(LED_BY, NODE, slot))]
        assert watched.run(Heartbeat(LED_BY, slot)) == []


def test_a_learner_hears_of_heartbeats_only_if_it_has_something_to_learn() -> None:
    watched = Watched()
    newer = Ballot(LED_BY.counter + 1, LED_BY.node)
    for ballot, chosen_upto, learns in (
        (LED_BY, APPLIED, True),  # who leads
        (LED_BY, APPLIED, False),
        (LED_BY, APPLIED + 1, True),
        (LED_BY, APPLIED + 1, True),
        (newer, APPLIED, True),
    ):
        told = Send(Address(NODE, Role.LEARNER), Watermark(ballot, chosen_upto))
        assert (told in watched.run(Heartbeat(ballot, chosen_upto))) == learns
