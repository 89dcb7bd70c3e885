"""The promises about combined limits and adjusted costs (P16), as naive checks of one step like those in `mark_rules`.

The rules for the queues are those of docs/internals/decisions/0021-combined-limits.md.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import groupby

from lessor.core import limits
from lessor.core.state.records import ClaimRecord
from lessor.core.wire import causes, versions
from lessor.core.wire.commands import AdjustPermit, Claim, ClaimPermits
from lessor.core.wire.events import Event
from lessor.core.wire.results import COUNT_TOO_LARGE, ClaimStatus, Failed, NotHeld, PermitInfo, Pong

from .counter_rules import check_counters
from .mark_rules import RULES, find_first, is_hopeless, list_settled_waiters, wants_permit
from .mark_steps import Limit, Mark, Name, Step, count_units, list_limits, list_names, list_places


def check_all_or_nothing(step: Step) -> Iterator[str]:
    """A claim gets one permit of each of its limits, with nothing in between, exactly if it is told so."""
    served = set()
    for (kind, number), group in groupby(step.events, lambda event: (event.kind, event.claim)):
        events = list(group)
        if kind == "marked" and wants_permit(request := step.find_request(events[0])):
            served.add(number)
            if (names := [(event.namespace, event.path) for event in events]) != list_names(request):
                yield f"claim {number} asked for {request.resources}, but got permits of {names}"
    told = {event.claim for event in step.events if (event.kind, event.cause) == ("cancelled", causes.MARKED)}
    if _is_served_at_once(step):
        told.add(step.result.claim)
    if served != told:
        yield f"claims {served} got permits, but claims {told} were told so"
    withdrawn = {event.claim for event in step.events if (event.kind, event.cause) == ("unmarked", causes.CANCELLED)}
    if left := [mark for mark in step.after.marks.values() if mark.claim in withdrawn and not mark.is_counter]:
        yield f"a withdrawn claim has kept {left}"


def _is_served_at_once(step: Step) -> bool:
    is_request = isinstance(step.operation, Claim | ClaimPermits) and wants_permit(step.operation)
    return is_request and isinstance(step.result, ClaimStatus) and step.result.cause == causes.MARKED


@dataclass
class _Queues:
    """The permits and their waiters at some point within a step."""

    step: Step
    marks: dict[int, Mark]
    waiters: dict[int, ClaimRecord]

    def is_behind(self, number: int, name: Name, *, surely: bool) -> bool:
        return bool(self._list_ahead(number, name, surely=surely))

    def _list_ahead(self, number: int, name: Name, *, surely: bool) -> list[Limit]:
        """A session that leaves or returns during the step may or may not count."""
        before, after = self.step.before.absent, self.step.after.absent
        absent = before | after if surely else before & after
        ahead = [claim for claim in self.waiters.values() if claim.claim < number and claim.session not in absent]
        ahead.sort(key=lambda claim: claim.claim)
        return [place for claim in ahead if not claim.hopeless for place in list_places(claim) if place.name == name]

    def is_exhausted(self, claim: ClaimRecord, limit: Limit, *, surely: bool) -> bool:
        """The claim or the first waiter ahead faces a long wait for room, and the claim is not starving."""
        number, waited_ms = claim.claim, self.step.after.clock_ms - claim.since_ms
        permits = [
            (m.ends_at_ms, token, m.claim) for token, m in self.marks.items() if m.name == limit.name and m.units
        ]
        if not permits or (
            max(permits)[-1] > number and waited_ms >= claim.windows_ms[list_limits(claim).index(limit)]
        ):
            return False
        present, possible = (self._list_ahead(number, limit.name, surely=flag) for flag in (True, False))
        firsts = present[:1] if present == possible else [] if surely else possible
        soon_ms = self.step.after.clock_ms + limits.EXHAUSTED_LIMIT_MS
        return not all(each.fits(self.marks, soon_ms) for each in (limit, *firsts))

    def blocks(self, number: int, limit: Limit, *, surely: bool) -> bool:
        return not limit.fits(self.marks, self.step.after.clock_ms) or self.is_behind(number, limit.name, surely=surely)

    def check_move(self, claim: ClaimRecord) -> Iterator[str]:
        number, after = claim.claim, self.step.after
        if claim.hopeless and not is_hopeless(after, self.marks, claim, after.clock_ms):
            yield f"claim {number} steps out although it can fit in time"
        old, new = list_places(self.waiters[number]) if number in self.waiters else [], list_places(claim)
        if claim.hopeless and after.version >= versions.INDEXED_REVIVALS:
            if len(new) > 1 or new[0].fits(self.marks, max(claim.ends_at_ms, after.clock_ms)):
                yield f"claim {number} steps out at {new}, instead of at one limit that has no room in time"
            return
        if old == new:
            return
        *kept, joined = new
        if old and all(self.is_behind(number, limit.name, surely=True) for limit in old):
            yield f"claim {number} moves although it is first in no queue"
        if not kept and claim.windows_ms and self.is_exhausted(claim, joined, surely=False):
            return
        if claim.windows_ms and any(self.is_exhausted(claim, limit, surely=True) for limit in list_limits(claim)):
            yield f"claim {number} holds up {new} during a long wait for one limit"
        stricter = [limit for limit in list_limits(claim) if limit.rank < joined.rank]
        only_paused = after.is_paused and not (old or stricter)
        if not (self.blocks(number, joined, surely=False) or only_paused) or set(kept) - set(old):
            yield f"claim {number} moves from {old} to {new}, and so holds up a limit that has not blocked it"
        if any(self.blocks(number, limit, surely=True) for limit in stricter):
            yield f"claim {number} waits at {joined} although a stricter limit blocks it"
        if any(limit in old and limit not in kept for limit in stricter):
            yield f"claim {number} gives up a place in {old} for the more generous {joined}, so it can starve"


def check_places(step: Step) -> Iterator[str]:
    """A claim waits at the strictest limit that blocks it, and nobody overtakes it there.

    It gives up a place only for one at a stricter limit, or at an exhausted one that has not let later claims pass
    it after a whole window. That is why the earliest claim cannot starve.
    """
    if step.before.version < versions.COMBINED_LIMITS:
        return
    queues = _Queues(step, step.before.marks, {n: c for n, c in step.before.claims.items() if wants_permit(c)})
    for change in sorted((*step.events, *step.moves), key=lambda change: change.revision):  # a move follows its event
        if not isinstance(change, Event):
            yield from queues.check_move(change.claim)
            queues.waiters[change.claim.claim] = change.claim
            continue
        is_permit = change.kind == "marked" and wants_permit(step.find_request(change))
        if is_permit and queues.is_behind(change.claim, (change.namespace, change.path), surely=True):
            yield f"claim {change.claim} overtakes a claim in the queue of {change.path}"
        if change.kind not in ("queued", "amended"):
            queues.waiters.pop(change.claim, None)
        queues.marks = step.follow(queues.marks, change)
    for number, claim in queues.waiters.items():
        if (claim.queues, claim.hopeless) != (step.after.claims[number].queues, step.after.claims[number].hopeless):
            yield f"the record of claim {number} names other queues than those that it has joined"


def check_hope(step: Step) -> Iterator[str]:
    """A claim steps out if any of its limits cannot have room in time when it comes first, or when a cost rises."""
    before, after = step.before, step.after
    lasting = {token: mark for token, mark in after.marks.items() if token in before.marks}
    adjusted = [(event.namespace, event.path) for event in step.events if event.kind == "adjusted"]
    for claim in filter(wants_permit, list_settled_waiters(after)):
        if not claim.hopeless and claim.ends_at_ms > after.clock_ms and is_hopeless(after, lasting, claim):
            for name in list_names(claim):
                was_first, is_first = (find_first(moment, name) == claim.claim for moment in (before, after))
                if is_first and (not was_first or name in adjusted):
                    yield f"claim {claim.claim} cannot fit in time, but holds up {name}"


def check_adjustments(step: Step) -> Iterator[str]:
    """Exactly the unexpired permit that a request names takes its new cost, whatever the limit, and keeps its end."""
    operation, result = step.operation, step.result
    token = operation.token if isinstance(operation, AdjustPermit) else 0
    if any(event.kind == "adjusted" and event.token != token for event in step.events):
        yield "a permit was adjusted without a new request for that"
    if not isinstance(operation, AdjustPermit):
        return
    marks, name = step.before.list_current_marks(), (operation.namespace, operation.path)
    expected = permit = step.before.marks.get(token)
    if isinstance(result, Failed) and result.code != COUNT_TOO_LARGE:
        is_right = True
    elif token not in marks or permit.name != name or not permit.units or permit.is_counter:
        is_right = result == NotHeld()
    elif count_units(marks, name) - permit.units + operation.units > limits.SEMAPHORE_LIMIT_MAX:
        is_right = isinstance(result, Failed)
    else:
        is_right = isinstance(result, PermitInfo)
        expected = permit._replace(units=operation.units) if operation.units else None
    if not is_right or step.after.marks.get(token) != expected:
        yield f"{operation} got {result}, and turned {permit} into {step.after.marks.get(token)}"


def check_usage(step: Step) -> Iterator[str]:
    """Responses and notices report the units in each window, and the time until its first permit ends."""
    after, result = step.after, step.result
    if step.before.version < versions.COMBINED_LIMITS:
        return

    def describe(marks: dict[int, Mark], token: int, name: Name) -> PermitInfo:
        window = [mark for mark in marks.values() if mark.name == name and mark.units and not after.is_due(mark)]
        reset_ms = min((mark.ends_at_ms for mark in window), default=after.clock_ms)
        return PermitInfo(token, sum(mark.units for mark in window), reset_ms - after.clock_ms)

    if isinstance(result, PermitInfo):
        expected = describe(after.marks, step.operation.token, (step.operation.namespace, step.operation.path))
        if result != expected:
            yield f"{result} was reported instead of {expected}"
    statuses = [result] if _is_served_at_once(step) else result.claims if isinstance(result, Pong) else []
    reports = [(status, after.marks) for status in statuses]
    for event, marks in step.replay():
        if event.cause == causes.MARKED:
            reports += [(status, marks) for status in step.notices if status.claim == event.claim]
    for status, marks in reports:
        own = {token: mark for token, mark in marks.items() if mark.claim == status.claim and not after.is_due(mark)}
        own = {token: mark for token, mark in own.items() if not mark.is_counter}
        expected = tuple(describe(marks, token, mark.name) for token, mark in own.items() if mark.units)
        if status.cause == causes.MARKED and status.permits != expected:
            yield f"{status.permits} were reported instead of {expected}"


PERMIT_RULES = (check_all_or_nothing, check_places, check_hope, check_adjustments, check_usage)


def list_violations(step: Step) -> Iterator[str]:
    """Apply all the rules about marks."""
    for rule in (check_counters,) if step.is_settling else (*RULES, *PERMIT_RULES):
        yield from (f"{rule.__name__}: {violation}" for violation in rule(step))
