"""Follower behaviour: election timeouts and heartbeat responses."""

from itertools import product

import pytest

from lessor.core.ballot import Ballot
from lessor.core.effects import Address, Role, Send
from lessor.core.paxos.proposer import Stage
from lessor.core.wire.messages import (
    Heartbeat,
    HeartbeatResponse,
    LivenessCheck,
    Membership,
    PeerLost,
    Progress,
    Tick,
    Watermark,
)

from ..support.proposers import (
    APPLIED,
    LEADER_BALLOT,
    NODE,
    START_MS,
    CheckedProposer,
    announcements,
    follow,
    time_to_election,
    to_proposer,
)

SENDERS = (1, 2, 3, 9)
RANDOM_VALUES = (0.0, 0.3, 0.5, 0.999)
SIZES = (2, 3, 4, 5)
IDLE = Heartbeat(LEADER_BALLOT, APPLIED)


@pytest.mark.parametrize("random", RANDOM_VALUES)
@pytest.mark.parametrize("size", SIZES)
def test_a_starting_node_waits_for_a_running_leader(size: int, random: float) -> None:
    proposer = CheckedProposer(tuple(range(1, size + 1)))
    assert [type(send.message) for send in proposer.tick(START_MS, random)] == [LivenessCheck] * 2
    assert proposer.core.wake_at_ms == START_MS + 200 + int(random * 300)
    assert time_to_election(proposer, random) == 200 + int(random * 300)


@pytest.mark.parametrize("random", RANDOM_VALUES)
def test_a_follower_starts_an_election_after_the_timeout_that_each_heartbeat_resets(random: float) -> None:
    proposer = CheckedProposer()
    follow(proposer)
    proposer.run(Heartbeat(LEADER_BALLOT, APPLIED), Tick(START_MS + 100, random))
    assert proposer.core.wake_at_ms == proposer.now_ms + 700 + int(random * 700)
    proposer.tick(690 + int(random * 700), random)
    proposer.run(Heartbeat(LEADER_BALLOT, APPLIED))
    proposer.tick(9, random)
    assert time_to_election(proposer, random) == 700 + int(random * 700)
    own = Ballot(LEADER_BALLOT.counter + 1, NODE)
    assert (proposer.core.stage, proposer.core.ballot) == (Stage.PRE_CANDIDATE, own)


def test_a_node_that_is_no_voter_forgets_a_silent_leader_without_campaigning() -> None:
    """Otherwise it would keep redirecting clients there."""
    proposer = CheckedProposer()
    proposer.run(Membership(0, (1, 2, 3), is_voter=False))
    follow(proposer)
    assert proposer.core.leader == LEADER_BALLOT
    sends = [send for _ in range(50) for send in proposer.tick(100) if not isinstance(send.message, LivenessCheck)]
    assert sends == announcements("follower")


def test_a_heartbeat_that_waited_unread_through_a_pause_still_counts() -> None:
    proposer = CheckedProposer()
    follow(proposer)
    proposer.run(Heartbeat(LEADER_BALLOT, APPLIED))
    proposer.tick(60_000)
    assert proposer.core.stage is Stage.FOLLOWER


@pytest.mark.parametrize("random", RANDOM_VALUES)
@pytest.mark.parametrize("lost", SENDERS)
def test_followers_start_an_election_immediately_when_the_connection_to_the_leader_breaks(
    lost: int, random: float
) -> None:
    for sequence in product((PeerLost(lost), Heartbeat(LEADER_BALLOT, APPLIED)), repeat=3):
        proposer = CheckedProposer()
        follow(proposer)
        proposer.run(*sequence)
        proposer.tick(50, random)
        hinted = lost == LEADER_BALLOT.node and isinstance(sequence[-1], PeerLost)
        wait_ms = int(random * 30) if hinted else 700 + int(random * 700)
        if any(isinstance(message, Heartbeat) for message in sequence) or hinted:
            assert time_to_election(proposer, random) == wait_ms, f"{sequence}"
    proposer = CheckedProposer()
    follow(proposer)
    proposer.run(PeerLost(LEADER_BALLOT.node), Tick(START_MS + 1, 0.999), Heartbeat(LEADER_BALLOT, APPLIED))
    proposer.tick(1, random)
    assert time_to_election(proposer, random) == 700 + int(random * 700), (
        "a leader that is heard again is not suspected"
    )


# --- heartbeat responses ---------------------------------------------------------------------------------------------


def test_an_idle_follower_responds_at_least_three_times_a_second() -> None:
    """A leader considers a follower lost after a second without a response."""
    proposer = CheckedProposer()
    follow(proposer)
    responses = []
    for _ in range(30):
        responses.append(
            to_proposer(LEADER_BALLOT.node, HeartbeatResponse(LEADER_BALLOT, NODE, APPLIED)) in proposer.run(IDLE)
        )
        proposer.tick(100)
    assert responses[1:] == [number % 3 == 0 for number in range(1, 30)]


def test_a_follower_that_has_applied_something_acknowledges_the_next_heartbeat() -> None:
    proposer = CheckedProposer()
    follow(proposer)
    proposer.run(IDLE)
    for slot in range(APPLIED + 1, APPLIED + 5):
        proposer.run(Progress(slot, 0, LEADER_BALLOT))
        assert proposer.run(Heartbeat(LEADER_BALLOT, slot)) == [
            to_proposer(LEADER_BALLOT.node, HeartbeatResponse(LEADER_BALLOT, NODE, slot))
        ]
        assert proposer.run(Heartbeat(LEADER_BALLOT, slot)) == []


def test_heartbeats_reach_the_learner_only_if_it_has_something_to_learn() -> None:
    proposer = CheckedProposer()
    newer = Ballot(LEADER_BALLOT.counter + 1, LEADER_BALLOT.node)
    for ballot, chosen_upto, learns in (
        (LEADER_BALLOT, APPLIED, True),  # the leadership announcement
        (LEADER_BALLOT, APPLIED, False),
        (LEADER_BALLOT, APPLIED + 1, True),
        (LEADER_BALLOT, APPLIED + 1, True),
        (newer, APPLIED, True),
    ):
        sent = Send(Address(NODE, Role.LEARNER), Watermark(ballot, chosen_upto))
        assert (sent in proposer.run(Heartbeat(ballot, chosen_upto))) == learns
