"""A proposer whose rules are checked after every step, and the scenes that it can be in."""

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
    Heartbeat,
    HeartbeatAnswer,
    Leadership,
    Nudge,
    PeerLost,
    Prepare,
    PreVoteAnswer,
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
LED_BY = Ballot(3, 1)
START_MS = 1_000
NO_OP = encode(NoOp())


def announced(role: str, leader: Ballot = NO_BALLOT, node: int = NODE) -> list[Send]:
    """Return the messages that announce a proposer's role to the other roles."""
    leadership = Leadership(role, leader, leader.node)
    return [Send(Address(node, local), leadership) for local in (Role.GATEWAY, Role.LEARNER, Role.EXPIRY_TIMER)]


def resigned(ballot: Ballot, chosen_upto: int, peers: Iterable[int]) -> list[Send]:
    """Return the last messages of a leader that steps down to its peers."""
    return [to_proposer(peer, Heartbeat(ballot, chosen_upto, steps_down=True)) for peer in peers]


def to_acceptor(node: int, message: Any) -> Send:
    return Send(Address(node, Role.ACCEPTOR), message)


def to_proposer(node: int, message: Any) -> Send:
    return Send(Address(node, Role.PROPOSER), message)


def accepts(accept: Accept, members: Sequence[int] = (1, 2, 3), node: int = NODE) -> list[Send]:
    """Return an Accept to all acceptors, the peers first, since it takes them longer."""
    return [to_acceptor(member, accept) for member in (*(peer for peer in members if peer != node), node)]


@dataclass
class Watched:
    """A proposer with an observer of its messages; every step is checked against the rules."""

    members: tuple[int, ...] = (1, 2, 3)
    node: int = NODE
    promised: Ballot = PROMISED
    applied: int = APPLIED
    core: Proposer = field(init=False)
    now_ms: int = 0
    first_slot: dict[Ballot, int] = field(default_factory=dict)  # the first slot of a ballot's phase 1
    whole: dict[Ballot, dict[int, None]] = field(default_factory=dict)  # senders of complete promises
    own_promise: dict[Ballot, None] = field(default_factory=dict)
    values: dict[tuple[Ballot, int], bytes] = field(default_factory=dict)
    led_from_ms: dict[Ballot, int] = field(default_factory=dict)  # the first tick after phase 1

    def __post_init__(self) -> None:
        self.core = Proposer(self.node, self.members, self.promised, self.applied, LATEST)

    def step(self, message: Any) -> Effects:
        self._note(message)
        highest, stage, led_under = self.core.highest, self.core.stage, self.core.ballot
        effects = self.core.step(message)
        assert effects.writes == [], "a proposer has no disk: its own acceptor writes"
        assert self.core.highest >= highest, "the highest ballot decreased"
        resigns = self.core.stage is not Stage.LEADER and any(isinstance(s.message, Heartbeat) for s in effects.sends)
        for send in effects.sends:
            if resigns and isinstance(accept := send.message, Accept):  # flushed with its last heartbeat
                assert (stage, accept.ballot) == (Stage.LEADER, led_under)
                assert accept.chosen_upto <= self.applied
                assert self.values[accept.ballot, accept.slot] == accept.entry
            else:
                self._check(send)
        if self.core.stage is Stage.LEADER:
            ballot = self.core.ballot
            assert len(self.whole.get(ballot, ())) >= quorum(len(self.members)), f"{ballot} leads without its phase 1"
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
        """Step all these messages and return everything sent."""
        return [send for message in messages for send in self.step(message).sends]

    def tick(self, after_ms: int = 0, luck: float = 0.5) -> list[Send]:
        return self.step(Tick(self.now_ms + after_ms, luck)).sends

    def _note(self, message: Any) -> None:
        match message:
            case Tick(now_ms):
                self.now_ms = now_ms
            case Promise(ballot, node, _, _, next_page, _) if ballot == self.core.ballot and node in self.members:
                if node == self.node:
                    self.own_promise[ballot] = None
                if not next_page:
                    self.whole.setdefault(ballot, {})[node] = None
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
        before = [decode(value) for (under, at), value in self.values.items() if under == ballot and at < slot]
        if entry == Lead(ballot):
            assert self.applied >= slot - 1 or (ballot, slot) in self.values, "Lead before all under it was applied"
            assert slot - 1 <= self.applied, "Lead before every earlier slot was applied"
        elif isinstance(entry, Batch) and entry.term == ballot:
            assert Lead(ballot) in before, "its own batch before its Lead"
            assert entry.elapsed_ms <= self.core.term.elapsed_ms, "P4: a stamp ahead of its leader's time"

    def _check_window(self, ballot: Ballot) -> None:
        open_slots = [slot for under, slot in self.values if under == ballot and slot > self.applied]
        assert len(open_slots) <= limits.WINDOW_SLOTS, f"P10: {open_slots} are in flight"


