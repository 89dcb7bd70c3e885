"""The commands that set, adjust and clear marks. See `tables.marks` for the table, and `Claim` for the requests.

Labels such as P15 refer to docs/reference/guarantees.md.
"""

from ... import limits
from ...wire import causes, versions
from ...wire.commands import FOREVER, AdjustPermit, Claim, ClaimPermits, ClearMarks
from ...wire.quota_periods import find_margin_ms
from ...wire.resources import Resource
from ...wire.results import COUNT_TOO_LARGE, GONE, TOO_MANY, ClaimStatus, Failed, NotHeld, Purged, Result, Throttled
from ..context import Context, failed
from ..quotas.reserves import DONE_MARKS, rank_operation
from ..records import ClaimRecord, MarkRecord
from ..tables.claims import Claims, deny_for_mark
from ..tables.marks.permit_queues import list_queued
from ..tables.marks.retry_times import estimate_ready_ms
from ..tables.namespaces import Namespaces
from ..tables.sessions import Session
from ..tables.tombstones import Tombstones
from ..waiters.scheduler import Scheduler
from .claim_checks import ClaimChecks
from .claims import ClaimCommands


class MarkCommands:
    def __init__(
        self,
        context: Context,
        claims: Claims,
        checks: ClaimChecks,
        commands: ClaimCommands,
        scheduler: Scheduler,
        namespaces: Namespaces,
        tombstones: Tombstones,
    ) -> None:
        self._context = context
        self._claims = claims
        self._checks = checks
        self._commands = commands
        self._scheduler = scheduler
        self._marks = claims.marks
        self._namespaces = namespaces
        self._tombstones = tombstones

    def claim(self, operation: Claim | ClaimPermits, session: Session, *, strict: bool) -> Result:
        """Handle a claim that asks for a mark. Every limit is checked now, before any work runs (P15)."""
        if operation.once and (mark := self._marks.find_blocker(operation.namespace, operation.resources)):
            return ClaimStatus(
                claim=0,
                phase=GONE,
                token=mark.token,
                expires_at_ms=mark.ends_at_ms,
                waiters_ahead=0,
                cause=causes.ALREADY_MARKED,
            )
        if self._scheduler.permits.is_throttled(operation):
            self._context.stats.permit_refusals += 1
            return self._throttle(operation)
        if (refusal := self._check_count(operation)) is not None:
            return refusal
        if isinstance(operation, Claim) and operation.once:
            return self._commands.claim(operation, session, strict=strict)
        config = self._namespaces.config(operation.namespace)
        if (refusal := self._checks.check_claim(operation, config, strict)) is not None:
            return refusal
        claim = ClaimRecord(
            claim=self._context.header.last_claim + 1,
            namespace=operation.namespace,
            resources=operation.resources,
            holder=operation.holder,
            data=operation.data,
            session=session.record.session,
            detached=False,
            ttl_ms=0,
            since_ms=self._context.clock_ms,
            token=0,
            ends_at_ms=0,
            owner=self._context.owner,
            mark_ms=operation.mark_ms,
            windows_ms=operation.windows_ms if isinstance(operation, ClaimPermits) else (),
        )
        if not claim.wants_permit:
            return self._check_names(claim) or self._set(claim)
        if self._scheduler.permits.can_have_permit(claim, claim.claim):
            self._context.stats.permit_waits_ms.observe(0)
            return self._set(claim)
        return self._scheduler.enqueue(claim, operation.wait_ms)

    def _check_count(self, claim: Claim | ClaimPermits) -> Failed | None:
        usage = self._marks.usage.cluster
        used_by_rank = [usage.permits + usage.reserved, *usage.counts[DONE_MARKS:]]  # waiters have a limit of their own
        limit = self._context.limit_for(rank_operation(claim), limits.MARKS_MAX, used_by_rank)
        if len(self._marks) + usage.reserved + len(claim.resources) <= limit:
            return None
        return failed(TOO_MANY, "marks", limits.MARKS_MAX, *self._context.explain_count(usage))

    def _check_names(self, claim: ClaimRecord) -> Result | None:
        """Return a refusal if any of these exact names is marked, held or awaited."""
        if (mark := self._marks.find_blocker(claim.namespace, claim.resources)) is not None:
            return deny_for_mark(mark)
        queues = self._claims.queues.get(claim.namespace)
        for resource in claim.resources:
            if queues is not None and queues.is_taken(resource.path):
                return self._claims.deny(queues, claim.namespace, claim.claim, (resource,))
        return None

    def _set(self, claim: ClaimRecord) -> ClaimStatus:
        self._context.header.last_claim = claim.claim
        first, *_ = [self._marks.add(claim, resource) for resource in claim.resources]
        for resource in () if claim.wants_permit else claim.resources:
            if claim.namespace in self._claims.queues:  # a waiter that is passed over does not keep a name unmarked
                self._scheduler.dismiss_duplicates(claim.namespace, resource.path)
        ends_at_ms, permits = first.since_ms + claim.mark_ms, self._marks.describe_permits(claim.claim)
        return ClaimStatus(claim.claim, GONE, first.token, ends_at_ms, 0, cause=causes.MARKED, permits=permits)

    def _throttle(self, claim: Claim | ClaimPermits) -> Throttled:
        header, passed_over = self._context.header, self._claims.passed_over
        durations = claim.windows_ms if isinstance(claim, ClaimPermits) else (claim.mark_ms,)
        estimates = []
        for resource, duration_ms in zip(claim.resources, durations, strict=True):
            window = self._marks.window(claim.namespace, resource.path)
            at_ms = estimate_ready_ms(header, window, passed_over, resource, duration_ms)
            if (first := self._claims.record(passed_over.head(window.waiting))) and first.windows_ms:
                at_ms = max(at_ms, self._estimate_departure_ms(first))
            # The caller needs only the end of a quota's period, which comes well before that of its permits.
            margin_ms = window.margin_ms if header.version >= versions.COUNTERS else 0
            is_closed = not window.is_ready(header.last_claim + 1, resource, passed_over)
            estimates.append((is_closed, at_ms - margin_ms, at_ms))
        _, _, ready_ms = slowest = max(estimates)
        wait_ms = max(ready_ms, self._tombstones.all_blocked_until_ms) - header.clock_ms
        return Throttled(min(max(1, wait_ms), limits.MARK_MS_MAX), estimates.index(slowest))

    def _estimate_departure_ms(self, waiter: ClaimRecord) -> int:
        """Return until when a claim for several permits keeps its places, even at the limits that have room."""
        times_ms = [
            self._marks.window(waiter.namespace, item.path).estimate_room_ms(item) for item in list_queued(waiter)
        ]
        return min(max(times_ms), waiter.ends_at_ms or FOREVER)

    def adjust(self, operation: AdjustPermit) -> Result:
        """Record what a call really cost. The work has been done, so the limit cannot refuse it (P16)."""
        namespace, path, units = operation.namespace, operation.path, operation.units
        permit = self._marks.record(operation.token)
        if permit is None or (permit.namespace, permit.path) != (namespace, path):  # rights were checked on that name
            return NotHeld()
        if not permit.units or permit.is_counter or self._marks.has_elapsed(permit):
            return NotHeld()
        room = limits.SEMAPHORE_LIMIT_MAX - self._marks.window(namespace, path).units + permit.units
        if units > room:  # the sum must fit in a message
            return failed(COUNT_TOO_LARGE, "count", units, room)
        if not units:
            self._scheduler.end_mark(permit, causes.RELEASED)
        elif units != permit.units:
            self._resize_permit(permit, units)
        return self._marks.describe_permit(permit)

    def _resize_permit(self, permit: MarkRecord, units: int) -> None:
        """Change a permit's units. Fewer may let waiters through, and more may make the first unsatisfiable."""
        shrinks = units < permit.units
        self._marks.resize(permit, units)
        if shrinks:
            self._scheduler.permits.on_units_returned(permit.namespace, permit.path)
        else:
            self._scheduler.permits.serve_queues(permit.namespace, (Resource(permit.path),))

    def complete(self, lease: ClaimRecord) -> None:
        """Mark the name of a lease that is about to be released, so that it is never free in between (P15)."""
        (resource,) = lease.resources
        self._marks.add(lease, resource)
        self._scheduler.dismiss_duplicates(lease.namespace, resource.path)

    def clear(self, operation: ClearMarks) -> Purged:
        """Clear the next batch of the marks on a name, or on and below a path."""
        namespace, path = operation.namespace, operation.path
        upto = operation.upto or self._context.header.last_token
        marks, cursor = self._find_to_clear(operation, upto)
        for mark in marks:
            self._scheduler.end_mark(mark, causes.BROKEN, operation.reason)
        if marks:
            self._context.emit("marks_cleared", namespace=namespace, path=path, reason=operation.reason)
        return Purged(len(marks), cursor)

    def _find_to_clear(self, operation: ClearMarks, upto: int) -> tuple[list[MarkRecord], int]:
        """Search from the newest mark down, so that the search ends however fast new ones are set."""
        namespace, path = operation.namespace, operation.path
        is_quota = self._context.header.version >= versions.COUNTERS and self._marks.has_periods(namespace, path)
        is_small = len(self._marks.window(namespace, path).permits) < limits.CLEAR_MARKS_MAX
        if is_small and not (operation.below or is_quota):
            return [m for m in self._marks.list_on(namespace, path, limits.CLEAR_MARKS_MAX) if m.token <= upto], 0
        matches: list[MarkRecord] = []
        for scanned, mark in enumerate(self._marks.records_down_from(upto)):
            if scanned >= limits.PURGE_SEARCH_MAX or len(matches) >= limits.CLEAR_MARKS_MAX:
                return matches, mark.token
            if mark.namespace == namespace and mark.path[: len(path)] == path:
                is_in_period = is_quota and mark.units and mark.path[:-1] == path and find_margin_ms(mark.path)
                if operation.below or mark.path == path or is_in_period:
                    matches.append(mark)
        return matches, 0
