"""The node model for exhaustive.py: production cores as interned, immutable states with memoized steps."""

import copy
from collections import deque
from collections.abc import Hashable, Iterator
from dataclasses import dataclass, fields, replace
from typing import Any, Final

from lessor.core.ballot import NO_BALLOT
from lessor.core.effects import Address, Effects, Role, Send
from lessor.core.paxos.acceptor import Acceptor
from lessor.core.paxos.catch_up import CatchUp, SnapshotDownload
from lessor.core.paxos.leader import LeaderTerm
from lessor.core.paxos.learner import Learner
from lessor.core.paxos.progress import FollowerTracker, VersionUpgrade
from lessor.core.paxos.proposer import Candidacy, PhaseOne, Proposer, Stage
from lessor.core.paxos.step_down import ProgressTimeout, RoleLiveness
from lessor.core.paxos.term_clock import TermClock
from lessor.core.state.machine import StateMachine
from lessor.core.state.records import StateHeader
from lessor.core.wire.codec import encode
from lessor.core.wire.commands import Command, Ping
from lessor.core.wire.messages import (
    Accept,
    Chosen,
    Fetched,
    Heartbeat,
    HeartbeatResponse,
    Leadership,
    Prepare,
    PreVote,
    PreVoteResponse,
    Submit,
    Tick,
    Vote,
    WriteVote,
)
from lessor.core.wire.versions import LATEST

from ..support.acceptors import check_durable
from .disk import Disk
from .learner import WatchedLearner

MEMBERS: Final = (1, 2, 3)
ROLES: Final = (Role.PROPOSER, Role.ACCEPTOR, Role.LEARNER)
UNDELIVERED: Final = (PreVote, PreVoteResponse, HeartbeatResponse, Leadership)
"""Never delivered: pre-votes are always granted, and the others only affect liveness or client responses."""

MAX_ELECTION_TICKS: Final = 100
"""Enough ticks for an isolated leader to step down and start an election. A single-node cluster never does."""

Label = tuple[Any, ...]
"""An event at a node: a verb, its argument, and an optional crash point."""


@dataclass(frozen=True, slots=True)
class Bounds:
    """The size of a world. Everything that can happen within these bounds is explored, unless `depth` cuts it off."""

    slots: int = 1  # proposals beyond are lost
    elections: int = 2
    crashes: int = 0
    timers: int = 0  # for a leader's heartbeats and retransmissions, and a learner's saves and catch-up
    submits: int = 0
    heartbeats: bool = False  # otherwise lost
    learners: bool = True
    split: bool = False  # explore the roles of a node separately; otherwise they act as one
    depth: int | None = None
    proposers: tuple[int, ...] = (1, 2)

    def __str__(self) -> str:
        counts = (
            (self.slots, "slot"),
            (self.elections, "election"),
            (self.crashes, "crash"),
            (self.timers, "timer"),
            (self.submits, "command"),
        )
        parts = [f"{count} {noun}{('es' if noun == 'crash' else 's') * (count > 1)}" for count, noun in counts if count]
        parts += ["heartbeats"] * self.heartbeats + ["no learners"] * (not self.learners)
        parts += ["roles apart"] * self.split + [f"to depth {self.depth}"] * (self.depth is not None)
        return ", ".join(parts)


@dataclass(frozen=True, slots=True)
class StartElection:
    """Advances a proposer's clock until it starts an election, and grants it the pre-vote."""


@dataclass(frozen=True, slots=True)
class FireTimer:
    """Advances a proposer's or learner's clock until its next timer fires."""


# --- keys ------------------------------------------------------------------------------------------------------------

PACING_FIELDS = (
    "_pacers",
    "_retry_timer",
    "_timer",
    "_grace",
    "_attempts",
    "_part_bytes",
    "_requested_at_ms",
    "_responded_at_ms",
    "_waits_ms",
    "resend_ms",
    "peers_asked_at_ms",
    "announce_at_ms",
    "is_slow",
)
"""These only decide how long a timer takes, and here any timer may fire at any moment."""

IGNORED_FIELDS = frozenset(
    {
        "counters",
        "_counters",
        "_abstention",
        "_unsaved_bytes",
        "_reports",
        "_voters",
        "_queries",
        "fan_out",
        *PACING_FIELDS,
    }
)
"""Fields that do not affect behaviour here: statistics, counts far below their limits, and undelivered responses.

No learner is told that its node is the leader, so leaders send each `Accept` to all peers at once. The network can
still delay any of them.
"""


