"""The proposer's reaction to every message in every stage, and the outcome of elections (P1)."""

import pickle
from collections.abc import Callable, Iterator
from itertools import product
from typing import Any

import pytest

from lessor.core import limits
from lessor.core.ballot import NO_BALLOT, Ballot, quorum
from lessor.core.effects import Address, Effects, Role, Send
from lessor.core.paxos.proposer import Proposer, Stage
from lessor.core.wire.messages import (
    CatchUpFrom,
    ExpiryDue,
    Heartbeat,
    HeartbeatResponse,
    Installed,
    Nack,
    PeerLost,
    Prepare,
    PreVote,
    PreVoteResponse,
    Progress,
    Promise,
    Submit,
    Tick,
    Vote,
    Watermark,
)

from ..support.proposers import (
    APPLIED,
    LEADER_BALLOT,
    NO_OP,
    NODE,
    PROMISED,
    SCENARIOS,
    START_MS,
    CheckedProposer,
    Scenario,
    announcements,
    entries,
    establish,
    follow,
    prepare,
    promise,
    start_pre_vote,
    time_to_election,
    to_acceptor,
    to_proposer,
)

PEERS = (1, 3)
NON_MEMBER = 9
SENDERS = (1, 2, 3, NON_MEMBER)
# This node's ballot and the leader's both have counter 3 or 4; these ballots lie below, at and above them.
BALLOTS = (NO_BALLOT, *(Ballot(counter, node) for counter in (2, 3, 4, 5) for node in (1, 2, 3)), Ballot(5, NON_MEMBER))
RANDOM_VALUES = (0.0, 0.3, 0.5, 0.999)
SIZES = (2, 3, 4, 5)

# --- every message in every stage ------------------------------------------------------------------------------------


def heartbeats() -> Iterator[Any]:
    return (Heartbeat(ballot, APPLIED + 5) for ballot in BALLOTS)


def heartbeat_responses() -> Iterator[Any]:
    return (HeartbeatResponse(ballot, node, APPLIED) for ballot in BALLOTS for node in SENDERS)


def pre_votes() -> Iterator[Any]:
    return (PreVote(ballot, node) for ballot in BALLOTS for node in SENDERS)


def pre_vote_responses() -> Iterator[Any]:
    every = product(BALLOTS, SENDERS, (True, False), (NO_BALLOT, Ballot(4, 3), Ballot(8, 1)))
    return (PreVoteResponse(*fields) for fields in every)


def promises() -> Iterator[Any]:
    votes = (Vote(APPLIED + 1, Ballot(1, 1), NO_OP),)
    truncated = (0, APPLIED, APPLIED + 1)
    for ballot, node, found, page, upto in product(BALLOTS, SENDERS, ((), votes), (0, APPLIED + 5), truncated):
        yield Promise(ballot, node, APPLIED + 1, found, page, upto)


def nacks() -> Iterator[Any]:
    return (Nack(*fields) for fields in product(BALLOTS, SENDERS, (NO_BALLOT, Ballot(4, 3), Ballot(8, 1))))


def submits() -> Iterator[Any]:
    return (Submit(ballot, (b"x", b"y")) for ballot in BALLOTS)


def progresses() -> Iterator[Any]:
    return (Progress(slot, 0, ballot) for slot in (0, APPLIED, APPLIED + 1) for ballot in BALLOTS)


def local_messages() -> Iterator[Any]:
    yield from (Installed(slot) for slot in (0, APPLIED, APPLIED + 1, APPLIED + 50))
    yield from (PeerLost(node) for node in SENDERS)
    yield ExpiryDue()


