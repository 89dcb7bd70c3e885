"""Adds marks to the reference model, and to the random histories. Waits for permits are checked in `mark_rules.py`."""

from dataclasses import replace
from types import MappingProxyType

from lessor.core.wire import versions
from lessor.core.wire.commands import (
    KEEP,
    AdjustPermit,
    Break,
    Cancel,
    Claim,
    ClaimPermits,
    ClearMarks,
    Complete,
    CompleteLate,
    Describe,
    ListMarks,
    PathIsFree,
    ReadResult,
    Release,
)
from lessor.core.wire.resources import Mode, Resource
from lessor.core.wire.results import (
    ClaimStatus,
    Completed,
    Denied,
    MarkInfo,
    MarkPage,
    NotHeld,
    PermitInfo,
    Purged,
    Released,
    Throttled,
)

from .history_generator import NAMESPACES, PATHS, HistoryGenerator
from .lease_model import GONE, ModelClaim, failed
from .lease_model_full import LeaseModel
from .mark_rules import has_room
from .result_rules import expect_result


class MarksModel(LeaseModel):
    in_transaction = False
    results = MappingProxyType({})  # fingerprints and results, by token

    def marks_on(self, namespace, path, mode=Mode.WRITE):
        return [mark for mark in self.marks_below(namespace, path) if mark.resources == (Resource(path, mode),)]

    def has_room(self, request, limit, used):
        uses = [
            "done" if mark.request.once else "permit" if mark.resources[0].mode == Mode.COUNT else "start"
            for mark in self.marks_below(request.namespace, ())
        ]
        return has_room(request, limit, uses + ["lease"] * (used - len(uses)), self.version)

    def marks_below(self, namespace, path):
        return [m for m in self.marks if m.namespace == namespace and m.resources[0].path[: len(path)] == path]

    def blockers(self, claim):
        marks = [mark for resource in claim.resources for mark in self.marks_on(claim.namespace, resource.path)]
        return [m for m in marks if not claim.is_observer or m.token <= claim.watermark] + super().blockers(claim)

    def denied(self, claim, blockers):
        if (first := blockers[0]) in self.marks:
            return Denied(first.request.holder, first.token, first.ends_at_ms)
        return super().denied(claim, blockers)

    def claim(self, request, session, *, strict):
        namespace, resource = request.namespace, request.resources[0]
        marks = self.marks_on(namespace, resource.path, resource.mode)
        if request.once and marks:
            return ClaimStatus(0, GONE, marks[0].token, marks[0].ends_at_ms, 0, cause="already_marked")
        if request.once or not request.mark_ms:
            return super().claim(request, session, strict=strict)
        if resource.count:
            return self.claim_permits(request, session, strict=strict)
        if refusal := self.check_claim(request, strict=strict):
            return failed(refusal)
        claim = ModelClaim(self.last_claim + 1, request, request.resources, session.number, 0, False, 0, self.clock_ms)
        is_taken = any(not other.passed_over for other in self.claims_on(namespace, resource.path))
        if marks or is_taken:
            return self.denied(claim, self.blockers(claim))
        self.last_claim += 1
        mark = self.set_mark(claim.number, request, session.number)
        for waiter in self.waiters(namespace):
            if waiter.request.once and waiter.resources == request.resources:
                self.end(waiter, "cancelled", "already_marked", notify=True)
        return ClaimStatus(mark.number, GONE, mark.token, mark.ends_at_ms, 0, cause="marked")

    def claim_permits(self, request, session, *, strict):
        parts = [request]
        if isinstance(request, ClaimPermits):
            terms = request.holder, b"", 0, 0, False
            pairs = zip(request.resources, request.windows_ms, strict=True)
            parts = [Claim(request.namespace, (item,), *terms, mark_ms=window_ms) for item, window_ms in pairs]
        waits_ms = []
        for resource in request.resources:
            ends = self.list_unit_ends(request.namespace, resource.path)
            excess = len(ends) + resource.count - resource.limit
            waits_ms.append(ends[excess - 1] - self.clock_ms if excess > 0 else 0)
        if any(waits_ms):
            return Throttled(max(waits_ms), waits_ms.index(max(waits_ms)))
        if refusal := self.check_claim(request, strict=strict):
            return failed(refusal)
        self.last_claim += 1
        marks = [self.set_mark(self.last_claim, part, session.number) for part in parts]
        status = ClaimStatus(self.last_claim, GONE, marks[0].token, min(mark.ends_at_ms for mark in marks), 0)
        return self.report_marks(status, marks)

    def list_unit_ends(self, namespace, path):
        marks = self.marks_on(namespace, path, Mode.COUNT)
        return sorted(mark.ends_at_ms for mark in marks for _ in range(mark.request.resources[0].count))

    def describe_permit(self, mark):
        ends = self.list_unit_ends(mark.namespace, mark.resources[0].path)
        return PermitInfo(mark.token, len(ends), ends[0] - self.clock_ms if ends else 0)

    def report_marks(self, status, marks):
        permits = tuple(self.describe_permit(mark) for mark in marks if mark.resources[0].mode == Mode.COUNT)
        return replace(status, cause="marked", permits=permits if self.version >= versions.COMBINED_LIMITS else ())

    def adjust(self, mark, units):
        (resource,) = mark.request.resources
        if not units:
            self.end_mark(mark, "released")
        elif units != resource.count:
            mark.request = replace(mark.request, resources=(replace(resource, count=units),))
            self.emit("marked", mark, expires_at_ms=mark.ends_at_ms, cause="adjusted")
        return self.describe_permit(mark)

    def set_mark(self, number, request, session):
        self.last_token += 1
        resources = (Resource(request.resources[0].path, request.resources[0].mode),)
        timing = request.mark_ms, self.clock_ms, self.clock_ms + request.mark_ms
        mark = ModelClaim(number, request, resources, 0, 0, True, *timing, self.last_token, last_holder=(session, 0))
        self.marks.append(mark)
        self.emit("marked", mark, expires_at_ms=mark.ends_at_ms)
        return mark

    def set_by(self, number, session):
        return [mark for mark in self.marks if (mark.number, mark.last_holder[0]) == (number, session.number)]

    def clear(self, marks, namespace, path, reason):
        for mark in marks:
            self.end_mark(mark, "broken", reason)
        if marks:
            self.emit("marks_cleared", namespace=namespace, path=path, reason=reason)

    def complete(self, operation, session):
        if isinstance(operation, CompleteLate):
            result = self.claim(operation.to_plain(), session, strict=self.strict)
            if not isinstance(result, ClaimStatus):
                return result
        elif isinstance(lease := self.find_for_holder(operation), ModelClaim) and lease.request.once:
            self.execute(operation.to_plain(), session)
        else:
            return lease if isinstance(lease, ClaimStatus) else NotHeld()
        self.results = self.results | {self.marks[-1].token: (operation.fingerprint, operation.data)}
        return Completed(())

    def execute(self, operation, session):
        if isinstance(operation, Complete | CompleteLate):
            return self.complete(operation, session)
        token = None if self.in_transaction else getattr(operation, "token", None)
        mark = next((mark for mark in self.marks if mark.token == token), None)
        match operation:
            case ClaimPermits():
                return self.claim_permits(operation, session, strict=self.strict)
            case AdjustPermit(namespace, path, _, units):
                return self.adjust(mark, units) if mark in self.marks_on(namespace, path, Mode.COUNT) else NotHeld()
            case Release() if mark:
                self.end_mark(mark, "released")
                return Released()
            case Break(_, reason) if mark:
                self.clear([mark], mark.namespace, mark.resources[0].path, reason)
                return Released()
            case ClearMarks(namespace, path, True, reason):
                self.clear(marks := self.marks_below(namespace, path)[::-1], namespace, path, reason)
                return Purged(len(marks), 0)
            case Cancel(number):
                for withdrawn in self.set_by(number, session):
                    self.end_mark(withdrawn, "cancelled")
            case Release(done=True) if (lease := self.find_grant(operation.token)) and lease.request.once:
                self.set_mark(lease.number, replace(lease.request, data=b""), 0)
                for waiter in self.waiters(lease.namespace):
                    if waiter.request.once and waiter.resources == lease.resources:
                        self.end(waiter, "cancelled", "already_marked", notify=True)
        return super().execute(operation, session)

    def transact(self, operation, session):
        self.in_transaction = True
        result = super().transact(operation, session)
        self.in_transaction = False
        return result

    def holds(self, check):
        return super().holds(check) and not (
            isinstance(check, PathIsFree) and self.marks_on(check.namespace, check.path)
        )

    def amend(self, change, session):
        own = [claim.number for claim in self.claims if claim.request.once and claim.session in (0, session.number)]
        shared = [claim.number for claim in self.claims if claim.request.once and claim.detached]
        if change.claim in own + shared and (change.count != KEEP or change.to_read):
            return failed("cannot_grow")
        return super().amend(change, session)

    def own_claim_status(self, number, session):
        status = super().own_claim_status(number, session)
        return self.report_marks(status, marks) if (marks := self.set_by(number, session)) else status

    def query(self, query):
        match query:
            case ReadResult(namespace, path):
                marks = self.marks_on(namespace, path)
                return expect_result(query, *self.results.get(marks[0].token, (b"", b""))) if marks else NotHeld()
            case ListMarks(namespace, path):
                rows = [describe(mark) for mark in self.marks_below(namespace, path)]
                return MarkPage(tuple(rows), len(rows), 0)
            case Describe(namespace, path) if marks := self.marks_on(namespace, path):
                self.actual = replace(self.actual, claims=self.actual.claims[1:])
                return replace(super().query(query), claims=(self.info(marks[0]), *self.actual.claims))
        return super().query(query)


