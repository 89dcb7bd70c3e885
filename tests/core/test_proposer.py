"""The proposer: its reaction to every message in every stage, and the outcome of elections (P1)."""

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
    Heartbeat,
    HeartbeatAnswer,
    Installed,
    Nudge,
    PeerLost,
    Prepare,
    PreVote,
    PreVoteAnswer,
    Progress,
    Promise,
    Refuse,
    Submit,
    Tick,
    Vote,
    Watermark,
)

from ..support.proposers import (
    APPLIED,
    LED_BY,
    NO_OP,
    NODE,
    PROMISED,
    SCENES,
    START_MS,
    Scene,
    Watched,
    announced,
    ask,
    election_after,
    entries,
    establish,
    follow,
    prepare,
    promise,
    to_acceptor,
    to_proposer,
)

PEERS = (1, 3)
STRANGER = 9
SENDERS = (1, 2, 3, STRANGER)
# The own ballot has the counter 3 or 4, and so has the leader's: these are below, at and above both.
BALLOTS = (NO_BALLOT, *(Ballot(counter, node) for counter in (2, 3, 4, 5) for node in (1, 2, 3)), Ballot(5, STRANGER))
LUCKS = (0.0, 0.3, 0.5, 0.999)
SIZES = (2, 3, 4, 5)

# --- every message in every stage ------------------------------------------------------------------------------------


def heartbeats() -> Iterator[Any]:
    return (Heartbeat(ballot, APPLIED + 5) for ballot in BALLOTS)


def heartbeat_answers() -> Iterator[Any]:
    return (HeartbeatAnswer(ballot, node, APPLIED) for ballot in BALLOTS for node in SENDERS)


def pre_votes() -> Iterator[Any]:
    return (PreVote(ballot, node) for ballot in BALLOTS for node in SENDERS)


def pre_vote_answers() -> Iterator[Any]:
    every = product(BALLOTS, SENDERS, (True, False), (NO_BALLOT, Ballot(4, 3), Ballot(8, 1)))
    return (PreVoteAnswer(*fields) for fields in every)


def promises() -> Iterator[Any]:
    votes = (Vote(APPLIED + 1, Ballot(1, 1), NO_OP),)
    truncated = (0, APPLIED, APPLIED + 1)
    for ballot, node, found, page, upto in product(BALLOTS, SENDERS, ((), votes), (0, APPLIED + 5), truncated):
        yield Promise(ballot, node, APPLIED + 1, found, page, upto)


def refusals() -> Iterator[Any]:
    return (Refuse(*fields) for fields in product(BALLOTS, SENDERS, (NO_BALLOT, Ballot(4, 3), Ballot(8, 1))))


def submits() -> Iterator[Any]:
    return (Submit(ballot, (b"x", b"y")) for ballot in BALLOTS)


def progresses() -> Iterator[Any]:
    return (Progress(slot, 0, ballot) for slot in (0, APPLIED, APPLIED + 1) for ballot in BALLOTS)


def locals_() -> Iterator[Any]:
    yield from (Installed(slot) for slot in (0, APPLIED, APPLIED + 1, APPLIED + 50))
    yield from (PeerLost(node) for node in SENDERS)
    yield Nudge()