class Rule:
    """The expected result of one message in one scenario: the messages sent and the resulting state."""

    def __init__(self, scenario: Scenario, core: Proposer, message: Any) -> None:
        self.scenario = scenario
        self.sends: list[Send] = []
        self.stage, self.ballot, self.leader = core.stage, core.ballot, core.leader
        self.highest, self.applied = core.highest_ballot, core.applied_upto
        reports = core._reports
        self.response_is_due = reports._applied_upto != core.applied_upto or core.now_ms >= reports._respond_at_ms
        getattr(self, type(message).__name__.lower())(message)

    @property
    def preparing(self) -> bool:
        """Whether the node uses its own ballot, from phase 1 on."""
        return self.stage in (Stage.CANDIDATE, Stage.LEADER)

    def see(self, ballot: Ballot) -> None:
        self.highest = max(self.highest, ballot)

    def follow(self, leader: Ballot = NO_BALLOT) -> None:
        self.stage, self.leader, self.ballot = Stage.FOLLOWER, leader, NO_BALLOT
        self.sends += announcements("follower", leader)

    def heartbeat(self, message: Heartbeat) -> None:
        """Follow a peer's heartbeat unless its ballot is lower than the one this node is using."""
        if message.ballot.node not in PEERS:
            return
        if message.ballot < self.leader or (self.preparing and message.ballot < self.ballot):
            self.sends.append(to_proposer(message.ballot.node, Nack(message.ballot, NODE, self.highest)))
            return
        self.see(message.ballot)
        is_new = self.stage is not Stage.FOLLOWER or self.leader != message.ballot
        if is_new:
            self.follow(message.ballot)
        if is_new or message.chosen_upto > self.applied:
            self.sends.append(Send(Address(NODE, Role.LEARNER), Watermark(message.ballot, message.chosen_upto)))
        if is_new or self.response_is_due:
            self.sends.append(to_proposer(message.ballot.node, HeartbeatResponse(message.ballot, NODE, self.applied)))

    def heartbeatresponse(self, message: HeartbeatResponse) -> None:
        """It is only counted."""

    def prevote(self, message: PreVote) -> None:
        """Grant it unless another leader is active. A pre-candidate grants it only to a higher ballot."""
        if message.node not in PEERS:
            return
        granted = False
        if self.stage is Stage.FOLLOWER:
            granted = not self.scenario.has_live_leader or message.node == self.leader.node
        elif self.stage is Stage.PRE_CANDIDATE and message.ballot > self.ballot:
            granted = True
            self.follow()
        response = PreVoteResponse(message.ballot, NODE, granted, self.highest)
        self.sends.append(to_proposer(message.node, response))

    def prevoteresponse(self, message: PreVoteResponse) -> None:
        """One grant makes two of three, and phase 1 starts with the local acceptor alone.

        A peer's pre-vote for itself announces its phase 1, which ends this node's pre-vote.
        """
        self.see(message.highest_ballot)
        if self.stage is Stage.PRE_CANDIDATE and message.ballot.node == message.node and message.node in PEERS:
            self.follow()
        if (
            self.stage is Stage.PRE_CANDIDATE
            and message.ballot == self.ballot
            and message.granted
            and message.node in PEERS
        ):
            self.stage, self.ballot = Stage.CANDIDATE, Ballot(self.highest.counter + 1, NODE)
            self.see(self.ballot)
            self.sends.append(to_acceptor(NODE, Prepare(self.ballot, self.applied + 1)))

    def promise(self, message: Promise) -> None:
        """For this node's ballot: give up if slots are truncated, request the next page, or lead with two of three."""
        if self.stage is not Stage.CANDIDATE or message.ballot != self.ballot or message.node == NON_MEMBER:
            return
        if message.truncated_upto > self.applied:
            self.follow()
            behind = CatchUpFrom(message.node, message.truncated_upto)
            self.sends.append(Send(Address(NODE, Role.LEARNER), behind))
            return
        first = message.node == NODE and self.scenario.name == "candidate, before its own promise"
        if first:
            self.sends += [to_acceptor(peer, Prepare(self.ballot, self.applied + 1)) for peer in PEERS]
        if message.node == NODE and self.scenario.name == "candidate, after a page of its own promise":
            return  # this page was received before
        if message.next_page:
            self.sends.append(to_acceptor(message.node, Prepare(self.ballot, message.next_page)))
        elif len({*self.scenario.promises, message.node}) == 2:
            self.stage, self.leader = Stage.LEADER, self.ballot
            self.sends += announcements("leader", self.ballot)

    def nack(self, message: Nack) -> None:
        """A nack for the current ballot ends the attempt."""
        self.see(message.promised)
        if self.preparing and message.ballot == self.ballot:
            self.follow()

    def submit(self, message: Submit) -> None:
        """Commands are not proposed until the next tick."""

    def progress(self, message: Progress) -> None:
        """Values chosen under a higher ballot than the one in use end the attempt (decision 6)."""
        self.applied = max(self.applied, message.applied_upto)
        self.see(message.ballot)
        if self.preparing and message.ballot > self.ballot:
            self.follow()

    def installed(self, message: Installed) -> None:
        """A snapshot carries no ballots, so it ends any attempt."""
        self.applied = max(self.applied, message.slot)
        if self.preparing:
            self.follow()

    def peerlost(self, message: PeerLost) -> None:
        """It is handled on the next tick."""

    expirydue = peerlost


