"""Turns a claim into a lease. Every lease passes through `Granter.grant`, whether or not it had to wait."""

from ..containers.deadlines import LEASE_ENDS, Deadlines
from ..context import Context
from ..records import ClaimRecord
from ..tables.claims import Claims
from ..tables.tombstones import Tombstones
from .observers import Observers


class Granter:
    def __init__(
        self, context: Context, claims: Claims, deadlines: Deadlines, tombstones: Tombstones, observers: Observers
    ) -> None:
        self._context = context
        self._claims = claims
        self._deadlines = deadlines
        self._tombstones = tombstones
        self._observers = observers

    def grant(self, claim: ClaimRecord, *, waited: bool) -> None:
        """Give a claim that nothing blocks its fencing token and its deadline."""
        context, claims, number = self._context, self._claims, claim.claim
        header = context.header
        clock_ms = header.clock_ms
        if header.grant_from:
            self._observers.wake_above(claim)
        claims.queues[claim.namespace].hold(number, claim.resources, waited=waited and not claim.picked)
        # The counter is replicated, so tokens keep increasing across leader changes and restarts (P5).
        claim.token = header.last_token = token = header.last_token + 1
        context.stats.waits_ms.observe(clock_ms - claim.since_ms)
        if waited:
            context.intervals.add(claim, "granted")
        claim.since_ms = clock_ms
        ends_at_ms = clock_ms + claim.ttl_ms if claim.ttl_ms else 0  # time spent waiting does not use up the TTL (P4)
        if claim.max_hold_ms:
            claim.hold_until_ms = clock_ms + claim.max_hold_ms
            ends_at_ms = min(ends_at_ms or claim.hold_until_ms, claim.hold_until_ms)
        claim.ends_at_ms = ends_at_ms
        claims.by_token[token] = number
        claims.tokens[number] = token
        if ends_at_ms:
            self._deadlines.add(ends_at_ms, LEASE_ENDS, number)
        claims.changed[number] = None
        self._tombstones.clear_paths(claim.namespace, claim.resources)
        context.emit_claim("granted", claim, ends_at_ms if claim.ttl_ms else claims.expires_at_ms(claim))
