"""Claims: requested, granted in turn, renewed, amended and ended (docs/protocol.md, "Claims")."""

import heapq
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import replace

from .. import limits
from ..wire import causes
from ..wire.commands import FOREVER, KEEP, Amend, Claim, NamespaceConfig
from ..wire.resources import ALL_FREE, ALL_UNITS, COUNT, OBSERVE, WRITE, Mode, Resource, reduced
from ..wire.results import (
    CANNOT_GROW,
    COUNT_TOO_LARGE,
    HELD,
    LIMIT_DIFFERS,
    NO_SUCH_NAMESPACE,
    NO_SUCH_SEMAPHORE,
    NO_TTL,
    TOO_MANY,
    TTL_TOO_LONG,
    Cancelled,
    ClaimPhase,
    ClaimStatus,
    DeadlockDetected,
    Denied,
    Failed,
    NotHeld,
    Renewed,
    Result,
)
from .context import Context, failed
from .deadlines import LEASE_ENDS, NAME_OPENS, WAIT_ENDS, Deadlines
from .namespaces import Namespaces
from .paging import numbers_after
from .pins import Pins
from .queues import Queues
from .records import ClaimRecord, LapsedRecord
from .sessions import Session, Sessions, count
from .tombstones import EndedLeases, lapsed

NOT_RELEASED = ("expired", "broken")
"""Ends of a grant after which its holder may still be working: the lease can be read, and its name may stay closed."""


