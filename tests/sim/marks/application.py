"""A workload that uses marks and pools besides the basic one, at its own pace and on its own names."""

from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final

from lessor.client.sansio.endings import MarkingEnding
from lessor.client.sansio.records import Acquire, LeaseRecord, LeaseTerms
from lessor.client.shared.marks import stored_results
from lessor.client.shared.marks.periods import Period, find_period
from lessor.core import limits
from lessor.core.wire import causes
from lessor.core.wire.commands import (
    FOREVER,
    Claim,
    ClaimAny,
    ClaimRequest,
    ClearMarks,
    CompleteLate,
    ListMarks,
    ReadResult,
)
from lessor.core.wire.resources import Mode, Resource
from lessor.core.wire.results import ClaimStatus, Denied, NotHeld, Throttled

from ..application import Application
from ..clock import MS
from ..history import Op, Verdict

if TYPE_CHECKING:
    from ..client import SimClient

NAMESPACE: Final = "marks"
EVENTS: Final = ("event1", "event2")
JOBS: Final = ("job1", "job2")
PERIOD_MS: Final = 600
SKEWS_MS: Final = (0, 150, 400)
"""How far the clients' wall clocks are ahead. They must differ by less than a period."""
POOL: Final = ("gpu1", "gpu2", EVENTS[0])
LIMITED: Final = ("api", "api", EVENTS[0])
MARKS_MS: Final = (100, 400, 400, 1500, 3000)
SHORT_WAITS_MS: Final = (100, 300, 600)
PENDING_MAX: Final = 4
RESULT_PREFIX: Final = b"the result of "

WEIGHTS: Final = {
    "once": 6,
    "permit": 6,
    "period": 3,
    "names": 2,
    "pool": 2,
    "pool wait": 2,
    "lock": 1,
    "abandon": 1,
    "clear": 0.4,
    "list": 0.4,
}


