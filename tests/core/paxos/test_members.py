"""Membership changes: who votes in each epoch, and how a new leader handles a change that it recovers (P1)."""

from dataclasses import replace
from typing import Any

import pytest

from lessor.core import limits
from lessor.core.ballot import EPOCH_STEP, NO_BALLOT, Ballot, first_ballot, next_ballot
from lessor.core.effects import Role
from lessor.core.errors import BadRequest, InvariantBroken
from lessor.core.members.membership import plan_change, recover_entries, resolve_membership
from lessor.core.paxos.acceptor import Acceptor
from lessor.core.paxos.learner import Learner
from lessor.core.paxos.proposer import Proposer, Stage
from lessor.core.state.machine import StateMachine
from lessor.core.wire import versions
from lessor.core.wire.codec import INT_MAX, encode
from lessor.core.wire.entries import Batch, Lead, Members, NoOp, Voter, is_membership_change
from lessor.core.wire.messages import (
    Accept,
    Accepted,
    CatchUpFrom,
    Fetched,
    Heartbeat,
    Installed,
    Learn,
    Membership,
    Nack,
    Prepare,
    PreVote,
    PreVoteResponse,
    Progress,
    Promise,
    SaveState,
    SnapshotChunk,
    SnapshotNeeded,
    Tick,
    Vote,
    WritePromise,
)
from lessor.core.wire.requests import ChangeKind, ChangeMember

FOUNDERS = (1, 2, 3)
REPLACED = (Voter(1, "tcp://a:1"), Voter(2, "tcp://b:1", 77, 1), Voter(3, "tcp://c:1"))
CHANGE = Members(1, REPLACED)
OLD, NEW, LATER = Ballot(5, 1), Ballot(EPOCH_STEP + 1, 1), Ballot(3 * EPOCH_STEP + 1, 4)
BATCH = encode(Batch(OLD, 1, ()))
NO_OP = encode(NoOp())


def sent(effects: Any, kind: type) -> list[Any]:
    return [send.message for send in effects.sends if isinstance(send.message, kind)]


# --- ballots and entries ---------------------------------------------------------------------------------------------


def test_every_ballot_of_a_new_epoch_is_higher_than_those_of_the_old_one() -> None:
    highest = Ballot(EPOCH_STEP - 1, 9)
    assert highest < first_ballot(1) < next_ballot(highest, 1, 1)
    assert (next_ballot(highest, 1, 1).epoch, str(next_ballot(highest, 1, 1))) == (1, "1:1.1")
    assert next_ballot(Ballot(7, 2), 0, 1) == Ballot(8, 1)
    assert next_ballot(NEW, 0, 3).epoch == 0, "a node campaigns only in the epoch that it knows"


def test_a_change_is_recognized_without_decoding_it() -> None:
    assert is_membership_change(encode(CHANGE))
    assert not any(
        is_membership_change(encode(entry)) for entry in (NoOp(), Lead(OLD), Batch(OLD, 173, (b"\x18\xad",)))
    )


def test_the_state_applies_changes_in_order_only() -> None:
    state = StateMachine()
    state.apply(1, CHANGE)
    assert StateMachine.restore(state.snapshot()).header.members == CHANGE
    with pytest.raises(InvariantBroken, match="epoch 3 cannot follow"):
        state.apply(2, Members(3, REPLACED))


def test_a_membership_event_names_the_members_and_the_requester() -> None:
    (event,) = StateMachine().apply(1, replace(CHANGE, key_name="ann", address="192.0.2.7")).events
    assert (event.kind, event.path) == ("members_changed", tuple(str(voter.node) for voter in REPLACED))
    assert (event.who, event.address) == ("ann", "192.0.2.7")


RECORDED = Members(0, (Voter(1, "", 11), Voter(2, "", 22), Voter(3, "", 33)))


