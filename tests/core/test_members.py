"""Changes of members: who votes in which epoch, and what a new leader does with a change that it finds (P1)."""

from dataclasses import replace
from typing import Any

import pytest

from lessor.core.acceptor import Acceptor
from lessor.core.ballot import EPOCH_STEP, NO_BALLOT, Ballot, first_ballot, next_ballot
from lessor.core.effects import Connection, Role
from lessor.core.errors import BadRequest, InvariantBroken
from lessor.core.gateway import Counters, FromClient, Gateway, NodeFacts
from lessor.core.learner import Learner, Summary
from lessor.core.members import Membership, is_done, membership, planned, recovered
from lessor.core.proposer import Proposer, Stage
from lessor.core.state.lease_state import LeaseState
from lessor.core.wire import versions
from lessor.core.wire.encoding import INT_MAX, encode
from lessor.core.wire.entries import Batch, Lead, Members, NoOp, Voter, changes_members
from lessor.core.wire.messages import (
    Accept,
    Accepted,
    CatchUpFrom,
    Fetched,
    Heartbeat,
    Leadership,
    Learn,
    Prepare,
    PreVote,
    PreVoteAnswer,
    Progress,
    Promise,
    Refuse,
    SaveState,
    Tick,
    Vote,
    WritePromise,
)
from lessor.core.wire.requests import Change, ChangeMember

FOUNDERS = (1, 2, 3)
REPLACED = (Voter(1, "tcp://a:1"), Voter(2, "tcp://b:1", 77, 1), Voter(3, "tcp://c:1"))
CHANGE = Members(1, REPLACED)
OLD, NEW, LATER = Ballot(5, 1), Ballot(EPOCH_STEP + 1, 1), Ballot(3 * EPOCH_STEP + 1, 4)
BATCH = encode(Batch(OLD, 1, ()))
NO_OP = encode(NoOp())


def sent(effects: Any, kind: type) -> list[Any]:
    return [send.message for send in effects.sends if isinstance(send.message, kind)]


# --- ballots and entries ---------------------------------------------------------------------------------------------


def test_every_ballot_of_new_members_is_higher_than_those_of_the_old_ones() -> None:
    highest = Ballot(EPOCH_STEP - 1, 9)
    assert highest < first_ballot(1) < next_ballot(highest, 1, 1)
    assert (next_ballot(highest, 1, 1).epoch, str(next_ballot(highest, 1, 1))) == (1, "1:1.1")
    assert next_ballot(Ballot(7, 2), 0, 1) == Ballot(8, 1)
    assert next_ballot(NEW, 0, 3).epoch == 0, "a node stands only in the epoch that it knows"


def test_a_change_is_recognized_without_decoding_it() -> None:
    assert changes_members(encode(CHANGE))
    assert not any(changes_members(encode(entry)) for entry in (NoOp(), Lead(OLD), Batch(OLD, 173, (b"\x18\xad",))))


def test_the_state_applies_changes_in_order_only() -> None:
    state = LeaseState()
    state.apply(1, CHANGE)
    assert LeaseState.restore(state.snapshot()).header.members == CHANGE
    with pytest.raises(InvariantBroken, match="epoch 3 cannot follow"):
        state.apply(2, Members(3, REPLACED))


def test_the_change_that_the_leader_proposes_says_who_asked_for_it() -> None:
    gateway = Gateway(NodeFacts(1, "c", "1", ENDPOINTS))
    gateway.step(Summary(0, 0, 0, 0, 0, 0, 0, version=versions.MEMBERS_CHANGE))
    gateway.step(Leadership("leader", Ballot(5, 1), 1))
    gateway.step(Counters((), heard=(2, 3)))
    ann = Connection(b"1", "ann", address="192.0.2.7")
    effects = gateway.step(FromClient(ann, ChangeMember(1, Change.REMOVE, 3, "", 0, 0)))
    (proposed,) = sent(effects, Members)
    assert (proposed.who, proposed.address) == ("ann", "192.0.2.7")


