"""A model checker for the production cores: explores every delivery order, loss and crash in small worlds.

A world has three nodes. Each runs the production proposer, acceptor and learner in the same step, commit, send cycle
as actors/base.py. Within the world's budgets (elections, crashes, timers, submissions, slots), the explorer visits
every reachable state breadth first, so a violation comes with a shortest trace.

These reductions keep the search small without losing cases:

- The set of sent messages only grows. Any of them can be delivered at any later time, any number of times, or never,
  which covers delay, reordering, duplication and loss. A node's messages to itself are delivered once and in order,
  unless it crashes.
- There are no clocks; the explorer decides when a timer fires. Decisions depend only on time differences, so a core's
  clock is reset to 0 after each timer.
- Pre-votes are always granted, which allows more elections than real peers would. No guarantee depends on a rejected
  pre-vote.
- Everything that one event causes within a node is a single step, unless roles are explored separately. A crash may
  interrupt the step just before its first commit, or between that commit and the sends.
- A stopped node is indistinguishable from an idle one, so a crashed node restarts immediately.
- The cores are deterministic, so the result of each (core, message) pair is memoized.
"""

import gc
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, fields, is_dataclass, replace
from itertools import pairwise
from typing import Any, Final
from unittest import mock

from lessor.core import limits
from lessor.core.ballot import Ballot, quorum
from lessor.core.wire.codec import decode
from lessor.core.wire.messages import Vote

from .mutants.registry import MUTANTS
from .node_model import AFTER, BEFORE, CRASHES, MEMBERS, ROLES, Bounds, Label, NodeModel, NodeState, Outcome, spend

State = tuple[tuple[int, int, int], int, tuple[int, ...]]
"""The nodes, the facts (one bit per message sent and vote written), and the remaining budgets."""


@dataclass(slots=True)
class Report:
    """The result of an exploration."""

    bounds: Bounds
    states: int = 0
    transitions: int = 0
    depth: int = 0
    core_states: int = 0
    core_steps: int = 0
    seconds: float = 0.0  # CPU time of this process
    whole: bool = True  # every reachable state was visited, none cut off
    chosen: int = 0  # states in which some slot is chosen
    messages: tuple[str, ...] = ()  # the kinds of messages between nodes
    problem: str = ""
    trace: list[str] = field(default_factory=list)

    def __str__(self) -> str:
        """Return a summary line, followed by the trace if there was a violation."""
        reached = "all reachable" if self.whole else "cut off"
        line = (
            f"{self.bounds}: {self.states} states ({reached}), {self.transitions} transitions, depth {self.depth}, "
            f"{self.core_states} core states, {self.core_steps} core steps, {self.seconds:.1f} s of CPU"
        )
        if not self.problem:
            return line
        steps = [f"  {number:2}. {step}" for number, step in enumerate(self.trace, 1)]
        return "\n".join([line, *steps, f"  => {self.problem}"])

    def as_json(self) -> dict[str, Any]:
        """Return the result as JSON."""
        values = {spec.name: getattr(self, spec.name) for spec in fields(self)}
        return values | {"bounds": str(self.bounds), "seconds": round(self.seconds, 3)}


CORE_STATES_MAX: Final = 50_000
"""Far more than the largest world needs. Stops a runaway search before it exhausts memory."""


