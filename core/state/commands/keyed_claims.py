"""Makes at most one lease for an idempotency key, whichever sessions repeat its request (P6).

The claim belongs to no session, so it keeps its place when the client that made it dies (P7). Deadlines end it instead:

- It waits for `IDEMPOTENCY_GRACE_MS` longer than its requests do, which leaves time for a retry.
- A grant from the queue is uncollected until a request asks again. Until then, its TTL is that grace at most.
- If a request is waiting, a notice reports the grant instead, unless its TTL is long. A notice can be lost, so a short
  lease lasts for `IDEMPOTENCY_NOTICE_KEPT_MS` unless its client acknowledges or renews it.

Only a grant that may have been reported uses up the key.
"""

from dataclasses import replace
from typing import Final

from ... import limits
from ...wire.commands import Acknowledge, ClaimWithKey
from ...wire.results import Cancelled, ClaimPhase, ClaimStatus, Done, KeyedClaim, KeyUsed, Result
from ..context import Context
from ..records import ClaimRecord, KeyRecord
from ..tables.claims import Claims
from ..tables.key_registers import KeyRegisters
from ..tables.sessions import Session
from ..waiters.scheduler import Scheduler
from .access import AccessControl
from .claims import ClaimCommands
from .endings import Endings

_USED_FOR_ANOTHER: Final = KeyUsed(0)


class KeyedClaims:
    def __init__(
        self,
        context: Context,
        claims: Claims,
        registers: KeyRegisters,
        scheduler: Scheduler,
        endings: Endings,
        access: AccessControl,
        commands: ClaimCommands,
    ) -> None:
        self._context = context
        self._claims = claims
        self._keys = claims.keys
        self._registers = registers
        self._scheduler = scheduler
        self._endings = endings
        self._access = access
        self._commands = commands

    def claim(self, operation: ClaimWithKey, session: Session, *, strict: bool) -> Result:
        earlier = self._find(operation)
        if isinstance(earlier, KeyUsed):
            if record := self._keys.by_claim.get(self._claims.by_token.get(earlier.token, 0)):
                self._keys.set_listeners(record, ())
            return earlier
        if earlier is not None:
            claim = self._claims.by_number[earlier.claim]
            if self._is_retry(operation, earlier):
                return self._continue(earlier, claim, operation.claim.wait_ms, session)
            self._endings.end(claim, "released" if claim.token else "cancelled")
        return self._begin(operation, session, strict=strict)

    def may_add(self, operation: ClaimWithKey) -> bool:
        """Return whether a request may make a new claim. Any other is answered even if there is no room."""
        earlier = self._find(operation)
        return earlier is None or (isinstance(earlier, KeyRecord) and not self._is_retry(operation, earlier))

    def leave(self, number: int) -> Cancelled:
        """Handle the `Cancel` of a listener. If other requests are still waiting, the notice makes them say so."""
        claim = self._claims.by_number[number]
        if claim.is_uncollected:
            self._keys.dismiss_listeners(number)
        if not claim.token:
            self._claims.set_timeout(claim, limits.IDEMPOTENCY_GRACE_MS)
        return Cancelled(ClaimPhase.HELD if claim.token else ClaimPhase.WAITING)

    def acknowledge(self, operation: Acknowledge, session: Session) -> Done:
        for number in operation.claims:
            if self._keys.is_listening(session.record.session, number):
                self._keys.acknowledge(number)
        return Done(True)

    def withdraw(self, response: ClaimStatus, session: Session) -> None:
        """Undo a request whose response was not seen. A grant that nobody else has been given is uncollected again."""
        if self._keys.is_listening(session.record.session, response.claim):
            claim = self._claims.by_number[response.claim]
            if response.token and claim.ends_at_ms == response.expires_at_ms and not claim.session:
                self._claims.restart_grant(claim, is_collected=False)
            self.leave(response.claim)

    def _find(self, operation: ClaimWithKey) -> KeyUsed | KeyRecord | None:
        """Return the response for a key that is taken, or else the record of any claim to continue or replace."""
        namespace, owner = operation.claim.namespace, self._context.owner

        def is_in_scope(other: str) -> bool:
            """Unrelated programs may choose the same key, so only those that can see each other must not."""
            return other == namespace or not owner or self._access.visibility(owner)(other, path)

        path = operation.claim.resources[0].path
        for home, fingerprint, token in self._registers.find(namespace, operation.key):
            if fingerprint == operation.fingerprint:
                return KeyUsed(token)
            if is_in_scope(home):
                return _USED_FOR_ANOTHER
        records = [record for record in self._keys.find_all(operation.key) if is_in_scope(record.namespace)]
        if not records:
            return None
        record = min(records, key=lambda record: record.namespace != namespace)
        claim, is_same = self._claims.by_number.get(record.claim), record.fingerprint == operation.fingerprint
        if claim is not None and owner and not self._access.holdable(owner)(claim):
            return _USED_FOR_ANOTHER
        if claim is None or not claim.is_uncollected:
            return KeyUsed(claim.token if claim else record.token) if is_same else _USED_FOR_ANOTHER
        return record if is_same or not self._keys.is_awaited(record) else _USED_FOR_ANOTHER

    def _is_retry(self, operation: ClaimWithKey, record: KeyRecord) -> bool:
        claims = self._claims
        is_doomed = bool(claims.sweeps) and claims.is_doomed(claims.by_number[record.claim])
        return record.fingerprint == operation.fingerprint and not is_doomed

    def _begin(self, operation: ClaimWithKey, session: Session, *, strict: bool) -> Result:
        request, context = operation.claim, self._context
        if request.wait_ms:
            request = replace(request, wait_ms=request.wait_ms + limits.IDEMPOTENCY_GRACE_MS)
        status = self._commands.claim(request, None, strict=strict)
        if not isinstance(status, ClaimStatus):
            return status
        terms = request.namespace, operation.key, operation.fingerprint, status.claim, (session.record.session,)
        self._keys.insert(KeyRecord(context.next_record_number(), *terms, 0, 0, context.owner))
        return KeyedClaim(status, request.holder)

    def _continue(self, record: KeyRecord, claim: ClaimRecord, wait_ms: int, session: Session) -> KeyedClaim:
        if claim.unresponsive_since_ms:
            self._claims.set_passed_over(claim, is_passed_over=False)
            if self._scheduler.locks.is_ready(claim):
                self._scheduler.grant_ready(claim.namespace, claim.resources)
        if claim.token:
            self._claims.restart_grant(claim, is_collected=True)
            self._keys.set_listeners(record, (session.record.session,))
            self._context.emit_claim("renewed", claim, expires_at_ms=claim.ends_at_ms)
        elif wait_ms:
            self._keys.set_listeners(record, (*record.listeners, session.record.session))
            if claim.ends_at_ms < self._context.clock_ms + wait_ms + limits.IDEMPOTENCY_GRACE_MS:
                self._claims.set_timeout(claim, wait_ms + limits.IDEMPOTENCY_GRACE_MS)
        else:
            self.leave(claim.claim)
        return KeyedClaim(self._scheduler.status(claim, count_max=0), claim.holder)