@pytest.mark.parametrize(
    ("members", "incarnation", "joined", "votes"),
    [
        (Members(), 22, False, True),
        (Members(), 77, True, False),
        (RECORDED, 22, False, True),
        (RECORDED, 23, False, False),
        (CHANGE, 22, False, False),
        (CHANGE, 77, True, True),
        (CHANGE, 78, True, False),
    ],
)
def test_a_node_votes_only_with_the_data_directory_that_was_admitted(
    *, members: Members, incarnation: int, joined: bool, votes: bool
) -> None:
    assert resolve_membership(members, FOUNDERS, 2, incarnation, joined=joined).is_voter is votes


def view(members: Members, node: int, joined_as: int) -> Membership:
    return resolve_membership(members, FOUNDERS, node, joined_as, joined=bool(joined_as))


# --- operator requests -----------------------------------------------------------------------------------------------

PRESENT = (Voter(1, "tcp://a:1"), Voter(2, "tcp://b:1"), Voter(3, "tcp://c:1"))


def request_change(
    kind: int, node: int, endpoint: str = "", incarnation: int = 77, after: Members | None = None
) -> Any:
    """Return the members after the leader, node 1, has planned the requested change."""
    now = after or Members(0, PRESENT)
    return plan_change(now.epoch, now.voters, ChangeMember(1, kind, node, endpoint, incarnation, now.epoch), 1)


def test_one_member_is_replaced_added_moved_or_removed() -> None:
    assert request_change(ChangeKind.REPLACE, 2) == CHANGE
    assert request_change(ChangeKind.REMOVE, 2).voters == (REPLACED[0], REPLACED[2])
    assert request_change(ChangeKind.ADD, 4, "tcp://d:1").voters[-1] == Voter(4, "tcp://d:1", 77, 1)
    assert request_change(ChangeKind.UPDATE, 2, "tcp://e:1", after=CHANGE).voters[1] == Voter(2, "tcp://e:1", 77, 1)


@pytest.mark.parametrize(
    ("kind", "node", "endpoint", "reason"),
    [
        (ChangeKind.REMOVE, 1, "", "node 1 is the leader"),
        (ChangeKind.REMOVE, 4, "", "node 4 is not a member"),
        (ChangeKind.UPDATE, 4, "tcp://d:1", "node 4 is not a member"),
        (ChangeKind.UPDATE, 2, "", "must look like tcp://HOST:PORT"),
        (ChangeKind.ADD, 2, "tcp://d:1", "node 2 is already a member"),
        (ChangeKind.ADD, 0, "tcp://d:1", "must be at least 1"),
        (ChangeKind.ADD, 4, "", "cannot join without an endpoint"),
        (ChangeKind.ADD, 4, "d:1", "must look like tcp://HOST:PORT"),
        (ChangeKind.ADD, 4, "tcp://d:65535", "the port of an endpoint"),
        (ChangeKind.ADD, 4, "tcp://*:1", "the host of an endpoint"),
        (ChangeKind.ADD, 4, "tcp://b:3", "nodes 2 and 4 overlap"),
        (9, 4, "", "unknown membership change kind 9"),
    ],
)
def test_an_invalid_change_is_refused(kind: int, node: int, endpoint: str, reason: str) -> None:
    with pytest.raises(BadRequest, match=reason):
        request_change(kind, node, endpoint)


def test_a_repeated_request_changes_nothing() -> None:
    for request in (
        (ChangeKind.REPLACE, 2),
        (ChangeKind.ADD, 4, "tcp://d:1"),
        (ChangeKind.REMOVE, 3),
        (ChangeKind.UPDATE, 1, "tcp://e:1"),
    ):
        done = request_change(*request)
        assert request_change(*request, after=done) is None
        assert request_change(*request, after=request_change(ChangeKind.ADD, 5, "tcp://f:1", 55, after=done)) is None, (
            "also much later"
        )


def test_a_request_based_on_stale_membership_is_refused() -> None:
    with pytest.raises(BadRequest, match="the membership has changed"):
        plan_change(1, REPLACED, ChangeMember(1, ChangeKind.REMOVE, 2, "", 0, 0), 1)


