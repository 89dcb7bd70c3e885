"""Atomic transactions: a list of preconditions and a list of steps (as in etcd's Txn).

A claim is a request for a lease. A register is a small value stored at a path. A pin keeps the leases on a path from
expiring, even past their deadline.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from ...errors import InvariantBroken
from ...wire.commands import (
    EraseRegister,
    HeldBy,
    PathIsFree,
    Pin,
    PutRegister,
    RegisterHasVersion,
    Release,
    Renew,
    Step,
    TokenHeld,
    Transact,
    Unpin,
    UpdateSemaphore,
)
from ...wire.resources import Mode
from ...wire.results import ClaimStatus, Declined, Details, Failed, NotHeld, Result, Transacted, VersionMismatch
from ..records import ClaimRecord
from ..tables.claims import Claims
from ..tables.pins import Pins
from ..tables.queues import Queues
from ..tables.registers import Registers
from .claim_checks import ClaimChecks
from .semaphores import Semaphores


@dataclass(eq=False, repr=False)
class Transactions:
    """Runs transactions in two phases. There is no rollback, so everything is validated before the first step runs."""

    _claims: Claims
    _checks: ClaimChecks
    _pins: Pins
    _registers: Registers
    _semaphores: Semaphores

    def validate(self, operation: Transact) -> Declined | None:
        """Return a refusal for the first precondition or step that would fail, if any."""
        for index, condition in enumerate(operation.checks):
            details = self._check_condition(condition)
            if details is not None:
                return Declined("check", index, "", (details,))
        for index, step in enumerate(operation.steps):
            refusal = self._check_step(step, operation.steps[:index])
            if refusal is not None:
                return Declined("step", index, "", (_refusal_details(refusal),))
        return None

    def run(self, operation: Transact, run_step: Callable[[Step], Result]) -> Transacted:
        """Run the steps of a validated transaction, and return their results in the original order."""
        # Steps that can end a grant run last, so that they cannot invalidate other steps. A transaction may write a
        # register under a token that it also releases, or renew or release an overdue lease whose pin it also removes.
        order = sorted(range(len(operation.steps)), key=lambda index: _step_rank(operation.steps[index]))
        results: list[Any] = [None] * len(order)
        for index in order:
            result = run_step(operation.steps[index])
            if isinstance(result, Failed | VersionMismatch | NotHeld):
                raise InvariantBroken(f"a transaction step failed after passing validation: {result}")
            results[index] = result
        return Transacted(tuple(results))

    def _check_condition(self, condition: Any) -> Details | None:
        """Return the reason why a precondition fails, or None if it holds."""
        match condition:
            case TokenHeld(token):
                return None if self._claims.find_grant(token) is not None else Details("token", (), (token,))
            case HeldBy(namespace, path, holder):
                return None if self._is_held_by(namespace, path, holder) else Details("holder", (holder,))
            case PathIsFree(namespace, path):
                return Details("held") if self._claims.is_held(namespace, path) else None
            case RegisterHasVersion(namespace, path, version):
                actual = self._registers.version(namespace, path)
                return None if actual == version else Details("version", (), (actual,))
            case _:
                raise InvariantBroken(f"{type(condition).__name__} is not a transaction precondition")

    def _is_held_by(self, namespace: str, path: tuple[str, ...], holder: str) -> bool:
        queues = self._claims.queues.get(namespace, Queues())
        for number in queues.holders_on(path):
            claim = self._claims.by_number.get(number)
            if claim is not None and claim.holder == holder and self._claims.find_grant(claim.token):
                return any(r.path == path and r.mode != Mode.OBSERVE for r in claim.resources)
        return False

    def _check_step(self, step: Step, earlier_steps: tuple[Step, ...]) -> Result | None:
        """Return a refusal if the step would fail. Records added by `earlier_steps` count toward the limits."""
        match step:
            case PutRegister() | EraseRegister():
                return self._registers.check_write(step, sum(isinstance(other, PutRegister) for other in earlier_steps))
            case Release() | Renew():
                claim = self._claims.find_for_holder(step)
                if not isinstance(claim, ClaimRecord):
                    return claim
                return self._checks.check_renewal(claim, step.ttl_ms) if isinstance(step, Renew) else None
            case Pin(namespace, path):
                pins = [other for other in earlier_steps if isinstance(other, Pin)]
                on_path = sum((pin.namespace, pin.path) == (namespace, path) for pin in pins)
                return self._pins.check_pin(step, on_path, len(pins))
            case UpdateSemaphore(namespace, path):
                return self._semaphores.check_exists(namespace, path)
            case Unpin():
                return None


def _step_rank(step: Step) -> int:
    return 2 if isinstance(step, Unpin) else int(isinstance(step, Release))


def _refusal_details(refusal: Result) -> Details:
    match refusal:
        case VersionMismatch(version):
            return Details("version", (), (version,))
        case ClaimStatus(cause=cause, taken_over_by=session):
            return Details(cause, (), (session,))
        case Failed(code, details=details):
            return details[0] if details else Details(code)
        case _:
            return Details("not_held")