class Rule:
    """The expected result of one message in one scene: the messages sent, and the state of the node."""

    def __init__(self, scene: Scene, core: Proposer, message: Any) -> None:
        self.scene = scene
        self.sends: list[Send] = []
        self.stage, self.ballot, self.leader = core.stage, core.ballot, core.leader
        self.highest, self.applied = core.highest, core.applied_upto
        reports = core._reports
        self.answer_is_due = reports._applied_upto != core.applied_upto or core.now_ms >= reports._respond_at_ms
        getattr(self, type(message).__name__.lower())(message)

    @property
    def preparing(self) -> bool:
        """Whether the node uses its own ballot, from phase 1 on."""
        return self.stage in (Stage.CANDIDATE, Stage.LEADER)

    def see(self, ballot: Ballot) -> None:
        self.highest = max(self.highest, ballot)

    def follow(self, leader: Ballot = NO_BALLOT) -> None:
        self.stage, self.leader, self.ballot = Stage.FOLLOWER, leader, NO_BALLOT
        self.sends += announced("follower", leader)

    def heartbeat(self, message: Heartbeat) -> None:
        """Follow a peer's heartbeat unless its ballot is lower than the one in use here."""
        if message.ballot.node not in PEERS:
            return
        if message.ballot < self.leader or (self.preparing and message.ballot < self.ballot):
            self.sends.append(to_proposer(message.ballot.node, Refuse(message.ballot, NODE, self.highest)))
            return
        self.see(message.ballot)
        is_new = self.stage is not Stage.FOLLOWER or self.leader != message.ballot
        if is_new:
            self.follow(message.ballot)
        if is_new or message.chosen_upto > self.applied:
            self.sends.append(Send(Address(NODE, Role.LEARNER), Watermark(message.ballot, message.chosen_upto)))
        if is_new or self.answer_is_due:
            self.sends.append(to_proposer(message.ballot.node, HeartbeatAnswer(message.ballot, NODE, self.applied)))

    def heartbeatanswer(self, message: HeartbeatAnswer) -> None:
        """Only counted."""

    def prevote(self, message: PreVote) -> None:
        """Grant it to a peer if this node hears no other leader; while asking, only to a higher ballot."""
        if message.node not in PEERS:
            return
        granted = False
        if self.stage is Stage.FOLLOWER:
            granted = not self.scene.hears or message.node == self.leader.node
        elif self.stage is Stage.PRE_CANDIDATE and message.ballot > self.ballot:
            granted = True
            self.follow()
        answer = PreVoteAnswer(message.ballot, NODE, granted, self.highest)
        self.sends.append(to_proposer(message.node, answer))

    def prevoteanswer(self, message: PreVoteAnswer) -> None:
        """One grant completes two of three, and phase 1 starts at the node's own acceptor only."""
        self.see(message.highest)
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
        """For the own ballot: give up if slots are truncated, ask for the next page, or lead with two of three."""
        if self.stage is not Stage.CANDIDATE or message.ballot != self.ballot or message.node == STRANGER:
            return
        if message.truncated_upto > self.applied:
            self.follow()
            behind = CatchUpFrom(message.node, message.truncated_upto)
            self.sends.append(Send(Address(NODE, Role.LEARNER), behind))
            return
        first = message.node == NODE and self.scene.name == "preparing, before the own promise"
        if first:
            self.sends += [to_acceptor(peer, Prepare(self.ballot, self.applied + 1)) for peer in PEERS]
        if message.node == NODE and self.scene.name == "preparing, after a page of the own promise":
            return  # this page was received before
        if message.next_page:
            self.sends.append(to_acceptor(message.node, Prepare(self.ballot, message.next_page)))
        elif len({*self.scene.promises, message.node}) == 2:
            self.stage, self.leader = Stage.LEADER, self.ballot
            self.sends += announced("leader", self.ballot)

    def refuse(self, message: Refuse) -> None:
        """A refusal of the ballot in use ends the attempt."""
        self.see(message.promised)
        if self.preparing and message.ballot == self.ballot:
            self.follow()

    def submit(self, message: Submit) -> None:
        """Proposed only at the tick."""

    def progress(self, message: Progress) -> None:
        """Values chosen under a higher ballot than the one in use end the attempt (decision 6)."""
        self.applied = max(self.applied, message.applied_upto)
        self.see(message.ballot)
        if self.preparing and message.ballot > self.ballot:
            self.follow()

    def installed(self, message: Installed) -> None:
        """A snapshot does not tell ballots, so it ends any attempt."""
        self.applied = max(self.applied, message.slot)
        if self.preparing:
            self.follow()

    def peerlost(self, message: PeerLost) -> None:
        """Handled at the tick."""

    nudge = peerlost


