"""The promises about marks. `mark_rules` judges the log, and these checkers add what the applications saw."""

import gc
from collections import Counter, deque
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING

from lessor.client.sansio.records import LeaseRecord
from lessor.client.states import Loss
from lessor.core.state.machine import Outcome
from lessor.core.wire import causes
from lessor.core.wire.commands import Cancel, Claim, ClaimPermits, Release
from lessor.core.wire.entries import Entry
from lessor.core.wire.events import Event
from lessor.core.wire.results import ClaimStatus

from ...support.model import mark_rules
from ...support.model.mark_steps import Step, is_marked
from ..checkers.base import Checker
from ..history import Op, Verdict
from .application import NAMESPACE

if TYPE_CHECKING:
    from ..world import World


class StepChecker(Checker):
    """Checks each step of each slot. Only worlds with marks have steps."""

    full_model = False
    rules: tuple[Callable[[Step], Iterator[str]], ...] = ()

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        for step in self.world.referee.steps:
            for rule in (self.check_settling,) if step.is_settling else (*self.rules, self.check):
                for violation in rule(step):
                    raise self.fail(f"slot {slot}: {violation}")

    def check(self, step: Step) -> Iterator[str]:
        yield from ()

    def check_settling(self, step: Step) -> Iterator[str]:
        yield from ()

    def list_ended_leases(self, step: Step) -> Iterator[tuple[Event, Op]]:
        """Yield the leases that their own client has ended, each with the call that acquired it."""
        if not isinstance(step.operation, Release) or step.operation.session:  # anyone may release by token
            for event in step.events:
                op = self.world.history.acquires.get(event.holder)
                if op and op.token == event.token and (event.kind == "released" or self.world.ledger.is_report(event)):
                    yield event, op

    def spans_restore(self, op: Op) -> bool:
        """Return whether the former cluster may have answered a call."""
        return op.start_us <= self.world.replacement.since_us


class LastingMarks(StepChecker):
    guarantee = "P14"
    rules = (mark_rules.check_lasting, mark_rules.check_elapsed)

    def __init__(self, world: "World") -> None:
        super().__init__(world)
        self.backup = world.replacement.backup  # a restored cluster gets new checkers

    def check(self, step: Step) -> Iterator[str]:
        if self.backup:
            backup, self.backup = self.backup, b""
            yield from mark_rules.check_restore(backup, step.before)
            if step.before.marks:
                self.world.mark("a mark restored from a backup")


class DoneOnce(StepChecker):
    guarantee = "P15"
    rules = (mark_rules.check_once,)

    def __init__(self, world: "World") -> None:
        super().__init__(world)
        self.duplicates: dict[str, None] = {}  # by holder

    def check(self, step: Step) -> Iterator[str]:
        if getattr(step.result, "cause", "") == causes.ALREADY_MARKED:
            self.duplicates[step.operation.holder] = None
        for event in step.events:
            if event.cause == causes.ALREADY_MARKED:
                self.duplicates[event.holder] = None
            elif event.kind == "marked":
                op = self.world.history.acquires[event.holder]
                if op.kind == "acquire" and not op.succeeded_us:
                    yield f"work that did not succeed has left a mark: {op}"
        for event, op in self.list_ended_leases(step):
            was_in_time = op.succeeded_us and not 0 < op.lost_us <= op.succeeded_us
            if was_in_time and not is_marked(step.after.marks, (event.namespace, event.path)):
                yield f"work has succeeded, but {step.operation} ended its lease without a mark: {op}"

    def call_ended(self, op: Op) -> None:
        is_skipped = op.kind == "acquire" and isinstance(op.result, ClaimStatus)
        if is_skipped and op.holder not in self.duplicates and not self.spans_restore(op):
            raise self.fail(f"a call was skipped although it never met a mark: {op}")


class OncePerPeriod(StepChecker):
    """A period has one run, and one more for each time that somebody cleared its mark."""

    guarantee = "periods"

    def __init__(self, world: "World") -> None:
        super().__init__(world)
        self.runs: Counter[str] = Counter()

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        for event in outcome.events:
            if event.kind == "unmarked" and event.cause in (causes.BROKEN, causes.RELEASED):
                self.runs[event.path[-1]] -= 1

    def call_ended(self, op: Op) -> None:
        if op.kind == "mark" and op.succeeded_us and not self.spans_restore(op):
            self.runs[op.name] += 1
            if self.runs[op.name] > 1:
                raise self.fail(f"a second run has started in one period: {op}")


class NothingKeptForMarks(Checker):
    """Searches the whole client, so that a new table cannot escape. That is slow, so it happens only now and then."""

    guarantee = "P10"
    full_model = False

    def call_started(self, op: Op) -> None:
        if not self.world.options.marks or op.number % 50:
            return
        protocol = next(client.protocol for client in self.world.clients if client.number == op.client)
        for item in _list_parts(protocol, without=protocol._pings._stale_held):  # the next pings empty that queue
            call = (
                self.world.history.acquires.get(item.holder)
                if isinstance(item, Claim | ClaimPermits | LeaseRecord)
                else None
            )
            if call and (isinstance(call.result, ClaimStatus) or (call.succeeded_us and call.result.has_ended)):
                raise self.fail(f"the client still has {item} for {call}")


