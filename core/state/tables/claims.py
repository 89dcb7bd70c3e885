"""The table of claims, with its indexes. Nothing here decides who is served, or wakes a waiter.

A claim is a request for a lease; it gets a fencing token when it is granted. A pin keeps the leases on a path from
expiring. A tombstone is the record of a lease that expired or was broken; it keeps blocking that lease's paths for the
namespace's lock delay, if one is set. A detached lease is one that is not tied to the lifetime of a session.
"""

from collections import Counter
from collections.abc import Iterator
from dataclasses import replace
from typing import Literal

from ... import limits
from ...permissions import may_hold
from ...wire import causes
from ...wire.commands import Amend, HolderOperation
from ...wire.resources import Resource
from ...wire.results import HELD, ClaimPhase, ClaimStatus, Denied, NotHeld
from ..containers.deadlines import LEASE_ENDS, LOCK_DELAY_ENDS, WAIT_ENDS, Deadlines
from ..context import Context
from ..records import ClaimRecord, MarkRecord, TombstoneRecord
from .marks.table import Marks, as_lease
from .namespaces import Namespaces
from .paging import numbers_after
from .pins import Pins
from .pools import Pools
from .queues import Queues
from .renewals import Renewals
from .sessions import Sessions, adjust_count
from .sweeps import Sweeps
from .tombstones import Tombstones, describe_tombstone, is_listed
from .verifier_index import VerifierIndex

Ending = Literal["released", "cancelled", "timed_out", "expired", "broken"]