PARTS = (
    Candidacy,
    PhaseOne,
    LeaderTerm,
    TermClock,
    FollowerTracker,
    VersionUpgrade,
    ProgressTimeout,
    RoleLiveness,
    CatchUp,
    SnapshotDownload,
)
"""The objects in which a core keeps its state."""


def freeze(value: Any) -> Hashable:
    """Return the key of a value: equal keys mean equal behaviour.

    The order of a dict is ignored: it affects only the order of a core's sends, and the network has none.
    """
    match value:
        case dict():
            return frozenset((key, freeze(item)) for key, item in value.items())
        case list() | tuple() | deque():
            return tuple(freeze(item) for item in value)
        case bytearray():
            return bytes(value)
        case StateMachine():
            return value.snapshot()
        case _ if isinstance(value, PARTS):
            return freeze_core(value)
        case _:
            # an object that equals only itself would make every state new, and the search endless
            assert type(value).__hash__ is not object.__hash__ or value is None, f"{value} needs a key"
            return value


def freeze_core(core: Any) -> Hashable:
    """Return the key of a core, or of one of its parts."""
    return type(core), tuple(freeze(item) for name, item in vars(core).items() if name not in IGNORED_FIELDS)


def reset_clock(core: Proposer | Acceptor | Learner) -> None:
    """Reset a core's clock, and all times that it remembers, to 0."""
    now_ms = core.now_ms if isinstance(core, Proposer) else core._now_ms
    _shift_times(core, now_ms)


def _shift_times(part: Any, by_ms: int) -> None:
    attributes = vars(part)
    for name, item in attributes.items():
        if isinstance(item, PARTS):
            _shift_times(item, by_ms)
        elif name == "in_flight":
            attributes[name] = {
                slot: (entry, first - by_ms, last - by_ms) for slot, (entry, first, last) in item.items()
            }
        elif name.endswith("at_ms") and isinstance(item, dict):
            attributes[name] = {key: at - by_ms for key, at in item.items()}
        elif name.endswith(("now_ms", "at_ms", "since_ms")) and item is not None:
            attributes[name] = item - by_ms


# --- stored states ---------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Step:
    """The result of one core and one message: its next state, its effects, and what it considers chosen."""

    core: int
    writes: tuple[Any, ...]
    sends: tuple[Send, ...]
    claims: tuple[Vote, ...] = ()
    problem: str = ""