@pytest.mark.parametrize("scenario", SCENARIOS, ids=lambda scenario: scenario.name)
@pytest.mark.parametrize(
    "messages",
    [
        heartbeats,
        heartbeat_responses,
        pre_votes,
        pre_vote_responses,
        promises,
        nacks,
        submits,
        progresses,
        local_messages,
    ],
    ids=lambda messages: messages.__name__.strip("_"),
)
def test_p1_every_message_in_every_stage_follows_its_rule(scenario: Scenario, messages: Any) -> None:
    proposer = scenario.build()
    for message in messages():
        if (
            isinstance(message, Promise)
            and message.node != NODE
            and scenario.name == "candidate, before its own promise"
        ):
            continue  # no request was sent yet
        core = proposer.core
        before = (core.stage, core.ballot, core.leader, core.highest_ballot, core.applied_upto)
        rule = Rule(scenario, core, message)
        sent = proposer.step(message)
        label = f"{scenario.name}: {message}"
        assert sent == Effects([], rule.sends), label
        found = (core.stage, core.ballot, core.leader, core.highest_ballot, core.applied_upto)
        assert found == (rule.stage, rule.ballot, rule.leader, rule.highest, rule.applied), label
        if sent.sends or found != before:  # otherwise it was ignored; the next message would show if not
            proposer = scenario.build()


@pytest.mark.slow
@pytest.mark.parametrize("scenario", SCENARIOS, ids=lambda scenario: scenario.name)
def test_p1_messages_for_another_stage_have_no_effect(scenario: Scenario) -> None:
    proposer = scenario.build()
    own = proposer.core.ballot
    others = [ballot for ballot in BALLOTS if ballot not in (own, NO_BALLOT)]
    idle: list[Any] = [PreVote(Ballot(9, NON_MEMBER), NON_MEMBER), PreVote(Ballot(9, NODE), NODE)]
    idle += [Heartbeat(Ballot(9, NON_MEMBER), 99), Heartbeat(Ballot(9, NODE), 99), PeerLost(NON_MEMBER), PeerLost(3)]
    idle += [Submit(ballot, (b"x",)) for ballot in others]
    idle += [HeartbeatResponse(ballot, node, 0) for ballot in others for node in SENDERS]
    idle += [Promise(ballot, node, APPLIED + 1, (), 0, 99) for ballot in others for node in SENDERS]
    idle += [Promise(own, NON_MEMBER, APPLIED + 1, (), 0, 99), PreVoteResponse(own, NON_MEMBER, True, NO_BALLOT)]
    idle += [PreVoteResponse(own, node, False, NO_BALLOT) for node in SENDERS]
    idle += [Nack(ballot, node, NO_BALLOT) for ballot in others for node in SENDERS]
    idle += [Progress(0, 0, NO_BALLOT)]
    if scenario.stage not in (Stage.CANDIDATE, Stage.LEADER):
        idle += [Installed(0), Nack(own, 1, NO_BALLOT)]
    if scenario.stage is not Stage.LEADER:
        idle += [Submit(own, (b"x",)), HeartbeatResponse(own, 1, 0), ExpiryDue()]
    before = pickle.dumps(proposer.core)
    for message in idle:
        assert proposer.run(message) == [], f"{scenario.name}: {message}"
        assert pickle.dumps(proposer.core) == before, f"{scenario.name}: {message}"