def test_a_directory_cannot_replace_itself_at_another_address() -> None:
    with pytest.raises(BadRequest, match="lessor member update 2"):
        request_change(ChangeKind.REPLACE, 2, "tcp://e:1", after=CHANGE)


def test_no_change_leads_to_ballots_that_nodes_would_refuse() -> None:
    assert first_ballot(limits.EPOCHS_MAX + 1).counter == limits.BALLOT_COUNTER_MAX
    with pytest.raises(BadRequest, match="membership changes has been reached"):
        request_change(ChangeKind.REMOVE, 2, after=Members(limits.EPOCHS_MAX, PRESENT))


# --- a new leader recovers a change ----------------------------------------------------------------------------------


def test_values_recovered_after_a_change_are_dropped() -> None:
    votes = {7: Vote(7, Ballot(5, 1), encode(CHANGE)), 9: Vote(9, Ballot(4, 2), BATCH)}
    assert recover_entries(votes, 6) == ([NO_OP, encode(CHANGE)], True)


def test_a_change_before_a_vote_with_a_higher_ballot_was_not_chosen() -> None:
    votes = {7: Vote(7, Ballot(5, 1), encode(CHANGE)), 8: Vote(8, Ballot(6, 2), BATCH)}
    assert recover_entries(votes, 7) == ([NO_OP, BATCH], False)


# --- acceptors -------------------------------------------------------------------------------------------------------


def test_an_acceptor_votes_only_in_the_epoch_of_its_lease_state() -> None:
    acceptor = Acceptor(3, FOUNDERS)
    assert acceptor.step(Prepare(NEW, 1)).sends == [], "a node that does not know the change may still be needed"
    entered = acceptor.step(view(CHANGE, 3, 0))
    assert entered.writes == [WritePromise(first_ballot(1))]
    assert sent(acceptor.step(Prepare(OLD, 1)), Nack) == [Nack(OLD, 3, first_ballot(1))]
    assert sent(acceptor.step(Prepare(NEW, 1)), Promise)


def test_a_replaced_node_and_one_that_is_not_admitted_yet_do_not_vote() -> None:
    for incarnation, members in ((0, CHANGE), (77, Members())):
        acceptor = Acceptor(2, FOUNDERS)
        acceptor.step(view(members, 2, incarnation))
        for ballot in (OLD, NEW):
            assert not sent(acceptor.step(Prepare(ballot, 1)), Promise)
            assert not sent(acceptor.step(Accept(ballot, 1, NO_OP, 0)), Accepted)


def test_an_acceptor_stores_no_fetched_votes_of_an_epoch_that_it_does_not_know() -> None:
    acceptor = Acceptor(3, FOUNDERS)
    acceptor.step(Fetched(1, (Vote(1, OLD, encode(CHANGE)), Vote(2, NEW, NO_OP)), 0))
    assert list(acceptor.votes) == [1]
    assert acceptor.promised.epoch == 0


# --- learners --------------------------------------------------------------------------------------------------------


def test_a_change_is_persisted_and_reported_together_with_its_slot() -> None:
    """A proposer that knew the slot without the change could let the old members choose another value there."""
    learner = Learner(1, FOUNDERS, StateMachine())
    learner.step(Tick(1))
    learner.step(Learn(Vote(1, OLD, encode(CHANGE))))
    learner.step(Accepted(OLD, 3, 1))
    effects = learner.step(Tick(2))
    assert SaveState() in effects.writes
    for role in (Role.PROPOSER, Role.ACCEPTOR):
        (progress,) = [send.message for send in effects.sends if send.to.role is role]
        assert (progress.applied_upto, progress.membership) == (1, view(CHANGE, 1, 0))


def test_a_snapshot_is_reported_together_with_its_members() -> None:
    state = StateMachine()
    state.apply(1, CHANGE)
    learner, data = Learner(1, FOUNDERS, StateMachine()), state.snapshot()
    learner.step(SnapshotNeeded(3))
    assert sent(learner.step(SnapshotChunk(3, 1, 0, len(data), data)), Installed) == 2 * [
        Installed(1, view(CHANGE, 1, 0))
    ]