@pytest.mark.parametrize("scene", SCENES, ids=lambda scene: scene.name)
@pytest.mark.parametrize(
    "messages",
    [
        heartbeats,
        heartbeat_answers,
        pre_votes,
        pre_vote_answers,
        promises,
        refusals,
        submits,
        progresses,
        locals_,
    ],
    ids=lambda messages: messages.__name__.strip("_"),
)
def test_p1_every_message_in_every_stage_follows_its_rule(scene: Scene, messages: Any) -> None:
    watched = scene.build()
    for message in messages():
        if isinstance(message, Promise) and message.node != NODE and scene.name == "preparing, before the own promise":
            continue  # nobody was asked yet
        core = watched.core
        before = (core.stage, core.ballot, core.leader, core.highest, core.applied_upto)
        rule = Rule(scene, core, message)
        said = watched.step(message)
        what = f"{scene.name}: {message}"
        assert said == Effects([], rule.sends), what
        found = (core.stage, core.ballot, core.leader, core.highest, core.applied_upto)
        assert found == (rule.stage, rule.ballot, rule.leader, rule.highest, rule.applied), what
        if said.sends or found != before:  # otherwise it was ignored; the next message would show if not
            watched = scene.build()


@pytest.mark.parametrize("scene", SCENES, ids=lambda scene: scene.name)
def test_p1_messages_for_another_stage_have_no_effect(scene: Scene) -> None:
    watched = scene.build()
    own = watched.core.ballot
    others = [ballot for ballot in BALLOTS if ballot not in (own, NO_BALLOT)]
    idle: list[Any] = [PreVote(Ballot(9, STRANGER), STRANGER), PreVote(Ballot(9, NODE), NODE)]
    idle += [Heartbeat(Ballot(9, STRANGER), 99), Heartbeat(Ballot(9, NODE), 99), PeerLost(STRANGER), PeerLost(3)]
    idle += [Submit(ballot, (b"x",)) for ballot in others]
    idle += [HeartbeatAnswer(ballot, node, 0) for ballot in others for node in SENDERS]
    idle += [Promise(ballot, node, APPLIED + 1, (), 0, 99) for ballot in others for node in SENDERS]
    idle += [Promise(own, STRANGER, APPLIED + 1, (), 0, 99), PreVoteAnswer(own, STRANGER, True, NO_BALLOT)]
    idle += [PreVoteAnswer(own, node, False, NO_BALLOT) for node in SENDERS]
    idle += [Refuse(ballot, node, NO_BALLOT) for ballot in others for node in SENDERS]
    idle += [Progress(0, 0, NO_BALLOT)]
    if scene.stage not in (Stage.CANDIDATE, Stage.LEADER):
        idle += [Installed(0), Refuse(own, 1, NO_BALLOT)]
    if scene.stage is not Stage.LEADER:
        idle += [Submit(own, (b"x",)), HeartbeatAnswer(own, 1, 0), Nudge()]
    before = pickle.dumps(watched.core)
    for message in idle:
        assert watched.run(message) == [], f"{scene.name}: {message}"
        assert pickle.dumps(watched.core) == before, f"{scene.name}: {message}"


@pytest.mark.parametrize("scene", SCENES, ids=lambda scene: scene.name)
def test_the_next_tick_is_never_in_the_past_so_no_role_spins(scene: Scene) -> None:
    for luck, gap_ms in product(LUCKS, (0, 1, 29, 30, 31, 99, 100, 399, 401, 599, 600, 699, 700, 1_400, 9_999)):
        watched = scene.build()
        watched.tick(gap_ms, luck)  # the watch asserts it
        for _ in range(4):
            watched.tick(watched.core.wake_at_ms - watched.now_ms, luck)
        assert watched.core.wake_at_ms - watched.now_ms <= 1_400, "no longer than the election timeout"


@pytest.mark.parametrize("scene", SCENES, ids=lambda scene: scene.name)
def test_a_monotonic_clock_that_goes_back_ends_the_node(scene: Scene) -> None:
    watched = scene.build()
    if watched.now_ms:
        with pytest.raises(AssertionError, match="went back"):
            watched.core.step(Tick(watched.now_ms - 1))