def test_an_event_says_who_the_members_are_and_who_asked_for_them() -> None:
    (event,) = LeaseState().apply(1, replace(CHANGE, who="ann", address="192.0.2.7")).events
    assert (event.kind, event.path) == ("members_changed", tuple(str(voter.node) for voter in REPLACED))
    assert (event.who, event.address) == ("ann", "192.0.2.7")


@pytest.mark.parametrize(
    ("members", "incarnation", "votes"),
    [(Members(), 0, True), (Members(), 77, False), (CHANGE, 0, False), (CHANGE, 77, True), (CHANGE, 78, False)],
)
def test_a_node_votes_only_with_the_data_directory_that_was_admitted(
    members: Members,
    incarnation: int,
    votes: bool,  # noqa: FBT001 - a parameter of the test
) -> None:
    assert membership(members, FOUNDERS, 2, incarnation).votes is votes


# --- what an operator may ask for ------------------------------------------------------------------------------------

ENDPOINTS = {1: "tcp://a:1", 2: "tcp://b:1", 3: "tcp://c:1"}


def asked(
    kind: Change, node: int, heard: tuple[int, ...] = (2, 3), endpoint: str = "", incarnation: int = 77
) -> Members:
    """Return the members after a change that node 1, which leads, is asked for."""
    now = membership(Members(), FOUNDERS, 1, 0)
    return planned(now, ENDPOINTS, ChangeMember(1, kind, node, endpoint, incarnation, 0), 1, heard)


def test_one_member_is_replaced_added_or_removed() -> None:
    assert asked(Change.REPLACE, 2, heard=(3,)) == CHANGE
    assert asked(Change.REMOVE, 2).voters == (REPLACED[0], REPLACED[2])
    assert asked(Change.ADD, 4, endpoint="tcp://d:1").voters[-1] == Voter(4, "tcp://d:1", 77, 1)


@pytest.mark.parametrize(
    ("kind", "node", "heard", "reason"),
    [
        (Change.REMOVE, 3, (3,), "2 of 2 members would have to answer, and only 1 would: start node 2 first"),
        (Change.REPLACE, 3, (3,), "start node 2 first, or remove it"),
        (Change.REMOVE, 1, (2, 3), "node 1 leads"),
        (Change.REMOVE, 4, (2, 3), "node 4 is not a member"),
        (Change.ADD, 2, (2, 3), "node 2 is a member already"),
        (Change.ADD, 4, (2, 3), "cannot join without an endpoint"),
    ],
)
def test_a_change_that_costs_the_majority_or_makes_no_sense_is_refused(
    kind: Change, node: int, heard: tuple[int, ...], reason: str
) -> None:
    with pytest.raises(BadRequest, match=reason):
        asked(kind, node, heard)


def test_a_request_that_is_repeated_or_late_changes_nothing() -> None:
    replace_2, remove_2 = ChangeMember(1, Change.REPLACE, 2, "", 77, 0), ChangeMember(1, Change.REMOVE, 2, "", 0, 0)
    now = membership(CHANGE, FOUNDERS, 1, 0)
    assert is_done(now, replace_2)
    assert not is_done(now, remove_2)
    assert not is_done(membership(Members(), FOUNDERS, 1, 0), replace_2)
    assert not is_done(membership(Members(2, REPLACED), FOUNDERS, 1, 0), replace_2), "more has changed since"
    with pytest.raises(BadRequest, match="the members have changed meanwhile"):
        planned(now, ENDPOINTS, remove_2, 1, FOUNDERS)


def test_a_directory_cannot_replace_itself() -> None:
    again = ChangeMember(1, Change.REPLACE, 2, "", 77, 1)
    with pytest.raises(BadRequest, match="node 2 is a member with this data directory already"):
        planned(membership(CHANGE, FOUNDERS, 1, 0), ENDPOINTS, again, 1, FOUNDERS)