@pytest.mark.parametrize("report", [Progress(1, 1, OLD, 3, view(CHANGE, 1, 0)), Installed(1, view(CHANGE, 1, 0))])
def test_a_proposer_that_knows_the_slot_of_a_change_campaigns_only_among_the_new_members(report: Any) -> None:
    proposer = Proposer(1, FOUNDERS, NO_BALLOT, 0, versions.LATEST)
    proposer.step(Tick(0))
    proposer.step(report)
    assert {call.ballot.epoch for call in sent(proposer.step(Tick(10_000)), PreVote)} == {1}


def test_votes_of_former_members_do_not_count_after_a_change() -> None:
    learner = Learner(1, FOUNDERS, StateMachine())
    for slot, entry in ((1, encode(CHANGE)), (2, BATCH)):
        learner.step(Learn(Vote(slot, OLD, entry)))
        learner.step(Accepted(OLD, 3, slot))
    assert learner.applied_upto == 1


# --- proposers -------------------------------------------------------------------------------------------------------


def leader(*votes: Vote) -> Proposer:
    """Return a leader whose phase 1 has recovered the given votes."""
    proposer = Proposer(1, FOUNDERS, NO_BALLOT, 0, versions.LATEST)
    proposer.step(Tick(0))
    while proposer.stage is Stage.FOLLOWER:
        proposer.step(Tick(proposer.now_ms + 100))
    proposer.candidacy.pre_votes = dict.fromkeys(FOUNDERS)
    proposer._count_pre_votes(proposer.candidacy, proposer.step(Tick(proposer.now_ms + 1)))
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
    proposer.step(Members(1, REPLACED[:2]))  # a second, concurrent change is ignored
    assert proposed(proposer) == {2: encode(CHANGE)}
    proposer.term.batch_due = True
    assert proposed(proposer) == {}


def test_a_leader_that_recovers_a_change_proposes_nothing_after_it() -> None:
    proposer = leader(Vote(1, Ballot(0, 2), encode(CHANGE)))
    assert proposed(proposer) == {1: encode(CHANGE)}
    proposer.step(Progress(1, 0, proposer.ballot, versions.LATEST))
    assert proposed(proposer) == {}


def test_a_former_leader_campaigns_again_among_the_new_members() -> None:
    proposer = leader()
    proposer.step(view(CHANGE, 1, 0))
    assert proposer.stage is Stage.FOLLOWER
    proposer.step(Tick(proposer.now_ms + 1))
    assert (proposer.stage, proposer.ballot.epoch) == (Stage.PRE_CANDIDATE, 1)


def test_a_removed_node_never_campaigns() -> None:
    proposer = Proposer(2, FOUNDERS, NO_BALLOT, 0, versions.LATEST)
    proposer.step(Tick(0))
    proposer.step(view(CHANGE, 2, 0))
    for now_ms in range(1, 60_000, 500):
        proposer.step(Tick(now_ms))
        assert proposer.stage is Stage.FOLLOWER


def test_a_node_that_missed_a_change_catches_up_from_whoever_refuses_it() -> None:
    proposer = leader()
    effects = proposer.step(Nack(proposer.ballot, 3, first_ballot(1)))
    assert sent(effects, CatchUpFrom) == [CatchUpFrom(3, INT_MAX, 1)]


@pytest.mark.parametrize("call", [PreVote(LATER, 4), Heartbeat(LATER, 9)])
def test_a_node_with_outdated_membership_catches_up_from_whoever_contacts_it(call: Any) -> None:
    """A new node that restarts during catch-up may have a state that predates all current members."""
    proposer = Proposer(2, FOUNDERS, NO_BALLOT, 0, versions.LATEST)
    proposer.step(Tick(0))
    proposer.step(view(CHANGE, 2, 78))
    effects = proposer.step(call)
    assert [message.node for message in sent(effects, CatchUpFrom)] == [4]
    assert not sent(effects, PreVoteResponse)
