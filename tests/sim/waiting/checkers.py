"""The promises about absent waiters, pools and hopeless permits. The checkers of P7 judge the order of the grants."""

from typing import TYPE_CHECKING, Final

from lessor.client.sansio.records import LeaseRecord
from lessor.core.state.machine import Outcome
from lessor.core.wire.commands import ClaimAny, ClaimPermits, ClaimRequest, ReportDisconnects
from lessor.core.wire.entries import Entry
from lessor.core.wire.resources import Resource
from lessor.core.wire.results import Throttled

from ..checkers.base import Checker
from ..clock import MS
from ..full_model.checkers.view import Deduplicator
from ..history import Op
from .turns import Waiter, wants_permit

if TYPE_CHECKING:
    from ..world import World

DELAY_MS_MAX: Final = 1_000
ROUND_TRIPS: Final = 4


class AbsentWaiters(Checker):
    """An unresponsive session gets nothing, and exactly the waiters of absent sessions are passed over."""

    guarantee = "absence"

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        turns, state = self.world.ledger.turns, self.world.referee.state
        for turn in turns.served:
            if turn.is_unresponsive:
                raise self.fail(f"claim {turn.event.claim} is {turn.event.kind} although its session is unresponsive")
        actual, expected = sorted(state.claims.passed_over.claims), sorted(filter(turns.is_passed_over, turns.waiters))
        if actual != expected:
            raise self.fail(f"after slot {slot}, claims {actual} are passed over instead of {expected}")
        for command, _, start, end, _ in self.world.referee.executions:
            if isinstance(command.operation, ReportDisconnects):
                if end > start:
                    raise self.fail(f"{command.operation} has caused events")
                self._check_report(command.operation)

    def _check_report(self, report: ReportDisconnects) -> None:
        for session in filter(None, map(self.world.referee.state.open_sessions.get, report.sessions)):
            record = session.record
            # after a takeover, the key no longer tells whose connection it was
            if not record.attach and record.key not in self.world.disconnected_keys:
                raise self.fail(f"session {record.session} is reported, but its client has closed no connection")


class DisturbedWaiters(Checker):
    """Checks the calls of `departure.py`, by their results alone."""

    guarantee = "departure"

    def behind_dead_waiter(self, for_us: int, held_ttl_ms: int) -> None:
        if for_us > (held_ttl_ms + DELAY_MS_MAX) * MS:
            raise self.fail(f"a dead process with a lease of {held_ttl_ms} ms has delayed a call by {for_us // MS} ms")

    def live_waiters_served(self, first: Op, second: Op) -> None:
        if second.end_us or not first.token:
            raise self.fail(f"a live waiter has lost its turn: {first}, {second}")


class PoolGrants(Checker):
    """A pool yields exactly `count` of its names, and the client holds the same ones as the log."""

    guarantee = "pool grants"

    def __init__(self, world: "World") -> None:
        super().__init__(world)
        self.granted: dict[tuple[str, int], list[Resource]] = {}  # by holder and token

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        for event, request, *_ in self.world.ledger.turns.served:
            if isinstance(request, ClaimAny):
                names = self.granted[event.holder, event.token] = list(map(Resource, (event.path, *event.others)))
                if not len(names) == sum(name in names for name in request.resources) == request.count:
                    raise self.fail(f"{request} got {names}")
                record = self.world.referee.state.claims.record(event.claim)
                is_amended = any(other.kind == "amended" and other.claim == event.claim for other in outcome.events)
                if record is not None and not is_amended and list(record.resources) != names:
                    raise self.fail(f"{names} were granted, but claim {event.claim} holds {record.resources}")

    def call_ended(self, op: Op) -> None:
        names = self.granted.get((op.holder, op.token))
        if names and isinstance(op.result, LeaseRecord) and list(op.result.resources) != names:
            raise self.fail(f"{names} were granted, but the client holds {op.result.resources}")


class PermitQueues(Checker):
    """Only hopeless and absent waiters are overtaken. They hold up nobody, and still take their timeouts to fail."""

    guarantee = "permits"
    full_model = False

    def __init__(self, world: "World") -> None:
        super().__init__(world)
        self.deduplicator = Deduplicator()

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        if not self.world.options.marks:
            return
        ledger, state = self.world.ledger, self.world.referee.state
        for event, ahead in ledger.turns.list_overtakings(permits=True):
            raise self.fail(f"claim {event.claim} got a permit before claim {ahead}, which could still fit in time")
        for waiter in ledger.turns.timed_out:
            if not 0 < waiter.timeout_ms <= state.clock_ms:
                raise self.fail(f"{waiter} timed out at {state.clock_ms} ms")
        executed = list(self.deduplicator.executed(ledger.commands, outcome))
        for command, result in executed:
            if isinstance(result, Throttled) and command.operation.wait_ms:
                raise self.fail(f"{command.operation} was refused without waiting")
        if state.tombstones.all_blocked:  # the pause after a restore holds up every permit
            return
        for waiter in ledger.turns.waiters.values():
            if self._is_due(waiter) and not ledger.backlog.may_wait(state.claims.by_number[waiter.claim]):
                raise self.fail(f"claim {waiter.claim} fits and has nobody ahead who could, but still waits")
        for _, result in () if ledger.backlog.is_exhausted else executed:
            exact_ms = next((ms for refusal, ms in ledger.turns.refusals if refusal is result), None)
            if exact_ms is not None and result.retry_after_ms != exact_ms:
                raise self.fail(f"a claim that fits in {exact_ms} ms, with nobody ahead who could, got {result}")

    def _is_due(self, waiter: Waiter) -> bool:
        turns, clock_ms = self.world.ledger.turns, self.world.referee.state.clock_ms
        if not wants_permit(waiter.request) or waiter.is_hopeless or turns.is_withheld(waiter.claim):
            return False
        return not turns.find_fit_ms(waiter.request) and all(
            turns.is_passed_over(other.claim) or (other.must_step_out and other.timeout_ms > clock_ms)
            for other in turns.list_ahead(waiter.request, waiter.claim)
        )


class FreshPermits(Checker):
    """A client would not use a permit that it has waited for once that is too old, going by the lease clock."""

    guarantee = "stale permits"
    full_model = False

    def __init__(self, world: "World") -> None:
        super().__init__(world)
        self.given: dict[tuple[str, int], tuple[int, ClaimRequest]] = {}  # with the time, by holder and claim

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        for event, request, *_ in self.world.ledger.turns.served:
            if wants_permit(request) and event.claim in self.world.ledger.claims:
                self.given[event.holder, event.claim] = event.clock_ms, request

    def call_ended(self, op: Op) -> None:
        given = self.given.get((op.holder, getattr(op.result, "claim", 0)))
        if given is None or self.world.clocks_slewed:
            return
        (given_ms, request), client = given, next(each for each in self.world.clients if each.number == op.client)
        if isinstance(request, ClaimPermits) and len(op.result.permits) < len(request.resources):
            return  # the client sees that one of them has ended, and gives back the others
        window_ms = request.mark_ms
        age_ms_max = max(window_ms, ROUND_TRIPS * min(client.protocol._requests.round_trips_ms, default=0))
        if op.result.expires_at_ms != given_ms + window_ms:  # the notice was lost, so the client had to estimate it
            age_ms_max += window_ms
        age_ms = self.world.referee.state.clock_ms - given_ms
        if age_ms > age_ms_max and client.now_ms <= client.protocol.permit_usable_until_ms(op.result, window_ms):
            raise self.fail(f"a permit for {window_ms} ms is still usable after {age_ms} ms: {op}")