@pytest.mark.slow
@pytest.mark.parametrize("scenario", SCENARIOS, ids=lambda scenario: scenario.name)
def test_the_next_tick_is_never_in_the_past_so_no_role_spins(scenario: Scenario) -> None:
    for random, gap_ms in product(
        RANDOM_VALUES, (0, 1, 29, 30, 31, 99, 100, 399, 401, 599, 600, 699, 700, 1_400, 9_999)
    ):
        proposer = scenario.build()
        proposer.tick(gap_ms, random)  # CheckedProposer asserts this
        for _ in range(4):
            proposer.tick(proposer.core.wake_at_ms - proposer.now_ms, random)
        assert proposer.core.wake_at_ms - proposer.now_ms <= 1_400, "no longer than the election timeout"


@pytest.mark.parametrize("scenario", SCENARIOS, ids=lambda scenario: scenario.name)
def test_a_monotonic_clock_going_backwards_stops_the_node(scenario: Scenario) -> None:
    proposer = scenario.build()
    if proposer.now_ms:
        with pytest.raises(AssertionError, match="went back"):
            proposer.core.step(Tick(proposer.now_ms - 1))


# --- pre-vote --------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("size", SIZES)
def test_a_pre_vote_changes_no_promise_and_is_resent_only_to_unresponsive_peers(size: int) -> None:
    members = tuple(range(1, size + 1))
    proposer = CheckedProposer(members)
    proposer.tick(START_MS)
    sent = proposer.tick(350)
    own = Ballot(PROMISED.counter + 1, NODE)
    peers = [member for member in members if member != NODE]
    requests = [to_proposer(peer, PreVote(own, NODE)) for peer in peers]
    assert sent == announcements("candidate") + requests
    assert proposer.core.highest_ballot == PROMISED, "a pre-vote uses no ballot"
    assert proposer.tick(29) == []
    assert proposer.tick(1) == requests
    if quorum(size) > 2:
        proposer.run(PreVoteResponse(own, 1, True, NO_BALLOT), PreVoteResponse(own, 3, False, NO_BALLOT))
        assert proposer.tick(30) == requests[1:]
    start_ms = proposer.now_ms
    while proposer.core.stage is Stage.PRE_CANDIDATE:
        sent = proposer.tick(proposer.core.wake_at_ms - proposer.now_ms)
    assert proposer.now_ms == START_MS + 350 + 600 > start_ms
    assert sent == announcements("follower"), "gives up and reports it"


@pytest.mark.parametrize("size", SIZES)
def test_phase_1_begins_when_any_majority_has_granted_the_pre_vote(size: int) -> None:
    members = tuple(range(1, size + 1))
    peers = [member for member in members if member != NODE]
    responses = (None, False, True)
    for given in product(responses, repeat=len(peers)):
        proposer = CheckedProposer(members)
        start_pre_vote(proposer)
        ballot_in_use = proposer.core.ballot
        for peer, granted in zip(peers, given, strict=True):
            for _ in range(2):  # a repeated response counts once
                if granted is not None:
                    proposer.run(PreVoteResponse(ballot_in_use, peer, granted, NO_BALLOT))
        won = 1 + given.count(True) >= quorum(size)
        assert proposer.core.stage is (Stage.CANDIDATE if won else Stage.PRE_CANDIDATE), f"{given}"


