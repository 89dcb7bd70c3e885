"""The promises about marks and pools, as naive checks of one step. Each yields the violations that it finds.

The simulator and the generated commands share them. Labels such as P14 refer to docs/reference/guarantees.md.
"""

from collections.abc import Iterator
from copy import copy
from functools import reduce
from math import ceil
from typing import Any

from lessor.core import limits
from lessor.core.state import restore
from lessor.core.state.machine import StateMachine
from lessor.core.state.records import ClaimRecord, Sweep
from lessor.core.wire import causes, versions
from lessor.core.wire.access import Right
from lessor.core.wire.commands import (
    AdjustPermit,
    Break,
    Cancel,
    Claim,
    ClaimAny,
    ClaimPermits,
    ClearMarks,
    DropNamespace,
    Release,
    Withdraw,
)
from lessor.core.wire.events import Event
from lessor.core.wire.resources import MARKER_SUFFIX, Mode
from lessor.core.wire.results import HELD, TOO_MANY, Cancelled, ClaimStatus, Denied, Failed, Picked, Purged, Throttled

from .mark_steps import (
    Mark,
    Moment,
    Name,
    Step,
    find_limit,
    is_marked,
    is_period,
    list_limits,
    list_marks,
    list_names,
    list_places,
)
from .result_rules import check_results


def check_lasting(step: Step) -> Iterator[str]:
    """P14: a mark excludes leases and other marks, ends neither early nor late, and is no loss."""
    before, after = step.before, step.after
    for event, marks in step.replay():
        if event.kind == "granted" or (event.kind == "marked" and not wants_permit(step.find_request(event))):
            if any(is_marked(marks, (event.namespace, path)) for path in (event.path, *event.others)):
                yield f"{event.path} is {event.kind} for claim {event.claim} although it has a mark"
        elif event.kind == "unmarked" and not _may_end(step, event, marks[event.token]):
            yield f"{marks[event.token]} ended at {event.clock_ms} ms ({event.cause})"
    if (expected := reduce(step.follow, step.events, before.marks)) != after.marks:
        yield f"these marks are missing or unexpected: {sorted(expected.items() ^ after.marks.items())}"
    for claim in after.claims.values() if after.marks else ():
        if claim.token and any(is_marked(after.marks, name) for name in list_names(claim)):
            yield f"token {claim.token} holds a marked name"
    for token, mark in after.marks.items():
        if _must_have_ended(step, token, mark):
            yield f"{mark} is left at {after.clock_ms} ms"
    lost = [event for event in step.events if event.kind in ("expired", "broken", "adopted")]
    if after.losses - before.losses > len(lost) or any(event.token in before.marks for event in lost):
        yield "a loss was counted although no lease was lost"