def _list_parts(root: object, *, without: object) -> list[object]:
    """Follow containers and lessor's objects, but not callbacks, which lead to the application."""
    parts, seen = [root], {id(root), id(without)}
    for part in parts:
        for item in gc.get_referents(part):
            is_own = isinstance(item, dict | list | tuple | set | deque) or type(item).__module__.startswith("lessor.")
            if is_own and id(item) not in seen:
                seen.add(id(item))
                parts.append(item)
    return parts


class ExactWindows(StepChecker):
    guarantee = "P16"
    rules = (mark_rules.check_windows,)


class WaitersBehindMarks(StepChecker):
    guarantee = "P7"
    rules = (mark_rules.check_waiters,)

    def check(self, step: Step) -> Iterator[str]:
        for event, ahead in self.world.ledger.turns.list_overtakings():
            if event.namespace == NAMESPACE:
                yield f"claim {event.claim} is granted before claim {ahead}"


class MarkQuotas(StepChecker):
    guarantee = "P10"
    rules = (mark_rules.check_quotas,)


class OneOfAPool(StepChecker):
    guarantee = "pools"
    rules = (mark_rules.check_pools,)

    def call_ended(self, op: Op) -> None:
        if isinstance(op.result, LeaseRecord) and op.result.namespace == NAMESPACE and not self.spans_restore(op):
            name = self.world.ledger.grants[op.token].name
            if [resource.path for resource in op.result.resources] != [(name,)]:
                raise self.fail(f"{name!r} was granted, but the client holds {op.result.resources}")


class DefiniteMarks(StepChecker):
    """A call that may start a run or send a request has its own mark, and one that has definitely failed has none."""

    guarantee = "P9"

    def __init__(self, world: "World") -> None:
        super().__init__(world)
        self.ends: dict[str, dict[int, str]] = {}  # by holder and token; "" while the mark lasts

    def check(self, step: Step) -> Iterator[str]:
        marks = [event for event in step.events if event.kind in ("marked", "unmarked")]
        for event in marks:
            if event.kind == "marked" or event.token in self.ends.get(event.holder, ()):  # not from a backup
                self.ends.setdefault(event.holder, {})[event.token] = event.cause
                yield from self._compare(self.world.history.acquires[event.holder])

    def check_settling(self, step: Step) -> Iterator[str]:
        """A permit that has become part of a counter can no longer be withdrawn."""
        for token, _ in step.before.marks.items() - step.after.marks.items():
            for ends in self.ends.values():
                if token in ends:
                    ends[token] = causes.MERGED
        yield from ()

    def call_ended(self, op: Op) -> None:
        for violation in self._compare(op):
            raise self.fail(violation)

    def call_started(self, op: Op) -> None:
        """An unused mark may stay only while its withdrawal is pending, or if its session has ended."""
        if not self.ends:
            return
        protocol = next(client.protocol for client in self.world.clients if client.number == op.client)
        if protocol.closed or any(isinstance(call.operation, Cancel) for call in protocol.list_calls()):
            return
        for other in [self.world.history.acquires[holder] for holder, ends in self.ends.items() if "" in ends.values()]:
            is_own = other.client == op.client and 0 < other.unused_in_session == protocol._requests.session
            if is_own and not self.spans_restore(other):
                raise self.fail(f"a call was cancelled before its work, but keeps its mark: {other}")

    def _compare(self, op: Op) -> Iterator[str]:
        ends = self.ends.get(op.holder, {}).values()
        if op.kind != "mark":
            return
        if op.verdict is Verdict.NOT_DONE and "" in ends:
            yield f"a call has definitely failed, but has a mark: {op}"
        if op.verdict is Verdict.DONE and all(end == causes.CANCELLED for end in ends) and not self.spans_restore(op):
            yield f"a call has succeeded without a mark: {op}"


class CountedLosses(StepChecker):
    """A lease that its holder has lost to `max_hold` or `progress_timeout` is never recorded as released."""

    guarantee = "losses"
    rules = (mark_rules.check_losses,)

    def __init__(self, world: "World") -> None:
        super().__init__(world)
        self.can_report: dict[Op, None] = {}  # the calls that have returned a lease

    def call_ended(self, op: Op) -> None:
        if isinstance(op.result, LeaseRecord) and op.result.namespace == NAMESPACE:
            self.can_report[op] = None

    def check(self, step: Step) -> Iterator[str]:
        for event, op in self.list_ended_leases(step):
            if op not in self.can_report:
                continue
            cause = {Loss.MAX_HOLD: causes.HELD_TOO_LONG, Loss.NO_PROGRESS: causes.NO_PROGRESS}.get(op.result.loss)
            if cause and (event.kind, event.cause, step.after.losses) != ("expired", cause, step.before.losses + 1):
                yield f"token {event.token} was lost ({cause}), but {step.operation} did not count it as such"
