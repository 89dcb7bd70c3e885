"""Waiters for the permits of rate limits. They wait in each limit's `Window`, and end when they get their marks.

They never compete with leases. Unlike other waiters, they can move: one that cannot fit before its timeout steps out of
its queue, and is then `hopeless`. One that needs several permits changes queues as `permit_queues` decides.
"""

import heapq
from collections.abc import Iterable
from itertools import islice

from ... import limits
from ...wire import causes, versions
from ...wire.codec import INT_MAX
from ...wire.commands import Claim, ClaimPermits
from ...wire.resources import COUNT, Resource
from ..context import Context
from ..records import ClaimRecord
from ..tables.claims import Claims
from ..tables.marks.permit_queues import choose_queues, list_queued
from ..tables.sessions import Sessions
from ..tables.tombstones import Tombstones
from .base import Waiters
from .postponed import Postponed

_Heads = list[tuple[int, tuple[str, ...]]]
"""A heap of the first waiters of rate limits, each with its limit's name."""


class PermitWaiters(Waiters):
    def __init__(
        self, context: Context, claims: Claims, sessions: Sessions, postponed: Postponed, tombstones: Tombstones
    ) -> None:
        super().__init__(context, claims, sessions, postponed)
        self._tombstones = tombstones
        self._passed_over = claims.passed_over

    def join(self, claim: ClaimRecord, *, is_new: bool) -> None:
        if is_new and claim.windows_ms:
            self._claims.set_permit_queues(claim, self._choose_queues(claim), hopeless=False)
        self._sessions.add_waiter(claim)
        self._marks.enqueue(claim)
        if is_new:
            self._review_timeout(claim)

    def leave(self, claim: ClaimRecord) -> tuple[Resource, ...]:
        vacated = () if claim.claim in self._passed_over.claims or claim.hopeless else claim.resources
        self._sessions.remove_waiter(claim)
        self._marks.dequeue(claim)
        return vacated

    def is_ready(self, claim: ClaimRecord) -> bool:
        if claim.hopeless or not self._is_responsive(claim) or self._is_ending(claim):
            return False
        return self.can_have_permit(claim, claim.claim)

    def serve(self, claim: ClaimRecord) -> None:
        for resource in claim.resources:
            self._marks.add(claim, resource)
        self._context.budget -= len(claim.resources) - 1
        self._context.stats.permit_waits_ms.observe(self._context.clock_ms - claim.since_ms)
        self._claims.remove(claim, "cancelled", causes.MARKED, notify=True)
        self.leave(claim)

    def count_ahead(self, claim: ClaimRecord, count_max: int) -> int:
        window = self._marks.window(claim.namespace, self.find_blocking_limit(claim).path)
        return self._passed_over.count_ahead(claim.claim, [window.waiting], count_max)

    # --- whose turn it is --------------------------------------------------------------------------------------------

    def can_have_permit(self, claim: Claim | ClaimPermits | ClaimRecord, number: int) -> bool:
        """Return whether all permits fit. A restore forgets the latest ones, so its pause applies to them too (P16)."""
        fits = all(self._has_turn(claim.namespace, number, resource) for resource in claim.resources)
        return fits and not self._tombstones.all_blocked

    def is_throttled(self, claim: Claim | ClaimPermits) -> bool:
        """Return whether a claim for a mark is refused by its rate limit. It then adds nothing, so no quota applies."""
        is_single_try = claim.resources[0].mode == COUNT and not claim.wait_ms
        return is_single_try and not self.can_have_permit(claim, self._context.header.last_claim + 1)

    def find_blocking_limit(self, claim: ClaimRecord) -> Resource:
        """Return a rate limit that keeps a claim waiting, or else one in whose queue it is."""
        candidates = (*list_queued(claim), *claim.resources)
        return min(candidates, key=lambda resource: self._has_turn(claim.namespace, claim.claim, resource))

    def _has_turn(self, namespace: str, number: int, resource: Resource) -> bool:
        return self._marks.window(namespace, resource.path).is_ready(number, resource, self._passed_over)

    def _find_head(self, namespace: str, path: tuple[str, ...]) -> int:
        return self._passed_over.head(self._marks.window(namespace, path).waiting)

    def _is_first(self, claim: ClaimRecord) -> bool:
        return any(self._find_head(claim.namespace, item.path) == claim.claim for item in claim.resources)

    # --- what wakes a waiter -----------------------------------------------------------------------------------------

    def serve_queues(self, namespace: str, resources: Iterable[Resource], *, is_reviewed: bool = False) -> None:
        """Serve the queues of these rate limits, and those that their waiters connect them to, in arrival order.

        `is_reviewed` means that only time has passed, so no waiter can have become unsatisfiable.
        """
        heads: _Heads = []
        self._push_heads(heads, namespace, resources)
        self._serve_heads(heads, namespace, is_reviewed=is_reviewed)

    def on_units_returned(self, namespace: str, path: tuple[str, ...]) -> None:
        """Serve a limit whose units were freed before their time, which may let unsatisfiable waiters fit after all."""
        if self._context.header.version < versions.INDEXED_REVIVALS:
            self.serve_queues(namespace, (Resource(path), *self._revive_all_v10(namespace, path)))
            return
        heads, number = [(self._find_head(namespace, path), path)], 0
        while (number := self._find_revivable(namespace, path, number)) < INT_MAX:
            # Earlier waiters take their units first. Otherwise, one unit would revive everyone who could use it.
            self._serve_heads(heads, namespace, before=number)
            claim = self._claims.by_number[number]
            if self._context.budget <= 0:
                self._postponed.add(claim)
                break
            if self._review_timeout(claim):
                self._push_heads(heads, namespace, list_queued(claim))
        self._serve_heads(heads, namespace)

    def on_amended(self, claim: ClaimRecord) -> None:
        if self._review_timeout(claim):
            if claim.hopeless:
                self.serve_queues(claim.namespace, claim.resources)
            elif claim.windows_ms or self.is_ready(claim):  # its former timeout may have been overdue
                self._postponed.add(claim)
        elif claim.hopeless:
            self._requeue(claim, claim.queues, hopeless=True)  # it is indexed by its deadline

    def on_return(self, claim: ClaimRecord) -> None:
        """Serve the limits of a waiter whose session is responsive again."""
        if claim.hopeless:
            self._review_timeout(claim)
        self.serve_queues(claim.namespace, claim.resources)

    def _serve_heads(self, heads: _Heads, namespace: str, *, before: int = INT_MAX, is_reviewed: bool = False) -> None:
        while heads and heads[0][0] < before:
            number, path = heapq.heappop(heads)
            claim = self._claims.by_number.get(number)
            if claim and number == self._find_head(namespace, path) and self._advance(claim, is_reviewed=is_reviewed):
                is_reviewed = False
                self._push_heads(heads, namespace, claim.resources)

    def _push_heads(self, heads: _Heads, namespace: str, resources: Iterable[Resource]) -> None:
        for item in resources:
            heapq.heappush(heads, (self._find_head(namespace, item.path), item.path))

    def _find_revivable(self, namespace: str, path: tuple[str, ...], after: int) -> int:
        number, cost = self._marks.window(namespace, path).find_revivable(after)
        self._context.budget -= cost
        return number

    # --- moving a waiter ---------------------------------------------------------------------------------------------

    def review(self, claim: ClaimRecord) -> None:
        """Make the moves of a waiter that were postponed."""
        self._review_timeout(claim)
        if self._review_queues(claim):
            self._review_timeout(claim)

    def _advance(self, claim: ClaimRecord, *, is_reviewed: bool) -> bool:
        """Serve or move the first waiter of a rate limit. Return whether any queue has changed."""
        if self.is_ready(claim):
            return self.try_serve(claim)
        has_timeout = claim.ends_at_ms > 0 and self._context.header.version >= versions.HOPELESS_PERMITS
        may_be_hopeless = has_timeout and not is_reviewed
        if not (may_be_hopeless or claim.windows_ms):
            return False
        if self._context.budget <= 0:
            self._postponed.add(claim)
            return False
        return self._review_queues(claim) or (may_be_hopeless and self._review_timeout(claim))

    def _review_queues(self, claim: ClaimRecord) -> bool:
        """Move a claim for several permits from the head of a queue to what blocks it. Return whether it moved."""
        if not (claim.windows_ms and self._is_first(claim)) or (queues := self._choose_queues(claim)) == claim.queues:
            return False
        self._context.budget -= 1
        self._requeue(claim, queues, hopeless=False)
        return True

    def _choose_queues(self, claim: ClaimRecord) -> int:
        def is_exhausted(resource: Resource) -> bool:
            window, now_ms = self._marks.window(claim.namespace, resource.path), self._context.clock_ms
            is_starving = window.is_starving(claim, resource, now_ms)
            return not is_starving and window.is_exhausted(claim.claim, resource, now_ms, self._passed_over)

        return choose_queues(claim, lambda item: self._has_turn(claim.namespace, claim.claim, item), is_exhausted)

    def _review_timeout(self, claim: ClaimRecord) -> bool:
        """Take a first waiter out if it cannot fit in time, or put one back if it can. Return whether it moved."""
        context = self._context
        if not (claim.hopeless or self._is_first(claim)) or context.header.version < versions.HOPELESS_PERMITS:
            return False
        checks = [self._marks.window(claim.namespace, item.path).fits_in_time(claim, item) for item in claim.resources]
        fits, examined = all(fits for fits, _ in checks), sum(examined for _, examined in checks)
        context.budget -= examined // limits.PERMITS_SCANNED_MAX + (claim.hopeless or not fits)
        queues, moves = claim.queues, fits == claim.hopeless
        if claim.windows_ms and not fits and context.header.version >= versions.INDEXED_REVIVALS:
            # It waits at one limit without room, so that units which others return elsewhere cost nothing.
            full = [1 << index for index, (has_room, _) in enumerate(checks) if not has_room]
            queues = next((bit for bit in full if bit & claim.queues), full[0])
        if moves or queues != claim.queues:
            self._requeue(claim, queues, hopeless=not fits)
        return moves

    def _requeue(self, claim: ClaimRecord, queues: int, *, hopeless: bool) -> None:
        self._marks.dequeue(claim)
        self._claims.set_permit_queues(claim, queues, hopeless=hopeless)
        self._marks.enqueue(claim)
        self._passed_over.on_rejoined([claim.claim])

    def _revive_all_v10(self, namespace: str, path: tuple[str, ...]) -> list[Resource]:
        """Review a limit's waiters that could not fit in time. Return the other limits whose queues they rejoined."""
        hopeless, others = self._marks.window(namespace, path).hopeless or (), dict[tuple[str, ...], Resource]()
        for claim in [self._claims.by_number[number] for number in islice(hopeless, max(0, self._context.budget) + 1)]:
            if self._context.budget <= 0:
                self._postponed.add(claim)
                break
            if self._review_timeout(claim):
                others |= {item.path: item for item in list_queued(claim) if item.path != path}
        return list(others.values())