class Explorer:
    """Explores one world."""

    def __init__(self, bounds: Bounds, *, check_disk: bool = True, sends_early: bool = False) -> None:
        """Without `check_disk`, only agreement is checked. With `sends_early`, nodes send before they commit."""
        self.bounds = bounds
        self.nodes = NodeModel(bounds, check_disk=check_disk, sends_early=sends_early)
        self._chosen: dict[int, dict[int, bytes]] = {0: {}}  # keyed by the set of written votes

    def explore(self) -> Report:
        """Search breadth first until a guarantee is violated or no states remain."""
        started = time.process_time()
        bounds = self.bounds
        report = Report(bounds)
        budgets = (bounds.elections, bounds.crashes, bounds.timers, bounds.submits)
        first, second, third = map(self.nodes.start, MEMBERS)
        start: State = ((first, second, third), 0, budgets)
        parents: dict[State, State | None] = {start: None}
        level = [start]
        while level and not report.problem:
            if bounds.depth is not None and report.depth >= bounds.depth:
                report.whole = False
                break
            level = self._next_level(level, parents, report)
            report.depth += bool(level)
        report.states = len(parents)
        report.core_states, report.core_steps = len(self.nodes.cores.values), len(self.nodes.steps)
        report.chosen = sum(bool(self._chosen[facts & self.nodes.votes]) for _, facts, _ in parents)
        sent = {type(message).__name__: None for _, message in self.nodes.facts.values if type(message) is not Vote}
        report.messages = tuple(sorted(sent))
        report.seconds = time.process_time() - started
        return report

    def _next_level(self, level: list[State], parents: dict[State, State | None], report: Report) -> list[State]:
        core_states = len(self.nodes.cores.values)
        assert core_states < CORE_STATES_MAX, f"{core_states} states of cores: do equal states have different keys?"
        next_level = []
        for state in level:
            for _, after, problem in self._successors(state):
                report.transitions += 1
                if problem:
                    report.problem, report.whole = problem, False
                    report.trace = self._trace(parents, state, problem)
                    return []
                if after not in parents:
                    parents[after] = state
                    next_level.append(after)
        return next_level

    def _successors(self, state: State) -> Iterator[tuple[Label, State, str]]:
        """Yield (event, next state, violation) for each possible event."""
        nodes, facts, budgets = state
        model = self.nodes
        for index, node in enumerate(nodes):
            outcomes = model.delivered[node]
            waiting = facts & model.addressed[index + 1] & ~model.ignored[node]
            while waiting:
                bit = waiting & -waiting
                waiting ^= bit
                fact = bit.bit_length() - 1
                outcome = outcomes.get(fact) or model.deliver(node, fact)
                if outcome.node == node and not (outcome.facts & ~facts or outcome.claims or outcome.problem):
                    continue
                yield self._apply(state, index, ("gets", fact), outcome, budgets)
                if outcome.wrote and budgets[CRASHES]:
                    for label in (("gets", fact, BEFORE), ("gets", fact, AFTER)):
                        yield self._apply(state, index, label, model.outcome(node, label), spend(budgets, CRASHES))
            for label, after in model.choices(node, budgets):
                yield self._apply(state, index, label, model.outcome(node, label), after)

    def _apply(
        self, state: State, index: int, label: Label, outcome: Outcome, budgets: tuple[int, ...]
    ) -> tuple[Label, State, str]:
        nodes, facts, _ = state
        problem = outcome.problem
        new = outcome.facts & ~facts
        if not problem and (outcome.claims or new & self.nodes.votes):
            problem = self._check_agreement((facts | new) & self.nodes.votes, outcome.claims)
        first, second, third = nodes
        if index == 0:
            after = outcome.node, second, third
        elif index == 1:
            after = first, outcome.node, third
        else:
            after = first, second, outcome.node
        return (index + 1, label), (after, facts | new, budgets), problem

    # --- checks ------------------------------------------------------------------------------------------------------

    def _check_agreement(self, votes: int, claims: tuple[Vote, ...]) -> str:
        """P1: at most one value is ever chosen in a slot, and no node considers another value chosen."""
        chosen = self._chosen.get(votes)
        if chosen is None:
            chosen = {}
            for (slot, ballot), voters in sorted(self._count_votes(votes).items()):
                for entry, count in voters.items():
                    if len(voters) > 1:
                        return f"P1: two values were accepted in slot {slot} under {ballot}"
                    if count >= quorum(len(MEMBERS)) and chosen.setdefault(slot, entry) != entry:
                        return (
                            f"P1: a second value is chosen in slot {slot}: "
                            f"{_format_value(chosen[slot])} and {_format_value(entry)}"
                        )
            self._chosen[votes] = chosen
        for claim in claims:
            if chosen.get(claim.slot) != claim.entry:
                return f"P1: {_format_value(claim.entry)} is considered chosen in slot {claim.slot}, but is not"
        return ""

    def _count_votes(self, votes: int) -> dict[tuple[int, Ballot], dict[bytes, int]]:
        counts: dict[tuple[int, Ballot], dict[bytes, int]] = {}
        while votes:
            bit = votes & -votes
            votes ^= bit
            _, vote = self.nodes.facts.values[bit.bit_length() - 1]
            entries = counts.setdefault((vote.slot, vote.ballot), {})
            entries[vote.entry] = entries.get(vote.entry, 0) + 1
        return counts

    # --- output ------------------------------------------------------------------------------------------------------

    def _trace(self, parents: dict[State, State | None], last: State, problem: str) -> list[str]:
        path = [last]
        while (before := parents[path[-1]]) is not None:
            path.append(before)
        path.reverse()
        labels = [
            next(label for label, after, _ in self._successors(state) if after == successor)
            for state, successor in pairwise(path)
        ]
        labels.append(next(label for label, _, broken in self._successors(last) if broken == problem))
        return [self._describe_step(state, label) for state, label in zip(path, labels, strict=True)]

    def _describe_step(self, state: State, label: Label) -> str:
        number, (*rest,) = label
        node: NodeState = self.nodes.states.values[state[0][number - 1]]
        crash = f"; it {rest[-1]}" if rest[-1] in (BEFORE, AFTER) else ""
        match rest:
            case ["gets", fact, *_]:
                to, message = self.nodes.facts.values[fact]
                return f"node {number}, {to.role.name.lower()}: {_format_value(message)}{crash}"
            case ["takes", role, *_]:
                message = node.inboxes[ROLES.index(role)][0]
                return f"node {number}, {role.name.lower()}, from within: {_format_value(message)}{crash}"
            case ["stands", *_]:
                return f"node {number} hears nobody and starts an election{crash}"
            case ["is asked", command, *_]:
                return f"node {number} is asked to propose command {command}{crash}"
            case ["fires", role]:
                return f"node {number}: the timer of its {role.name.lower()} fires"
            case _:
                return f"node {number} crashes and restarts from its disk"