def describe(mark):
    (resource,), timing = mark.request.resources, (mark.since_ms, mark.ends_at_ms)
    return MarkInfo(mark.token, mark.namespace, resource.path, resource.count, *timing, mark.request.holder)


class MarkHistoryGenerator(HistoryGenerator):
    def permit_operation(self):
        pick = self.rng.choice
        if (marks := self.state.marks.records()) and self.rng.random() < 0.5:
            mark = pick(marks)
            return AdjustPermit(mark.namespace, pick((mark, pick(marks))).path, mark.token, pick((0, 1, 2, 5)))
        paths = self.rng.sample(sorted(set(PATHS)), pick((2, 3)))
        resources = tuple(Resource(path, Mode.COUNT, pick((1, 2)), pick((2, 3))) for path in paths)
        return ClaimPermits(pick(NAMESPACES), resources, "h", 0, tuple(pick((100, 300, 4000)) for _ in paths))

    def any_operation(self):
        if self.state.header.version >= versions.COMBINED_LIMITS and self.rng.random() < 0.08:
            return self.permit_operation()
        if self.state.header.version < versions.MARKS or self.rng.random() < 0.6:
            return super().any_operation()
        pick = self.rng.choice
        path, token = pick(PATHS), pick([*self.state.marks.by_token] or [1])
        once = replace(self.claim(), resources=(Resource(path),), mark_ms=pick((100, 300, 4000)), once=True)
        mark = replace(once, once=False, ttl_ms=0, wait_ms=0, max_hold_ms=0, detached=False)
        permit = replace(mark, resources=(Resource(path, Mode.COUNT, pick((1, 2)), pick((2, 3))),))
        location = pick(NAMESPACES), path
        if self.state.header.version >= versions.STORED_RESULTS and self.rng.random() < 0.25:
            fingerprint, data = pick((b"", b"1" * 32, b"2" * 32)), pick((b"", b"j1", b"bresult"))
            complete = Complete(lease := self.token(), *(self.holder(lease) or (0, 0)), "", fingerprint, data)
            late = CompleteLate(*location, "late", once.mark_ms, fingerprint, data)
            return pick([complete, complete, late, ReadResult(*location, fingerprint, pick((2, 9)))])
        rare = Release(token), Break(token, "rerun"), ClearMarks(*location, True, "replay")
        return pick(
            [once, permit, Release(self.token(), done=True)] * 4 + [mark, *rare, ListMarks(*location, True, 0, 500)]
        )
