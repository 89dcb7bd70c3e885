"""A reference model of the state machine, built on plain lists with no indexes or heaps.

This module covers claims and time; `lease_model_full.py` adds sessions and everything else.
"""

from dataclasses import dataclass, field, replace
from typing import Any

from lessor.core import limits
from lessor.core.ballot import NO_BALLOT
from lessor.core.wire import versions
from lessor.core.wire.commands import FOREVER, KEEP, Amend, Claim, NamespaceConfig, Release, Renew, RenewMany
from lessor.core.wire.events import Event
from lessor.core.wire.requests import Notice
from lessor.core.wire.resources import ALL_FREE, Mode, Resource, drop_covered
from lessor.core.wire.results import (
    FAILURE_MESSAGES,
    ClaimPhase,
    ClaimStatus,
    DeadlockDetected,
    Denied,
    Failed,
    NotHeld,
    Renewed,
    RenewedMany,
    Result,
)

from .naive_queues import Path, can_share, overlap

HELD, WAITING, GONE = ClaimPhase.HELD, ClaimPhase.WAITING, ClaimPhase.GONE
MARK, LEASE, OPENS, WAIT, SESSION = range(5)  # the order of simultaneous deadlines


@dataclass
class ModelSession:
    number: int
    key: bytes
    timeout_ms: int
    namespace: str
    expires_at_ms: int
    attach: int = 0
    acked_below: int = 0
    refused_below: int = 0
    responses: dict[int, Result] = field(default_factory=dict)
    unresponsive_since_ms: int = 0
    grace_ends_ms: int = 0


@dataclass
class ModelClaim:
    """A claim, which is held if it has a token. An ended claim may still keep its names closed."""

    number: int
    request: Claim
    resources: tuple[Resource, ...]
    session: int
    chain: int
    detached: bool
    ttl_ms: int
    since_ms: int
    ends_at_ms: int = 0  # 0 if it has no deadline of its own
    token: int = 0
    hold_until_ms: int = 0
    watermark: int = 0
    closed_until_ms: int = 0
    ended_at_ms: int = 0
    reason: str = ""
    cause: str = ""
    last_holder: tuple[int, int] | None = None  # the session and attach number of a claim that has outlived its session
    passed_over: bool = False
    orphaned: bool = False
    unresponsive_since_ms: int = 0

    @property
    def namespace(self) -> str:
        return self.request.namespace

    @property
    def is_observer(self) -> bool:
        return self.resources[0].mode == Mode.OBSERVE


@dataclass
class ModelOutcome:
    """The effects of one log entry."""

    responses: list[tuple[int, Result]] = field(default_factory=list)
    events: list[Event] = field(default_factory=list)
    notices: list[Notice] = field(default_factory=list)


V1_TEXTS = {
    "held_too_long": "it was held for as long as it may be",
    "unpinned": "it was overdue, and its last pin is gone",
    "session_expired": "its session expired",
    "namespace_dropped": "its namespace was dropped",
    "semaphore_deleted": "the semaphore was deleted",
    "free": "it is free",
    "held": "it is held",
}
"""The texts that state version 1 uses in place of a cause, unless the event kind implies it."""


def failed(code: str) -> Failed:
    """Return a failure with the generic message for its code."""
    return Failed(code, FAILURE_MESSAGES[code])