def test_p1_the_ballot_of_phase_1_is_above_every_ballot_that_was_ever_seen() -> None:
    for seen, promised in product(BALLOTS, BALLOTS):
        for sent in (
            PreVoteResponse(NO_BALLOT, 1, False, seen),
            Nack(NO_BALLOT, 1, seen),
            Progress(0, 0, seen),
            Heartbeat(seen, 0),
        ):
            proposer = CheckedProposer(promised=promised)
            proposer.run(Tick(START_MS), sent)
            prepare(proposer)
            received = seen if not isinstance(sent, Heartbeat) or seen.node in PEERS else NO_BALLOT
            assert proposer.core.ballot == Ballot(max(promised, received).counter + 1, NODE), f"{sent} after {promised}"
            assert proposer.core.highest_ballot == proposer.core.ballot


def test_p1_each_election_of_a_node_uses_a_new_ballot() -> None:
    proposer = CheckedProposer()
    used = []
    for end in (Installed(0), Nack, None) * 3:
        prepare(proposer)
        used.append(proposer.core.ballot)
        assert proposer.tick(30) == [], "its own acceptor promises first each time"
        proposer.run(promise(proposer, NODE))
        if end is None:
            proposer.tick(10_000)
        else:
            proposer.run(end(used[-1], 1, NO_BALLOT) if end is Nack else end)
        assert proposer.core.stage is Stage.FOLLOWER
    assert used == sorted(set(used))


def test_of_two_simultaneous_candidates_exactly_one_yields() -> None:
    for first, second in product(BALLOTS, BALLOTS):
        one, two = CheckedProposer(promised=first), CheckedProposer(node=3, promised=second)
        for item in (one, two):
            start_pre_vote(item)
        requests = PreVote(one.core.ballot, NODE), PreVote(two.core.ballot, 3)
        responses = one.run(requests[1])[-1].message, two.run(requests[0])[-1].message
        assert [response.granted for response in responses].count(True) == 1, f"{requests}"
        one.run(responses[1])
        two.run(responses[0])
        stages = {one.core.stage, two.core.stage}
        assert stages == {Stage.FOLLOWER, Stage.CANDIDATE}, f"{requests}: one tries and one waits"


@pytest.mark.parametrize("random", RANDOM_VALUES)
@pytest.mark.parametrize(
    "scenario",
    [
        scenario
        for scenario in SCENARIOS
        if scenario.stage in (Stage.FOLLOWER, Stage.PRE_CANDIDATE) and not scenario.has_live_leader
    ],
    ids=lambda scenario: scenario.name,
)
def test_a_node_that_grants_a_pre_vote_lets_the_other_try_first(scenario: Scenario, random: float) -> None:
    proposer = scenario.build()
    proposer.tick(0 if proposer.now_ms else START_MS, random)
    if proposer.core.stage is Stage.FOLLOWER or scenario.stage is Stage.PRE_CANDIDATE:
        proposer.run(PreVote(Ballot(9, 3), 3))
        assert proposer.core.stage is Stage.FOLLOWER
        waited_ms = time_to_election(proposer, random)
        assert waited_ms >= 150 + int(random * 150), "the time for a round trip and two commits"


@pytest.mark.parametrize("gap_ms", [100, 200, 500, 1_000])
def test_after_a_granted_pre_vote_the_wait_counts_from_the_next_tick(gap_ms: int) -> None:
    proposer = CheckedProposer()
    proposer.run(Tick(START_MS, 0.999))
    proposer.run(PreVote(Ballot(9, 3), 3))  # came `gap_ms` after the last tick
    proposer.tick(gap_ms, 0.999)
    assert proposer.core.stage is Stage.FOLLOWER, "competes with the node that it has just let go first"
    assert proposer.core.wake_at_ms >= proposer.now_ms + limits.ELECTION_RETRY_JITTER_MS


