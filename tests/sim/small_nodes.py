"""The nodes of a small world: production cores as numbered, immutable states, so that each step is computed once."""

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
from lessor.core.state.machine import LeaseState
from lessor.core.state.records import StateHeader
from lessor.core.wire.codec import encode
from lessor.core.wire.commands import Command, Ping
from lessor.core.wire.messages import (
    Accept,
    Chosen,
    Fetched,
    Heartbeat,
    HeartbeatAnswer,
    Leadership,
    Prepare,
    PreVote,
    PreVoteAnswer,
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
UNHEARD: Final = (PreVote, HeartbeatAnswer, Leadership)
"""Messages that are not delivered: pre-votes are always granted, the others concern only liveness or client answers."""

PATIENCE: Final = 100
"""More timers than fire until an isolated leader has given up and started an election; a single node never does."""

Label = tuple[Any, ...]
"""What happens at a node: a verb, its argument, and perhaps that the node dies of it."""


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
        """Describe the world."""
        counted = (
            (self.slots, "slot"),
            (self.elections, "election"),
            (self.crashes, "crash"),
            (self.timers, "timer"),
            (self.submits, "command"),
        )
        words = [
            f"{count} {what}{('es' if what == 'crash' else 's') * (count > 1)}" for count, what in counted if count
        ]
        words += ["heartbeats"] * self.heartbeats + ["no learners"] * (not self.learners)
        words += ["roles apart"] * self.split + [f"to depth {self.depth}"] * (self.depth is not None)
        return ", ".join(words)


@dataclass(frozen=True, slots=True)
class Stand:
    """Tells a proposer that time passes without messages until it starts an election, and grants it the pre-vote."""


@dataclass(frozen=True, slots=True)
class Fire:
    """Tells a proposer or a learner that time passes until its next timer fires."""


# --- keys ------------------------------------------------------------------------------------------------------------

COUNTED = frozenset({"counters", "_counters", "_abstention", "_unsaved_bytes", "_reports", "_voters", "fan_out"})
"""What decides nothing here: figures for operators, or far below their limit, and answers that are not delivered.

No learner hears that its node leads, so leaders send each `Accept` to all at once. The network may delay any of
them."""


PARTS = (
    Candidacy,
    PhaseOne,
    LeaderTerm,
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
        case LeaseState():
            return value.snapshot()
        case _ if isinstance(value, PARTS):
            return freeze_core(value)
        case _:
            # an object that equals only itself would make every state new, and the search endless
            assert type(value).__hash__ is not object.__hash__ or value is None, f"{value} needs a key"
            return value


def freeze_core(core: Any) -> Hashable:
    """Return the key of a core, or of one of its parts."""
    return type(core), tuple(freeze(item) for name, item in vars(core).items() if name not in COUNTED)


def set_back(core: Proposer | Acceptor | Learner) -> None:
    """Reset a core's clock, and all times that it remembers, to 0."""
    now_ms = core.now_ms if isinstance(core, Proposer) else core._now_ms
    _shift_times(core, now_ms)


def _shift_times(part: Any, by_ms: int) -> None:
    own = vars(part)
    for name, item in own.items():
        if isinstance(item, PARTS):
            _shift_times(item, by_ms)
        elif name == "in_flight":
            own[name] = {slot: (entry, first - by_ms, last - by_ms) for slot, (entry, first, last) in item.items()}
        elif name.endswith("at_ms") and isinstance(item, dict):
            own[name] = {key: at - by_ms for key, at in item.items()}
        elif name.endswith(("now_ms", "at_ms", "since_ms")) and item is not None:
            own[name] = item - by_ms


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
    told: tuple[tuple[Any, ...], ...] = ((), (), ())


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of one event for a node and the world."""

    node: int
    facts: int  # messages sent and votes written
    claims: tuple[Vote, ...]
    wrote: bool
    problem: str


class Numbers:
    """Gives equal keys the same number and keeps one example of each."""

    def __init__(self) -> None:
        self.by_key: dict[Hashable, int] = {}
        self.specimens: list[Any] = []

    def number(self, key: Hashable, specimen: Any) -> int:
        """Return the number of `key`."""
        found = self.by_key.setdefault(key, len(self.specimens))
        if found == len(self.specimens):
            self.specimens.append(specimen)
        return found


ELECTIONS, CRASHES, TIMERS, SUBMITS = range(4)
BEFORE, AFTER = "dies before the commit", "dies between commit and send"


def less(left: tuple[int, ...], which: int) -> tuple[int, ...]:
    """Subtract one from a budget."""
    return (*left[:which], left[which] - 1, *left[which + 1 :])


# --- all nodes -------------------------------------------------------------------------------------------------------


class Nodes:
    """Everything that can happen at a node of a small world, by the numbers of its states."""

    def __init__(self, bounds: Bounds, *, check_disk: bool, speaks_early: bool) -> None:
        """Start without known states."""
        self.bounds = bounds
        self.check_disk = check_disk
        self.speaks_early = speaks_early
        self.cores = Numbers()
        self.steps: dict[tuple[int, Any], Step] = {}
        self.disks = Numbers()
        self.states = Numbers()
        self.facts = Numbers()
        self.addressed = dict.fromkeys(MEMBERS, 0)  # the facts that are messages to a node
        self.votes = 0  # the facts that are votes
        self.heard: list[dict[int, Outcome]] = []  # by node state: the result of each message
        self.deaf: list[int] = []  # by node state: the messages without any effect
        self._outcomes: dict[Label, Outcome] = {}
        self._choices: dict[tuple[int, tuple[int, ...]], list[tuple[Label, tuple[int, ...]]]] = {}

    # --- one event at one node ---------------------------------------------------------------------------------------

    def start(self, number: int) -> int:
        """Return the node that starts with an empty disk."""
        return self._restart(number, self._disk_number(_first_disk()), [])[0]

    def outcome(self, node: int, label: Label) -> Outcome:
        """Return the result of this event at that node."""
        found = self._outcomes.get((node, *label))
        if found is None:
            found = self._outcomes[node, *label] = self._happen(node, label)
        return found

    def hear(self, node: int, fact: int) -> Outcome:
        """Compute the result of a message at that node; later it is found in `heard`."""
        found = self.heard[node][fact] = self._happen(node, ("gets", fact))
        if found == Outcome(node, 0, (), wrote=False, problem=""):
            self.deaf[node] |= 1 << fact
        return found

    def choices(self, node: int, left: tuple[int, ...]) -> list[tuple[Label, tuple[int, ...]]]:
        """Return what a node can do without a message from another, and the remaining budgets."""
        found = self._choices.get((node, left))
        if found is None:
            found = self._choices[node, left] = list(self._choose(node, left))
        return found

    def _choose(self, node: int, left: tuple[int, ...]) -> Iterator[tuple[Label, tuple[int, ...]]]:
        state: NodeState = self.states.specimens[node]
        proposer: Proposer = self.cores.specimens[state.cores[0]]
        learner: Learner = self.cores.specimens[state.cores[2]]
        for role, told in zip(ROLES, state.told, strict=True):
            if told:
                yield ("takes", role), left
                if left[CRASHES] and role is Role.ACCEPTOR:
                    yield ("takes", role, AFTER), less(left, CRASHES)
        if left[CRASHES]:
            yield ("crashes",), less(left, CRASHES)
        if left[ELECTIONS] and proposer.node in self.bounds.proposers:
            yield ("stands",), less(left, ELECTIONS)
            if left[CRASHES] and not self.bounds.split:
                yield ("stands", BEFORE), less(less(left, ELECTIONS), CRASHES)
                yield ("stands", AFTER), less(less(left, ELECTIONS), CRASHES)
        if left[SUBMITS] and proposer.stage is Stage.LEADER:
            yield ("is asked", left[SUBMITS]), less(left, SUBMITS)
            if left[CRASHES] and not self.bounds.split:
                yield ("is asked", left[SUBMITS], BEFORE), less(less(left, SUBMITS), CRASHES)
                yield ("is asked", left[SUBMITS], AFTER), less(less(left, SUBMITS), CRASHES)
        if left[TIMERS]:
            if proposer.stage is Stage.LEADER:
                yield ("fires", Role.PROPOSER), less(left, TIMERS)
            if learner.wake_at_ms is not None:
                yield ("fires", Role.LEARNER), less(left, TIMERS)

    def _happen(self, node: int, label: Label) -> Outcome:
        state: NodeState = self.states.specimens[node]
        dies = label[-1] if label[-1] in (BEFORE, AFTER) else ""
        match label:
            case ("gets", fact, *_):
                to, message = self.facts.specimens[fact]
                return self._run(node, to.role, message, dies=dies)
            case ("takes", role, *_):
                index = ROLES.index(role)
                message, *rest = state.told[index]
                told = (*state.told[:index], tuple(rest), *state.told[index + 1 :])
                without = self._node_number(replace(state, told=told))
                return self._run(without, role, message, dies=dies)
            case ("stands", *_):
                return self._run(node, Role.PROPOSER, Stand(), dies=dies)
            case ("is asked", number, *_):
                proposer = self.cores.specimens[state.cores[0]]
                command = encode(Command(number, 0, number, 0, Ping(())))
                return self._run(node, Role.PROPOSER, Submit(proposer.ballot, (command,)), dies=dies)
            case ("fires", role):
                return self._run(node, role, Fire())
            case _:
                claims: list[Vote] = []
                number = self.cores.specimens[state.cores[0]].node
                return Outcome(*self._restart(number, state.disk, claims), tuple(claims), False, "")

    def _restart(self, number: int, disk_number: int, claims: list[Vote]) -> tuple[int, int]:
        """Return the node that starts from a disk, and what it has sent by then."""
        disk: Disk = self.disks.specimens[disk_number]
        learner = WatchedLearner(number, MEMBERS, disk.lease_state())
        acceptor = disk.plain_acceptor(number, MEMBERS, learner.applied_upto)
        proposer = Proposer(number, MEMBERS, acceptor.promised, learner.applied_upto, LATEST)
        cores: list[Any] = [proposer, acceptor, learner]
        for core in cores:
            core.step(Tick(0, 0.0))
        first, second, third = (self.cores.number(freeze_core(core), core) for core in cores)
        node = self._node_number(NodeState(disk_number, (first, second, third)))
        said = 0
        for send in acceptor.recover().sends:
            if self.bounds.split:
                node = self._tell(node, send)
            else:
                outcome = self._run(node, Role.LEARNER, send.message)
                node, said = outcome.node, said | outcome.facts
                claims += outcome.claims
        return node, said

    def _tell(self, node: int, send: Send) -> int:
        state: NodeState = self.states.specimens[node]
        assert isinstance(send.to, Address)
        index = ROLES.index(send.to.role)
        told = (*state.told[:index], (*state.told[index], send.message), *state.told[index + 1 :])
        return self._node_number(replace(state, told=told))

    def _run(self, node: int, role: Role, message: Any, *, dies: str = "") -> Outcome:
        """Give a message to a role, and the resulting ones to the other roles; or die at the first commit."""
        state: NodeState = self.states.specimens[node]
        number = self.cores.specimens[state.cores[0]].node
        disk, cores, inboxes = state.disk, list(state.cores), [list(told) for told in state.told]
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
            if dies == BEFORE and step.writes and role is Role.ACCEPTOR:
                last, facts_after = self._restart(number, disk, claims)
                return Outcome(last, facts | facts_after, tuple(claims), True, problem)
            spoken_over = disk
            if step.writes:
                wrote = wrote or role is Role.ACCEPTOR
                disk = self._commit(disk, role, step.writes, cores[2])
                if isinstance(message, Accept):
                    facts |= self._written(number, step.writes)
                spoken_over = spoken_over if self.speaks_early else disk
            said = 0
            for send in step.sends:
                said |= self._send(number, send, todo, inboxes)
            if self.check_disk and not problem:
                problem = self._check(number, self.cores.specimens[step.core], spoken_over, step.sends)
            if dies == AFTER and step.writes and role is Role.ACCEPTOR:
                last, facts_after = self._restart(number, disk, claims)
                return Outcome(last, facts | facts_after, tuple(claims), True, problem)
            facts |= said
        after = NodeState(disk, (cores[0], cores[1], cores[2]), tuple(tuple(told) for told in inboxes))
        return Outcome(self._node_number(after), facts, tuple(claims), wrote, problem)

    def _send(self, number: int, send: Send, todo: deque[Any], inboxes: list[list[Any]]) -> int:
        """Deliver a message within the node, or return the fact that it becomes if it leaves the node."""
        to, message = send.to, send.message
        if not isinstance(to, Address) or to.role not in ROLES or isinstance(message, UNHEARD):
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
            fact = 1 << self.facts.number((to, message), (to, message))
            self.addressed[to.node] |= fact
            return fact
        if self.bounds.split:
            inboxes[ROLES.index(to.role)].append(message)
        else:
            todo.append((to.role, message))
        return 0

    def _written(self, number: int, writes: tuple[Any, ...]) -> int:
        facts = 0
        for row in writes:
            if isinstance(row, WriteVote):
                facts |= 1 << self.facts.number((number, row.vote), (number, row.vote))
        self.votes |= facts
        return facts

    def _commit(self, number: int, role: Role, writes: tuple[Any, ...], learner: int) -> int:
        disk: Disk = self.disks.specimens[number]
        after = replace(disk, votes=dict(disk.votes))
        if role is Role.ACCEPTOR:
            after.commit(writes)
        else:
            after.write(copy.deepcopy(self.cores.specimens[learner].state), writes)
        return self._disk_number(after)

    def _disk_number(self, disk: Disk) -> int:
        key = tuple(freeze(getattr(disk, each.name)) for each in fields(Disk))
        return self.disks.number(key, disk)

    def _node_number(self, node: NodeState) -> int:
        found = self.states.number(node, node)
        if found == len(self.deaf):
            self.deaf.append(0)
            self.heard.append({})
        return found

    # --- one core and one message ------------------------------------------------------------------------------------

    def _step(self, core: int, message: Any) -> Step:
        found = self.steps.get((core, message))
        if found is None:
            found = self.steps[core, message] = self._take(core, message)
        return found

    def _take(self, number: int, message: Any) -> Step:
        core = copy.deepcopy(self.cores.specimens[number])
        claims: list[Vote] = []
        if isinstance(core, WatchedLearner):
            core.watch = claims.append
        try:
            effects = _stepped(core, message)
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
        after = self.cores.number(freeze_core(core), core)
        return Step(after, tuple(effects.writes), tuple(effects.sends), tuple(claims))

    def _check(self, number: int, core: Any, disk_number: int, sends: tuple[Send, ...]) -> str:
        """P2: everything sent was written, and a restart leads to the running state."""
        disk: Disk = self.disks.specimens[disk_number]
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


def _first_disk() -> Disk:
    """Return the disk of a node in a new cluster with the newest state version."""
    disk = Disk()
    disk.save(LeaseState(StateHeader(version=LATEST)), replaced=False)
    return disk


def _stepped(core: Any, message: Any) -> Effects:
    """Step as a shell does: the message, then a tick."""
    effects = Effects()

    def step(each: Any) -> None:
        done = core.step(each)
        effects.writes.extend(done.writes)
        effects.sends.extend(done.sends)

    match message:
        case Stand():
            before = core.ballot
            for _ in range(PATIENCE):
                if core.stage in (Stage.PRE_CANDIDATE, Stage.CANDIDATE) and core.ballot != before:
                    break
                step(Tick(core.wake_at_ms, 0.0))
            for peer in core.peers:
                if core.stage is Stage.PRE_CANDIDATE:
                    step(PreVoteAnswer(core.ballot, peer, True, NO_BALLOT))
            step(Tick(core.now_ms, 0.0))
            set_back(core)
        case Fire():
            step(Tick(core.wake_at_ms, 0.0))
            set_back(core)
        case _:
            step(message)
            step(Tick(0, 0.0))
    return effects