class Claims:
    """All claims, waiting and granted."""

    def __init__(
        self,
        context: Context,
        deadlines: Deadlines,
        sessions: Sessions,
        namespaces: Namespaces,
        ended_leases: EndedLeases,
        pins: Pins,
    ) -> None:
        """Start empty."""
        self.changed: dict[int, None] = {}
        self.all: dict[int, ClaimRecord] = {}
        """All claims by number. Claims are numbered in the order of arrival."""
        self.numbers: list[int] = []
        """The numbers in order, so that a page can begin anywhere; some may have ended."""
        self.by_token: dict[int, int] = {}
        self.of_owner: Counter[str] = Counter()
        """How many claims count in the quota of each name."""
        self.queues: dict[str, Queues] = {}
        self.chains: dict[tuple[int, int], dict[int, None]] = {}
        """The claims of each flow of control (thread or task), by session and chain."""
        self.find_deadlock: Callable[[ClaimRecord], DeadlockDetected | None] = lambda _: None
        self._tokens: dict[int, int] = {}  # by claim: of granted claims, and of ended ones that keep names closed
        self._context = context
        self._deadlines = deadlines
        self._sessions = sessions
        self._namespaces = namespaces
        self._ended_leases = ended_leases
        self._pins = pins

    def __len__(self) -> int:
        """Return how many claims there are."""
        return len(self.all)

    # --- requesting --------------------------------------------------------------------------------------------------

    def claim(self, operation: Claim, session: Session, *, strict: bool) -> Result:
        """Grant the claim, queue it, or return why neither happens."""
        namespace, resources, context = operation.namespace, operation.resources, self._context
        config = self._namespaces.config(namespace)
        refusal = self._refusal(operation, config, strict)
        if refusal is not None:
            self.drop_empty(namespace)
            return refusal
        if self._ended_leases.closed_by_namespace:
            self._close_after_restore(namespace)
        if len(resources) > 1:
            resources = reduced(resources)
        queues = self.queues.get(namespace) or self.queues_of(namespace)
        first = resources[0]
        all_free, observes = first.count == ALL_FREE, first.mode == OBSERVE
        if all_free:
            resources = (queues.with_free_units(first),)
        header = context.header
        number = header.last_claim + 1
        if observes:
            ready = queues.free(first.path, header.last_token, self._tokens)
            if ready or operation.wait_ms == 0:
                self.drop_empty(namespace)
                return ClaimStatus(0, ClaimPhase.GONE, 0, 0, 0, cause=causes.FREE if ready else causes.HELD)
        else:
            ready = queues.ready(number, resources)
            if not ready and operation.wait_ms == 0:
                return self._denied(queues, namespace, number, resources)
        claim = ClaimRecord(  # by position, which takes half the time
            number,
            namespace,
            resources,
            operation.holder,
            operation.data,
            session.record.session,
            operation.detached,
            operation.ttl_ms or config.default_ttl_ms,
            header.clock_ms,
            0,  # the token
            0,  # when it ends
            operation.max_hold_ms,
            0,  # the end of its maximum hold
            operation.chain,
            header.last_token if observes else 0,
            context.owner,
        )
        if not ready:
            return self._enqueue(claim, operation.wait_ms)
        header.last_claim = number
        self._add_record(claim)
        self._grant(claim, waited=False)
        status = self.status(claim)
        return replace(status, units=resources[0].count) if all_free else status

    def _enqueue(self, claim: ClaimRecord, wait_ms: int) -> Result:
        """Let a new claim wait, unless that would be a deadlock."""
        claim.ends_at_ms = 0 if wait_ms == FOREVER else claim.since_ms + wait_ms
        if claim.chain and (deadlock := self.find_deadlock(claim)) is not None:
            return deadlock
        self._context.header.last_claim = claim.claim
        self.add(claim)
        status = self.status(claim)
        if not claim.watermark:
            self._context.emit_claim("queued", claim)
            self._context.tally.queue_places.observe(status.waiters_ahead)
        return status

    def _close_after_restore(self, namespace: str) -> None:
        if self._ended_leases.all_closed and (closed := self._ended_leases.close_like_all(namespace)):
            self.keep_closed(closed)
            self._deadlines.add(closed.closed_until_ms, NAME_OPENS, closed.number)

    def _refusal(self, operation: Claim, config: NamespaceConfig, strict: bool) -> Failed | None:  # noqa: FBT001
        """Return why a claim is impossible, whatever is held at the moment."""
        namespace, context, ended = operation.namespace, self._context, self._ended_leases
        if strict and not self._namespaces.created(namespace):
            return failed(NO_SUCH_NAMESPACE, "no_namespace", name=(namespace,))
        if config.ttl_max_ms and operation.ttl_ms > config.ttl_max_ms:
            return _too_long(operation.ttl_ms, config.ttl_max_ms)
        # a lease that keeps its name closed still counts as a claim
        if len(self.all) + (ended.closed if ended.closed_by_namespace else 0) >= limits.CLAIMS_MAX:
            return failed(TOO_MANY, "claims", limits.CLAIMS_MAX)
        most = config.claims_max
        if most and self._namespaces.claims.get(namespace, 0) + ended.closed_in(namespace) >= most:
            return failed(TOO_MANY, "claims_in_namespace", most, name=(namespace,))
        if context.owner and (over := context.over_quota("claims_of_key", context.quota.claims, self.of_owner)):
            return over
        for resource in operation.resources:
            if resource.mode != COUNT:
                continue
            limit, created = self.queues_of(namespace).capacity(resource.path)
            if not resource.limit and not created:
                return failed(NO_SUCH_SEMAPHORE, "no_semaphore", name=resource.path)
            if resource.limit and (created or limit not in (resource.limit, ALL_UNITS)):
                return failed(LIMIT_DIFFERS, "limit", limit, name=resource.path)
            if resource.count == ALL_FREE and self._context.units_vary:
                continue
            if resource.count > (resource.limit or limit):
                return failed(COUNT_TOO_LARGE, "count", resource.count, limit)
        return None

    def _denied(self, queues: Queues, namespace: str, number: int, resources: tuple[Resource, ...]) -> Denied:
        other = queues.first_blocker(number, resources)
        first, closed = self.all.get(other), self._ended_leases.of(other)
        if first is not None:
            return Denied(first.holder, first.token, self.expires_at_ms(first))
        if closed is not None:
            paths = tuple([each.path for each in closed.resources])
            return Denied("", 0, closed.closed_until_ms, "", closed.namespace, paths, (lapsed(closed),))
        busy = next(each for each in resources if not queues.ready(number, (each,)))
        return Denied("", 0, 0, "", namespace, (busy.path,))

    # --- changing ----------------------------------------------------------------------------------------------------

    def cancel(self, number: int, session: Session) -> Cancelled:
        """Withdraw a claim of this session."""
        claim = self.all.get(number)
        if claim is None or claim.session != session.record.session:
            return Cancelled(ClaimPhase.GONE)
        was = ClaimPhase.HELD if claim.token else ClaimPhase.WAITING
        self.end(claim, "released" if claim.token else "cancelled")
        return Cancelled(was)

    def renew(self, token: int, ttl_ms: int, session: int) -> Result:
        """Extend a grant. Never shorten it, and never exceed its maximum hold.

        The holder is notified, unless it is `session`, which learns it from the answer (0: always notify).
        """
        claim = self.granted(token)
        if claim is None:
            return NotHeld()
        refusal = self.renewal_refused(claim, ttl_ms)
        if refusal is not None:
            return refusal
        ends_at_ms = self._context.clock_ms + (ttl_ms or claim.ttl_ms)
        if claim.hold_until_ms:
            ends_at_ms = min(ends_at_ms, claim.hold_until_ms)
        if ends_at_ms > claim.ends_at_ms:
            if claim.ends_at_ms <= self._context.clock_ms:  # pinned and past its deadline: it has no entry in the heap
                self._deadlines.add(ends_at_ms, LEASE_ENDS, claim.claim)
            claim.ends_at_ms = ends_at_ms  # otherwise the older entry is replaced when it is due
            self.changed[claim.claim] = None
            self._context.emit_claim("renewed", claim, expires_at_ms=ends_at_ms)
            self.tell_holder(claim, session)
        return Renewed(claim.ends_at_ms)

    def renewal_refused(self, claim: ClaimRecord, ttl_ms: int) -> Failed | None:
        """Return why a grant cannot be renewed for this ttl, None if it can."""
        if claim.ttl_ms == 0:
            return failed(NO_TTL)
        most_ms = self._namespaces.config(claim.namespace).ttl_max_ms
        return _too_long(ttl_ms, most_ms) if most_ms and ttl_ms > most_ms else None

    def adopt(self, token: int, session: Session) -> Result:
        """Move a grant to this session, and notify its former one."""
        claim = self.granted(token)
        if claim is None:
            return NotHeld()
        owner = session.record.session
        if claim.session != owner:
            gone = ClaimStatus(claim.claim, ClaimPhase.GONE, token, 0, 0, cause=causes.TAKEN_OVER, by=owner)
            if claim.session:
                self._context.tally.losses[causes.TAKEN_OVER] += 1
            self._leave_session(claim, gone)
            claim.session = owner
            session.claims[claim.claim] = None
            claim.chain = 0  # it is not known which thread or task of the new session uses it
            if not claim.ttl_ms:  # it now lives as long as its new session, even if only a pin kept it alive
                claim.detached, claim.ends_at_ms = False, claim.hold_until_ms
                if claim.hold_until_ms > self._context.clock_ms:
                    self._deadlines.add(claim.hold_until_ms, LEASE_ENDS, claim.claim)
            self.changed[claim.claim] = None
            self._context.emit_claim("adopted", claim, expires_at_ms=self.expires_at_ms(claim))
        return self.status(claim)

    def amend(self, operation: Amend, session: Session) -> Result:
        """Reduce a claim in place, or change its data or how long it waits (YDB's repeated acquire)."""
        claim = self.all.get(operation.claim)
        if claim is None or (claim.session != session.record.session and not claim.detached):
            return NotHeld()
        smaller = self._smaller(claim, operation)
        if isinstance(smaller, Failed):
            return smaller
        queues = self.queues_of(claim.namespace)
        old, held = claim.resources, claim.token > 0
        for before, after in zip(old, smaller, strict=True):
            if before != after:
                queues.shrink(claim.claim, before, after, held=held)
        claim.resources = smaller
        if operation.new_data:
            self._context.size.remove(claim)
            claim.data = operation.data
            self._context.size.add(claim)
        if not held and operation.wait_ms not in (KEEP, 0):
            claim.ends_at_ms = 0 if operation.wait_ms == FOREVER else self._context.clock_ms + operation.wait_ms
            if claim.ends_at_ms:
                self._deadlines.add(claim.ends_at_ms, WAIT_ENDS, claim.claim)
        self.changed[claim.claim] = None
        self._context.emit_claim("amended", claim, expires_at_ms=self.expires_at_ms(claim))
        if old != smaller:
            self.grant_ready(claim.namespace, smaller)
        owner = session.record.session
        self.tell_holder(claim, owner)
        if operation.wait_ms == 0 and not claim.token:
            self.end(claim, "timed_out", notify=claim.session != owner and self._context.holders_are_told)
            return ClaimStatus(claim.claim, ClaimPhase.GONE, 0, 0, 0)
        return self.status(claim)

    def _smaller(self, claim: ClaimRecord, operation: Amend) -> tuple[Resource, ...] | Failed:
        resources = claim.resources
        if operation.count != KEEP:
            counted = [resource for resource in resources if resource.mode == Mode.COUNT]
            if len(counted) != 1 or operation.count > counted[0].count:
                most = counted[0].count if len(counted) == 1 else 0
                return failed(CANNOT_GROW, "units", most, operation.count)
            new = Resource(counted[0].path, Mode.COUNT, operation.count, counted[0].limit)
            resources = tuple([new if resource is counted[0] else resource for resource in resources])
        if operation.to_read:
            resources = tuple(
                [Resource(each.path, Mode.READ) if each.mode == Mode.WRITE else each for each in resources]
            )
        return resources

    # --- granting and ending -----------------------------------------------------------------------------------------

    def add(self, claim: ClaimRecord) -> None:
        """Add a waiting claim or, from a record, a granted one."""
        self._add_record(claim)
        queues = self.queues_of(claim.namespace)
        if claim.watermark:
            queues.observe(claim.claim, claim.resources[0].path)
        elif claim.token:
            queues.hold(claim.claim, claim.resources, waited=False)
            self.by_token[claim.token] = claim.claim
            self._tokens[claim.claim] = claim.token
        else:
            queues.wait(claim.claim, claim.resources)
        if claim.ends_at_ms > self._context.clock_ms:
            kind = LEASE_ENDS if claim.token else WAIT_ENDS
            self._deadlines.add(claim.ends_at_ms, kind, claim.claim)
        self.changed[claim.claim] = None

    def _add_record(self, claim: ClaimRecord) -> None:
        number = claim.claim
        self.all[number] = claim
        self._context.size.add(claim)
        self.numbers.append(number)
        self._namespaces.count_claim(claim.namespace, 1)
        if claim.owner:
            count(self.of_owner, claim.owner, 1)
        if (session := self._sessions.get(claim.session)) is not None:
            session.claims[number] = None
            if claim.chain:
                self._join_chain(claim)

    def _grant(self, claim: ClaimRecord, *, waited: bool) -> None:
        context, number = self._context, claim.claim
        header = context.header
        clock_ms = header.clock_ms
        self.queues[claim.namespace].hold(number, claim.resources, waited=waited)
        claim.token = header.last_token = token = header.last_token + 1
        context.tally.waits_ms.observe(clock_ms - claim.since_ms)
        claim.since_ms = clock_ms
        ends_at_ms = clock_ms + claim.ttl_ms if claim.ttl_ms else 0
        if claim.max_hold_ms:
            claim.hold_until_ms = clock_ms + claim.max_hold_ms
            ends_at_ms = min(ends_at_ms or claim.hold_until_ms, claim.hold_until_ms)
        claim.ends_at_ms = ends_at_ms
        self.by_token[token] = number
        self._tokens[number] = token
        if ends_at_ms:
            self._deadlines.add(ends_at_ms, LEASE_ENDS, number)
        self.changed[number] = None
        self._ended_leases.forget(claim.namespace, claim.resources)
        context.emit_claim("granted", claim, ends_at_ms if claim.ttl_ms else self.expires_at_ms(claim))

    def end(self, claim: ClaimRecord, kind: str, cause: str = "", *, notify: bool = False, why: str = "") -> None:
        """End a claim, and grant those that it blocked. Without a cause, the kind says it all."""
        number, namespace, context = claim.claim, claim.namespace, self._context
        cause = cause or kind
        gone = ClaimStatus(number, ClaimPhase.GONE, claim.token, 0, 0, why=why, cause=cause) if notify else None
        self._leave_session(claim, gone)
        del self.all[number]
        context.size.remove(claim)
        self._namespaces.count_claim(namespace, -1)
        if claim.owner:
            count(self.of_owner, claim.owner, -1)
        self.changed[number] = None
        context.emit_claim(kind, claim, 0, cause, why)
        if claim.token:
            del self.by_token[claim.token]
            context.tally.holds_ms.observe(context.header.clock_ms - claim.since_ms)
            self._end_grant(claim, kind, cause, why)
            return
        queues = self.queues_of(namespace)
        if claim.watermark:
            queues.stop_observing(number, claim.resources[0].path)
        else:
            queues.leave(number, claim.resources)
            self.grant_ready(namespace, claim.resources)
        self.drop_empty(namespace)

    def _end_grant(self, claim: ClaimRecord, kind: str, cause: str, why: str) -> None:
        if kind in NOT_RELEASED:
            delay_ms = self._namespaces.config(claim.namespace).lock_delay_ms
            self._context.tally.losses[cause] += 1
            number = self._ended_leases.add(claim, cause, why, delay_ms)
            if delay_ms:
                self._deadlines.add(self._context.clock_ms + delay_ms, NAME_OPENS, number)
                return
        self.open(claim.claim, claim.namespace, claim.resources)

    def open(self, number: int, namespace: str, resources: tuple[Resource, ...]) -> None:
        """Make the resources of an ended grant available to others."""
        del self._tokens[number]
        queues = self.queues[namespace]
        if queues.release(number, resources):
            self.grant_ready(namespace, resources, ended=True)
            self._free_observers(namespace, resources)
            self.drop_empty(namespace)
        elif queues.empty():
            del self.queues[namespace]

    def keep_closed(self, lapsed: LapsedRecord) -> None:
        """Keep the names of a lapsed lease closed; used when records are restored."""
        self._tokens[lapsed.claim] = lapsed.token
        queues = self.queues_of(lapsed.namespace)
        if lapsed.token:
            queues.hold(lapsed.claim, lapsed.resources, waited=False)
        else:
            queues.close(lapsed.claim)

    def grant_ready(self, namespace: str, resources: tuple[Resource, ...], *, ended: bool = False) -> None:
        """Grant, in the order of arrival, the claims that a change on these resources has unblocked (P7).

        `ended`: the change was the end of a grant.
        """
        queues = self.queues_of(namespace)
        heads = sorted(queues.may_be_ready(resources, ended=ended))  # a sorted list is a heap
        while heads:
            claim = self.all[heapq.heappop(heads)]
            if claim.token or not queues.ready(claim.claim, claim.resources):
                continue
            self._grant(claim, waited=True)
            self._context.notify(claim.session, self.status(claim))  # a waiting claim ends with its session
            if any(resource.mode != WRITE for resource in claim.resources):
                for head in queues.may_be_ready(claim.resources):  # the next ones may share with it
                    heapq.heappush(heads, head)

    def _free_observers(self, namespace: str, resources: tuple[Resource, ...]) -> None:
        queues = self.queues_of(namespace)
        for number in sorted(dict.fromkeys(queues.may_be_free(resources))):
            observer = self.all[number]
            if queues.free(observer.resources[0].path, observer.watermark, self._tokens):
                self.end(observer, "cancelled", causes.FREE, notify=True)

    def _leave_session(self, claim: ClaimRecord, status: ClaimStatus | None) -> None:
        session = self._sessions.get(claim.session)
        if session is not None:
            del session.claims[claim.claim]
            if status is not None:
                self._context.notify(claim.session, status)
        chain = self.chains.get((claim.session, claim.chain)) if claim.chain else None
        if chain is not None:
            chain.pop(claim.claim, None)
            if not chain:
                del self.chains[claim.session, claim.chain]

    def _join_chain(self, claim: ClaimRecord) -> None:
        self.chains.setdefault((claim.session, claim.chain), {})[claim.claim] = None

    # --- time --------------------------------------------------------------------------------------------------------

    def due(self, number: int, kind: int, deadline_ms: int) -> None:
        """End a lease or a wait whose deadline has passed."""
        claim = self.all.get(number)
        if claim is None or (claim.token == 0) != (kind == WAIT_ENDS) or not claim.ends_at_ms:
            return
        if claim.ends_at_ms > deadline_ms:  # renewed in the meantime
            self._deadlines.add(claim.ends_at_ms, kind, number)
        elif kind == WAIT_ENDS:
            self.end(claim, "timed_out", notify=True)
        elif not self._pins.pinned(claim):
            bounded = claim.ends_at_ms == claim.hold_until_ms
            self._context.tally.lateness_ms.observe(self._context.clock_ms - deadline_ms)
            self.end(claim, "expired", causes.HELD_TOO_LONG if bounded else "", notify=True)

    def pinned(self, namespace: str, path: tuple[str, ...]) -> None:
        """Notify the holders of a path that it is now pinned."""
        queues = self.queues.get(namespace)
        for number in queues.claims_on(path) if queues is not None else ():
            self.tell_holder(self.all.get(number))

    def unpinned(self, namespace: str, path: tuple[str, ...]) -> None:
        """End leases on a path that only a pin kept alive."""
        for number in self.queues_of(namespace).claims_on(path):
            claim = self.all.get(number)
            if claim is None or not claim.token or self._pins.pinned(claim):
                continue
            if 0 < claim.ends_at_ms <= self._context.clock_ms:
                self.end(claim, "expired", causes.UNPINNED, notify=True)
            else:
                self.tell_holder(claim)
        self.drop_empty(namespace)

    def end_of_session(self, session: Session, kind: str, *, broken: bool = False) -> int:
        """End the claims of a session that ends, and return how many grants ended with it.

        A grant with a ttl survives the *expiry* of its session as a detached lease, since its ttl is a promise (P4). So
        does a pinned grant, until its last pin is removed. `broken`: an operator ended the session, and its client may
        still be working.
        """
        ended = 0
        claims = [self.all[claim] for claim in sorted(session.claims)]
        # First waiting claims, the last one first, so that ending one grants no other.
        for claim in reversed(claims):
            if claim.token == 0:
                self.end(claim, "cancelled")
        for claim in claims:
            if claim.token == 0:
                continue
            expired = kind == "session_expired"
            if claim.detached or (expired and (claim.ttl_ms or self._pins.pinned(claim))):
                self._leave_session(claim, None)
                if not claim.ttl_ms:  # its deadline is now, and only the pin keeps it alive
                    claim.ends_at_ms = min(claim.ends_at_ms or self._context.clock_ms, self._context.clock_ms)
                claim.detached, claim.session = True, 0
                self.changed[claim.claim] = None
            else:
                ended += 1
                if broken:
                    self.end(claim, "broken", causes.SESSION_ENDED, notify=True)
                elif expired:
                    self.end(claim, "expired", causes.SESSION_EXPIRED)
                else:
                    self.end(claim, "released")
        return ended

    # --- notifying ---------------------------------------------------------------------------------------------------

    def tell_holder(self, claim: ClaimRecord | None, session: int = 0) -> None:
        """Notify the session of a grant of its state, unless it is `session`, which learns it from an answer."""
        if claim is None or not claim.token or claim.session in (0, session) or not self._context.holders_are_told:
            return
        self._context.notify(claim.session, self.status(claim))

    # --- reading -----------------------------------------------------------------------------------------------------

    def granted(self, token: int) -> ClaimRecord | None:
        """Return the claim that holds this token, None if no claim does."""
        number = self.by_token.get(token)
        return None if number is None else self.all[number]

    def held(self, namespace: str, path: tuple[str, ...]) -> bool:
        """Return whether anything that overlaps the path is held, or keeps names closed."""
        queues = self.queues.get(namespace)
        return self._ended_leases.all_closed or (queues is not None and queues.held(path))

    def expires_at_ms(self, claim: ClaimRecord) -> int:
        """Return when a grant ends if it is not renewed, 0 for a waiting claim."""
        if claim.token == 0:
            return 0
        if claim.ttl_ms or not claim.session:
            return claim.ends_at_ms
        session_ms = self._sessions[claim.session].record.expires_at_ms
        return min(session_ms, claim.ends_at_ms) if claim.ends_at_ms else session_ms

    def status(self, claim: ClaimRecord, count_max: int | None = None) -> ClaimStatus:
        """Return the state of a claim. Queue places are counted up to `count_max`; beyond that, it says the limit."""
        if claim.token:
            expires_at_ms = claim.ends_at_ms if claim.ttl_ms else self.expires_at_ms(claim)
            pinned = self._pins.pinned(claim)
            return ClaimStatus(
                claim.claim, HELD, claim.token, expires_at_ms, 0, claim.ttl_ms, claim.hold_until_ms, pinned=pinned
            )
        ahead = 0
        if not claim.watermark:
            most = limits.WAITERS_COUNTED_MAX if count_max is None else count_max
            ahead = self.queues_of(claim.namespace).ahead(claim.claim, claim.resources, most)
            ahead = ahead if ahead < most else limits.WAITERS_COUNTED_MAX
        return ClaimStatus(claim.claim, ClaimPhase.WAITING, 0, 0, ahead, claim.ttl_ms)

    def status_for(self, number: int, session: Session, count_max: int) -> ClaimStatus:
        """Return the state of a claim for a session, which must own it."""
        claim = self.all.get(number)
        if claim is None or claim.session != session.record.session:
            lapse = self._ended_leases.of(number)
            cause, why = ("", "") if lapse is None else (lapse.cause, lapse.why)
            return ClaimStatus(number, ClaimPhase.GONE, 0, 0, 0, why=why, cause=cause)
        return self.status(claim, count_max)

    def outdated(self, number: int, kind: int) -> bool:
        """Return whether a deadline no longer applies."""
        claim = self.all.get(number)
        return claim is None or (claim.token == 0) != (kind == WAIT_ENDS) or not claim.ends_at_ms

    def queues_of(self, namespace: str) -> Queues:
        """Return the queues of a namespace, created if they are missing."""
        queues = self.queues.get(namespace)
        if queues is None:
            queues = self.queues[namespace] = Queues()
        return queues

    def drop_empty(self, namespace: str) -> None:
        """Delete the queues of a namespace if they are empty."""
        queues = self.queues.get(namespace)
        if queues is not None and queues.empty():
            del self.queues[namespace]

    def prune(self) -> None:
        """Forget the numbers of ended claims when they are too many."""
        if len(self.numbers) > 2 * len(self.all) + 1000:
            self.numbers = list(self.all)

    def restored(self) -> None:
        """Sort everything by number after claims were restored from records, so that all nodes have the same order."""
        self.numbers = sorted(self.all)
        self.all = {number: self.all[number] for number in self.numbers}
        self.by_token = {token: self.by_token[token] for token in sorted(self.by_token)}
        self.chains = {flow: dict.fromkeys(sorted(chain)) for flow, chain in self.chains.items()}

    def numbers_after(self, number: int) -> Iterator[int]:
        """Yield the numbers above this one, in order. Some may belong to ended claims."""
        return numbers_after(self.numbers, number)

    def record(self, number: int) -> ClaimRecord | None:
        """Return a claim as it is stored, None if it has ended."""
        return self.all.get(number)

    def records(self) -> list[ClaimRecord]:
        """Return all claims, by number."""
        return [self.all[number] for number in sorted(self.all)]


def _too_long(ttl_ms: int, most_ms: int) -> Failed:
    return failed(TTL_TOO_LONG, "ttl_max", most_ms, ttl_ms)
