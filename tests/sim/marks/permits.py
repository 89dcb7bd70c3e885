"""A workload that also combines rate limits, adjusts costs and floods a limit, and the checkers for that."""

from collections.abc import Iterator
from dataclasses import replace
from random import Random
from typing import TYPE_CHECKING, Any, Final

from lessor.client.shared.marks.periods import Period
from lessor.client.shared.refusals import Refusals
from lessor.core import limits
from lessor.core.wire.commands import FOREVER, AdjustPermit, Claim, ClaimRequest
from lessor.core.wire.results import ClaimStatus, Throttled

from ...support.marks import permit, permits
from ...support.model.counter_rules import check_counters
from ...support.model.mark_steps import Step
from ...support.model.permit_rules import PERMIT_RULES
from ..clock import MS
from ..history import Op, Verdict
from .application import LIMITED, NAMESPACE, PENDING_MAX, MarkApplication
from .checkers import StepChecker

if TYPE_CHECKING:
    from ..client import SimClient
    from ..world import World

FLOODED: Final = "flooded"
FLOOD_CALLS: Final = 40
FLOOD_EVERY_MS: Final = 50
REPEAT_MS_MAX: Final = 1_000
"""As documented. The production constant could change unnoticed."""


class PermitApplication(MarkApplication):
    def __init__(self, client: "SimClient") -> None:
        super().__init__(client)
        self._rng = Random(f"permits {self.world.seed} {client.number}")
        self._flooded = NAMESPACE, (FLOODED,), 1, self._rng.choice((700, 2_500))
        self._begin_process()

    def restart(self) -> None:
        super().restart()
        self._begin_process()

    def _begin_process(self) -> None:
        self._refusals = Refusals()
        self._asked_ms: dict[Op, int] = {}
        self._later(self._rng.uniform(1, 100), self._combine)
        if self._rng.random() < 0.25:
            self._later(self._rng.uniform(1, 1_000), self._flood, FLOOD_CALLS)

    def _combine(self) -> None:
        if self.draining:
            return
        rng, names = self._rng, (LIMITED[0], "tokens", "requests", f"user{self.client.number}")
        parts = [
            permit(name, limit=rng.choice((2, 3)), cost=rng.choice((1, 1, 2)), per_ms=rng.choice((100, 250, 600)))
            for name in rng.sample(names, rng.choice((1, 2, 2, 2, 3)))
        ]
        if self.world.options.permits > 1 and rng.random() < 0.7:
            quota = permit(
                "plan", "quota-day@2030-01-01", limit=12, cost=rng.choice((1, 2)), per_ms=rng.choice((900, 2_000))
            )
            parts[rng.randrange(len(parts))] = quota
        claim = permits(*parts) if parts[1:] else parts[0]
        if len(self.marking) < PENDING_MAX + 2:
            self._start(replace(claim, namespace=NAMESPACE, wait_ms=rng.choice((0, 300, 1_000, FOREVER))), None)
        self._later(rng.uniform(10, 300), self._combine)

    def _flood(self, calls_left: int) -> None:
        if self.draining or not calls_left:
            return
        if retry_after_ms := self._refusals.repeat(self._flooded, 1, now_ms := self.client.now_ms):
            self._end(self._begin("repeat", FLOODED), Throttled(retry_after_ms), Verdict.NOT_DONE)
        elif len(self._asked_ms) < PENDING_MAX:
            self._start(replace(permit(FLOODED, limit=1, per_ms=self._flooded[-1]), namespace=NAMESPACE), None)
            self._asked_ms = {op: self._asked_ms.get(op, now_ms) for op in self.marking if op.name == FLOODED}
        self._later(FLOOD_EVERY_MS, self._flood, calls_left - 1)

    def _on_result(self, op: Op, claim: ClaimRequest, period: Period | None, outcome: Any) -> None:
        super()._on_result(op, claim, period, outcome)
        rng, asked_ms = self._rng, self._asked_ms.pop(op, None)
        if isinstance(outcome, Throttled) and asked_ms is not None:
            self._refusals.record(
                self._flooded, 1, outcome.retry_after_ms, asked_ms=asked_ms, now_ms=self.client.now_ms
            )
        elif isinstance(outcome, ClaimStatus) and len(outcome.permits) == len(claim.resources):
            for resource, info in zip(claim.resources, outcome.permits, strict=True):
                after_ms = rng.uniform(1, 300)
                for _ in range(rng.choice((0, 0, 1, 2))):  # a retry of the first could undo the second
                    request = AdjustPermit(NAMESPACE, resource.path, info.token, rng.choice((0, 1, 1, 2, 5)))
                    self._later(after_ms, self._adjust, request)

    def _adjust(self, request: AdjustPermit) -> None:
        if not self.draining:
            op, protocol = self._begin("adjust", request.path[0]), self.client.protocol
            protocol.call(request, on_done=lambda outcome: self._end(op, outcome), deadline_ms=self._deadline())


class CombinedLimits(StepChecker):
    guarantee = "combined limits"
    rules = PERMIT_RULES


class ExactCounters(StepChecker):
    guarantee = "counters"

    def check_settling(self, step: Step) -> Iterator[str]:
        return check_counters(step)


class RepeatedRefusals(StepChecker):
    """A client repeats a refusal for at most a second after the service's decision, and never past its time."""

    guarantee = "repeated refusals"

    def __init__(self, world: "World") -> None:
        super().__init__(world)
        self.since_us = world.now_us  # a restored cluster gets new checkers
        self.refusals: dict[Op, int] = {}  # until when each may be repeated, in true time

    def check(self, step: Step) -> Iterator[str]:
        if isinstance(step.operation, Claim) and isinstance(step.result, Throttled):
            op = self.world.history.acquires[step.operation.holder]
            if op.name == FLOODED:
                self.refusals[op] = self.world.now_us + to_true_us(min(REPEAT_MS_MAX, step.result.retry_after_ms))
        yield from ()

    def call_ended(self, op: Op) -> None:
        if op.kind != "repeat" or self.world.clocks_slewed:
            return
        self.world.mark("a refusal repeated by a client")
        ends_us = [end_us for call, end_us in self.refusals.items() if call.client == op.client and call.end_us]
        ends_us += [self.since_us + to_true_us(REPEAT_MS_MAX)] if self.since_us else []
        if op.end_us > max(ends_us, default=0):
            raise self.fail(f"the last refusal by the service was good until {max(ends_us, default=0)}: {op}")


def to_true_us(duration_ms: int) -> int:
    """Allow for a slow clock that counts whole milliseconds."""
    return int((duration_ms + 1) * MS * (1 + limits.CLOCK_RATE_DRIFT_PPM / 1_000_000))