# --- reaching each stage ---------------------------------------------------------------------------------------------


def promise(
    watched: Watched, node: int, votes: Iterable[Vote] = (), next_page: int = 0, truncated: int = 0, begins: int = 0
) -> Promise:
    """Return a page, starting with slot `begins`, of a promise for the proposer's ballot."""
    core = watched.core
    return Promise(core.ballot, node, begins or core.applied_upto + 1, tuple(votes), next_page, truncated)


def follow(watched: Watched, leader: Ballot = LED_BY) -> None:
    watched.run(Tick(START_MS), Heartbeat(leader, APPLIED), Tick(START_MS))


def ask(watched: Watched) -> None:
    """Let the election timeout pass."""
    watched.tick(max(START_MS - watched.now_ms, 0))
    while watched.core.stage is Stage.FOLLOWER:
        watched.tick(watched.core.wake_at_ms - watched.now_ms)


def prepare(watched: Watched) -> None:
    """Ask for pre-votes and get just enough of them."""
    ask(watched)
    for peer in watched.core.peers:
        if watched.core.stage is Stage.PRE_CANDIDATE:
            watched.run(PreVoteAnswer(watched.core.ballot, peer, True, NO_BALLOT))
    assert watched.core.stage is Stage.CANDIDATE


def lead(watched: Watched, votes: Iterable[Vote] = ()) -> list[Send]:
    """Win the election with `votes` in the own journal; return the messages at the end of phase 1, before any tick."""
    prepare(watched)
    said = watched.run(promise(watched, watched.node, votes))
    for peer in watched.core.peers:
        if watched.core.stage is Stage.CANDIDATE:
            said = watched.run(promise(watched, peer))
    assert watched.core.stage is Stage.LEADER
    return said


def establish(watched: Watched) -> None:
    """Lead, with `Lead` chosen and the clock running."""
    lead(watched)
    watched.tick()
    apply(watched, watched.applied + 1)
    watched.tick()


def apply(watched: Watched, upto: int) -> None:
    watched.run(Progress(upto, 0, watched.core.ballot))


def leader(members: tuple[int, ...] = (1, 2, 3), node: int = NODE) -> Watched:
    """Return a leader with an empty window."""
    watched = Watched(members, node)
    establish(watched)
    return watched


def entries(sends: Iterable[Send], node: int = NODE) -> dict[int, Any]:
    """Return the proposed entries by slot, as sent to the own acceptor."""
    mine = Address(node, Role.ACCEPTOR)
    found = [send.message for send in sends if send.to == mine]
    return {message.slot: decode(message.entry) for message in found if isinstance(message, Accept)}


# --- the scenes ------------------------------------------------------------------------------------------------------


@dataclass(frozen=True)
class Scene:
    """The situation of a proposer, and facts about it that it does not show."""

    name: str
    stage: Stage
    make: Callable[[Watched], Any]
    hears: bool = False  # for a follower: it has heard its leader recently
    promises: tuple[int, ...] = ()  # for a candidate: nodes with complete promises

    def build(self) -> Watched:
        watched = Watched()
        self.make(watched)
        assert watched.core.stage is self.stage, self
        return watched