# --- asking ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("size", SIZES)
def test_a_pre_vote_disturbs_no_promise_and_is_repeated_only_to_peers_without_an_answer(size: int) -> None:
    members = tuple(range(1, size + 1))
    watched = Watched(members)
    watched.tick(START_MS)
    said = watched.tick(350)
    own = Ballot(PROMISED.counter + 1, NODE)
    peers = [member for member in members if member != NODE]
    asked = [to_proposer(peer, PreVote(own, NODE)) for peer in peers]
    assert said == announced("candidate") + asked
    assert watched.core.highest == PROMISED, "a pre-vote uses no ballot"
    assert watched.tick(29) == []
    assert watched.tick(1) == asked
    if quorum(size) > 2:
        watched.run(PreVoteAnswer(own, 1, True, NO_BALLOT), PreVoteAnswer(own, 3, False, NO_BALLOT))
        assert watched.tick(30) == asked[1:]
    start_ms = watched.now_ms
    while watched.core.stage is Stage.PRE_CANDIDATE:
        said = watched.tick(watched.core.wake_at_ms - watched.now_ms)
    assert watched.now_ms == START_MS + 350 + 600 > start_ms
    assert said == announced("follower"), "gives up and reports it"


@pytest.mark.parametrize("size", SIZES)
def test_phase_1_begins_when_any_majority_has_granted_the_pre_vote(size: int) -> None:
    members = tuple(range(1, size + 1))
    peers = [member for member in members if member != NODE]
    answers = (None, False, True)
    for given in product(answers, repeat=len(peers)):
        watched = Watched(members)
        ask(watched)
        asked = watched.core.ballot
        for peer, granted in zip(peers, given, strict=True):
            for _ in range(2):  # a repeated answer counts once
                if granted is not None:
                    watched.run(PreVoteAnswer(asked, peer, granted, NO_BALLOT))
        won = 1 + given.count(True) >= quorum(size)
        assert watched.core.stage is (Stage.CANDIDATE if won else Stage.PRE_CANDIDATE), f"{given}"


def test_p1_the_ballot_of_phase_1_is_above_every_ballot_that_was_ever_seen() -> None:
    for seen, promised in product(BALLOTS, BALLOTS):
        for told in (
            PreVoteAnswer(NO_BALLOT, 1, False, seen),
            Refuse(NO_BALLOT, 1, seen),
            Progress(0, 0, seen),
            Heartbeat(seen, 0),
        ):
            watched = Watched(promised=promised)
            watched.run(Tick(START_MS), told)
            prepare(watched)
            heard = seen if not isinstance(told, Heartbeat) or seen.node in PEERS else NO_BALLOT
            assert watched.core.ballot == Ballot(max(promised, heard).counter + 1, NODE), f"{told} after {promised}"
            assert watched.core.highest == watched.core.ballot


def test_p1_each_election_of_a_node_uses_a_new_ballot() -> None:
    watched = Watched()
    used = []
    for end in (Installed(0), Refuse, None) * 3:
        prepare(watched)
        used.append(watched.core.ballot)
        assert watched.tick(30) == [], "its own acceptor promises first each time"
        watched.run(promise(watched, NODE))
        if end is None:
            watched.tick(10_000)
        else:
            watched.run(end(used[-1], 1, NO_BALLOT) if end is Refuse else end)
        assert watched.core.stage is Stage.FOLLOWER
    assert used == sorted(set(used))


def test_of_two_simultaneous_candidates_exactly_one_yields() -> None:
    for first, second in product(BALLOTS, BALLOTS):
        one, two = Watched(promised=first), Watched(node=3, promised=second)
        for each in (one, two):
            ask(each)
        asks = PreVote(one.core.ballot, NODE), PreVote(two.core.ballot, 3)
        answers = one.run(asks[1])[-1].message, two.run(asks[0])[-1].message
        assert [answer.granted for answer in answers].count(True) == 1, f"{asks}"
        one.run(answers[1])
        two.run(answers[0])
        stages = {one.core.stage, two.core.stage}
        assert stages == {Stage.FOLLOWER, Stage.CANDIDATE}, f"{asks}: one tries and one waits"


@pytest.mark.parametrize("luck", LUCKS)
@pytest.mark.parametrize(
    "scene",
    [scene for scene in SCENES if scene.stage in (Stage.FOLLOWER, Stage.PRE_CANDIDATE) and not scene.hears],
    ids=lambda scene: scene.name,
)
def test_a_node_that_grants_a_pre_vote_lets_the_other_try_first(scene: Scene, luck: float) -> None:
    watched = scene.build()
    watched.tick(0 if watched.now_ms else START_MS, luck)
    if watched.core.stage is Stage.FOLLOWER or scene.stage is Stage.PRE_CANDIDATE:
        watched.run(PreVote(Ballot(9, 3), 3))
        assert watched.core.stage is Stage.FOLLOWER
        waited_ms = election_after(watched, luck)
        assert waited_ms >= 150 + int(luck * 150), "the time for a round trip and two commits"