def test_a_cluster_of_one_can_grow_and_one_of_two_cannot_replace_a_node() -> None:
    """With one of two nodes there is no majority that could decide."""
    add, replace = ChangeMember(1, Change.ADD, 2, "tcp://b:1", 77, 0), ChangeMember(1, Change.REPLACE, 2, "", 77, 0)
    assert len(planned(membership(Members(), (1,), 1, 0), ENDPOINTS, add, 1, ()).voters) == 2
    with pytest.raises(BadRequest, match="only 1 would: add another node first"):
        planned(membership(Members(), (1, 2), 1, 0), ENDPOINTS, replace, 1, ())


# --- a new leader finds a change -------------------------------------------------------------------------------------


def test_what_was_found_after_a_change_is_dropped() -> None:
    votes = {7: Vote(7, Ballot(5, 1), encode(CHANGE)), 9: Vote(9, Ballot(4, 2), BATCH)}
    assert recovered(votes, 6) == ([NO_OP, encode(CHANGE)], True)


def test_a_change_before_a_vote_with_a_higher_ballot_was_not_chosen() -> None:
    votes = {7: Vote(7, Ballot(5, 1), encode(CHANGE)), 8: Vote(8, Ballot(6, 2), BATCH)}
    assert recovered(votes, 7) == ([NO_OP, BATCH], False)


# --- acceptors -------------------------------------------------------------------------------------------------------


def test_an_acceptor_votes_only_in_the_epoch_of_its_lease_state() -> None:
    acceptor = Acceptor(3, FOUNDERS)
    assert acceptor.step(Prepare(NEW, 1)).sends == [], "a node that does not know the change may still be needed"
    entered = acceptor.step(membership(CHANGE, FOUNDERS, 3, 0))
    assert entered.writes == [WritePromise(first_ballot(1))]
    assert sent(acceptor.step(Prepare(OLD, 1)), Refuse) == [Refuse(OLD, 3, first_ballot(1))]
    assert sent(acceptor.step(Prepare(NEW, 1)), Promise)


def test_a_replaced_node_and_one_that_is_not_admitted_yet_do_not_vote() -> None:
    for incarnation, members in ((0, CHANGE), (77, Members())):
        acceptor = Acceptor(2, FOUNDERS)
        acceptor.step(membership(members, FOUNDERS, 2, incarnation))
        for ballot in (OLD, NEW):
            assert not sent(acceptor.step(Prepare(ballot, 1)), Promise)
            assert not sent(acceptor.step(Accept(ballot, 1, NO_OP, 0)), Accepted)


def test_an_acceptor_stores_no_fetched_votes_of_an_epoch_that_it_does_not_know() -> None:
    acceptor = Acceptor(3, FOUNDERS)
    acceptor.step(Fetched(1, (Vote(1, OLD, encode(CHANGE)), Vote(2, NEW, NO_OP)), 0))
    assert list(acceptor.votes) == [1]
    assert acceptor.promised.epoch == 0


# --- learners --------------------------------------------------------------------------------------------------------


def test_a_change_is_on_the_disk_before_the_other_roles_hear_of_it() -> None:
    learner = Learner(1, FOUNDERS, LeaseState())
    learner.step(Tick(1))
    learner.step(Learn(Vote(1, OLD, encode(CHANGE))))
    learner.step(Accepted(OLD, 3, 1))
    told = learner.step(Tick(2))
    assert SaveState() in told.writes
    assert [send.to.role for send in told.sends if isinstance(send.message, Membership)] == [
        Role.ACCEPTOR,
        Role.PROPOSER,
        Role.GATEWAY,
    ]


def test_votes_of_former_members_do_not_count_after_a_change() -> None:
    learner = Learner(1, FOUNDERS, LeaseState())
    for slot, entry in ((1, encode(CHANGE)), (2, BATCH)):
        learner.step(Learn(Vote(slot, OLD, entry)))
        learner.step(Accepted(OLD, 3, slot))
    assert learner.applied_upto == 1


