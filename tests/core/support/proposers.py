"""A proposer with invariant checks, and scenarios that put it in each of its states."""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any

from lessor.core import limits
from lessor.core.ballot import NO_BALLOT, Ballot, quorum
from lessor.core.effects import Address, Effects, Role, Send
from lessor.core.paxos.proposer import Proposer, Stage
from lessor.core.wire.codec import decode, encode
from lessor.core.wire.entries import Batch, Lead, NoOp
from lessor.core.wire.messages import (
    Accept,
    ExpiryDue,
    Heartbeat,
    HeartbeatResponse,
    Leadership,
    PeerLost,
    Prepare,
    PreVoteResponse,
    Progress,
    Promise,
    Submit,
    Tick,
    Vote,
)
from lessor.core.wire.versions import LATEST

NODE = 2  # between its two peers, so that a ballot with the same counter may be lower or higher than its own
APPLIED = 10
PROMISED = Ballot(2, 3)
LEADER_BALLOT = Ballot(3, 1)
START_MS = 1_000
NO_OP = encode(NoOp())


def announcements(role: str, leader: Ballot = NO_BALLOT, node: int = NODE) -> list[Send]:
    """Return the messages that announce a proposer's role to the other roles."""
    leadership = Leadership(role, leader, leader.node)
    return [Send(Address(node, local), leadership) for local in (Role.GATEWAY, Role.LEARNER, Role.EXPIRY_TIMER)]


def resignations(ballot: Ballot, chosen_upto: int, peers: Iterable[int]) -> list[Send]:
    """Return the final heartbeats that a leader sends its peers when it steps down."""
    return [to_proposer(peer, Heartbeat(ballot, chosen_upto, stepping_down=True)) for peer in peers]


def to_acceptor(node: int, message: Any) -> Send:
    return Send(Address(node, Role.ACCEPTOR), message)


def to_proposer(node: int, message: Any) -> Send:
    return Send(Address(node, Role.PROPOSER), message)


def accepts(accept: Accept, members: Sequence[int] = (1, 2, 3), node: int = NODE) -> list[Send]:
    """Return the sends of an Accept to all acceptors: peers first, since they take longer to respond."""
    return [to_acceptor(member, accept) for member in (*(peer for peer in members if peer != node), node)]


