"""All checkers, including the two that check the end of a run."""

from typing import Final

from ..history import Acquire, Ended, Healed, NodeState, Record, of_kind
from . import feed, leases, writes
from .verdict import Checker, Verdict, Violation, shown


def answered(history: list[Record]) -> Verdict:
    """Find requests without an answer, and clients without a grant, after everything has healed."""
    ended = of_kind(history, Ended)
    found = [Violation(0.0, f"{each.process}: {each.missing}") for each in ended if each.missing]
    acquires = of_kind(history, Acquire)
    for healed in of_kind(history, Healed):
        late = [each for each in acquires if each.called > healed.at]
        missed = sorted({each.client for each in acquires} - {each.client for each in late if each.token})
        found += [Violation(healed.at, f"{client} got no lease after everything had healed") for client in missed]
        found += [
            Violation(each.returned, f"{each.client} did not get {shown(each.wanted[0].path)}, though all had healed")
            for each in late
            if not each.token
        ]
    return Verdict("everything was answered in the end", len(ended), tuple(found))


def equal_states(history: list[Record]) -> Verdict:
    """Find nodes whose state differs from that of the first node after all faults have ended."""
    states = of_kind(history, NodeState)
    found = [
        Violation(0.0, f"node {each.node} has a different state from node {states[0].node}: {each.digest}")
        for each in states
        if each.digest != states[0].digest
    ]
    return Verdict("all nodes hold the same state", len(states), tuple(found))


CHECKERS: Final[tuple[Checker, ...]] = (
    leases.exclusion,
    feed.exclusion,
    leases.full_duration,
    leases.growing_tokens,
    feed.fairness,
    feed.one_effect,
    writes.fenced_store,
    writes.registers,
    feed.complete,
    answered,
    equal_states,
)


def judge(history: list[Record]) -> list[Verdict]:
    """Return the results of all checkers for a history."""
    return [check(history) for check in CHECKERS]