@dataclass(frozen=True, slots=True)
class NodeState:
    """One node: the numbers of its disk and cores, and the pending messages between its roles."""

    disk: int
    cores: tuple[int, int, int]
    inboxes: tuple[tuple[Any, ...], ...] = ((), (), ())


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of one event for a node and the world."""

    node: int
    facts: int  # messages sent and votes written
    claims: tuple[Vote, ...]
    wrote: bool
    problem: str


class Interner:
    """Assigns consecutive numbers to distinct keys, and stores one value for each."""

    def __init__(self) -> None:
        self.by_key: dict[Hashable, int] = {}
        self.values: list[Any] = []

    def intern(self, key: Hashable, value: Any) -> int:
        """Return the number of `key`."""
        index = self.by_key.setdefault(key, len(self.values))
        if index == len(self.values):
            self.values.append(value)
        return index


ELECTIONS, CRASHES, TIMERS, SUBMITS = range(4)
BEFORE, AFTER = "dies before the commit", "dies between commit and send"


def spend(budgets: tuple[int, ...], index: int) -> tuple[int, ...]:
    """Subtract one from a budget."""
    return (*budgets[:index], budgets[index] - 1, *budgets[index + 1 :])


# --- all nodes -------------------------------------------------------------------------------------------------------


class NodeModel:
    """The transition function of a node, over interned states."""

    def __init__(self, bounds: Bounds, *, check_disk: bool, sends_early: bool) -> None:
        self.bounds = bounds
        self.check_disk = check_disk
        self.sends_early = sends_early
        self.cores = Interner()
        self.steps: dict[tuple[int, Any], Step] = {}
        self.disks = Interner()
        self.states = Interner()
        self.facts = Interner()
        self.addressed = dict.fromkeys(MEMBERS, 0)  # the facts that are messages to a node
        self.votes = 0  # the facts that are votes
        self.delivered: list[dict[int, Outcome]] = []  # by node state: the result of each message
        self.ignored: list[int] = []  # by node state: the messages without any effect
        self._outcomes: dict[Label, Outcome] = {}
        self._choices: dict[tuple[int, tuple[int, ...]], list[tuple[Label, tuple[int, ...]]]] = {}

    # --- one event at one node ---------------------------------------------------------------------------------------

    def start(self, number: int) -> int:
        """Return the node that starts with an empty disk."""
        return self._restart(number, self._disk_number(_initial_disk()), [])[0]

    def outcome(self, node: int, label: Label) -> Outcome:
        """Return the result of this event at that node."""
        result = self._outcomes.get((node, *label))
        if result is None:
            result = self._outcomes[node, *label] = self._compute_outcome(node, label)
        return result

    def deliver(self, node: int, fact: int) -> Outcome:
        """Compute the result of a message at a node, and cache it in `delivered`."""
        result = self.delivered[node][fact] = self._compute_outcome(node, ("gets", fact))
        if result == Outcome(node, 0, (), wrote=False, problem=""):
            self.ignored[node] |= 1 << fact
        return result

    def choices(self, node: int, budgets: tuple[int, ...]) -> list[tuple[Label, tuple[int, ...]]]:
        """Return the events that need no message from a peer, each with the remaining budgets."""
        result = self._choices.get((node, budgets))
        if result is None:
            result = self._choices[node, budgets] = list(self._choose(node, budgets))
        return result

    def _choose(self, node: int, budgets: tuple[int, ...]) -> Iterator[tuple[Label, tuple[int, ...]]]:
        state: NodeState = self.states.values[node]
        proposer: Proposer = self.cores.values[state.cores[0]]
        learner: Learner = self.cores.values[state.cores[2]]
        for role, inbox in zip(ROLES, state.inboxes, strict=True):
            if inbox:
                yield ("takes", role), budgets
                if budgets[CRASHES] and role is Role.ACCEPTOR:
                    yield ("takes", role, AFTER), spend(budgets, CRASHES)
        if budgets[CRASHES]:
            yield ("crashes",), spend(budgets, CRASHES)
        if budgets[ELECTIONS] and proposer.node in self.bounds.proposers:
            yield ("stands",), spend(budgets, ELECTIONS)
            if budgets[CRASHES] and not self.bounds.split:
                yield ("stands", BEFORE), spend(spend(budgets, ELECTIONS), CRASHES)
                yield ("stands", AFTER), spend(spend(budgets, ELECTIONS), CRASHES)
        if budgets[SUBMITS] and proposer.stage is Stage.LEADER:
            yield ("is asked", budgets[SUBMITS]), spend(budgets, SUBMITS)
            if budgets[CRASHES] and not self.bounds.split:
                yield ("is asked", budgets[SUBMITS], BEFORE), spend(spend(budgets, SUBMITS), CRASHES)
                yield ("is asked", budgets[SUBMITS], AFTER), spend(spend(budgets, SUBMITS), CRASHES)
        if budgets[TIMERS]:
            if proposer.stage is Stage.LEADER:
                yield ("fires", Role.PROPOSER), spend(budgets, TIMERS)
            if learner.wake_at_ms is not None:
                yield ("fires", Role.LEARNER), spend(budgets, TIMERS)

    def _compute_outcome(self, node: int, label: Label) -> Outcome:
        state: NodeState = self.states.values[node]
        crash_point = label[-1] if label[-1] in (BEFORE, AFTER) else ""
        match label:
            case ("gets", fact, *_):
                to, message = self.facts.values[fact]
                return self._run(node, to.role, message, crash_point=crash_point)
            case ("takes", role, *_):
                index = ROLES.index(role)
                message, *rest = state.inboxes[index]
                inboxes = (*state.inboxes[:index], tuple(rest), *state.inboxes[index + 1 :])
                dequeued = self._node_number(replace(state, inboxes=inboxes))
                return self._run(dequeued, role, message, crash_point=crash_point)
            case ("stands", *_):
                return self._run(node, Role.PROPOSER, StartElection(), crash_point=crash_point)
            case ("is asked", number, *_):
                proposer = self.cores.values[state.cores[0]]
                command = encode(Command(number, 0, number, 0, Ping(())))
                return self._run(node, Role.PROPOSER, Submit(proposer.ballot, (command,)), crash_point=crash_point)
            case ("fires", role):
                return self._run(node, role, FireTimer())
            case _:
                claims: list[Vote] = []
                number = self.cores.values[state.cores[0]].node
                return Outcome(*self._restart(number, state.disk, claims), tuple(claims), False, "")

    def _restart(self, number: int, disk_number: int, claims: list[Vote]) -> tuple[int, int]:
        """Return the node that starts from a disk, and what it has sent by then."""
        disk: Disk = self.disks.values[disk_number]
        learner = WatchedLearner(number, MEMBERS, disk.lease_state())
        acceptor = disk.plain_acceptor(number, MEMBERS, learner.applied_upto)
        proposer = Proposer(number, MEMBERS, acceptor.promised, learner.applied_upto, LATEST)
        cores: list[Any] = [proposer, acceptor, learner]
        for core in cores:
            core.step(Tick(0, 0.0))
        first, second, third = (self.cores.intern(freeze_core(core), core) for core in cores)
        node = self._node_number(NodeState(disk_number, (first, second, third)))
        facts = 0
        for send in acceptor.recover().sends:
            if self.bounds.split:
                node = self._enqueue_local(node, send)
            else:
                outcome = self._run(node, Role.LEARNER, send.message)
                node, facts = outcome.node, facts | outcome.facts
                claims += outcome.claims
        return node, facts

    def _enqueue_local(self, node: int, send: Send) -> int:
        state: NodeState = self.states.values[node]
        assert isinstance(send.to, Address)
        index = ROLES.index(send.to.role)
        inboxes = (*state.inboxes[:index], (*state.inboxes[index], send.message), *state.inboxes[index + 1 :])
        return self._node_number(replace(state, inboxes=inboxes))

    def _run(self, node: int, role: Role, message: Any, *, crash_point: str = "") -> Outcome:
        """Deliver a message and all local messages that follow from it, optionally crashing at the first commit."""
        state: NodeState = self.states.values[node]
        number = self.cores.values[state.cores[0]].node
        disk, cores, inboxes = state.disk, list(state.cores), [list(inbox) for inbox in state.inboxes]
        todo = deque([(role, message)])
        claims: list[Vote] = []
        facts, wrote, problem = 0, False, ""
        while todo and not problem:
            role, message = todo.popleft()
            index = ROLES.index(role)
            step = self._step(cores[index], message)
            cores[index] = step.core
            problem = step.problem
            claims += step.claims
            if crash_point == BEFORE and step.writes and role is Role.ACCEPTOR:
                last, facts_after = self._restart(number, disk, claims)
                return Outcome(last, facts | facts_after, tuple(claims), True, problem)
            disk_at_send = disk
            if step.writes:
                wrote = wrote or role is Role.ACCEPTOR
                disk = self._commit(disk, role, step.writes, cores[2])
                if isinstance(message, Accept):
                    facts |= self._record_votes(number, step.writes)
                disk_at_send = disk_at_send if self.sends_early else disk
            sent = 0
            for send in step.sends:
                sent |= self._send(number, send, todo, inboxes)
            if self.check_disk and not problem:
                problem = self._check(number, self.cores.values[step.core], disk_at_send, step.sends)
            if crash_point == AFTER and step.writes and role is Role.ACCEPTOR:
                last, facts_after = self._restart(number, disk, claims)
                return Outcome(last, facts | facts_after, tuple(claims), True, problem)
            facts |= sent
        after = NodeState(disk, (cores[0], cores[1], cores[2]), tuple(tuple(inbox) for inbox in inboxes))
        return Outcome(self._node_number(after), facts, tuple(claims), wrote, problem)

    def _send(self, number: int, send: Send, todo: deque[Any], inboxes: list[list[Any]]) -> int:
        """Deliver a message within the node, or return the fact that it becomes if it leaves the node."""
        to, message = send.to, send.message
        if not isinstance(to, Address) or to.role not in ROLES or isinstance(message, UNDELIVERED):
            return 0
        if isinstance(message, Accept) and message.slot > self.bounds.slots:
            return 0
        if to.role is Role.PROPOSER and to.node not in self.bounds.proposers:
            return 0
        if isinstance(message, Heartbeat) and not self.bounds.heartbeats:
            return 0
        if to.role is Role.LEARNER and not self.bounds.learners:
            return 0
        if to.node != number:
            fact = 1 << self.facts.intern((to, message), (to, message))
            self.addressed[to.node] |= fact
            return fact
        if self.bounds.split:
            inboxes[ROLES.index(to.role)].append(message)
        else:
            todo.append((to.role, message))
        return 0

    def _record_votes(self, number: int, writes: tuple[Any, ...]) -> int:
        facts = 0
        for row in writes:
            if isinstance(row, WriteVote):
                facts |= 1 << self.facts.intern((number, row.vote), (number, row.vote))
        self.votes |= facts
        return facts

    def _commit(self, number: int, role: Role, writes: tuple[Any, ...], learner: int) -> int:
        disk: Disk = self.disks.values[number]
        after = replace(disk, votes=dict(disk.votes))
        if role is Role.ACCEPTOR:
            after.commit(writes)
        else:
            after.write(copy.deepcopy(self.cores.values[learner].state), writes)
        return self._disk_number(after)

    def _disk_number(self, disk: Disk) -> int:
        key = tuple(freeze(getattr(disk, spec.name)) for spec in fields(Disk))
        return self.disks.intern(key, disk)

    def _node_number(self, node: NodeState) -> int:
        index = self.states.intern(node, node)
        if index == len(self.ignored):
            self.ignored.append(0)
            self.delivered.append({})
        return index

    # --- one core and one message ------------------------------------------------------------------------------------

    def _step(self, core: int, message: Any) -> Step:
        result = self.steps.get((core, message))
        if result is None:
            result = self.steps[core, message] = self._compute_step(core, message)
        return result

    def _compute_step(self, number: int, message: Any) -> Step:
        core = copy.deepcopy(self.cores.values[number])
        claims: list[Vote] = []
        if isinstance(core, WatchedLearner):
            core.watch = claims.append
        try:
            effects = _step_with_tick(core, message)
        except Exception as error:  # noqa: BLE001 - any exception ends a real node
            return Step(number, (), (), (), f"a node stopped itself: {type(error).__name__}: {error}")
        if isinstance(core, WatchedLearner):
            del core.watch
        for send in effects.sends:
            match send.message:
                case Fetched(_, votes, _):
                    claims += votes
                case Chosen(vote):
                    claims.append(vote)
        after = self.cores.intern(freeze_core(core), core)
        return Step(after, tuple(effects.writes), tuple(effects.sends), tuple(claims))

    def _check(self, number: int, core: Any, disk_number: int, sends: tuple[Send, ...]) -> str:
        """P2: everything sent was written, and a restart leads to the running state."""
        disk: Disk = self.disks.values[disk_number]
        if isinstance(core, Acceptor):
            try:
                check_durable(core, disk, sends)
            except (AssertionError, KeyError) as error:
                return f"P2: acceptor {number}: {str(error).splitlines()[0]}"
        for send in sends:
            ballot = send.message.ballot if isinstance(send.message, Prepare | Accept) else NO_BALLOT
            if disk.promised < ballot and send.to != Address(number, Role.ACCEPTOR):
                return f"P2: proposer {number} uses ballot {ballot}, which its own disk does not know"
        return ""


def _initial_disk() -> Disk:
    """Return the disk of a node in a new cluster with the newest state version."""
    disk = Disk()
    disk.save(StateMachine(StateHeader(version=LATEST)), replaced=False)
    return disk


def _step_with_tick(core: Any, message: Any) -> Effects:
    """Step like an actor: the message, then a tick."""
    effects = Effects()

    def step(event: Any) -> None:
        result = core.step(event)
        effects.writes.extend(result.writes)
        effects.sends.extend(result.sends)

    match message:
        case StartElection():
            before = core.ballot
            for _ in range(MAX_ELECTION_TICKS):
                if core.stage in (Stage.PRE_CANDIDATE, Stage.CANDIDATE) and core.ballot != before:
                    break
                step(Tick(core.wake_at_ms, 0.0))
            for peer in core.peers:
                if core.stage is Stage.PRE_CANDIDATE:
                    step(PreVoteResponse(core.ballot, peer, True, NO_BALLOT))
            step(Tick(core.now_ms, 0.0))
            reset_clock(core)
        case FireTimer():
            step(Tick(core.wake_at_ms, 0.0))
            reset_clock(core)
        case _:
            step(message)
            step(Tick(0, 0.0))
    return effects