def test_a_broken_connection_in_the_same_batch_does_not_shorten_that_wait() -> None:
    for batch in ([PeerLost(1), PreVote(Ballot(9, 3), 3)], [PreVote(Ballot(9, 3), 3), PeerLost(1)]):
        proposer = CheckedProposer()
        follow(proposer)
        sent = proposer.run(*batch)
        granted = [send.message.granted for send in sent]
        proposer.tick(1, 0.0)
        yields = proposer.core.stage is Stage.FOLLOWER
        assert granted == [yields], f"{batch}: competes with the node that it has just let go first"


@pytest.mark.parametrize("idle_ms", [700, 701, 1_000])
def test_a_follower_that_slept_through_its_timeout_grants_the_repeated_pre_vote(idle_ms: int) -> None:
    proposer = CheckedProposer()
    proposer.run(Tick(START_MS), Heartbeat(LEADER_BALLOT, APPLIED), Tick(START_MS, 0.999))
    request = PreVote(Ballot(9, 3), 3)
    sent = proposer.run(request)  # no message arrived for this long, so nothing woke it earlier
    sent += proposer.tick(idle_ms, 0.999) + proposer.run(request)
    assert sent[-1] == to_proposer(3, PreVoteResponse(request.ballot, NODE, True, LEADER_BALLOT))


@pytest.mark.parametrize("gap_ms", [0, 99, 5_000])
@pytest.mark.parametrize("stage", [prepare, establish], ids=["candidate", "leader"])
def test_after_a_failed_election_the_random_wait_counts_from_the_next_tick(
    stage: Callable[[CheckedProposer], None], gap_ms: int
) -> None:
    for random in RANDOM_VALUES:
        proposer = CheckedProposer()
        stage(proposer)
        proposer.tick(0, random)
        rival = Ballot(proposer.core.ballot.counter, 3)
        proposer.run(Nack(proposer.core.ballot, 1, rival))  # came `gap_ms` after the last tick
        proposer.tick(gap_ms, random)
        assert proposer.core.stage is Stage.FOLLOWER, (
            f"random value {random}: competes at once with the node that deposed it"
        )
        assert proposer.core.wake_at_ms == proposer.now_ms + int((0.5 + random) * 150), f"random value {random}"


# --- phase 1 ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("size", SIZES)
def test_p1_the_local_acceptor_promises_before_any_peer_is_contacted(size: int) -> None:
    members = tuple(range(1, size + 1))
    proposer = CheckedProposer(members)
    prepare(proposer)
    request = Prepare(proposer.core.ballot, APPLIED + 1)
    for _ in range(15):
        assert proposer.tick(30) == [], "however long the own acceptor takes"
    peers = [to_acceptor(peer, request) for peer in members if peer != NODE]
    assert proposer.run(promise(proposer, NODE)) == peers
    announcement = PreVoteResponse(request.ballot, NODE, True, request.ballot)
    assert proposer.tick() == [to_proposer(peer, announcement) for peer in members if peer != NODE], "its disk is slow"
    assert proposer.tick(29) == []
    assert proposer.tick(1) == peers, "retries"
    if quorum(size) > 2:
        proposer.run(promise(proposer, 1))
        assert proposer.tick(59) == [], "backs off"
        assert proposer.tick(1) == peers[1:], "retries the peers that have not responded"


