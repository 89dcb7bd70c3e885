"""Ends claims: on request, at a deadline, with the last pin or with their session. Then it frees their names."""

from ...wire import causes, versions
from ...wire.commands import Pin, Unblock, Unpin
from ...wire.events import LOSS_KINDS, Ending
from ...wire.resources import Resource, is_pool_queue
from ...wire.results import Done, Result
from ..containers.deadlines import LEASE_ENDS, LOCK_DELAY_ENDS, WAIT_ENDS, Deadlines
from ..context import Context
from ..records import ClaimRecord
from ..tables.claims import Claims
from ..tables.namespaces import Namespaces
from ..tables.pins import Pins
from ..tables.sessions import Sessions
from ..tables.tombstones import ALL_NAMESPACES, Tombstones
from ..waiters.scheduler import Scheduler


class Endings:
    def __init__(
        self,
        context: Context,
        claims: Claims,
        scheduler: Scheduler,
        deadlines: Deadlines,
        sessions: Sessions,
        namespaces: Namespaces,
        tombstones: Tombstones,
        pins: Pins,
    ) -> None:
        self._context = context
        self._claims = claims
        self._scheduler = scheduler
        self._deadlines = deadlines
        self._sessions = sessions
        self._namespaces = namespaces
        self._tombstones = tombstones
        self._pins = pins

    def end(self, claim: ClaimRecord, kind: Ending, cause: str = "", *, notify: bool = False, reason: str = "") -> None:
        """End a claim and grant the claims that it was blocking. `cause` defaults to the event kind."""
        cause = cause or kind
        if not claim.token:
            self._scheduler.end_wait(claim, kind, cause, notify=notify)
            return
        self._claims.remove(claim, kind, cause, notify=notify, reason=reason)
        if kind in LOSS_KINDS:
            self._leave_tombstone(claim, cause, reason)
        else:
            self._release_resources(claim.claim, claim.namespace, claim.resources)

    def _release_resources(self, number: int, namespace: str, resources: tuple[Resource, ...]) -> None:
        """Make the resources of an ended grant available to other claims."""
        del self._claims.tokens[number]
        queues = self._claims.queues[namespace]
        if queues.release(number, resources):
            self._scheduler.grant_ready(namespace, resources, ended=True)
            if queues.observer_count:
                self._scheduler.observers.wake(namespace, resources)
            self._claims.drop_queues_if_empty(namespace)
        elif queues.is_empty():
            del self._claims.queues[namespace]

    # --- lock delays -------------------------------------------------------------------------------------------------

    def _leave_tombstone(self, claim: ClaimRecord, cause: str, reason: str) -> None:
        delay_ms = self._namespaces.config(claim.namespace).lock_delay_ms
        if (deletion := self._claims.sweeps.find_deletion(claim)) is not None:
            delay_ms = max(delay_ms, deletion.lock_delay_ms)
        is_turn = delay_ms and all(is_pool_queue(resource.path) for resource in claim.resources)
        # A turn in the queue of `lock_any` protects no work, so its loss needs no lock delay.
        if is_turn and self._context.header.version >= versions.MARKS:
            delay_ms = 0
        self._context.stats.losses[cause] += 1
        number = self._tombstones.add(claim, cause, reason, delay_ms)
        if delay_ms:  # the resources stay held in the queues until the lock delay has passed
            self._deadlines.add(self._context.clock_ms + delay_ms, LOCK_DELAY_ENDS, number)
        else:
            self._release_resources(claim.claim, claim.namespace, claim.resources)

    def unblock(self, operation: Unblock) -> Done:
        """End a block before its time, as an operator asks. The ended lease's holder may still be running (P3)."""
        found = self._claims.find_blocking_tombstone(operation.claim)
        if found is None:
            return Done(changed=False)
        lease = ClaimRecord(
            found.claim,
            found.namespace,
            found.resources,
            found.holder,
            data=b"",
            session=0,
            detached=True,
            ttl_ms=0,
            since_ms=0,
            token=found.token,
            ends_at_ms=0,
        )
        self._context.emit_claim("unblocked", lease, reason=operation.reason)
        for tombstone in (found,) if found.token else self._tombstones.list_pause():
            self.end_block(tombstone.number)
        return Done(changed=True)

    def end_block(self, number: int) -> None:
        """Let a tombstone's paths be granted again, unless that has already happened."""
        if (tombstone := self._tombstones.unblock(number)) is not None:
            self._context.budget -= 1
            if tombstone.namespace != ALL_NAMESPACES:
                self._release_resources(tombstone.claim, tombstone.namespace, tombstone.resources)
            elif any(index.windows for index in self._claims.marks.by_namespace.values()):
                self._scheduler.postponed.add_all()  # the pause after a restore has held up permits, too

    # --- deadlines and pins ------------------------------------------------------------------------------------------

    def handle_deadline(self, number: int, kind: int, deadline_ms: int) -> None:
        """Expire a lease or time out a waiter, unless the deadline has been superseded."""
        claim = self._claims.by_number.get(number)
        if claim is None or (claim.token == 0) != (kind == WAIT_ENDS) or not claim.ends_at_ms:
            return
        # Leave the claim to the deletion's sweep. If the claim was overdue and its pin was deleted too, only a
        # restored node still has this deadline, so acting on it would make the nodes diverge (P1).
        if self._claims.sweeps.find_deletion(claim):
            return
        # The record is authoritative: a heap entry that predates a renewal must not end the lease (P4).
        if claim.ends_at_ms > deadline_ms:
            self._deadlines.add(claim.ends_at_ms, kind, number)
        elif kind == WAIT_ENDS:
            self._scheduler.time_out(claim, deadline_ms)
        elif claim.is_uncollected or not self._pins.is_pinned(claim):
            reached_max_hold = claim.ends_at_ms == claim.hold_until_ms
            self._context.stats.lateness_ms.observe(self._context.clock_ms - deadline_ms)
            self._expire(claim, causes.HELD_TOO_LONG if reached_max_hold else "")

    def _expire(self, lease: ClaimRecord, cause: str) -> None:
        if lease.is_uncollected:  # no work has run under it, so it needs no lock delay
            self._claims.keys.skips_absent = True
            self.end(lease, "released")
            self._claims.keys.skips_absent = False
        elif (key := self._claims.keys.by_claim.get(lease.claim)) and key.ends_at_ms > self._context.clock_ms:
            self._context.budget -= 1
            self._claims.extend(lease, key.ends_at_ms)  # its notice may have been lost
            self._context.emit_claim("renewed", lease, expires_at_ms=lease.ends_at_ms)
        else:
            # Suspect the session first, or the freed name could go to the next claim of the same dead client.
            self._sessions.suspect(lease.session)
            self.end(lease, "expired", cause, notify=True)

    def pin(self, operation: Pin) -> Result:
        """Pin a path, and notify its holders if that is its first pin."""
        namespace, path = operation.namespace, operation.path
        was_pinned = bool(self._pins.get_entities(namespace, path))
        self._before_pin_change(namespace, path)
        result = self._pins.pin(operation)
        if not was_pinned and self._pins.get_entities(namespace, path):
            queues = self._claims.queues.get(namespace)
            for number in queues.holders_on(path) if queues is not None else ():
                self._claims.notify_holder(self._claims.by_number.get(number))
        return result

    def unpin(self, operation: Unpin) -> Result:
        namespace, path = operation.namespace, operation.path
        self._before_pin_change(namespace, path)
        result = self._pins.unpin(operation)
        if result.changed and not self._pins.get_entities(namespace, path):
            self._on_unpinned(namespace, path)
            self._claims.marks.on_unpinned(namespace, path)
        return result

    def _before_pin_change(self, namespace: str, path: tuple[str, ...]) -> None:
        """Sweep a path's grants, since whether one outlives its session depends on the pins when the session ended."""
        queues = self._claims.queues.get(namespace)
        for number in queues.holders_on(path) if self._claims.sweeps and queues is not None else ():
            if (claim := self._claims.by_number.get(number)) is not None:
                self.sweep_early(claim)

    def _on_unpinned(self, namespace: str, path: tuple[str, ...]) -> None:
        """Expire any leases on the path that were kept alive only by the pin, and notify the remaining holders.

        Immediate expiry is safe because a pin never extends the deadline that the holder relies on (P3).
        """
        queues = self._claims.ensure_queues(namespace)
        holders = filter(None, map(self._claims.by_number.get, numbers := queues.holders_on(path)))
        if any(0 < holder.ends_at_ms <= self._context.clock_ms for holder in holders):
            numbers = queues.claims_on(path)  # an expiry turns waiters into holders
        for number in numbers:
            claim = self._claims.by_number.get(number)
            if claim is None or not claim.token or self._pins.is_pinned(claim):
                continue
            if not 0 < claim.ends_at_ms <= self._context.clock_ms:
                self._claims.notify_holder(claim)
            elif self._context.budget > 0:
                self._expire(claim, causes.UNPINNED)
            else:
                self._deadlines.add(claim.ends_at_ms, LEASE_ENDS, number)
                # Report the unpinning now: if the holder renews before the deferred expiry, no other notice follows.
                self._claims.notify_holder(claim)
        self._claims.drop_queues_if_empty(namespace)

    # --- sessions ----------------------------------------------------------------------------------------------------

    def end_with_session(self, claim: ClaimRecord, cause: str) -> None:
        """End or detach a claim whose session has ended."""
        context = self._context
        if not claim.token:
            self.end(claim, "cancelled")
        elif self._claims.outlives_session(claim, cause):
            context.budget -= 1
            self._claims.detach(claim, cause)
        elif cause == causes.SESSION_ENDED:  # by an operator, so the client may still be running
            self.end(claim, "broken", cause, notify=True)
        else:
            self.end(claim, "expired" if cause else "released", cause)

    def sweep_early(self, claim: ClaimRecord) -> None:
        """End or detach a grant whose session has ended, so that a command need not care how far the sweep has got."""
        if (
            (sweep := self._claims.sweeps.get(claim.session))
            and claim.token
            and not self._claims.sweeps.find_deletion(claim)
        ):
            self.end_with_session(claim, sweep.cause)
