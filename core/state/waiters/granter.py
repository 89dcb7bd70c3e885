"""Turns a claim into a lease. Every lease passes through `Granter.grant`, whether or not it had to wait."""

from ..context import Context
from ..records import ClaimRecord
from ..tables.claims import Claims
from ..tables.tombstones import Tombstones
from .observers import Observers


class Granter:
    def __init__(self, context: Context, claims: Claims, tombstones: Tombstones, observers: Observers) -> None:
        self._context = context
        self._claims = claims
        self._tombstones = tombstones
        self._observers = observers

    def grant(self, claim: ClaimRecord, *, waited: bool) -> None:
        """Give a claim that nothing blocks its fencing token and its deadline."""
        context, claims = self._context, self._claims
        if context.header.grant_from:
            self._observers.wake_above(claim)
        claims.record_grant(claim, context.next_token(), waited=waited)
        self._tombstones.clear_paths(claim.namespace, claim.resources)
        context.emit_claim("granted", claim, claim.ends_at_ms if claim.ttl_ms else claims.expires_at_ms(claim))
