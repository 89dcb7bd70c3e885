"""Waiters for a lease on any of a pool's names. They take turns with the waiters for locks, at every name of the pool.

Searching a large pool is real work, so it costs budget even if it finds nothing.
"""

from itertools import islice

from ...wire.resources import Resource
from ..records import ClaimRecord
from ..tables.pools import search_cost, spread
from .locks import LockWaiters


class PoolWaiters(LockWaiters):
    def join(self, claim: ClaimRecord, *, is_new: bool) -> None:
        queues, pool = self._claims.ensure_queues(claim.namespace), self._claims.pools[claim.pool]
        if is_new and not queues.has_pool(claim.pool):
            self._notify_contended(queues, pool.resources)
        self._sessions.add_waiter(claim)
        self._claims.pools.adjust_waiters(claim, 1)
        queues.join_pool(claim.claim, pool)

    def leave(self, claim: ClaimRecord) -> tuple[Resource, ...]:
        queues, pools, vacated = self._claims.queues[claim.namespace], self._claims.pools, self.list_names(claim)
        self._sessions.remove_waiter(claim)
        queues.leave_pool(claim.claim, claim.pool)
        is_last = not queues.has_pool(claim.pool)  # then every name has left the index
        self._context.budget -= search_cost(pools.names_of(claim) if is_last else vacated)
        pools.adjust_waiters(claim, -1)
        return vacated

    def is_ready(self, claim: ClaimRecord) -> bool:
        return self._is_responsive(claim) and bool(self._pick_for(claim)) and not self._is_ending(claim)

    def serve(self, claim: ClaimRecord) -> None:
        picked = self._pick_for(claim)
        self.leave(claim)
        self._claims.set_picked(claim, picked)
        self._grant(claim)

    def list_names(self, claim: ClaimRecord) -> tuple[Resource, ...]:
        is_absent = claim.claim in self._claims.passed_over.claims
        return () if is_absent else self._claims.queues[claim.namespace].list_open_names(claim.claim, claim.pool)

    def pick(self, namespace: str, number: int, names: tuple[Resource, ...], count: int) -> tuple[Resource, ...]:
        """Return `count` of these names that a claim could be granted now, or nothing if there are too few."""
        queues, find_mark = self._claims.queues[namespace], self._marks.find
        order = spread(names, number)
        free = (name for name in order if queues.is_ready(number, (name,)) and not find_mark(namespace, name.path))
        picked = sorted(islice(free, count), key=lambda name: name.path)
        return tuple(picked) if len(picked) == count else ()

    def _pick_for(self, claim: ClaimRecord) -> tuple[Resource, ...]:
        names = self.list_names(claim)
        picked = names and self.pick(claim.namespace, claim.claim, names, len(claim.resources))
        if not picked:  # otherwise leaving the queues pays for it
            self._context.budget -= search_cost(names)
        return picked