def _format_value(value: Any) -> str:
    match value:
        case Ballot():
            return str(value)
        case bytes():
            return _format_value(decode(value))
        case tuple():
            return "(" + ", ".join(map(_format_value, value)) + ")"
        case _ if is_dataclass(value) and not isinstance(value, type):
            arguments = ", ".join(f"{spec.name}={_format_value(getattr(value, spec.name))}" for spec in fields(value))
            return f"{type(value).__name__}({arguments})"
        case _:
            return repr(value)


@contextmanager
def _search_settings() -> Iterator[None]:
    """Disable garbage collection, and make learners report statistics immediately so that this needs no timer."""
    gc_enabled = gc.isenabled()
    gc.disable()
    try:
        with mock.patch.object(limits, "SUMMARY_INTERVAL_MS", 0):
            yield
    finally:
        if gc_enabled:
            gc.enable()


def explore(bounds: Bounds, *, check_disk: bool = True, sends_early: bool = False) -> Report:
    """Explore one world."""
    with _search_settings():
        return Explorer(bounds, check_disk=check_disk, sends_early=sends_early).explore()


# --- the explored worlds ---------------------------------------------------------------------------------------------

NO_LEARNERS = Bounds(learners=False)
RESTARTED = Bounds(slots=2, submits=1, crashes=1, proposers=(1,), depth=9)
"""One proposer that may die with a command half sent, be elected again, and propose another value for that slot."""

QUICK = (
    Bounds(),
    Bounds(crashes=1, learners=False),
    Bounds(split=True, learners=False),
    Bounds(slots=2, submits=1, learners=False, depth=12),
    RESTARTED,
    Bounds(elections=1, timers=3, heartbeats=True),
)
"""Explored in every test run: half a million states in ten seconds."""

DEEP = (
    Bounds(heartbeats=True),
    Bounds(crashes=1),
    Bounds(crashes=2, learners=False),
    Bounds(slots=2, submits=1, learners=False),
    Bounds(slots=2, submits=1, crashes=1, depth=13),
    Bounds(elections=3, learners=False, depth=15),
    Bounds(split=True, depth=18),
    Bounds(timers=3, heartbeats=True, depth=14),
)
"""Explored by `python -m tests.sim --exhaustive`: seventeen million states in five minutes on one core."""


@dataclass(frozen=True, slots=True)
class MutantCase:
    """A mutant, a world large enough to expose it, and the expected length of the trace."""

    mutant: str
    guarantee: str
    steps: int
    bounds: Bounds = NO_LEARNERS
    check_disk: bool = True  # otherwise only the bug's consequences may reveal it
    sends_early: bool = False

    def explore(self) -> Report:
        """Explore the world with the mutant applied."""
        with MUTANTS[self.mutant].patched():
            return explore(self.bounds, check_disk=self.check_disk, sends_early=self.sends_early)


MUTANT_CASES = (
    MutantCase("reply_before_commit", "P2", 1, sends_early=True),
    MutantCase("promise_not_persisted", "P2", 1),
    MutantCase("promise_not_persisted", "P1", 8, Bounds(crashes=1, learners=False), check_disk=False),
    MutantCase("no_phase_1", "P2", 1),
    MutantCase("no_phase_1", "P1", 4, check_disk=False),
    MutantCase("lowest_ballot_adopted", "P1", 11, Bounds(elections=3, learners=False)),
    MutantCase("only_own_votes_adopted", "P1", 8),
    MutantCase("quorum_off_by_one", "P1", 4),
    MutantCase("accept_below_promise", "P1", 8, check_disk=False),
    MutantCase("watermark_without_ballot", "P1", 10, Bounds(timers=1, heartbeats=True)),
)
"""The bugs from tests/sim/mutants/registry.py that concern agreement between nodes and appear in a small world."""


def can_expose(mutant: str) -> bool:
    """Return whether a small world exposes this mutant."""
    return any(case.mutant == mutant for case in MUTANT_CASES)


def explore_all(depth: int | None = None, mutant: str = "") -> Iterator[Report]:
    """Explore the deep worlds, or those that expose a mutant."""
    if mutant:
        yield from (case.explore() for case in MUTANT_CASES if case.mutant == mutant)
    else:
        yield from (explore(replace(bounds, depth=depth or bounds.depth)) for bounds in DEEP)
