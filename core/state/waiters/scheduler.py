"""Finds the waiters that a change has unblocked, and serves them in arrival order (P7).

It serves them at once, while the entry's budget lasts. The rest are postponed, and `resume_grants` finds them.
"""

import heapq

from ... import limits
from ...wire import causes
from ...wire.commands import FOREVER
from ...wire.events import Ending
from ...wire.resources import COUNT, WRITE, Resource
from ...wire.results import ClaimPhase, ClaimStatus, Result
from ..containers.deadlines import WAIT_ENDS, Deadlines
from ..context import Context
from ..records import ClaimRecord, MarkRecord
from ..tables.claims import Claims
from ..tables.pools import search_cost
from ..tables.sessions import Sessions
from ..tables.tombstones import Tombstones
from .base import Waiters
from .deadlocks.detector import DeadlockDetector
from .granter import Granter
from .locks import LockWaiters
from .observers import Observers
from .permits import PermitWaiters
from .pools import PoolWaiters
from .postponed import Postponed


class Scheduler:
    def __init__(
        self, context: Context, claims: Claims, sessions: Sessions, deadlines: Deadlines, tombstones: Tombstones
    ) -> None:
        self.postponed = Postponed(context, claims)
        self.observers = Observers(context, claims, sessions, self.postponed)
        self.granter = Granter(context, claims, tombstones, self.observers)
        self.locks = LockWaiters(context, claims, sessions, self.postponed, self.granter)
        self.pools = PoolWaiters(context, claims, sessions, self.postponed, self.granter)
        self.permits = PermitWaiters(context, claims, sessions, self.postponed, tombstones)
        self._deadlocks = DeadlockDetector(context, claims)
        self._context = context
        self._claims = claims
        self._marks = claims.marks
        self._deadlines = deadlines

    def kind_of(self, claim: ClaimRecord) -> Waiters:
        if claim.pool:
            return self.pools
        if claim.is_observer:
            return self.observers
        return self.permits if claim.wants_permit else self.locks

    # --- joining and leaving -----------------------------------------------------------------------------------------

    def enqueue(self, claim: ClaimRecord, wait_ms: int) -> Result:
        """Queue a new claim, unless waiting would cause a deadlock."""
        claim.ends_at_ms = 0 if wait_ms == FOREVER else claim.since_ms + wait_ms
        if claim.chain and (deadlock := self._deadlocks.find(claim)) is not None:
            return deadlock
        self._context.header.last_claim = claim.claim
        self.add(claim, is_new=True)
        status = self.status(claim)
        if not claim.is_observer:
            self._context.emit_claim("queued", self._claims.pools.abridge(claim))
            self._context.stats.queue_positions.observe(status.waiters_ahead)
        return status

    def add(self, claim: ClaimRecord, *, is_new: bool) -> None:
        """Add a waiter that has just arrived, or is being loaded."""
        self._claims.add(claim)
        self.kind_of(claim).join(claim, is_new=is_new)
        if claim.ends_at_ms:
            self._deadlines.add(claim.ends_at_ms, WAIT_ENDS, claim.claim)

    def end_wait(self, claim: ClaimRecord, kind: Ending, cause: str, *, notify: bool) -> None:
        """End a waiter that has not been served, and serve those that it was blocking."""
        self._claims.remove(claim, kind, cause, notify=notify)
        self.serve_behind(claim, self.kind_of(claim).leave(claim))
        self._claims.drop_queues_if_empty(claim.namespace)

    def time_out(self, claim: ClaimRecord, deadline_ms: int) -> None:
        """End a waiter at its timeout, unless only marks that ran out in time are still in its way."""
        self.end_elapsed_marks(claim.namespace, self.kind_of(claim).list_names(claim), deadline_ms)
        if not claim.token and claim.claim in self._claims.by_number:
            self.end_wait(claim, "timed_out", "timed_out", notify=True)

    def status(self, claim: ClaimRecord, count_max: int | None = None) -> ClaimStatus:
        """Return a claim's status. If `count_max` or more waiters are ahead of it, report `WAITERS_COUNTED_MAX`."""
        if claim.token:
            return self._claims.describe_grant(claim)
        limit = limits.WAITERS_COUNTED_MAX if count_max is None else count_max
        ahead = self.kind_of(claim).count_ahead(claim, limit)
        if ahead >= limit and not claim.is_observer:
            ahead = limits.WAITERS_COUNTED_MAX
        return ClaimStatus(claim.claim, ClaimPhase.WAITING, 0, 0, ahead, claim.ttl_ms)

    # --- serving at once ---------------------------------------------------------------------------------------------

    def grant_ready(self, namespace: str, resources: tuple[Resource, ...], *, ended: bool = False) -> None:
        """Serve the waiters for locks and pools that a change to these resources has unblocked.

        `ended` indicates that the change was the end of a grant.
        """
        queues = self._claims.ensure_queues(namespace)
        candidates = sorted(queues.grant_candidates(resources, ended=ended))  # a sorted list is a valid heap
        while candidates:
            claim = self._claims.by_number[heapq.heappop(candidates)]
            waiters = self.kind_of(claim)
            names = waiters.list_names(claim)
            if claim.pool and search_cost(names) > max(0, self._context.budget):
                self.postponed.add(claim)
                return
            # Check just before granting, because the claim may conflict with a grant made earlier in this loop (P3).
            if claim.token or not waiters.is_ready(claim):
                continue
            if not waiters.try_serve(claim):
                return
            # The next in line may be able to share, or to take a name or a turn that this claim has left.
            if claim.picked or claim.unresponsive_since_ms or any(resource.mode != WRITE for resource in names):
                for candidate in self._claims.queues[namespace].grant_candidates(names):
                    heapq.heappush(candidates, candidate)

    def serve_behind(self, claim: ClaimRecord, resources: tuple[Resource, ...]) -> None:
        """Serve the queues of these resources, which a waiter has left or returned to."""
        if claim.wants_permit:
            self.permits.serve_queues(claim.namespace, resources)
        elif claim.pool and self._context.budget <= 0 < search_cost(resources):
            self.postponed.add(claim)
        elif resources:
            self.grant_ready(claim.namespace, resources)

    # --- serving later -----------------------------------------------------------------------------------------------

    def resume_grants(self) -> None:
        """Serve the waiters that were postponed. A grant only unblocks later claims, which the scan will reach."""
        context = self._context
        has_elapsed_marks = self._marks.find_elapsed() is not None
        for count, claim in enumerate(self.postponed.scan(), 1):
            if has_elapsed_marks and not claim.token:
                self.end_elapsed_marks(claim.namespace, self.kind_of(claim).list_names(claim), context.clock_ms)
                if context.budget <= 0:
                    return
                if claim.claim not in self._claims.by_number:
                    continue
            if (claim.token or not self._resume(claim)) and count % limits.CLAIMS_SCANNED_PER_WORK == 0:
                context.budget -= 1

    def _resume(self, claim: ClaimRecord) -> bool:
        """Do whatever was postponed for a waiter. Return whether its wait is over."""
        waiters = self.kind_of(claim)
        if waiters is self.permits:
            self.permits.review(claim)
        if not waiters.is_ready(claim):
            return self.dismiss_if_duplicate(claim)
        self._context.budget = max(self._context.budget, 1)  # the scan for this waiter may have spent the budget
        self._claims.keys.skips_absent = True  # the state does not record why it was postponed
        waiters.serve(claim)
        self._claims.keys.skips_absent = False
        return True

    # --- marks -------------------------------------------------------------------------------------------------------

    def end_mark(self, mark: MarkRecord, cause: str, reason: str = "") -> None:
        """End a mark, and serve the claims that it was blocking."""
        namespace, resources = mark.namespace, (Resource(mark.path),)
        self._context.budget -= 1
        self._marks.remove(mark, cause, reason)
        if mark.units and cause == causes.ELAPSED:
            self.permits.serve_queues(namespace, resources, is_reviewed=True)
        elif mark.units:
            self.permits.on_units_returned(namespace, mark.path)
        elif namespace in self._claims.queues:
            self.grant_ready(namespace, resources)
            self.observers.wake(namespace, resources)
            self._claims.drop_queues_if_empty(namespace)

    def end_elapsed_marks(self, namespace: str, resources: tuple[Resource, ...], upto_ms: int) -> None:
        """Free these names from the marks that ran out by `upto_ms`, ahead of the other marks that are due."""
        for resource in resources:
            mark = self._marks.find(namespace, resource.path)
            if mark is not None and mark.ends_at_ms <= upto_ms and self._marks.has_elapsed(mark):
                self.end_mark(mark, causes.ELAPSED)
            if resource.mode == COUNT and self._marks.window(namespace, resource.path).elapsed:
                self.permits.serve_queues(namespace, (resource,), is_reviewed=True)

    def dismiss_duplicates(self, namespace: str, path: tuple[str, ...]) -> None:
        """End the `once` claims that wait for a name which has just been marked."""
        for claim in filter(None, map(self._claims.by_number.get, self._claims.queues[namespace].claims_on(path))):
            if self._context.budget <= 0 and self.locks.is_duplicate(claim):
                self.postponed.add(claim)
                return
            self.dismiss_if_duplicate(claim)

    def dismiss_if_duplicate(self, claim: ClaimRecord) -> bool:
        if is_duplicate := self.locks.is_duplicate(claim):
            self.end_wait(claim, "cancelled", causes.ALREADY_MARKED, notify=True)
        return is_duplicate
