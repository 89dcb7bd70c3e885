"""One seeded run of busy queues on a bare state machine, with frequent absences and backlogs."""

from dataclasses import replace
from random import Random
from unittest import mock

from lessor.core import limits
from lessor.core.state.machine import Outcome, StateMachine
from lessor.core.state.restore import build_initial_state
from lessor.core.wire import versions
from lessor.core.wire.commands import CloseSession, Command, ReportDisconnects
from lessor.core.wire.entries import Entry

from ...support.backlogs import drain
from ...support.leases import StateDriver, check_consistent
from ...support.model.mark_steps import apply_in_steps
from ...support.model.permit_rules import list_violations
from .odd_operations import is_valid
from .permit_operations import draw_permit_operation
from .waiter_operations import draw_waiter_operation

ENTRIES = 150
SESSIONS = 4
WEIGHTS = {"commands": 30, "tick": 10, "disconnect": 3, "restart": 2, "elect": 0.5, "close": 0.5, "restore": 0.2}


class _Service(StateDriver):
    """Checks every step, and that a node which restarts now and then decides the same (P1)."""

    restarted: StateMachine | None = None

    def apply(self, entry: Entry) -> Outcome:
        slot = self.state.applied_upto + 1
        outcome, steps = apply_in_steps(self.state, slot, entry)
        for step in steps:
            for violation in list_violations(step):
                raise AssertionError(f"{violation}, in slot {slot} at {step.command}")
        if self.restarted is not None:
            other = self.restarted.apply(slot, entry)
            assert (other.events, other.responses, other.notices) == (
                outcome.events,
                outcome.responses,
                outcome.notices,
            )
        return outcome

    def restart(self) -> None:
        check_consistent(self.state)
        snapshot = self.state.snapshot()
        assert self.restarted is None or self.restarted.snapshot() == snapshot
        self.restarted = StateMachine.restore(snapshot)

    def list_sessions(self) -> list[int]:
        numbers = [session.record.session for session in self.state.open_sessions.in_order() if not session.has_ended]
        return numbers + [self.session(timeout_ms=10**9) for _ in range(SESSIONS - len(numbers))]


def run_queues(seed: int) -> None:
    """Run with only rate limits, and raise at the first fault."""
    rng = Random(seed)
    budget, grace_ms = rng.choice((1, 2, 4, limits.ENTRY_WORK_MAX)), rng.choice((1, 100))
    exhausted_ms = limits.EXHAUSTED_LIMIT_MS if seed % 2 else 150
    _run(rng, draw_permit_operation, ENTRY_WORK_MAX=budget, ABSENCE_GRACE_MS=grace_ms, EXHAUSTED_LIMIT_MS=exhausted_ms)


def run_waiters(seed: int) -> None:
    """Run with every kind of waiter. Searching a small pool costs much of the budget, as a large one normally does."""
    rng = Random(seed)
    _run(
        rng,
        draw_waiter_operation,
        ENTRY_WORK_MAX=rng.choice((2, 3, 5)),
        ABSENCE_GRACE_MS=rng.choice((1, 100)),
        LOOKUPS_PER_WORK=rng.choice((1, 2)),
        CLAIMS_SCANNED_PER_WORK=rng.choice((1, 3)),
    )


def _run(rng: Random, draw, **small_limits: int) -> None:
    with mock.patch.multiple(limits, COMMAND_WORK_MIN=1, **small_limits):
        service = _Service(version=versions.LATEST)
        for action in rng.choices(list(WEIGHTS), list(WEIGHTS.values()), k=ENTRIES):
            if action == "restore":
                service = _Service(build_initial_state(service.state, 5, 10**12, rng.choice((0, 500))))
                service.lead()
            else:
                _act(service, rng, action, draw)
        _serve_everybody(service)


def _act(service: _Service, rng: Random, action: str, draw) -> None:
    session = rng.choice(service.list_sessions())
    service.elapsed_ms += rng.choice((0, 0, 1, 50, 100, 300))
    match action:
        case "commands":
            operations = [draw(rng, service.state, session) for _ in range(rng.choice((1, 2, 4)))]
            commands = [service.command(session, operation) for operation in filter(is_valid, operations)]
            commands = [replace(command, acked_below=commands[0].number) for command in commands]
            retries = commands[:1] if rng.random() < 0.1 else []
            service.batch(*commands, *retries)
        case "tick":
            service.batch()
        case "disconnect":
            service.batch(Command(1, 0, 0, 0, ReportDisconnects((session,))))
        case "restart":
            service.restart()
        case "elect":
            service.lead()
        case "close":
            service.execute(session, CloseSession())


def _serve_everybody(service: _Service) -> None:
    """Whatever has happened, some waiter is served once every window is empty."""
    while waiters := [claim.claim for claim in service.state.claims.records() if claim.wants_permit]:
        service.advance(60_000)
        drain(service)
        for session in service.list_sessions():
            service.ping(session)
        drain(service)
        assert not all(map(service.state.claims.record, waiters)), f"claims {waiters} wait forever"
    service.restart()