class Claims:
    """All waiting and granted claims, numbered in arrival order. A claim's `chain` is the ID of its client task."""

    def __init__(
        self,
        context: Context,
        deadlines: Deadlines,
        sessions: Sessions,
        namespaces: Namespaces,
        tombstones: Tombstones,
        pins: Pins,
    ) -> None:
        self.changed: dict[int, None] = {}
        self.by_number: dict[int, ClaimRecord] = {}
        self.by_token: dict[int, int] = {}
        self.by_verifier = VerifierIndex()
        self.renewals = Renewals(self.by_number)
        self.by_task: dict[tuple[int, int], dict[int, None]] = {}
        """The claims of each client thread or task, keyed by session and task ID."""
        self.count_by_owner: Counter[str] = Counter()
        self.queues: dict[str, Queues] = {}
        self.passed_over = sessions.passed_over
        self.pools = Pools(context)
        self.sweeps = Sweeps(self.pools.names_of)
        self.marks = Marks(context, namespaces, pins)
        self.numbers: list[int] = []  # sorted, for pagination; may include ended claims
        self.tokens: dict[int, int] = {}  # by claim number, for grants and blocking tombstones
        self._context = context
        self._deadlines = deadlines
        self._sessions = sessions
        self._namespaces = namespaces
        self._tombstones = tombstones
        self._pins = pins

    def __len__(self) -> int:
        return len(self.by_number)

    # --- updates -----------------------------------------------------------------------------------------------------

    def add(self, claim: ClaimRecord) -> None:
        """Add a claim's record. The caller must then grant or queue it."""
        number = claim.claim
        self.by_number[number] = claim
        self._context.size.add(claim)
        self.numbers.append(number)
        self._namespaces.adjust_claim_count(claim.namespace, 1)
        if claim.owner:
            adjust_count(self.count_by_owner, claim.owner, 1)
        if (session := self._sessions.get(claim.session)) is not None:
            session.claims[number] = None
            if claim.chain:
                self._index_by_task(claim)

    def restore_grant(self, claim: ClaimRecord) -> None:
        self.add(claim)
        self.ensure_queues(claim.namespace).hold(claim.claim, claim.resources, waited=False)
        self.by_token[claim.token] = claim.claim
        self.tokens[claim.claim] = claim.token
        self.by_verifier.add(claim.verifier, claim.owner, claim.claim)
        if claim.ends_at_ms and not (claim.ends_at_ms <= self._context.clock_ms and self._pins.is_pinned(claim)):
            self._deadlines.add(claim.ends_at_ms, LEASE_ENDS, claim.claim)

    def remove(self, claim: ClaimRecord, kind: Ending, cause: str, *, notify: bool, reason: str = "") -> None:
        """Delete a claim's record, and publish its end. The caller must then take it out of the queues."""
        number, namespace, context = claim.claim, claim.namespace, self._context
        context.budget -= 1
        status = ClaimStatus(number, ClaimPhase.GONE, claim.token, 0, 0, reason=reason, cause=cause) if notify else None
        if status is not None and cause == causes.MARKED:
            status = replace(status, permits=self.marks.describe_permits(number))
        self.remove_from_session(claim, status)
        del self.by_number[number]
        if claim.verifier:
            self.by_verifier.remove(claim.verifier, claim.owner, number)
        if number in self.renewals.by_claim:
            self.renewals.on_ended(number)
        context.size.remove(claim)
        self._namespaces.adjust_claim_count(namespace, -1)
        if claim.owner:
            adjust_count(self.count_by_owner, claim.owner, -1)
        self.changed[number] = None
        context.emit_claim(kind, self.pools.abridge(claim) if claim.pool else claim, 0, cause, reason)
        context.intervals.add(claim, kind, cause, reason)
        if claim.token:
            del self.by_token[claim.token]
            context.stats.holds_ms.observe(context.header.clock_ms - claim.since_ms)

    def set_verifier(self, lease: ClaimRecord, verifier: int) -> None:
        self.by_verifier.remove(lease.verifier, lease.owner, lease.claim)
        lease.verifier = verifier
        self.by_verifier.add(verifier, lease.owner, lease.claim)
        self.changed[lease.claim] = None

    def remove_from_session(self, claim: ClaimRecord, notification: ClaimStatus | None) -> None:
        session = self._sessions.get(claim.session)
        if session is not None:
            del session.claims[claim.claim]
            if notification is not None:
                self._context.notify(claim.session, notification)
        task_claims = self.by_task.get((claim.session, claim.chain)) if claim.chain else None
        if task_claims is not None:
            task_claims.pop(claim.claim, None)
            if not task_claims:
                del self.by_task[claim.session, claim.chain]

    def _index_by_task(self, claim: ClaimRecord) -> None:
        self.by_task.setdefault((claim.session, claim.chain), {})[claim.claim] = None

    def block_after_restore(self, namespace: str) -> None:
        """Block a namespace on first use if leases from before a restore may still be held (P3)."""
        if self._tombstones.all_blocked and (tombstone := self._tombstones.block_namespace(namespace)):
            self.block_paths(tombstone)
            self._deadlines.add(tombstone.closed_until_ms, LOCK_DELAY_ENDS, tombstone.number)

    def block_paths(self, tombstone: TombstoneRecord) -> None:
        """Block the paths of a restored tombstone. If it has no token, block its entire namespace."""
        self.tokens[tombstone.claim] = tombstone.token
        queues = self.ensure_queues(tombstone.namespace)
        if tombstone.token:
            queues.hold(tombstone.claim, tombstone.resources, waited=False)
        else:
            queues.close(tombstone.claim)

    # --- claims that are about to end --------------------------------------------------------------------------------

    def outlives_session(self, grant: ClaimRecord, cause: str) -> bool:
        """Return whether a grant lives on as a detached lease when its session ends. For `cause`, see `Sweep`.

        If the session *expired*, a grant with a TTL does, because its holder was promised the full TTL (P4), unless it
        is unconfirmed. So does a pinned grant, until its last pin is removed. A pin also outlasts the holder's death,
        since it exists to keep the name from being lost.
        """
        expired = cause == causes.SESSION_EXPIRED
        is_promised = not grant.unconfirmed and (grant.detached or (expired and grant.ttl_ms > 0))
        return is_promised or ((expired or cause == causes.HOLDER_DIED) and self._pins.is_pinned(grant))

    def is_doomed(self, claim: ClaimRecord) -> bool:
        """Return whether an unfinished sweep is going to end a claim, so that nothing may be promised about it (P4)."""
        sweep = self.sweeps.get(claim.session)
        if sweep is not None and not (claim.token and self.outlives_session(claim, sweep.cause)):
            return True
        return self.sweeps.find_deletion(claim) is not None or self.is_revoked(claim)

    def is_revoked(self, claim: ClaimRecord) -> bool:
        """Return whether a claim is waiting for something that its key has lost the right to hold."""
        context = self._context
        return self.sweeps.is_under_review(claim) and not may_hold(
            context.grants.get(claim.owner, ()), self.pools.expand(claim), context.header.version
        )

    # --- lookups -----------------------------------------------------------------------------------------------------

    def find_grant(self, token: int) -> ClaimRecord | None:
        """Return the claim that currently holds this token, if any."""
        claim = self.by_number.get(self.by_token.get(token, 0))
        return None if claim is None or (self.sweeps and self.is_doomed(claim)) else claim

    def find_grant_or_mark(self, token: int) -> ClaimRecord | None:
        mark = self.marks.record(token)
        return self.find_grant(token) if mark is None else as_lease(mark)

    def find_blocking_tombstone(self, claim: int) -> TombstoneRecord | None:
        """Return the tombstone of an ended claim, if an operator can end its block."""
        tombstone = self._tombstones.for_claim(claim)
        return tombstone if tombstone is not None and is_listed(tombstone) else None

    def find_for_holder(self, operation: HolderOperation) -> ClaimRecord | ClaimStatus | NotHeld:
        """Return the claim that a request refers to, or a refusal if it has ended or its sender was superseded (P3)."""
        claim = self.by_number.get(
            operation.claim if isinstance(operation, Amend) else self.by_token.get(operation.token, 0)
        )
        if claim is None or (self.sweeps and self.is_doomed(claim)):
            return NotHeld()
        if operation.session:
            session = claim.session or claim.last_session
            attach = self._sessions[session].record.attach if claim.session else claim.last_attach
            if session and (session, attach) != (operation.session, operation.attach):
                return describe_takeover(claim, session)
        return claim

    def is_held(self, namespace: str, path: tuple[str, ...]) -> bool:
        """Return whether any overlapping path is held, or blocked by a tombstone, or the path itself is marked."""
        if self.marks.find(namespace, path) is not None:
            return True
        queues = self.queues.get(namespace)
        return self._tombstones.all_blocked or (queues is not None and queues.is_held(path))

    def is_contended(self, grant: ClaimRecord) -> bool:
        return self._context.reports_contention and self.queues[grant.namespace].is_contended(grant.resources)

    def expires_at_ms(self, claim: ClaimRecord) -> int:
        """Return when a grant will end unless it is renewed, or 0 for a waiting claim."""
        if claim.token == 0:
            return 0
        if claim.ttl_ms or not claim.session:
            return claim.ends_at_ms
        session_end_ms = self._sessions[claim.session].record.expires_at_ms
        return min(session_end_ms, claim.ends_at_ms) if claim.ends_at_ms else session_end_ms

    def is_deadline_stale(self, number: int, kind: int) -> bool:
        claim = self.by_number.get(number)
        return claim is None or (claim.token == 0) != (kind == WAIT_ENDS) or not claim.ends_at_ms

    def numbers_after(self, number: int) -> Iterator[int]:
        """Yield the claim numbers above `number` in ascending order. Some may belong to ended claims."""
        return numbers_after(self.numbers, number)

    def record(self, number: int) -> ClaimRecord | None:
        return self.by_number.get(number)

    def records(self) -> list[ClaimRecord]:
        """Return all claims, sorted by number."""
        return [self.by_number[number] for number in sorted(self.by_number)]

    # --- responses and notices ---------------------------------------------------------------------------------------

    def describe_grant(self, claim: ClaimRecord, *, is_contended: bool = False) -> ClaimStatus:
        expires_at_ms = claim.ends_at_ms if claim.ttl_ms else self.expires_at_ms(claim)
        pinned = self._pins.is_pinned(claim)
        paths = tuple([resource.path for resource in claim.resources]) if claim.picked else ()
        timing = expires_at_ms, 1 if is_contended else 0, claim.ttl_ms, claim.hold_until_ms
        return ClaimStatus(claim.claim, HELD, claim.token, *timing, "", "", 0, pinned, 0, paths)

    def notify_holder(self, claim: ClaimRecord | None, requester: int = 0) -> None:
        """Send a grant's status to its session, unless that is the `requester`, which receives a response instead."""
        if claim is None or not claim.token or claim.session in (0, requester) or not self._context.notifies_holders:
            return
        self._context.notify(claim.session, self.describe_grant(claim))

    def deny(self, queues: Queues, namespace: str, number: int, resources: tuple[Resource, ...]) -> Denied:
        """Build the response for a blocked claim that is not willing to wait."""
        blocker_number = queues.first_blocker(number, resources)
        blocker, tombstone = self.by_number.get(blocker_number), self._tombstones.for_claim(blocker_number)
        if blocker is not None:
            return Denied(blocker.holder, blocker.token, self.expires_at_ms(blocker))
        if tombstone is not None:
            paths = tuple([resource.path for resource in tombstone.resources])
            info = describe_tombstone(tombstone)
            return Denied("", 0, tombstone.closed_until_ms, "", tombstone.namespace, paths, (info,))
        busy = next(resource for resource in resources if not queues.is_ready(number, (resource,)))
        return Denied("", 0, 0, "", namespace, (busy.path,))

    # --- index maintenance -------------------------------------------------------------------------------------------

    def ensure_queues(self, namespace: str) -> Queues:
        """Return a namespace's queues, creating them if necessary."""
        queues = self.queues.get(namespace)
        if queues is None:
            queues = self.queues[namespace] = Queues(self.passed_over)
        return queues

    def drop_queues_if_empty(self, namespace: str) -> None:
        queues = self.queues.get(namespace)
        if queues is not None and queues.is_empty():
            del self.queues[namespace]

    def prune(self) -> None:
        """Compact the pagination index once it consists mostly of ended claims."""
        if len(self.numbers) > 2 * len(self.by_number) + limits.STALE_ENTRIES_MIN:
            self.numbers = list(self.by_number)

    def finish_restore(self) -> None:
        """Sort the indexes, so that a restored node iterates in the same order as every other node (P1)."""
        self.numbers = sorted(self.by_number)
        for number in self.numbers:  # in place, because `renewals` shares the dict
            self.by_number[number] = self.by_number.pop(number)
        self.by_token = {token: self.by_token[token] for token in sorted(self.by_token)}
        self.by_task = {task: dict.fromkeys(sorted(numbers)) for task, numbers in self.by_task.items()}


def deny_for_mark(mark: MarkRecord) -> Denied:
    return Denied(mark.holder, mark.token, mark.ends_at_ms)


def describe_takeover(claim: ClaimRecord, session: int) -> ClaimStatus:
    return ClaimStatus(claim.claim, ClaimPhase.GONE, claim.token, 0, 0, cause=causes.TAKEN_OVER, taken_over_by=session)