@dataclass
class CheckedProposer:
    """A proposer whose messages are tracked, so that every step can be checked against the invariants."""

    members: tuple[int, ...] = (1, 2, 3)
    node: int = NODE
    promised: Ballot = PROMISED
    applied: int = APPLIED
    core: Proposer = field(init=False)
    now_ms: int = 0
    first_slot: dict[Ballot, int] = field(default_factory=dict)  # the first slot of a ballot's phase 1
    complete_promises: dict[Ballot, dict[int, None]] = field(default_factory=dict)  # senders of complete promises
    own_promise: dict[Ballot, None] = field(default_factory=dict)
    values: dict[tuple[Ballot, int], bytes] = field(default_factory=dict)
    led_from_ms: dict[Ballot, int] = field(default_factory=dict)  # the first tick after phase 1

    def __post_init__(self) -> None:
        self.core = Proposer(self.node, self.members, self.promised, self.applied, LATEST)

    def step(self, message: Any) -> Effects:
        self._record(message)
        highest, stage, previous_ballot = self.core.highest_ballot, self.core.stage, self.core.ballot
        effects = self.core.step(message)
        assert effects.writes == [], "a proposer has no disk: its own acceptor writes"
        assert self.core.highest_ballot >= highest, "the highest ballot decreased"
        resigns = self.core.stage is not Stage.LEADER and any(isinstance(s.message, Heartbeat) for s in effects.sends)
        for send in effects.sends:
            if resigns and isinstance(accept := send.message, Accept):  # flushed with its last heartbeat
                assert (stage, accept.ballot) == (Stage.LEADER, previous_ballot)
                assert accept.chosen_upto <= self.applied
                assert self.values[accept.ballot, accept.slot] == accept.entry
            else:
                self._check(send)
        if self.core.stage is Stage.LEADER:
            ballot = self.core.ballot
            assert len(self.complete_promises.get(ballot, ())) >= quorum(len(self.members)), (
                f"{ballot} leads without its phase 1"
            )
            self._check_window(ballot)
        if isinstance(message, Tick):
            if self.core.stage is Stage.LEADER:
                since_ms = self.now_ms - self.led_from_ms.setdefault(self.core.ballot, self.now_ms)
                assert self.core.term.elapsed_ms <= since_ms, "P4: the time of a leader runs ahead of its clock"
            assert self.core.wake_at_ms > self.now_ms, f"spins: wants its tick in the past, in {self.core.stage}"
        if stage is not self.core.stage or isinstance(message, Tick):
            assert self.core.ballot.node in (0, self.node), "it uses another node's ballot"
        return effects

    def run(self, *messages: Any) -> list[Send]:
        """Step each message and return everything sent."""
        return [send for message in messages for send in self.step(message).sends]

    def tick(self, after_ms: int = 0, random: float = 0.5) -> list[Send]:
        return self.step(Tick(self.now_ms + after_ms, random)).sends

    def _record(self, message: Any) -> None:
        match message:
            case Tick(now_ms):
                self.now_ms = now_ms
            case Promise(ballot, node, _, _, next_page, _) if ballot == self.core.ballot and node in self.members:
                if node == self.node:
                    self.own_promise[ballot] = None
                if not next_page:
                    self.complete_promises.setdefault(ballot, {})[node] = None
            case Progress(applied_upto):
                self.applied = max(self.applied, applied_upto)
            case _:
                pass

    def _check(self, send: Send) -> None:
        assert isinstance(send.to, Address)
        assert send.to.node in self.members, f"{send} to a non-member"
        match send.message:
            case Prepare(ballot, slot):
                if send.to.node == self.node:
                    first = self.first_slot.setdefault(ballot, slot)
                    assert slot >= first, "a page before the first"
                else:
                    assert ballot in self.own_promise, f"{ballot} left the node before its own acceptor promised it"
                assert ballot.node == self.node
                assert ballot > self.promised, f"{ballot} may have been used before the restart"
            case Accept(ballot, slot, entry):
                assert ballot == self.core.ballot, "proposes under a ballot that it no longer leads under"
                assert self.core.stage is Stage.LEADER
                assert slot >= self.first_slot[ballot]
                assert self.values.setdefault((ballot, slot), entry) == entry, f"two values in {slot} under {ballot}"
                self._check_entry(ballot, slot, entry)
            case Heartbeat(ballot, chosen_upto, steps_down):
                if steps_down:
                    assert self.core.stage is Stage.FOLLOWER
                    assert ballot in self.led_from_ms, "steps down without having led"
                else:
                    assert (self.core.stage, ballot) == (Stage.LEADER, self.core.ballot), "a heartbeat without leading"
                assert chosen_upto <= self.applied, "announces unknown values as chosen"
            case _:
                pass

    def _check_entry(self, ballot: Ballot, slot: int, data: bytes) -> None:
        entry = decode(data)
        before = [decode(value) for (term, index), value in self.values.items() if term == ballot and index < slot]
        if entry == Lead(ballot):
            assert self.applied >= slot - 1 or (ballot, slot) in self.values, (
                "Lead proposed before the slots below it were applied"
            )
            assert slot - 1 <= self.applied, "Lead before every earlier slot was applied"
        elif isinstance(entry, Batch) and entry.term == ballot:
            assert Lead(ballot) in before, "its own batch before its Lead"
            assert entry.elapsed_ms <= self.core.term.elapsed_ms, "P4: a timestamp ahead of its leader's time"

    def _check_window(self, ballot: Ballot) -> None:
        open_slots = [slot for term, slot in self.values if term == ballot and slot > self.applied]
        assert len(open_slots) <= limits.WINDOW_SLOTS, f"P10: {open_slots} are in flight"