@pytest.mark.parametrize("gap_ms", [100, 200, 500, 1_000])
def test_after_a_granted_pre_vote_the_wait_counts_from_the_next_tick(gap_ms: int) -> None:
    watched = Watched()
    watched.run(Tick(START_MS, 0.999))
    watched.run(PreVote(Ballot(9, 3), 3))  # came `gap_ms` after the last tick
    watched.tick(gap_ms, 0.999)
    assert watched.core.stage is Stage.FOLLOWER, "competes with the node that it has just let go first"
    assert watched.core.wake_at_ms >= watched.now_ms + limits.ELECTION_RETRY_SPREAD_MS


def test_a_broken_connection_in_the_same_batch_does_not_shorten_that_wait() -> None:
    for batch in ([PeerLost(1), PreVote(Ballot(9, 3), 3)], [PreVote(Ballot(9, 3), 3), PeerLost(1)]):
        watched = Watched()
        follow(watched)
        said = watched.run(*batch)
        granted = [send.message.granted for send in said]
        watched.tick(1, 0.0)
        yields = watched.core.stage is Stage.FOLLOWER
        assert granted == [yields], f"{batch}: competes with the node that it has just let go first"


@pytest.mark.parametrize("silent_ms", [700, 701, 1_000])
def test_a_follower_that_slept_through_the_silence_grants_the_repeated_pre_vote(silent_ms: int) -> None:
    watched = Watched()
    watched.run(Tick(START_MS), Heartbeat(LED_BY, APPLIED), Tick(START_MS, 0.999))
    asked = PreVote(Ballot(9, 3), 3)
    said = watched.run(asked)  # no message arrived for this long, so nothing woke it earlier
    said += watched.tick(silent_ms, 0.999) + watched.run(asked)
    assert said[-1] == to_proposer(3, PreVoteAnswer(asked.ballot, NODE, True, LED_BY))


@pytest.mark.parametrize("gap_ms", [0, 99, 5_000])
@pytest.mark.parametrize("stage", [prepare, establish], ids=["candidate", "leader"])
def test_after_a_failed_election_the_random_wait_counts_from_the_next_tick(
    stage: Callable[[Watched], None], gap_ms: int
) -> None:
    for luck in LUCKS:
        watched = Watched()
        stage(watched)
        watched.tick(0, luck)
        rival = Ballot(watched.core.ballot.counter, 3)
        watched.run(Refuse(watched.core.ballot, 1, rival))  # came `gap_ms` after the last tick
        watched.tick(gap_ms, luck)
        assert watched.core.stage is Stage.FOLLOWER, f"luck {luck}: competes at once with the node that deposed it"
        assert watched.core.wake_at_ms == watched.now_ms + int((0.5 + luck) * 150), f"luck {luck}"


# --- phase 1 ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("size", SIZES)
def test_p1_the_own_acceptor_promises_before_any_peer_is_asked(size: int) -> None:
    members = tuple(range(1, size + 1))
    watched = Watched(members)
    prepare(watched)
    asked = Prepare(watched.core.ballot, APPLIED + 1)
    for _ in range(15):
        assert watched.tick(30) == [], "however long the own acceptor takes"
    peers = [to_acceptor(peer, asked) for peer in members if peer != NODE]
    assert watched.run(promise(watched, NODE)) == peers
    assert watched.tick(29) == []
    assert watched.tick(1) == peers, "asks again"
    if quorum(size) > 2:
        watched.run(promise(watched, 1))
        assert watched.tick(30) == peers[1:], "asks again those that have not answered"


@pytest.mark.parametrize("size", SIZES)
def test_p1_a_candidate_leads_only_after_a_majority_has_sent_all_pages_of_its_promises(size: int) -> None:
    members = tuple(range(1, size + 1))
    peers = [member for member in members if member != NODE]
    for own, *given in product((0, APPLIED + 5), *[(None, 0, APPLIED + 5)] * len(peers)):
        watched = Watched(members)
        prepare(watched)
        for node, page in zip((NODE, *peers), (own, *given), strict=True):
            for _ in range(2):  # a repeated promise counts once
                if page is not None:
                    watched.run(promise(watched, node, next_page=page))
        leads = (own, *given).count(0) >= quorum(size)
        assert watched.core.stage is (Stage.LEADER if leads else Stage.CANDIDATE), f"{own}, {given}"