def _heard_since_the_last_tick(watched: Watched) -> None:
    watched.run(Tick(START_MS), Heartbeat(LED_BY, APPLIED))


def _suspecting(watched: Watched) -> None:
    follow(watched)
    watched.run(PeerLost(LED_BY.node))


def _silent(after_ms: int) -> Callable[[Watched], None]:
    def make(watched: Watched) -> None:
        watched.run(Tick(START_MS), Heartbeat(LED_BY, APPLIED), Tick(START_MS, 0.9), Tick(START_MS + after_ms, 0.9))

    return make


def _asking_after_a_leader(watched: Watched) -> None:
    follow(watched)
    ask(watched)


def _own_promise(watched: Watched) -> None:
    prepare(watched)
    watched.run(promise(watched, NODE))


def _own_first_page(watched: Watched) -> None:
    prepare(watched)
    watched.run(promise(watched, NODE, next_page=APPLIED + 3))


def _full_window(watched: Watched) -> None:
    establish(watched)
    for name in (b"a", b"b", b"c"):
        watched.run(Submit(watched.core.ballot, (name,)), Tick(watched.now_ms))
    assert len(entries(watched.tick(limits.RETRANSMIT_MS))) == limits.WINDOW_SLOTS


def _stalled(watched: Watched) -> None:
    establish(watched)
    watched.tick(limits.LEADER_STALL_MS + 1)


def _found_open(watched: Watched) -> None:
    lead(watched, [Vote(APPLIED + 3, Ballot(1, 1), NO_OP)])
    watched.tick()


def _answered(watched: Watched) -> None:
    establish(watched)
    watched.run(HeartbeatAnswer(watched.core.ballot, 1, APPLIED), Nudge())


MINIMUM_MS = limits.ELECTION_TIMEOUT_MIN_MS

SCENES = (
    Scene("before its first tick", Stage.FOLLOWER, lambda watched: None),
    Scene("follower without a leader", Stage.FOLLOWER, lambda watched: watched.tick(START_MS)),
    Scene("follower, heard since the last tick", Stage.FOLLOWER, _heard_since_the_last_tick, hears=True),
    Scene("follower", Stage.FOLLOWER, follow, hears=True),
    Scene("follower, silence nearly long enough", Stage.FOLLOWER, _silent(MINIMUM_MS - 1), hears=True),
    Scene("follower, silence just long enough", Stage.FOLLOWER, _silent(MINIMUM_MS)),
    Scene("follower that suspects", Stage.FOLLOWER, _suspecting),
    Scene("asking", Stage.PRE_CANDIDATE, ask),
    Scene("asking, having followed", Stage.PRE_CANDIDATE, _asking_after_a_leader),
    Scene("preparing, before the own promise", Stage.CANDIDATE, prepare),
    Scene("preparing, after a page of the own promise", Stage.CANDIDATE, _own_first_page),
    Scene("preparing, after the own promise", Stage.CANDIDATE, _own_promise, promises=(NODE,)),
    Scene("leader before its first tick", Stage.LEADER, lead),
    Scene("leader that re-proposes", Stage.LEADER, _found_open),
    Scene("leader with an empty window", Stage.LEADER, establish),
    Scene("leader that was answered and nudged", Stage.LEADER, _answered),
    Scene("leader with a full window", Stage.LEADER, _full_window),
    Scene("leader after a stall", Stage.LEADER, _stalled),
)


def election_after(watched: Watched, luck: float, at_most_ms: int = 2_000) -> int:
    """Return how long the follower waits for an election; it must not start one a millisecond before its tick."""
    start_ms = watched.now_ms
    while watched.core.stage is Stage.FOLLOWER:
        assert watched.now_ms - start_ms <= at_most_ms, "never starts an election"
        watched.tick(max(0, watched.core.wake_at_ms - watched.now_ms - 1), luck)
        if watched.core.stage is Stage.FOLLOWER:
            watched.tick(1, luck)
    return watched.now_ms - start_ms