# --- reaching each stage ---------------------------------------------------------------------------------------------


def promise(
    proposer: CheckedProposer,
    node: int,
    votes: Iterable[Vote] = (),
    next_page: int = 0,
    truncated: int = 0,
    from_slot: int = 0,
) -> Promise:
    """Return one page of a promise for the proposer's ballot, starting at `from_slot`."""
    core = proposer.core
    return Promise(core.ballot, node, from_slot or core.applied_upto + 1, tuple(votes), next_page, truncated)


def follow(proposer: CheckedProposer, leader: Ballot = LEADER_BALLOT) -> None:
    proposer.run(Tick(START_MS), Heartbeat(leader, APPLIED), Tick(START_MS))


def start_pre_vote(proposer: CheckedProposer) -> None:
    """Let the election timeout pass."""
    proposer.tick(max(START_MS - proposer.now_ms, 0))
    while proposer.core.stage is Stage.FOLLOWER:
        proposer.tick(proposer.core.wake_at_ms - proposer.now_ms)


def prepare(proposer: CheckedProposer) -> None:
    """Start a pre-vote and grant it from a bare majority."""
    start_pre_vote(proposer)
    for peer in proposer.core.peers:
        if proposer.core.stage is Stage.PRE_CANDIDATE:
            proposer.run(PreVoteResponse(proposer.core.ballot, peer, True, NO_BALLOT))
    assert proposer.core.stage is Stage.CANDIDATE


def lead(proposer: CheckedProposer, votes: Iterable[Vote] = ()) -> list[Send]:
    """Win the election with `votes` in the local journal; return the messages that end phase 1, before any tick."""
    prepare(proposer)
    sent = proposer.run(promise(proposer, proposer.node, votes))
    for peer in proposer.core.peers:
        if proposer.core.stage is Stage.CANDIDATE:
            sent = proposer.run(promise(proposer, peer))
    assert proposer.core.stage is Stage.LEADER
    return sent


def establish(proposer: CheckedProposer) -> None:
    """Become leader, get `Lead` chosen, and start the clock."""
    lead(proposer)
    proposer.tick()
    apply(proposer, proposer.applied + 1)
    proposer.tick()


def apply(proposer: CheckedProposer, upto: int) -> None:
    proposer.run(Progress(upto, 0, proposer.core.ballot))


def leader(members: tuple[int, ...] = (1, 2, 3), node: int = NODE) -> CheckedProposer:
    """Return a leader with an empty window."""
    proposer = CheckedProposer(members, node)
    establish(proposer)
    return proposer


def entries(sends: Iterable[Send], node: int = NODE) -> dict[int, Any]:
    """Return the proposed entries by slot, as sent to the local acceptor."""
    mine = Address(node, Role.ACCEPTOR)
    messages = [send.message for send in sends if send.to == mine]
    return {message.slot: decode(message.entry) for message in messages if isinstance(message, Accept)}


# --- scenarios -------------------------------------------------------------------------------------------------------


@dataclass(frozen=True)
class Scenario:
    """A way to set up a proposer, plus details of the result that the proposer does not expose."""

    name: str
    stage: Stage
    setup: Callable[[CheckedProposer], Any]
    has_live_leader: bool = False  # follower only: it has heard from its leader recently
    promises: tuple[int, ...] = ()  # candidate only: the nodes whose promises are complete

    def build(self) -> CheckedProposer:
        proposer = CheckedProposer()
        self.setup(proposer)
        assert proposer.core.stage is self.stage, self
        return proposer


def _heard_since_the_last_tick(proposer: CheckedProposer) -> None:
    proposer.run(Tick(START_MS), Heartbeat(LEADER_BALLOT, APPLIED))


def _suspecting(proposer: CheckedProposer) -> None:
    follow(proposer)
    proposer.run(PeerLost(LEADER_BALLOT.node))


