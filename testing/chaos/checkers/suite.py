"""The list of all checkers, plus the liveness and convergence checks, which examine the end of a run."""

from typing import Final

from ..config import KILLED_PREFIXES
from ..history import Acquire, FaultsHealed, NodeState, ProcessExit, Record, select
from . import feed, leases, marks, shards, writes
from .verdict import Checker, Verdict, Violation, format_path


def check_liveness(history: list[Record]) -> Verdict:
    """Check that once all faults are healed, every request completes and every client is granted a lease."""
    exits = select(history, ProcessExit)
    violations = [Violation(0.0, f"{record.process}: {record.missing}") for record in exits if record.missing]
    acquires = select(history, Acquire)
    clients = {acquire.client for acquire in acquires if not acquire.client.startswith(KILLED_PREFIXES)}
    for healed in select(history, FaultsHealed):
        after_healing = [acquire for acquire in acquires if acquire.called > healed.at]
        starved = sorted(clients - {acquire.client for acquire in after_healing if acquire.token})
        violations += [Violation(healed.at, f"{name} got no lease after all faults were healed") for name in starved]
        for acquire in after_healing:
            if not acquire.token:
                path = format_path(acquire.wanted[0].path)
                message = f"{acquire.client} failed to acquire {path} after all faults were healed"
                violations.append(Violation(acquire.returned, message))
    return Verdict("everything was answered in the end", len(exits), tuple(violations))


def check_convergence(history: list[Record]) -> Verdict:
    """Check that all nodes end up in the same state."""
    states = select(history, NodeState)
    violations = [
        Violation(0.0, f"node {state.node} has a different state from node {states[0].node}: {state.digest}")
        for state in states
        if state.digest != states[0].digest
    ]
    return Verdict("all nodes hold the same state", len(states), tuple(violations))


CHECKERS: Final[tuple[Checker, ...]] = (
    leases.check_mutual_exclusion,
    feed.check_mutual_exclusion,
    leases.check_lease_duration,
    leases.check_token_order,
    feed.check_fairness,
    feed.check_at_most_once,
    writes.check_fenced_store,
    writes.check_registers,
    feed.check_completeness,
    check_liveness,
    check_convergence,
    marks.check_once,
    marks.check_rate_limits,
    shards.check_handlers,
    shards.check_recovery,
)


def check_history(history: list[Record]) -> list[Verdict]:
    return [check(history) for check in CHECKERS]