def check_elapsed(step: Step) -> Iterator[str]:
    """P13, P14: a mark whose time is up stops no claim, and marks that are due delay no other deadline."""
    before, after, operation = step.before, step.after, step.operation
    if before.version < versions.PROMPT_MARK_ENDS or not before.marks:
        return
    if isinstance(operation, Claim | ClaimAny | ClaimPermits):
        for mark in before.marks.values():
            if not mark.units and mark.name in list_names(operation) and before.is_due(mark):
                yield f"{mark} has run out, but a claim still met it"
    if not step.is_tick:
        return
    is_time_to_search = len({moment.clock_ms // limits.MARK_WAITERS_SCAN_MS for moment in (before, after)}) > 1
    if is_time_to_search and not before.grant_from:  # an unfinished search began before some marks ran out
        current = copy(after)
        current.marks = after.list_current_marks()
        yield from check_waiters(Step(current, current))
        yield from check_windows(Step(current, current))
    overdue = [claim for claim in before.claims.values() if not claim.token and 0 < claim.ends_at_ms <= after.clock_ms]
    awaited = {name for claim in overdue if not wants_permit(claim) for name in list_names(claim)}
    unmarked = [(event.namespace, event.path) for event in step.events if event.kind == "unmarked"]
    # A timeout first removes the marks that ran out on its own names, which is part of that deadline's work.
    if _count_work(step) - sum(name not in awaited for name in unmarked) < limits.ENTRY_WORK_MAX:
        for number, claim in after.claims.items():
            is_exempt = number in after.doomed or after.pins.intersection(list_names(claim))
            if 0 < claim.ends_at_ms <= after.clock_ms and not is_exempt:
                yield f"claim {number} is overdue, and waits behind marks"


def check_restore(backup: bytes, restored: Moment) -> Iterator[str]:
    """P14: a restore keeps the marks, and waits no longer than it would without them."""
    state = StateMachine.restore(backup)
    kept = {token: mark for token, mark in list_marks(state).items() if not is_dropped(state.header.sweeps, mark)}
    if (kept, state.clock_ms) != (restored.marks, restored.clock_ms):
        yield f"the backup has {kept}, but the restored cluster has {restored.marks}"
    longest = restore.find_longest_lease(state), restore.max_lease_lifetime_ms(state)
    for mark in state.marks.records():
        state.marks.remove(mark, causes.BROKEN, "")
    if longest != (restore.find_longest_lease(state), restore.max_lease_lifetime_ms(state)):
        yield f"a mark counts toward the longest lease: {longest}"


def check_losses(step: Step) -> Iterator[str]:
    """A lease whose holder reports a loss is recorded and counted as lost, with that cause."""
    reports = {release.token: release.loss for release in step.list_releases()}
    if step.result == Cancelled(HELD):
        reports[step.before.claims[step.operation.claim].token] = step.operation.loss
    lost = {token: loss for token, loss in reports.items() if loss and token not in step.before.marks}
    recorded = {event.token: event.cause for event in step.events if event.kind == "expired"}
    if lost.items() - recorded.items() or step.after.losses - step.before.losses < len(lost):
        yield f"{lost} were reported as lost, but not all were recorded and counted"


def is_dropped(sweeps: tuple[Sweep, ...], mark: Mark) -> bool:
    """Return whether an unfinished sweep of a namespace will end a mark."""
    drops = [sweep for sweep in sweeps if sweep.cause == causes.NAMESPACE_DROPPED]
    return any(sweep.namespace == mark.name[0] and mark.claim <= sweep.last_claim for sweep in drops)


def _may_end(step: Step, event: Event, mark: Mark) -> bool:
    match event.cause, step.operation:
        case causes.ELAPSED, _:
            return step.after.is_due(mark)
        case causes.NAMESPACE_DROPPED, operation:
            return operation == DropNamespace(mark.name[0], force=True) or is_dropped(step.before.sweeps, mark)
        case causes.RELEASED, Release(token) | AdjustPermit(_, _, token, 0):
            return token == event.token and not mark.is_counter
        case causes.BROKEN, Break(token):
            return token == event.token
        case causes.BROKEN, ClearMarks():
            return _selects(step, event.token, mark)
        case causes.CANCELLED, Cancel(claim):
            return (mark.claim, mark.session) == (claim, step.command.session)
        case causes.CANCELLED, Withdraw():
            return mark.session == step.command.session
    return False


def _selects(step: Step, token: int, mark: Mark) -> bool:
    clear, (namespace, path) = step.operation, mark.name
    name = clear.namespace, clear.path
    is_quota = step.before.version >= versions.COUNTERS and mark.units and is_period(mark.name)
    names = (mark.name, (namespace, path[:-1])) if is_quota else (mark.name,)
    return (_covers(name, mark.name) if clear.below else name in names) and token <= (clear.upto or token)


def _must_have_ended(step: Step, token: int, mark: Mark) -> bool:
    before, after = step.before, step.after
    if token not in before.marks:
        return False
    if isinstance(step.operation, ClearMarks) and isinstance(step.result, Purged):
        is_current = token in before.list_current_marks()  # an elapsed one no longer counts, and is removed in its turn
        return is_current and _selects(step, token, mark) and token > step.result.cursor
    drops = [event.namespace for event in step.events if event.kind == "namespace_dropped"]
    if mark.name[0] in drops or is_dropped(before.sweeps, mark):
        return not is_dropped(after.sweeps, mark)
    return step.is_tick and after.is_due(mark) and _count_work(step) < limits.ENTRY_WORK_MAX


def _count_work(step: Step) -> int:
    before, after = step.before, step.after
    detached = [n for n, claim in after.claims.items() if claim.session != before.claims[n].session]
    ended = before.session_owners.keys() - after.session_owners.keys()
    expired = [before.claims.get(event.claim) for event in step.events if (event.kind, event.cause) == ("expired",) * 2]
    detached += [claim.claim for claim in expired if claim and claim.session in ended]  # earlier in this step
    unblocked = [block for block in before.blocks if not any(block is other for other in after.blocks)]
    work = len(step.events) + len(detached) + len(unblocked) + len(_list_skipped(step))
    work += sum(bool(move.claim.windows_ms) for move in step.moves)
    for number, claim in before.claims.items():
        now = after.claims.get(number)
        if claim.pool:  # at most, each event makes it search its names
            work += (len(step.events) + len(unblocked)) * (len(claim.resources) // limits.LOOKUPS_PER_WORK)
        elif wants_permit(claim) and (now is None or now.hopeless != claim.hopeless):
            work += bool(claim.ends_at_ms) + 2 * (len(before.marks | after.marks) // limits.PERMITS_SCANNED_MAX)
    return work


def check_once(step: Step) -> Iterator[str]:
    """P15: exactly the leases that are released as done become marks, and exactly their duplicates are skipped."""
    before, operation = step.before, step.operation
    leases = {number: claim for number, claim in before.claims.items() if claim.token}
    done = [release.token for release in step.list_releases() if release.done]
    expected = [number for number, lease in leases.items() if lease.mark_ms and lease.token in done]
    marked = sorted(event.claim for event in step.events if event.kind == "marked" and event.claim in leases)
    if marked != expected:
        yield f"claims {expected} were released as done, but claims {marked} left marks"
    if isinstance(operation, Release) and operation.done and _is_over_limit(step.result):
        yield f"finished work was refused its mark: {step.result}"
    for event, marks in step.replay():
        needs_mark = event.cause == causes.ALREADY_MARKED or (event.claim in expected and event.kind != "marked")
        if needs_mark and event.cause and not is_marked(marks, (event.namespace, event.path)):
            yield f"claim {event.claim} ended ({event.cause}) while its name had no mark"
    if isinstance(operation, Claim) and operation.once:
        is_duplicate = is_marked(before.marks, *list_names(operation))
        is_skipped = isinstance(step.result, ClaimStatus) and step.result.cause == causes.ALREADY_MARKED
        if is_duplicate != is_skipped and (_is_over_limit(step.result) or not isinstance(step.result, Failed)):
            yield f"a claim that is {'a' if is_duplicate else 'no'} duplicate got {step.result}"
    for claim in list_settled_waiters(step.after):
        if claim.mark_ms and not wants_permit(claim) and is_marked(step.after.marks, *list_names(claim)):
            yield f"claim {claim.claim} is a duplicate, but still waits"


def _is_over_limit(result: Any) -> bool:
    """Return whether a request was refused for good. The client retries if it only has too many stored responses."""
    is_refusal = isinstance(result, Failed) and result.code == TOO_MANY
    return is_refusal and any(item.kind != "answers" for item in result.details)  # state version 1 has no details


def check_windows(step: Step) -> Iterator[str]:
    """P16: a permit is given exactly when it fits and its turn has come."""
    before, after, operation = step.before, step.after, step.operation
    elapsed_ms = after.clock_ms if before.version >= versions.PROMPT_MARK_ENDS else 0
    waiting = {number: claim for number, claim in before.claims.items() if wants_permit(claim)}
    for event, marks in step.replay():
        waiting.pop(event.claim, None)
        if event.kind == "marked" and wants_permit(request := step.find_request(event)):
            if not find_limit(request, event).fits(marks, elapsed_ms) or after.is_paused:
                yield f"claim {event.claim} got a permit for {request.resources}, which does not fit"
            if event.path != request.resources[0].path:
                continue
            # Wherever these wait, it is in one of this claim's queues. `permit_rules` checks the other waiters.
            ahead = [claim for claim in waiting.values() if set(list_names(claim)) <= set(list_names(request))]
            ahead = [claim for claim in ahead if claim.claim < event.claim and _is_queued(after, claim)]
            ahead = [after.claims.get(claim.claim, claim) for claim in ahead]  # it may have left, or been amended
            ahead = [claim for claim in ahead if claim.claim in after.claims or not _is_passed_over(before, claim)]
            if any(not is_hopeless(before, marks, claim, elapsed_ms) for claim in ahead):
                yield f"claim {event.claim} got a permit out of turn"
    if after.is_paused:
        return
    for claim in filter(wants_permit, list_settled_waiters(after)):
        awaited = list_places(claim)[-1]  # at its other places, it only keeps room
        is_first = find_first(after, awaited.name) == claim.claim and claim.session not in after.unresponsive
        if claim.hopeless and claim.ends_at_ms > after.clock_ms and not is_hopeless(after, after.marks, claim):
            yield f"claim {claim.claim} is out of its queue although it can fit in time"
        if is_first and awaited.fits(after.marks):
            yield f"claim {claim.claim} waits for a permit that fits"
    if not isinstance(step.result, Throttled):
        return
    blamed = list_limits(operation)[step.result.index]
    if not find_first(before, blamed.name) and blamed.fits(before.marks, elapsed_ms):
        yield f"a claim was refused for {blamed}, in which it fits"
    retry_ms = before.clock_ms + step.result.retry_after_ms
    # A period reopens for its callers before its permits end.
    asked = [limit for limit in list_limits(operation) if not is_period(limit.name) or limit == blamed]
    firsts = [before.claims[number] for limit in asked if (number := find_first(before, limit.name))]
    for first in firsts:
        stays = first.windows_ms and not 0 < first.ends_at_ms <= retry_ms
        if stays and not list_places(first)[-1].fits(before.marks, retry_ms):
            yield f"at {retry_ms} ms, the time for a retry, claim {first.claim} will still be waiting for room"
    if not firsts:
        is_exact = step.result.retry_after_ms > 1 and len(before.marks) <= limits.PERMITS_SCANNED_MAX
        if not all(limit.fits(before.marks, retry_ms) for limit in asked) or (
            is_exact and blamed.fits(before.marks, retry_ms - 1)
        ):
            yield f"{retry_ms} ms is not the first time at which {operation.resources} fits"


def wants_permit(claim: Any) -> bool:
    return claim.mark_ms > 0 and claim.resources[0].mode == Mode.COUNT


def _fits(marks: dict[int, Mark], claim: Any, at_ms: int = 0) -> bool:
    return all(limit.fits(marks, at_ms) for limit in list_limits(claim))


def is_hopeless(moment: Moment, marks: dict[int, Mark], claim: ClaimRecord, elapsed_ms: int = 0) -> bool:
    has_deadline = moment.version >= versions.HOPELESS_PERMITS and claim.ends_at_ms > 0
    return has_deadline and not _fits(marks, claim, max(claim.ends_at_ms, elapsed_ms))


def _is_passed_over(moment: Moment, claim: ClaimRecord) -> bool:
    is_absent = claim.session in moment.absent if claim.session else claim.unresponsive_since_ms > 0
    return is_absent and not (claim.token or claim.watermark)


def _list_skipped(step: Step) -> list[int]:
    """Return the waiters with idempotency keys that a step has passed over."""
    keyed = [claim for claim in step.before.claims.values() if claim.is_uncollected]
    present = [claim for claim in keyed if not _is_passed_over(step.before, claim)]
    return [claim.claim for claim in present if _is_passed_over(step.after, step.after.claims.get(claim.claim, claim))]


def _is_queued(moment: Moment, claim: ClaimRecord) -> bool:
    return wants_permit(claim) and not (_is_passed_over(moment, claim) or claim.hopeless)


def find_first(moment: Moment, name: Name) -> int:
    """Return the first claim in a rate limit's queue, or 0."""
    queued = (claim for claim in moment.claims.values() if _is_queued(moment, claim) and name in list_names(claim))
    return next((claim.claim for claim in queued if any(place.name == name for place in list_places(claim))), 0)


def list_settled_waiters(moment: Moment) -> list[ClaimRecord]:
    """Return the waiters that neither unfinished work nor the return of their sessions will visit."""
    return [
        claim
        for number, claim in moment.claims.items()
        if not (
            claim.token or number in moment.doomed or 0 < moment.grant_from <= number or _is_passed_over(moment, claim)
        )
    ]


def check_waiters(step: Step) -> Iterator[str]:
    """P7: waiters are served in order and none is left behind, except those of unresponsive sessions."""
    before, after = step.before, step.after
    for claim in list_settled_waiters(after):
        if wants_permit(claim) or (claim.session in after.unresponsive and not claim.watermark):
            continue
        free = [name for name in list_names(claim) if _is_free(after, name, claim.claim)]
        if len(free) >= after.counts[claim.claim]:
            yield f"claim {claim.claim} waits although its names are free"
    keyed = [claim for claim in before.claims.values() if claim.is_uncollected]
    released = {event.claim for event in step.events if event.kind == "released"}
    skipped = _list_skipped(step)
    for number in skipped:
        is_awaited = any(one in after.session_owners.keys() - after.unresponsive for one in before.listeners[number])
        if is_awaited or not (0 < before.grant_from <= number or any(claim.claim in released for claim in keyed)):
            yield f"claim {number} is passed over, although a request waits for it or no grant was left uncollected"
    for event in step.events:
        waiter = before.claims.get(event.claim)
        is_served = waiter is not None and not waiter.token and event.kind in ("granted", "marked")
        if is_served and waiter.session in before.unresponsive & after.unresponsive:
            yield f"claim {event.claim} is served although its session is unresponsive"
        if event.kind != "granted":
            continue
        names = {(event.namespace, path) for path in (event.path, *event.others)}
        if is_served and (len(names) != before.counts[event.claim] or names.difference(list_names(waiter))):
            yield f"claim {event.claim} got {names}, which it did not ask for"
        for claim in _list_lease_claims(after):
            was_ahead = not claim.token and claim.claim < event.claim and not _is_passed_over(before, claim)
            if was_ahead and claim.claim not in skipped and any(_overlaps(claim, name) for name in names):
                yield f"claim {event.claim} is granted before claim {claim.claim}"


def check_pools(step: Step) -> Iterator[str]:
    """A new claim for a pool is granted exactly if enough names are free. An `any_of` claim gets the first of them."""
    operation, result = step.operation, step.result
    if isinstance(operation, ClaimAny) and not isinstance(result, Failed):
        free = {path for namespace, path in list_names(operation) if _is_free(step.before, (namespace, path))}
        paths = result.paths if isinstance(result, ClaimStatus) else ()
        if len(free.intersection(paths)) != len(paths) or len(paths) != operation.count * (
            len(free) >= operation.count
        ):
            yield f"{free} were free, but a claim for any {operation.count} got {result}"
    if not (isinstance(operation, Claim) and operation.any_of) or isinstance(result, Failed):
        return
    names = list_names(operation)
    free = [name for name in names if _is_free(step.before, name)]
    taken = [
        name for n, claim in step.after.claims.items() if n not in step.before.claims for name in list_names(claim)
    ]
    reported = [names[result.index]] if isinstance(result, Picked) and result.status.token else []
    if not free[:1] == taken == reported or not isinstance(result, Picked | Denied):
        yield f"{free} were free, but a claim for any one took {taken} and got {result}"


def _covers(outer: Name, inner: Name) -> bool:
    return outer[0] in ("", inner[0]) and inner[1][: len(outer[1])] == outer[1]


def _overlaps(claim: Any, name: Name) -> bool:
    return any(_covers(other, name) or _covers(name, other) for other in list_names(claim))


def _list_lease_claims(moment: Moment) -> list[ClaimRecord]:
    return [c for c in moment.claims.values() if not (c.watermark or _is_passed_over(moment, c) or wants_permit(c))]


def _is_free(moment: Moment, name: Name, waiter: int = 0) -> bool:
    """Return whether a waiter, or else a new claim, could have a name to itself."""
    ahead = [claim for claim in _list_lease_claims(moment) if claim.token or not 0 < waiter <= claim.claim]
    return not (is_marked(moment.marks, name) or any(_overlaps(other, name) for other in (*ahead, *moment.blocks)))


def check_quotas(step: Step) -> Iterator[str]:
    """Marks count against the limits of the cluster, their namespace and their key, but leave reserves in them."""
    after, claim = step.after, step.operation
    if not isinstance(claim, Claim | ClaimPermits):
        return
    is_admitted = any(event.claim > step.before.last_claim for event in step.events)
    refusal = step.result.details[0].kind if _is_over_limit(step.result) else ""
    if not (is_admitted or refusal):
        return
    marks = [
        ("permit" if mark.units else "start" if mark.session else "done", mark.name[0], mark.owner)
        for mark in after.marks.values()
        if mark.claim <= step.before.last_claim
    ]
    records = marks + [
        ("permit" if wants_permit(other) else "lease", other.namespace, other.owner)
        for number, other in after.claims.items()
        if number <= step.before.last_claim
        for _ in range(len(other.windows_ms) or 1)
    ]
    # In the cluster, a waiter's first permit counts against the limit on claims instead.
    reserved = ["permit" for n, other in after.claims.items() if n in step.before.claims for _ in other.windows_ms[1:]]
    in_namespace = [use for use, namespace, _ in records if namespace == claim.namespace]
    if refusal:  # a lock delay may be what fills it
        in_namespace += ["lease" for block in after.blocks if block.namespace == claim.namespace]
    quota = after.rules[step.owner].quota.claims if step.owner in after.rules else 0
    for kind, limit, uses in (
        ("marks", limits.MARKS_MAX if claim.mark_ms else 0, [use for use, *_ in marks] + reserved),
        ("marks_in_namespace", after.claims_max.get(claim.namespace, 0), in_namespace),
        ("marks_of_key", quota, [use for use, _, owner in records if owner == step.owner]),
    ):
        fits = not limit or has_room(claim, limit, uses, after.version)
        if (is_admitted and not fits) or (refusal == kind and fits):
            yield f"with {uses} against a limit of {limit} ({kind}), {claim} got {step.result}"


def has_room(claim: Claim, limit: int, uses: list[str], version: int) -> bool:
    if version < versions.RESERVES or wants_permit(claim):
        reserve, yielding = 0, ()
    elif claim.once:
        reserve, yielding = ceil(limit / 10), ("permit",)
    elif claim.mark_ms:
        reserve, yielding = ceil(max(limit * 3 / 20, limit / 10 + 3)), ("permit", "done")
    else:
        reserve, yielding = ceil(max(limit / 5, limit / 10 + 3)), ("permit", "done", "start")
    total = len(uses) + (len(claim.resources) if claim.mark_ms else 1)
    return total <= limit + reserve and total - sum(map(uses.count, yielding)) <= limit


def check_rights(step: Step) -> Iterator[str]:
    """A restricted key sets and clears marks only where it could hold and break leases."""
    for event in step.events:
        if event.kind in ("marked", "extended", "adjusted"):
            claim = step.before.claims.get(event.claim)
            owner, right = step.owner if claim is None or claim.token else claim.owner, Right.HOLD
        elif event.kind == "unmarked" and event.cause in (causes.RELEASED, causes.BROKEN):
            owner, right = step.owner, Right.MANAGE if event.cause == causes.BROKEN else Right.HOLD
        else:
            continue
        grants = step.after.rules[owner].grants if owner in step.after.rules else ()
        names = [(grant.namespace, grant.path) for grant in grants if grant.right >= right]
        paths = event.path, (*event.path[:-1], event.path[-1].removesuffix(MARKER_SUFFIX))  # a job's right covers both
        if owner and not any(_covers(name, (event.namespace, path)) for name in names for path in paths):
            yield f"key {owner!r} has {event.kind} {event.path} without the right to"


RULES = (
    check_lasting,
    check_elapsed,
    check_losses,
    check_once,
    check_results,
    check_windows,
    check_waiters,
    check_pools,
    check_quotas,
    check_rights,
)