def test_p1_a_candidate_that_lacks_truncated_slots_catches_up_instead_of_leading() -> None:
    for node, truncated in product((1, NODE, 3), range(APPLIED - 1, APPLIED + 3)):
        watched = Watched()
        prepare(watched)
        if node != NODE:
            watched.run(promise(watched, NODE))
        said = watched.run(promise(watched, node, truncated=truncated))
        behind = Send(Address(NODE, Role.LEARNER), CatchUpFrom(node, truncated))
        if truncated > APPLIED:
            assert said == [*announced("follower"), behind]
            assert watched.core.stage is Stage.FOLLOWER
        else:
            assert behind not in said
            assert watched.core.stage is (Stage.CANDIDATE if node == NODE else Stage.LEADER)


def test_p1_a_candidate_gives_up_in_time_and_tries_again_under_another_ballot() -> None:
    watched = Watched()
    prepare(watched)
    ballot, since_ms = watched.core.ballot, watched.now_ms
    watched.run(promise(watched, NODE))
    said: list[Send] = []
    while watched.core.stage is Stage.CANDIDATE:
        said = watched.tick(watched.core.wake_at_ms - watched.now_ms)
    assert watched.now_ms == since_ms + 600
    assert said == announced("follower")
    assert watched.run(Promise(ballot, 1, APPLIED + 1, (), 0, 0)) == [], "too late"
    prepare(watched)
    assert watched.core.ballot > ballot


def test_a_lone_node_leads_at_its_first_tick() -> None:
    for now_ms, luck in product((0, 1, 10**9), LUCKS):
        watched = Watched((NODE,))
        said = watched.step(Tick(now_ms, luck))
        own = Ballot(PROMISED.counter + 1, NODE)
        asked = to_acceptor(NODE, Prepare(own, APPLIED + 1))
        assert said == Effects([], [*announced("candidate"), asked]), "no wait and no pre-vote"
        assert watched.run(promise(watched, NODE)) == announced("leader", own)
        assert list(entries(watched.tick(3))) == [APPLIED + 1]


@pytest.mark.parametrize("size", [1, *SIZES])
def test_each_change_of_role_is_announced_to_gateway_learner_and_timer(size: int) -> None:
    members = tuple(range(1, size + 1))
    watched = Watched(members, node=1)
    watched.tick(START_MS)
    said = watched.tick(0 if size == 1 else 350)
    own = watched.core.ballot
    if size > 1:
        assert said[:3] == announced("candidate", node=1)
        watched.run(*[PreVoteAnswer(own, peer, True, NO_BALLOT) for peer in members[1:]])
    for node in members[: quorum(size)]:
        said = watched.run(promise(watched, node))
    assert said == announced("leader", watched.core.ballot, node=1)
    said = watched.run(Refuse(watched.core.ballot, 1, Ballot(9, 9)))
    assert said == announced("follower", node=1)
    if size > 1:
        above = Ballot(10, 2)
        assert watched.run(Heartbeat(above, 0))[:3] == announced("follower", above, node=1)
        assert not [send for send in watched.run(Heartbeat(above, 0)) if send in announced("follower", above, node=1)]


@pytest.mark.parametrize(("failed", "spread_ms"), [(0, 150), (1, 300), (3, 1_200), (5, 4_800), (10**6, 4_800)])
def test_the_wait_after_a_failed_election_doubles_with_each_ballot_that_chose_nothing(
    failed: int, spread_ms: int
) -> None:
    watched = Watched()
    prepare(watched)
    rival = Ballot(watched.core.ballot.counter + failed, 3)
    watched.run(Refuse(watched.core.ballot, 1, rival))
    watched.tick(0, 0.5)
    assert watched.core.wake_at_ms == watched.now_ms + spread_ms
    watched.run(Progress(1, 0, rival))
    assert watched.core._backoff_factor() == 1