def _after_idle(after_ms: int) -> Callable[[CheckedProposer], None]:
    def make(proposer: CheckedProposer) -> None:
        proposer.run(
            Tick(START_MS), Heartbeat(LEADER_BALLOT, APPLIED), Tick(START_MS, 0.9), Tick(START_MS + after_ms, 0.9)
        )

    return make


def _pre_candidate_after_following(proposer: CheckedProposer) -> None:
    follow(proposer)
    start_pre_vote(proposer)


def _own_promise(proposer: CheckedProposer) -> None:
    prepare(proposer)
    proposer.run(promise(proposer, NODE))


def _own_first_page(proposer: CheckedProposer) -> None:
    prepare(proposer)
    proposer.run(promise(proposer, NODE, next_page=APPLIED + 3))


def _full_window(proposer: CheckedProposer) -> None:
    establish(proposer)
    for name in (b"a", b"b", b"c"):
        proposer.run(Submit(proposer.core.ballot, (name,)), Tick(proposer.now_ms))
    assert len(entries(proposer.tick(limits.RETRANSMIT_MS))) == limits.WINDOW_SLOTS


def _stalled(proposer: CheckedProposer) -> None:
    establish(proposer)
    proposer.tick(limits.LEADER_STALL_MS + 1)


def _recovered_open_slots(proposer: CheckedProposer) -> None:
    lead(proposer, [Vote(APPLIED + 3, Ballot(1, 1), NO_OP)])
    proposer.tick()


def _acknowledged(proposer: CheckedProposer) -> None:
    establish(proposer)
    proposer.run(HeartbeatResponse(proposer.core.ballot, 1, APPLIED), ExpiryDue())


MINIMUM_MS = limits.ELECTION_TIMEOUT_MIN_MS

SCENARIOS = (
    Scenario("before its first tick", Stage.FOLLOWER, lambda watched: None),
    Scenario("follower without a leader", Stage.FOLLOWER, lambda watched: watched.tick(START_MS)),
    Scenario("follower, heard since the last tick", Stage.FOLLOWER, _heard_since_the_last_tick, has_live_leader=True),
    Scenario("follower", Stage.FOLLOWER, follow, has_live_leader=True),
    Scenario("follower, just before its timeout", Stage.FOLLOWER, _after_idle(MINIMUM_MS - 1), has_live_leader=True),
    Scenario("follower, just after its timeout", Stage.FOLLOWER, _after_idle(MINIMUM_MS)),
    Scenario("follower that suspects its leader", Stage.FOLLOWER, _suspecting),
    Scenario("pre-candidate", Stage.PRE_CANDIDATE, start_pre_vote),
    Scenario("pre-candidate, former follower", Stage.PRE_CANDIDATE, _pre_candidate_after_following),
    Scenario("candidate, before its own promise", Stage.CANDIDATE, prepare),
    Scenario("candidate, after a page of its own promise", Stage.CANDIDATE, _own_first_page),
    Scenario("candidate, after its own promise", Stage.CANDIDATE, _own_promise, promises=(NODE,)),
    Scenario("leader before its first tick", Stage.LEADER, lead),
    Scenario("leader that re-proposes", Stage.LEADER, _recovered_open_slots),
    Scenario("leader with an empty window", Stage.LEADER, establish),
    Scenario("leader with a heartbeat response and a due expiry", Stage.LEADER, _acknowledged),
    Scenario("leader with a full window", Stage.LEADER, _full_window),
    Scenario("leader after a stall", Stage.LEADER, _stalled),
)


def time_to_election(proposer: CheckedProposer, random: float, at_most_ms: int = 2_000) -> int:
    """Return how long the follower waits before campaigning; also tick a millisecond early to catch a false start."""
    start_ms = proposer.now_ms
    while proposer.core.stage is Stage.FOLLOWER:
        assert proposer.now_ms - start_ms <= at_most_ms, "never starts an election"
        proposer.tick(max(0, proposer.core.wake_at_ms - proposer.now_ms - 1), random)
        if proposer.core.stage is Stage.FOLLOWER:
            proposer.tick(1, random)
    return proposer.now_ms - start_ms