class ClaimsModel:
    """The reference model for claims."""

    def __init__(self) -> None:
        self.slot = self.clock_ms = self.base_ms = self.revision = self.wall_ms = 0
        self.version = 1
        self.term = NO_BALLOT
        self.sessions: list[ModelSession] = []
        self.claims: list[ModelClaim] = []
        self.tombstones: list[ModelClaim] = []
        self.marks: list[ModelClaim] = []  # see `lease_model_marks.py`
        self.configs: dict[str, NamespaceConfig] = {}
        self.semaphores: dict[tuple[str, Path], tuple[int, bytes]] = {}
        self.pins: dict[tuple[str, Path], list[str]] = {}
        self.last_session = self.last_claim = self.last_token = 0
        self.outcome = ModelOutcome()
        self.actual: Result | None = None  # the real response, used where several are correct

    # --- lookups -----------------------------------------------------------------------------------------------------

    def config(self, namespace: str) -> NamespaceConfig:
        return self.configs.get(namespace, NamespaceConfig())

    def find_session(self, number: int) -> ModelSession | None:
        return next((session for session in self.sessions if session.number == number), None)

    def find_grant(self, token: int) -> ModelClaim | None:
        return next((claim for claim in self.claims if token and claim.token == token), None)

    def is_pinned(self, claim: ModelClaim) -> bool:
        return any((claim.namespace, resource.path) in self.pins for resource in claim.resources)

    def holders(self, namespace: str) -> list[ModelClaim]:
        """Return the claims that hold a name in the namespace or keep it closed, in token order."""
        closed = [tombstone for tombstone in self.tombstones if tombstone.closed_until_ms]
        holders = [claim for claim in (*self.claims, *closed) if claim.token and claim.namespace == namespace]
        return sorted(holders, key=lambda claim: claim.token)

    def waiters(self, namespace: str) -> list[ModelClaim]:
        return [
            claim for claim in self.claims if not claim.token and not claim.is_observer and claim.namespace == namespace
        ]

    def blockers(self, claim: ModelClaim) -> list[ModelClaim]:
        return [other for other in self.conflicts(claim) if not other.passed_over]

    def conflicts(self, claim: ModelClaim) -> list[ModelClaim]:
        """Return the claims that block this one, or would if none were passed over."""
        return [
            other
            for other in (*self.holders(claim.namespace), *self.waiters(claim.namespace))
            if other is not claim and any(self.blocks(other, claim, resource) for resource in claim.resources)
        ]

    def blocks(self, other: ModelClaim, claim: ModelClaim, resource: Resource) -> bool:
        for held_resource in other.resources:
            if not overlap(held_resource.path, resource.path):
                continue
            if claim.is_observer:
                if other.token and (other.token <= claim.watermark or len(held_resource.path) > len(resource.path)):
                    return True
            elif not other.token:
                if other.number < claim.number:
                    return True
            elif not can_share(held_resource, resource) or (
                held_resource.path == resource.path and not self.fits(claim.namespace, resource)
            ):
                return True
        return False

    def fits(self, namespace: str, resource: Resource) -> bool:
        holders = [
            held_resource
            for claim in self.holders(namespace)
            for held_resource in claim.resources
            if held_resource.path == resource.path
        ]
        if Mode.WRITE in (resource.mode, *(held_resource.mode for held_resource in holders)):
            return not holders
        created, _ = self.semaphores.get((namespace, resource.path), (0, b""))
        limit = (
            created
            or resource.limit
            or next((held_resource.limit for held_resource in holders if held_resource.limit), 2**63)
        )
        return sum(held_resource.units for held_resource in holders) + resource.units <= limit

    def free_units(self, namespace: str, resource: Resource) -> int:
        created, _ = self.semaphores.get((namespace, resource.path), (0, b""))
        holders = [
            held_resource
            for claim in self.holders(namespace)
            for held_resource in claim.resources
            if held_resource.path == resource.path
        ]
        return (created or resource.limit) - sum(
            held_resource.units for held_resource in holders if held_resource.mode != Mode.WRITE
        )

    def capacity(self, namespace: str, path: Path) -> int:
        """Return the limit that existing claims specify for the path, or 0."""
        existing = (*self.holders(namespace), *self.waiters(namespace))
        return next((r.limit for claim in existing for r in claim.resources if r.path == path and r.limit), 0)

    def reported_expiry(self, claim: ModelClaim) -> int:
        if not claim.token:
            return 0
        session = self.find_session(claim.session)
        if claim.ttl_ms or session is None:
            return claim.ends_at_ms
        return min(session.expires_at_ms, claim.ends_at_ms or session.expires_at_ms)

    def status(self, claim: ModelClaim) -> ClaimStatus:
        if claim.token:
            times = (self.reported_expiry(claim), 0, claim.ttl_ms, claim.hold_until_ms)
            return ClaimStatus(claim.number, HELD, claim.token, *times, pinned=self.is_pinned(claim))
        ahead = 0
        if not claim.is_observer:
            for other in [waiter for waiter in self.waiters(claim.namespace) if not waiter.passed_over]:
                pairs = [(a, b) for a in claim.resources for b in other.resources]
                ahead += other.number < claim.number and any(overlap(a.path, b.path) for a, b in pairs)
        return ClaimStatus(claim.number, WAITING, 0, 0, ahead, claim.ttl_ms)

    def count_contended(self, claim: ModelClaim) -> int:
        """Return how many of a grant's resources conflict with a waiting claim."""

        def conflicts(held: Resource, wanted: Resource) -> bool:
            same_semaphore = held.path == wanted.path and (claim.namespace, held.path) in self.semaphores
            return overlap(held.path, wanted.path) and (same_semaphore or {held.mode, wanted.mode} != {Mode.READ})

        if not claim.token:
            return 0
        wanted = [resource for waiter in self.waiters(claim.namespace) for resource in waiter.resources]
        return sum(any(conflicts(held, resource) for resource in wanted) for held in claim.resources)

    def with_contention(self, status: ClaimStatus, claim: ModelClaim | None) -> ClaimStatus:
        return replace(status, waiters_ahead=1) if claim is not None and self.count_contended(claim) else status

    # --- claiming ----------------------------------------------------------------------------------------------------

    def claim(self, request: Claim, session: ModelSession, *, strict: bool) -> Result:
        refusal = self.check_claim(request, strict=strict)
        if refusal:
            return failed(refusal)
        resources = drop_covered(request.resources)
        all_free = resources[0].count == ALL_FREE
        if all_free:
            resources = (replace(resources[0], count=max(1, self.free_units(request.namespace, resources[0]))),)
        claim = ModelClaim(
            self.last_claim + 1,
            request,
            resources,
            session.number,
            request.chain,
            request.detached,
            request.ttl_ms or self.config(request.namespace).default_ttl_ms,
            self.clock_ms,
            watermark=self.last_token if resources[0].mode == Mode.OBSERVE else 0,
        )
        blockers = self.blockers(claim)
        if claim.is_observer and not blockers:
            return self.gone(0, 0, "free")
        if blockers and not request.wait_ms:
            return self.gone(0, 0, "held") if claim.is_observer else self.denied(claim, blockers)
        if blockers and request.chain and self.closes_cycle(claim):
            assert isinstance(self.actual, DeadlockDetected), "the claim causes a deadlock"
            self.check_cycle(claim, self.actual)
            return self.actual
        self.last_claim += 1
        contended_before = [(holder, self.count_contended(holder)) for holder in self.claims]
        self.claims.append(claim)
        if not blockers:
            self.grant(claim)
        else:
            self.notify_contended(contended_before)
            claim.ends_at_ms = 0 if request.wait_ms == FOREVER else self.clock_ms + request.wait_ms
            if not claim.is_observer:
                self.emit("queued", claim)
        return replace(self.status(claim), units=resources[0].count if all_free else 0)

    def notify_contended(self, before: list[tuple[ModelClaim, int]]) -> None:
        for holder, count in before:
            if self.count_contended(holder) > count:
                self.push(holder, self.with_contention(self.status(holder), holder))

    def has_room(self, request: Claim, limit: int, used: int) -> bool:
        return used < limit

    def check_claim(self, request: Claim, *, strict: bool) -> str:
        namespace, config = request.namespace, self.config(request.namespace)
        if strict and namespace not in self.configs:
            return "no_such_namespace"
        if config.ttl_max_ms and request.ttl_ms > config.ttl_max_ms:
            return "ttl_too_long"
        closed = [tombstone for tombstone in self.tombstones if tombstone.closed_until_ms]
        counted = [*self.claims, *closed, *self.marks]
        if config.claims_max and not self.has_room(
            request, config.claims_max, sum(w.namespace == namespace for w in counted)
        ):
            return "too_many"
        for resource in request.resources:
            if resource.mode != Mode.COUNT or request.mark_ms:
                continue
            created, _ = self.semaphores.get((namespace, resource.path), (0, b""))
            declared = self.capacity(namespace, resource.path)
            if not resource.limit and not created:
                return "no_such_semaphore"
            if resource.limit and (created or declared not in (0, resource.limit)):
                return "limit_differs"
            if resource.count > (created or resource.limit) and (resource.count != ALL_FREE or self.version == 1):
                return "count_too_large"
        return ""

    def denied(self, claim: ModelClaim, blockers: list[ModelClaim]) -> Result:
        """Name one blocker, or none if only claims below the path or closed names block the claim."""
        named = [Denied(b.request.holder, b.token, self.reported_expiry(b)) for b in blockers if b in self.claims]
        if isinstance(self.actual, Denied) and not self.actual.token and (self.actual.reason or self.actual.paths):
            assert bool(self.actual.reason) == (self.version == 1), "a text in version 1, structured details later"
            below = any(
                len(held_resource.path) > len(resource.path) and overlap(held_resource.path, resource.path)
                for other in blockers
                for held_resource in other.resources
                for resource in claim.resources
            )
            assert below or any(other.closed_until_ms for other in blockers), "a holder could have been named"
            return self.actual
        return self.actual if isinstance(self.actual, Denied) and self.actual in named else named[0]

    # --- deadlocks ---------------------------------------------------------------------------------------------------

    def task_id(self, claim: ModelClaim) -> tuple[int, int] | None:
        return (claim.session, claim.chain) if claim.session and claim.chain else None

    def closes_cycle(self, claim: ModelClaim) -> bool:
        own, reached = self.task_id(claim), {id(claim)}
        if not any(self.task_id(other) == own and other.token for other in self.claims):
            return False
        pending = [claim]
        while pending:
            for blocker in self.conflicts(pending.pop()):
                task = self.task_id(blocker) if blocker in self.claims else None
                if task == own:
                    return True
                for other in self.claims:
                    if task and self.task_id(other) == task and not other.token and id(other) not in reached:
                        reached.add(id(other))
                        pending.append(other)
        return False

    def check_cycle(self, claim: ModelClaim, deadlock: DeadlockDetected) -> None:
        assert deadlock.cycle, "the cycle is named"
        for link in deadlock.cycle:
            if link.token:
                existing = self.find_grant(link.token)
                assert existing is not None, "a link of the cycle is held"
                assert (existing.request.holder, existing.namespace) == (link.holder, link.namespace)
                assert link.path == existing.resources[0].path
        if deadlock.cycle[-1].token:
            last = self.find_grant(deadlock.cycle[-1].token)
            assert last is not None, "the last link is held"
            assert self.task_id(last) == self.task_id(claim), "the last link is the new claim"

    # --- renewing, adopting and amending -----------------------------------------------------------------------------

    def holder_of(self, claim: ModelClaim) -> tuple[int, int] | None:
        session = self.find_session(claim.session)
        return (session.number, session.attach) if session else claim.last_holder

    def find_for_holder(self, request: Renew | Release) -> ModelClaim | NotHeld | ClaimStatus:
        claim = self.find_grant(request.token)
        if claim is None:
            return NotHeld()
        holder = self.holder_of(claim)
        if request.session and holder and holder != (request.session, request.attach):
            return ClaimStatus(claim.number, GONE, claim.token, 0, 0, cause="taken_over", taken_over_by=holder[0])
        return claim

    def renew_many(self, request: RenewMany, session: ModelSession) -> Result:
        """Renew the routine grants one by one, which is what a run of renewals stands for."""
        ends_at_ms, skipped = self.clock_ms + request.ttl_ms, []
        for token in request.tokens:
            claim = self.find_grant(token)
            if (
                claim is not None
                and claim.session in (0, session.number)
                and self.holder_of(claim) == (request.session, request.attach)
                and claim.ttl_ms == request.ttl_ms
                and self.clock_ms < claim.ends_at_ms
                and ends_at_ms <= (claim.hold_until_ms or FOREVER)
            ):
                self.renew(Renew(token, 0), session)
            else:
                skipped.append(token)
        return RenewedMany(ends_at_ms, tuple(skipped))

    def renew(self, request: Renew, session: ModelSession | None) -> Result:
        claim, ttl_ms = self.find_for_holder(request), request.ttl_ms
        if not isinstance(claim, ModelClaim):
            return claim
        if not claim.ttl_ms:
            return failed("no_ttl")
        max_ms = self.config(claim.namespace).ttl_max_ms
        if max_ms and ttl_ms > max_ms:
            return failed("ttl_too_long")
        claim.unresponsive_since_ms = 0
        ends_at_ms = min(self.clock_ms + (ttl_ms or claim.ttl_ms), claim.hold_until_ms or FOREVER)
        if ends_at_ms > claim.ends_at_ms:
            claim.ends_at_ms = ends_at_ms
            self.emit("renewed", claim, expires_at_ms=ends_at_ms)
            self.notify_holder(claim, session)
        return Renewed(claim.ends_at_ms)

    def adopt(self, token: int, session: ModelSession) -> Result:
        claim = self.find_grant(token)
        if claim is None:
            return NotHeld()
        claim.unresponsive_since_ms = 0
        if claim.session != session.number:
            taken = ClaimStatus(claim.number, GONE, token, 0, 0, cause="taken_over", taken_over_by=session.number)
            self.push(claim, taken)
            claim.session, claim.chain = session.number, 0
            if not claim.ttl_ms:
                claim.detached, claim.ends_at_ms = False, claim.hold_until_ms
            self.emit("adopted", claim, expires_at_ms=self.reported_expiry(claim))
        return self.status(claim)

    def amend(self, change: Amend, session: ModelSession) -> Result:
        claim = next((claim for claim in self.claims if claim.number == change.claim), None)
        if claim is None or (claim.session != session.number and not claim.detached):
            return NotHeld()
        smaller = list(claim.resources)
        counted = [index for index, resource in enumerate(smaller) if resource.mode == Mode.COUNT]
        if change.count != KEEP:
            if len(counted) != 1 or change.count > smaller[counted[0]].count:
                return failed("cannot_grow")
            smaller[counted[0]] = replace(smaller[counted[0]], count=change.count)
        if change.to_read:
            smaller = [
                Resource(resource.path, Mode.READ) if resource.mode == Mode.WRITE else resource for resource in smaller
            ]
        claim.resources = tuple(smaller)
        if change.replace_data:
            claim.request = replace(claim.request, data=change.data)
        if not claim.token and change.wait_ms not in (KEEP, 0):
            claim.ends_at_ms = 0 if change.wait_ms == FOREVER else self.clock_ms + change.wait_ms
        self.emit("amended", claim, expires_at_ms=self.reported_expiry(claim))
        self.grant_ready(claim.namespace)
        self.notify_holder(claim, session)
        if change.wait_ms == 0 and not claim.token:
            self.end(claim, "timed_out", notify=claim.session != session.number)
            return ClaimStatus(claim.number, GONE, 0, 0, 0)
        return self.status(claim)

    # --- granting and ending -----------------------------------------------------------------------------------------

    def grant(self, claim: ModelClaim) -> None:
        self.last_token += 1
        claim.token, claim.since_ms = self.last_token, self.clock_ms
        claim.hold_until_ms = self.clock_ms + claim.request.max_hold_ms if claim.request.max_hold_ms else 0
        ends = [self.clock_ms + claim.ttl_ms] if claim.ttl_ms else []
        claim.ends_at_ms = min([*ends, *([claim.hold_until_ms] if claim.hold_until_ms else [])], default=0)
        paths = [resource.path for resource in claim.resources]
        self.tombstones = [
            tombstone
            for tombstone in self.tombstones
            if tombstone.closed_until_ms
            or tombstone.namespace != claim.namespace
            or not any(resource.path in paths for resource in tombstone.resources)
        ]
        self.emit("granted", claim, expires_at_ms=self.reported_expiry(claim))

    def gone(self, number: int, token: int, cause: str, reason: str = "") -> ClaimStatus:
        return ClaimStatus(number, GONE, token, 0, 0, reason=reason, cause=cause)

    def end(self, claim: ModelClaim, kind: str, cause: str = "", *, notify: bool = False, reason: str = "") -> None:
        cause = cause or kind
        if kind == "expired" and cause != "session_expired":
            self.suspect(self.find_session(claim.session))
        self.claims.remove(claim)
        gone = self.gone(claim.number, claim.token, cause, reason)
        if notify:
            self.push(claim, gone)
        if self.version > 1:
            self.emit(kind, claim, cause=cause, reason=reason)
        else:
            self.emit(kind, claim, reason=reason or V1_TEXTS.get(cause, ""))
            gone = replace(gone, cause="", reason=reason or V1_TEXTS.get(cause, cause))  # as its tombstone stores it
        if claim.token and kind in ("expired", "broken"):
            delay_ms = self.config(claim.namespace).lock_delay_ms
            claim.closed_until_ms = self.clock_ms + delay_ms if delay_ms else 0
            claim.ended_at_ms, claim.reason, claim.cause = self.clock_ms, gone.reason, gone.cause
            self.tombstones.append(claim)
            self.trim_tombstones()
        if not claim.is_observer and not claim.closed_until_ms:
            self.release_names(claim)

    def end_mark(self, mark: ModelClaim, cause: str, reason: str = "") -> None:
        self.marks.remove(mark)
        self.emit("unmarked", mark, cause=cause, reason=reason)
        self.release_names(mark)

    def trim_tombstones(self) -> None:
        """Retain only the latest tombstones, not counting those that keep a name closed."""
        opened = [tombstone for tombstone in self.tombstones if not tombstone.closed_until_ms]
        for tombstone in opened[: max(0, len(opened) - limits.TOMBSTONES_MAX)]:
            self.tombstones.remove(tombstone)

    def release_names(self, claim: ModelClaim) -> None:
        """Release a claim's names and grant them to waiters."""
        if not claim.passed_over:
            self.grant_around(claim)
        if not claim.token:
            return
        for observer in [
            candidate for candidate in self.claims if candidate.is_observer and candidate.namespace == claim.namespace
        ]:
            if not self.blockers(observer):
                self.end(observer, "cancelled", "free", notify=True)

    def grant_ready(self, namespace: str) -> None:
        """Grant every claim that nothing blocks."""
        while free := list(filter(self.is_grantable, self.waiters(namespace))):
            self.serve(free[0])

    def is_grantable(self, claim: ModelClaim) -> bool:
        return not (claim.token or self.blockers(claim) or self.find_session(claim.session).unresponsive_since_ms)

    def serve(self, claim: ModelClaim) -> None:
        self.grant(claim)
        self.push(claim, self.with_contention(self.status(claim), claim))

    # --- absences ----------------------------------------------------------------------------------------------------

    def waiters_of(self, session: ModelSession) -> list[ModelClaim]:
        return [c for c in self.claims if c.session == session.number and not c.token and not c.is_observer]

    def last_heard(self, session: ModelSession) -> int:
        return session.unresponsive_since_ms or max(1, min(session.expires_at_ms - session.timeout_ms, self.clock_ms))

    def suspect(self, session: ModelSession | None) -> None:
        if session and not session.unresponsive_since_ms and self.version >= versions.ABSENCES:
            session.unresponsive_since_ms = self.last_heard(session)
            session.grace_ends_ms = self.clock_ms + 500 if self.waiters_of(session) else 0

    def pass_over_absent(self) -> None:
        for session in sorted(self.sessions, key=lambda session: session.grace_ends_ms):
            if 0 < session.grace_ends_ms <= self.clock_ms:
                session.grace_ends_ms = 0
                for claim in self.waiters_of(session):
                    claim.passed_over = True
                for claim in self.waiters_of(session):
                    self.grant_around(claim)

    def welcome_back(self, session: ModelSession) -> None:
        session.unresponsive_since_ms = session.grace_ends_ms = 0
        for claim in self.waiters_of(session):
            claim.passed_over = False
        for claim in filter(self.is_grantable, self.waiters_of(session)):
            self.grant_around(claim)

    def grant_around(self, claim: ModelClaim) -> None:
        """Grant what overlaps a claim, then what overlaps those, and so on."""
        paths = [resource.path for resource in claim.resources]
        while free := [
            other
            for other in filter(self.is_grantable, self.waiters(claim.namespace))
            if any(overlap(resource.path, path) for resource in other.resources for path in paths)
        ]:
            self.serve(free[0])
            paths += [resource.path for resource in free[0].resources]

    # --- time --------------------------------------------------------------------------------------------------------

    def handle_deadlines(self) -> None:
        """Handle due deadlines. On a tie, leases end first, then names reopen, then waits, then sessions end."""
        while True:
            due: list[tuple[int, int, int, ModelClaim | ModelSession]] = [
                (claim.ends_at_ms, LEASE if claim.token else WAIT, claim.number, claim)
                for claim in self.claims
                if claim.ends_at_ms and not (claim.token and self.is_pinned(claim))
            ]
            opening = [
                (index, tombstone) for index, tombstone in enumerate(self.tombstones) if tombstone.closed_until_ms
            ]
            due += [(tombstone.closed_until_ms, OPENS, index, tombstone) for index, tombstone in opening]
            due += [(session.expires_at_ms, SESSION, session.number, session) for session in self.sessions]
            unpinned = [mark for mark in self.marks if mark.resources[0].mode == Mode.COUNT or not self.is_pinned(mark)]
            due += [(mark.ends_at_ms, MARK, mark.token, mark) for mark in unpinned]
            due = sorted(item for item in due if item[0] <= self.clock_ms)
            if not due:
                return
            _, kind, _, subject = due[0]
            if isinstance(subject, ModelSession):
                self.end_session(subject, "session_expired")
            elif kind == MARK:
                self.end_mark(subject, "elapsed")
            elif kind == OPENS:
                subject.closed_until_ms = 0
                self.trim_tombstones()
                self.release_names(subject)
            elif kind == WAIT:
                self.end(subject, "timed_out", notify=True)
            else:
                bound = subject.ends_at_ms == subject.hold_until_ms
                self.end(subject, "expired", "held_too_long" if bound else "", notify=True)

    def end_session(self, session: ModelSession, kind: str, *, by_operator: bool = False) -> int:
        """End waiting claims first, newest first; then held ones, except detached, pinned and timed ones."""
        expired, ended = kind == "session_expired", 0
        broken = by_operator and self.version > 1
        mine = [claim for claim in self.claims if claim.session == session.number]
        for claim in [claim for claim in reversed(mine) if not claim.token]:
            self.end(claim, "cancelled")
        for claim in [claim for claim in mine if claim.token]:
            if claim.detached or (expired and (claim.ttl_ms or self.is_pinned(claim))):
                if not claim.ttl_ms:
                    claim.ends_at_ms = min(claim.ends_at_ms or self.clock_ms, self.clock_ms)
                if self.version >= versions.ABSENCES and (claim.orphaned or not claim.detached):
                    claim.orphaned, claim.unresponsive_since_ms = True, self.last_heard(session)
                claim.detached, claim.session = True, 0
                if self.version >= versions.HOLDER_IDENTITY:
                    claim.last_holder = session.number, session.attach
            else:
                ended += 1
                if broken:
                    self.end(claim, "broken", "session_ended", notify=True)
                elif expired:
                    self.end(claim, "expired", "session_expired")
                else:
                    self.end(claim, "released")
        self.sessions.remove(session)
        cause = "session_ended" if broken else ""
        self.emit(kind, session=session.number, namespace=session.namespace, cause=cause)
        return ended

    # --- notices -----------------------------------------------------------------------------------------------------

    def push(self, claim: ModelClaim, status: ClaimStatus) -> None:
        if self.find_session(claim.session):
            self.outcome.notices.append(Notice(claim.session, self.clock_ms, status))

    def notify_holder(self, claim: ModelClaim, session: ModelSession | None) -> None:
        """A holder is notified of every change to its lease except its own plain requests."""
        if claim.token and (session is None or claim.session != session.number):
            self.push(claim, self.status(claim))

    def emit(
        self,
        kind: str,
        claim: ModelClaim | None = None,
        *,
        session: int = 0,
        namespace: str = "",
        path: Path = (),
        token: int = 0,
        holder: str = "",
        expires_at_ms: int = 0,
        reason: str = "",
        cause: str = "",
    ) -> None:
        self.revision += 1
        first = (self.revision, self.slot, self.clock_ms, kind)
        if claim is None:
            fields: tuple[Any, ...] = (namespace, path, 0, token, session, holder)
            others: tuple[Path, ...] = ()
        else:
            paths = [resource.path for resource in claim.resources]
            fields = (claim.namespace, paths[0], claim.number, claim.token, claim.session, claim.request.holder)
            others = tuple(paths[1:])
        values: list[Any] = [*first, *fields, expires_at_ms, others, reason, self.wall_ms, cause]
        self.outcome.events.append(Event(*values))