# --- proposers -------------------------------------------------------------------------------------------------------


def leader(*votes: Vote) -> Proposer:
    """Return a leader whose phase 1 has found these votes."""
    proposer = Proposer(1, FOUNDERS, NO_BALLOT, 0, versions.LATEST)
    proposer.step(Tick(0))
    while proposer.stage is Stage.FOLLOWER:
        proposer.step(Tick(proposer.now_ms + 100))
    proposer._granted = dict.fromkeys(FOUNDERS)
    proposer._count_pre_votes(proposer.step(Tick(proposer.now_ms + 1)))
    for node in (1, 3):
        proposer.step(Promise(proposer.ballot, node, 1, votes, 0, 0))
    assert proposer.stage is Stage.LEADER
    return proposer


def proposed(proposer: Proposer) -> dict[int, bytes]:
    return {accept.slot: accept.entry for accept in sent(proposer.step(Tick(proposer.now_ms + 1)), Accept)}


def test_a_change_waits_until_no_slot_is_open_and_nothing_follows_it() -> None:
    proposer = leader()
    proposer.step(CHANGE)
    assert proposed(proposer) == {1: encode(Lead(proposer.ballot))}
    assert proposed(proposer) == {}
    proposer.step(Progress(1, 0, proposer.ballot, versions.LATEST))
    proposer.step(Members(1, REPLACED[:2]))  # a second one at once is ignored
    assert proposed(proposer) == {2: encode(CHANGE)}
    proposer._batch_due = True
    assert proposed(proposer) == {}


def test_a_leader_that_finds_a_change_proposes_nothing_after_it() -> None:
    proposer = leader(Vote(1, Ballot(0, 2), encode(CHANGE)))
    assert proposed(proposer) == {1: encode(CHANGE)}
    proposer.step(Progress(1, 0, proposer.ballot, versions.LATEST))
    assert proposed(proposer) == {}


def test_a_former_leader_stands_again_among_the_new_members() -> None:
    proposer = leader()
    proposer.step(membership(CHANGE, FOUNDERS, 1, 0))
    assert proposer.stage is Stage.FOLLOWER
    proposer.step(Tick(proposer.now_ms + 1))
    assert (proposer.stage, proposer.ballot.epoch) == (Stage.ASKING, 1)


def test_a_removed_node_never_stands_for_election() -> None:
    proposer = Proposer(2, FOUNDERS, NO_BALLOT, 0, versions.LATEST)
    proposer.step(Tick(0))
    proposer.step(membership(CHANGE, FOUNDERS, 2, 0))
    for now_ms in range(1, 60_000, 500):
        proposer.step(Tick(now_ms))
        assert proposer.stage is Stage.FOLLOWER


def test_a_node_that_missed_a_change_catches_up_from_whoever_refuses_it() -> None:
    proposer = leader()
    effects = proposer.step(Refuse(proposer.ballot, 3, first_ballot(1)))
    assert sent(effects, CatchUpFrom) == [CatchUpFrom(3, INT_MAX, 1)]


@pytest.mark.parametrize("call", [PreVote(LATER, 4), Heartbeat(LATER, 9)])
def test_a_node_that_knows_only_members_of_long_ago_catches_up_from_whoever_calls_it(call: Any) -> None:
    """A new node that restarts while it catches up may know a state in which none of the present members was one."""
    proposer = Proposer(2, FOUNDERS, NO_BALLOT, 0, versions.LATEST)
    proposer.step(Tick(0))
    proposer.step(membership(CHANGE, FOUNDERS, 2, 78))
    effects = proposer.step(call)
    assert [message.node for message in sent(effects, CatchUpFrom)] == [4]
    assert not sent(effects, PreVoteAnswer)