class MarkApplication(Application):
    def __init__(self, client: "SimClient") -> None:
        super().__init__(client)
        self.marking: dict[Op, Acquire] = {}
        self._schedule_marking()

    def restart(self) -> None:
        super().restart()
        self.marking = {}
        self._schedule_marking()

    @property
    def _wall_ms(self) -> int:
        return read_wall_ms(self.client.number, self.world.now_us)

    def _schedule_marking(self) -> None:
        self._later(self.world.options.think_ms * (0.05 + 0.9 * self.world.random()), self._use_marks)

    def _later(self, after_ms: float, action: Any, *args: Any) -> None:
        """Run an action in this process, once it is not stalled."""

        def run() -> None:
            if not client.alive or generation != client.generation or self.closed:
                return
            if world.now_us < client.paused_until_us:
                world.call_at(client.paused_until_us + 1, run)
                return
            client.protocol.now_ms = client.now_ms
            action(*args)
            client.wake()

        client, world, generation = self.client, self.world, self.client.generation
        world.call_at(world.now_us + int(after_ms * MS), run)

    def _use_marks(self) -> None:
        if self.draining:
            return
        rng, protocol = self.world.rng, self.client.protocol
        (action,) = rng.choices(list(WEIGHTS), list(WEIGHTS.values()))
        if action in ("clear", "list"):
            op, path = self._begin(action, ""), rng.choice(((), EVENTS[:1], LIMITED[:1]))
            request = (
                ClearMarks(NAMESPACE, path, not path, "why")
                if action == "clear"
                else ListMarks(NAMESPACE, path, not path, 0, 1)
            )
            protocol.dispatch(request, on_done=lambda outcome: self._end(op, outcome), deadline_ms=self._deadline())
        elif action == "abandon":
            if self.marking:
                op = rng.choice(list(self.marking))
                self.acquiring[op.number] = op, self.marking.pop(op)
                self._cancel(op.number)
        elif len(self.marking) < PENDING_MAX:
            self._start(self._draw_claim(action), find_period(PERIOD_MS, self._wall_ms) if action == "period" else None)
        self._schedule_marking()

    def _draw_claim(self, action: str) -> Claim | ClaimAny:
        options, rng = self.world.options, self.world.rng
        wait_ms = 0 if rng.random() < options.try_share else rng.choice(options.waits_ms)
        wait_ms, mark_ms = FOREVER if wait_ms < 0 else wait_ms, rng.choice(MARKS_MS)
        claim = Claim(NAMESPACE, _to_resources([rng.choice(EVENTS)]), "", b"", 0, wait_ms, detached=False)
        if action == "permit":
            units = Resource((rng.choice(LIMITED),), Mode.COUNT, rng.choice((1, 1, 2)), rng.choice((2, 3, 3)))
            if rng.random() < 0.25:  # it needs the whole window, which is rarely empty so soon
                units, claim = replace(units, count=units.limit), replace(claim, wait_ms=rng.choice(SHORT_WAITS_MS))
            return replace(claim, resources=(units,), mark_ms=min(mark_ms, 800))  # so that a queue drains in time
        if action == "period":
            period = find_period(PERIOD_MS, self._wall_ms)
            resources = (Resource(period.to_path(("report",))),)
            return replace(claim, resources=resources, wait_ms=0, mark_ms=period.mark_ms(self._wall_ms))
        if action == "names":
            names = rng.sample((*JOBS, EVENTS[0]), rng.randint(1, 2))
            return replace(claim, resources=_to_resources(names), wait_ms=0, mark_ms=mark_ms)
        claim = replace(claim, ttl_ms=rng.choice(options.ttls_ms), max_hold_ms=rng.choice((0, 0, 0, 200)))
        if action == "pool wait":
            resources = _to_resources(sorted(rng.sample((*POOL, EVENTS[1]), 2)))
            return ClaimAny(NAMESPACE, resources, "", b"", claim.ttl_ms, wait_ms, False, claim.max_hold_ms)
        if action == "pool":
            return replace(claim, resources=_to_resources(rng.sample(POOL, len(POOL))), wait_ms=0, any_of=True)
        return replace(claim, mark_ms=mark_ms, once=True) if action == "once" else claim

    def _start(self, claim: ClaimRequest, period: Period | None) -> None:
        client, world, rng = self.client, self.world, self.world.rng
        kind = "mark" if not isinstance(claim, ClaimAny) and claim.mark_ms and not claim.once else "acquire"
        promised_ms = 0 if claim.max_hold_ms else claim.ttl_ms
        op = self._begin(kind, claim.resources[0].path[-1], ttl_ms=promised_ms, wait_ms=claim.wait_ms)
        op.holder = f"c{client.number}#{op.number}"
        world.history.acquires[op.holder] = op
        claim = replace(claim, holder=op.holder)
        timeout_ms = claim.wait_ms or world.options.request_timeout_ms
        acquire = client.protocol.acquire(
            claim,
            on_done=lambda outcome: self._on_result(op, claim, period, outcome),
            deadline_ms=None if claim.wait_ms == FOREVER else client.now_ms + timeout_ms,
            terms=LeaseTerms(rng.random() < 0.7, claim.max_hold_ms, rng.choice((0, 0, 20))),
        )
        if op.verdict is Verdict.PENDING:
            self.marking[op] = acquire

    def _on_result(self, op: Op, claim: ClaimRequest, period: Period | None, outcome: Any) -> None:
        acquire = self.marking.pop(op, None)
        if acquire and op.kind == "mark" and isinstance(outcome, ClaimStatus) and not op.number % 7:
            self._end(op, outcome, Verdict.UNKNOWN)
            self._later(1, self._leave_unused, op, acquire, self.client.protocol._requests.session)
        elif isinstance(outcome, LeaseRecord):
            op.name = outcome.path[0]
            self._on_acquired(op, claim, outcome)
            if isinstance(claim, Claim) and claim.once and self.world.random() < 0.8:
                self._later(self.world.options.hold_ms * self.world.random(), self._succeed, op, outcome)
        else:
            if period and isinstance(outcome, ClaimStatus) and not period.is_over(self._wall_ms):
                op.succeeded_us = self.world.now_us
            is_skipped = isinstance(outcome, ClaimStatus) and outcome.cause == causes.ALREADY_MARKED
            self._end(op, outcome, Verdict.NOT_DONE if is_skipped or isinstance(outcome, Denied | Throttled) else None)
            if is_skipped:
                self._later(self.world.options.hold_ms * (op.number % 2), self._replay, op.name)

    def _leave_unused(self, op: Op, acquire: Acquire, session: int) -> None:
        """Cancel a call between the response and its work."""
        op.abandoned, op.unused_in_session = True, session
        self.client.protocol.abandon(acquire)

    def _replay(self, name: str) -> None:
        if not self.draining:
            op = self._begin("replay", name)
            query = ReadResult(NAMESPACE, (name,), choose_fingerprint(op), limits.SMALL_RESULT_BYTES)
            stored_results.fetch_result(
                self.client.protocol,
                query,
                on_done=lambda outcome: self._end(op, outcome),
                deadline_ms=self._deadline(),
            )

    def _succeed(self, op: Op, lease: LeaseRecord) -> None:
        """Finish the work of a `once` lease. Its release comes later, so that a loss or a close can come first."""
        if lease.is_released:
            return  # the work has failed
        op.succeeded_us = self.world.now_us
        protocol = self.client.protocol
        ending = lease.ending = MarkingEnding(choose_fingerprint(op), choose_result(op), is_done=True)
        self._later(self.world.options.hold_ms, self._replay, op.name)  # real duplicates are too rare

        def mark_late(outcome: Any) -> None:
            if isinstance(outcome, NotHeld) and ending.result:
                mark = CompleteLate(NAMESPACE, lease.path, op.holder, MARKS_MS[1], ending.fingerprint, ending.result)
                protocol.call(mark, on_done=lambda _: None, deadline_ms=self._deadline())

        if lease.has_ended:
            protocol.release(lease, on_done=mark_late, deadline_ms=self._deadline())


def read_wall_ms(client: int, true_us: int) -> int:
    return true_us // MS + SKEWS_MS[client % len(SKEWS_MS)]


def choose_fingerprint(op: Op) -> bytes:
    return (b"", b"", b"1", b"1", b"2")[op.number % 5] * limits.FINGERPRINT_BYTES


def choose_result(op: Op) -> bytes:
    result = RESULT_PREFIX + op.holder.encode()
    return (b"", result, result.ljust(limits.SMALL_RESULT_BYTES + 1))[op.number % 3]


def _to_resources(names: list[str]) -> tuple[Resource, ...]:
    return tuple(Resource((name,)) for name in names)