def test_p12_a_candidate_repeats_its_request_until_its_own_acceptor_responds() -> None:
    """A starting acceptor drops what it has no room to defer, and a waiting candidate refuses all pre-votes."""
    proposer = CheckedProposer()
    prepare(proposer)
    request = to_acceptor(NODE, Prepare(proposer.core.ballot, APPLIED + 1))
    for _ in range(3):
        assert [send for _ in range(limits.CANDIDACY_MS // 30) for send in proposer.tick(30)] == [request]
    proposer.run(promise(proposer, NODE))
    assert proposer.run(promise(proposer, NODE)) == [], "the acceptor may respond to each copy"
    proposer.run(promise(proposer, 1))
    assert proposer.core.stage is Stage.LEADER


@pytest.mark.parametrize("size", SIZES)
def test_p1_a_candidate_leads_only_after_a_majority_has_sent_all_pages_of_its_promises(size: int) -> None:
    members = tuple(range(1, size + 1))
    peers = [member for member in members if member != NODE]
    for own, *given in product((0, APPLIED + 5), *[(None, 0, APPLIED + 5)] * len(peers)):
        proposer = CheckedProposer(members)
        prepare(proposer)
        for node, page in zip((NODE, *peers), (own, *given), strict=True):
            for _ in range(2):  # a repeated promise counts once
                if page is not None:
                    proposer.run(promise(proposer, node, next_page=page))
        leads = (own, *given).count(0) >= quorum(size)
        assert proposer.core.stage is (Stage.LEADER if leads else Stage.CANDIDATE), f"{own}, {given}"


def test_p1_a_candidate_that_lacks_truncated_slots_catches_up_instead_of_leading() -> None:
    for node, truncated in product((1, NODE, 3), range(APPLIED - 1, APPLIED + 3)):
        proposer = CheckedProposer()
        prepare(proposer)
        if node != NODE:
            proposer.run(promise(proposer, NODE))
        sent = proposer.run(promise(proposer, node, truncated=truncated))
        behind = Send(Address(NODE, Role.LEARNER), CatchUpFrom(node, truncated))
        if truncated > APPLIED:
            assert sent == [*announcements("follower"), behind]
            assert proposer.core.stage is Stage.FOLLOWER
        else:
            assert behind not in sent
            assert proposer.core.stage is (Stage.CANDIDATE if node == NODE else Stage.LEADER)


def test_p1_a_candidate_gives_up_in_time_and_tries_again_under_another_ballot() -> None:
    proposer = CheckedProposer()
    prepare(proposer)
    ballot, since_ms = proposer.core.ballot, proposer.now_ms
    proposer.run(promise(proposer, NODE))
    sent: list[Send] = []
    while proposer.core.stage is Stage.CANDIDATE:
        sent = proposer.tick(proposer.core.wake_at_ms - proposer.now_ms)
    assert proposer.now_ms == since_ms + 4_000
    assert sent == announcements("follower")
    assert proposer.run(Promise(ballot, 1, APPLIED + 1, (), 0, 0)) == [], "too late"
    prepare(proposer)
    assert proposer.core.ballot > ballot


def announcement_times(proposer: CheckedProposer) -> list[int]:
    """Return when a candidate announces itself to node 1, counted from now, until it gives up."""
    since_ms, times_ms = proposer.now_ms, []
    announcement = to_proposer(1, PreVoteResponse(proposer.core.ballot, NODE, True, proposer.core.ballot))
    while proposer.core.stage is Stage.CANDIDATE:
        if announcement in proposer.tick(max(0, proposer.core.wake_at_ms - proposer.now_ms)):
            times_ms.append(proposer.now_ms - since_ms)
    return times_ms


def test_p12_a_candidate_holds_up_the_others_only_if_it_expects_a_slow_election_and_only_until_it_is_overdue() -> None:
    proposer = CheckedProposer()
    prepare(proposer)
    proposer.run(promise(proposer, NODE))
    assert announcement_times(proposer) == []
    prepare(proposer)
    proposer.run(promise(proposer, NODE))
    assert announcement_times(proposer) == list(range(100, 1_200, 100)), "the previous ballot has failed"
    for promise_ms, until_ms in ((500, 2_000), (5_000, 4_000)):
        proposer = CheckedProposer()
        prepare(proposer)
        for _ in range(promise_ms // 100):
            proposer.tick(100)
        proposer.run(promise(proposer, NODE))
        assert announcement_times(proposer) == list(range(0, until_ms, 100)), "its own disk was slow"


@pytest.mark.parametrize("random", RANDOM_VALUES)
def test_p12_a_node_stays_out_of_the_election_while_a_candidate_announces_itself(random: float) -> None:
    proposer, rival = CheckedProposer(), Ballot(9, 3)
    start_pre_vote(proposer)
    for _ in range(50):
        proposer.run(PreVoteResponse(rival, 3, True, rival))
        proposer.tick(100, random)
        assert proposer.core.stage is Stage.FOLLOWER
    assert time_to_election(proposer, random) == 300 + int(random * 150)


@pytest.mark.parametrize(("waited_ms", "stage"), [(599, Stage.CANDIDATE), (600, Stage.FOLLOWER)])
def test_an_overdue_candidate_yields_to_a_rival(waited_ms: int, stage: Stage) -> None:
    proposer = CheckedProposer()
    prepare(proposer)
    proposer.run(promise(proposer, NODE))
    proposer.tick(waited_ms)
    assert proposer.run(PreVote(Ballot(9, 3), 3))[-1].message.granted is (stage is Stage.FOLLOWER)
    assert proposer.core.stage is stage


def test_a_single_node_leads_at_its_first_tick() -> None:
    for now_ms, random in product((0, 1, 10**9), RANDOM_VALUES):
        proposer = CheckedProposer((NODE,))
        sent = proposer.step(Tick(now_ms, random))
        own = Ballot(PROMISED.counter + 1, NODE)
        request = to_acceptor(NODE, Prepare(own, APPLIED + 1))
        assert sent == Effects([], [*announcements("candidate"), request]), "no wait and no pre-vote"
        assert proposer.run(promise(proposer, NODE)) == announcements("leader", own)
        assert list(entries(proposer.tick(3))) == [APPLIED + 1]


@pytest.mark.parametrize("size", [1, *SIZES])
def test_each_change_of_role_is_announced_to_gateway_learner_and_timer(size: int) -> None:
    members = tuple(range(1, size + 1))
    proposer = CheckedProposer(members, node=1)
    proposer.tick(START_MS)
    sent = proposer.tick(0 if size == 1 else 350)
    own = proposer.core.ballot
    if size > 1:
        assert sent[:3] == announcements("candidate", node=1)
        proposer.run(*[PreVoteResponse(own, peer, True, NO_BALLOT) for peer in members[1:]])
    for node in members[: quorum(size)]:
        sent = proposer.run(promise(proposer, node))
    assert sent == announcements("leader", proposer.core.ballot, node=1)
    sent = proposer.run(Nack(proposer.core.ballot, 1, Ballot(9, 9)))
    assert sent == announcements("follower", node=1)
    if size > 1:
        above = Ballot(10, 2)
        assert proposer.run(Heartbeat(above, 0))[:3] == announcements("follower", above, node=1)
        assert not [
            send for send in proposer.run(Heartbeat(above, 0)) if send in announcements("follower", above, node=1)
        ]


@pytest.mark.parametrize(("failed", "spread_ms"), [(0, 150), (1, 300), (3, 1_200), (5, 4_800), (10**6, 4_800)])
def test_the_wait_after_a_failed_election_doubles_with_each_ballot_that_chose_nothing(
    failed: int, spread_ms: int
) -> None:
    proposer = CheckedProposer()
    prepare(proposer)
    rival = Ballot(proposer.core.ballot.counter + failed, 3)
    proposer.run(Nack(proposer.core.ballot, 1, rival))
    proposer.tick(0, 0.5)
    assert proposer.core.wake_at_ms == proposer.now_ms + spread_ms
    proposer.run(Progress(1, 0, rival))
    assert proposer.core._backoff_factor() == 1
