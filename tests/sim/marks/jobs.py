"""A workload that also calls scheduled jobs around the ends of their periods, and the checker for early calls."""

from dataclasses import dataclass
from random import Random
from typing import TYPE_CHECKING, Any, Final

from lessor.client.shared.marks.periods import Period, find_period
from lessor.client.views import to_lease_view
from lessor.core.wire.commands import Claim, Describe
from lessor.core.wire.resources import Resource
from lessor.core.wire.results import ClaimInfo, ClaimPage

from ..clock import MS
from ..history import Op
from .application import NAMESPACE, PENDING_MAX, PERIOD_MS, MarkApplication, read_wall_ms
from .checkers import StepChecker
from .permits import to_true_us

if TYPE_CHECKING:
    from ..client import SimClient
    from ..world import World

SCHEDULED: Final = ("backup", "digest", "invoices")
EARLY_MS: Final = PERIOD_MS // 10


@dataclass(frozen=True)
class UsedPeriod:
    """The run that a call has found, and how long it waits for the next period. It is skipped if that is None."""

    run: ClaimInfo
    wait_ms: int | None


class JobApplication(MarkApplication):
    def __init__(self, client: "SimClient") -> None:
        super().__init__(client)
        self._rng = Random(f"jobs {self.world.seed} {client.number}")
        self._plan_period()

    def restart(self) -> None:
        super().restart()
        self._plan_period()

    def _plan_period(self) -> None:
        if self.draining:
            return
        rng, left_ms = self._rng, PERIOD_MS - self._wall_ms % PERIOD_MS
        for job in SCHEDULED:
            for span_ms in rng.sample((EARLY_MS, 2 * EARLY_MS, PERIOD_MS), rng.randrange(3)):
                self._later(max(1, left_ms - rng.randint(0, span_ms)), self._call_job, job)
        self._later(left_ms, self._plan_period)

    def _call_job(self, job: str) -> None:
        def decide(outcome: Any) -> None:
            if not isinstance(outcome, ClaimPage) or not outcome.claims:
                self._end(op, outcome)
                self._later(0, self._start_run, job, period)
                return
            (run,) = outcome.claims
            age_ms = round(1000 * to_lease_view(run, protocol.anchor).held_for)
            wait_ms = period.find_early_wait_ms(called_ms, self._wall_ms, age_ms)
            self._end(op, UsedPeriod(run, wait_ms))
            if wait_ms is not None:
                self._later(wait_ms, self._start_run, job, find_period(PERIOD_MS, period.end_ms))

        if not self.draining and sum(op.kind == "job" for op in self.open_calls.values()) < PENDING_MAX:
            op, protocol, called_ms = self._begin("job", job), self.client.protocol, self._wall_ms
            period = find_period(PERIOD_MS, called_ms)
            protocol.dispatch(Describe(NAMESPACE, _to_path(job, period)), on_done=decide, deadline_ms=self._deadline())

    def _start_run(self, job: str, period: Period) -> None:
        if not self.draining and not period.is_over(self._wall_ms):
            resources, mark_ms = (Resource(_to_path(job, period)),), period.mark_ms(self._wall_ms)
            self._start(Claim(NAMESPACE, resources, "", b"", 0, 0, detached=False, mark_ms=mark_ms), period)


def _to_path(job: str, period: Period) -> tuple[str, ...]:
    """Use one segment, because the history knows a call only by its last."""
    return (" ".join(period.to_path((job,))),)


class EarlyCalls(StepChecker):
    """A call that finds its period used waits for the next if that is near and the run is old, and only then.

    The run's age is bounded by the log from below and by true time from above, whatever the client has computed.
    """

    guarantee = "early calls"

    def __init__(self, world: "World") -> None:
        super().__init__(world)
        self.lease_clocks_ms: dict[Op, int] = {}  # at the start of each call

    def call_started(self, op: Op) -> None:
        if op.kind == "job":
            self.lease_clocks_ms[op] = self.world.referee.state.clock_ms

    def call_ended(self, op: Op) -> None:
        clock_ms = self.lease_clocks_ms.pop(op, None)
        if clock_ms is None or not isinstance(op.result, UsedPeriod) or self.spans_restore(op):
            return
        run, wait_ms = op.result.run, op.result.wait_ms
        left_ms = PERIOD_MS - read_wall_ms(op.client, op.start_us) % PERIOD_MS
        took_ms = op.end_us // MS - op.start_us // MS
        if wait_ms is None:
            if left_ms <= EARLY_MS and clock_ms - run.since_ms - took_ms > PERIOD_MS / 2:
                raise self.fail(f"a call was dropped {left_ms} ms before its period: {op}")
            return
        self.world.mark("an early call that waits")
        if left_ms > EARLY_MS:
            raise self.fail(f"a call takes a period that was still {left_ms} ms away: {op}")
        if wait_ms != max(0, left_ms - took_ms):
            raise self.fail(f"the next period begins in {left_ms - took_ms} ms: {op}")
        first = self.world.history.acquires[run.holder]
        age_ms = to_true_us(op.end_us // MS - first.start_us // MS) / MS - took_ms
        if age_ms <= PERIOD_MS / 2 and not self.world.clocks_slewed and not self.spans_restore(first):
            raise self.fail(f"a duplicate of a run that was at most {age_ms} ms old takes the next period: {op}")
