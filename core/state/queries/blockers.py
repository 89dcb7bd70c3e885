"""Explains why a claim is waiting, by following the queues' conflict rules down to the holders.

A claim is a request for a lease; it gets a fencing token when it is granted. An observer is a claim that waits for a
path to become free without acquiring it. Only observers have a `watermark`: the last token issued before they arrived.
A tombstone is the record of a lease that expired or was broken; it keeps blocking that lease's paths for a set period,
the lock delay.
"""

from collections.abc import Callable, Iterable, Iterator
from itertools import chain, islice

from ... import limits
from ...wire.labels import split_label
from ...wire.resources import WRITE, Resource, find_relative, overlaps
from ...wire.results import Blocker, Blockers, ClaimInfo
from ..commands.access import Visibility
from ..containers.work import Meter
from ..records import ClaimRecord, TombstoneRecord
from ..tables.claims import Claims
from ..tables.marks.table import as_lease
from ..tables.paging import claim_bytes
from ..tables.pins import Pins
from ..tables.queues import NO_BLOCKER, Queues
from ..tables.sessions import Sessions
from ..tables.tombstones import ALL_NAMESPACES, Tombstones, describe_tombstone
from ..waiters.permits import PermitWaiters


class BlockerSearch:
    """A single depth-first search. It reports each blocker once, under the first claim that it was found to block."""

    def __init__(
        self,
        claims: Claims,
        permits: PermitWaiters,
        tombstones: Tombstones,
        pins: Pins,
        sessions: Sessions,
        describe: Callable[[ClaimRecord], ClaimInfo],
        can_see: Visibility,
        meter: Meter,
    ) -> None:
        self._claims = claims
        self._permits = permits
        self._tombstones = tombstones
        self._pins = pins
        self._sessions = sessions
        self._describe = describe
        self._can_see = can_see
        self._meter = meter
        self._seen: dict[int, None] = {}
        self._budget = limits.LIST_SEARCH_MAX
        self._complete = True

    def run(self, claim: ClaimRecord) -> Blockers:
        blockers: list[Blocker] = []
        size = 0
        for blocker in () if claim.token else self._visit(claim, 0):
            if len(blockers) >= limits.BLOCKERS_MAX or size >= limits.PAGE_BYTES:
                self._complete = False
                break
            blockers.append(blocker)
            size += sum(map(claim_bytes, blocker.claims)) + len("".join((*blocker.path, *blocker.pins)).encode())
        self._meter.work += limits.LIST_SEARCH_MAX - self._budget + len(self._seen)
        return Blockers(self._describe(claim), tuple(blockers), self._complete)

    def _visit(self, claim: ClaimRecord, depth: int) -> Iterator[Blocker]:
        """Yield holders first, then waiters in queue order, so that the search reaches a holder quickly."""
        is_unresponsive = claim.session in self._sessions.unresponsive and not claim.is_observer
        is_passed_over = claim.claim in self._claims.passed_over.claims  # then it delays only itself
        if depth == 0 if is_passed_over else is_unresponsive:
            yield Blocker(depth, claim.claim, "unresponsive")
        if claim.wants_permit:
            yield self._explain_rate_limit(claim, depth)
            return
        conflicts = self._find_conflicts(claim)
        self._seen |= dict.fromkeys(record.claim for record, _ in conflicts)
        has_hidden = False
        mark = self._claims.marks.find_blocker(claim.namespace, self._list_names(claim))
        if mark is not None and not 0 < claim.watermark < mark.token:
            has_hidden = not self._is_visible(lease := as_lease(mark))
            if not has_hidden:
                claims, pins = (self._describe(lease),), self._find_pins(lease)
                yield Blocker(depth, claim.claim, "marked", mark.path, claims, pins=pins)
        for record, wanted in sorted(conflicts, key=lambda conflict: self._rank(conflict[0])):
            if not self._is_visible(record):
                has_hidden = True
                continue
            yield self._build_blocker(record, wanted, claim, depth)
            if isinstance(record, ClaimRecord) and not record.token:
                yield from self._visit(record, depth + 1)
        if has_hidden:  # a single entry, so that not even the number of hidden claims is revealed
            yield Blocker(depth, claim.claim, "hidden")

    def _rank(self, record: ClaimRecord | TombstoneRecord) -> tuple[bool, bool, int]:
        """Waiters that are passed over come last. They may return, so a check of nested locks must see them."""
        return record.claim in self._claims.passed_over.claims, not record.token, record.claim

    def _explain_rate_limit(self, claim: ClaimRecord, depth: int) -> Blocker:
        resource = self._permits.find_blocking_limit(claim)
        if pause := self._tombstones.all_blocked and self._tombstones.find(ALL_NAMESPACES, ()):
            return Blocker(depth, claim.claim, "lock_delay", tombstones=(pause,))
        units = self._claims.marks.window(claim.namespace, resource.path).units
        return Blocker(depth, claim.claim, "rate_limit", resource.path, limit=resource.limit, units=units)

    def _find_conflicts(self, claim: ClaimRecord) -> list[tuple[ClaimRecord | TombstoneRecord, Resource]]:
        """Return the unreported records that block a claim, each with the resource on which it does so."""
        queues = self._claims.queues[claim.namespace]
        conflicts: dict[int, tuple[ClaimRecord | TombstoneRecord, Resource]] = {}
        has_absent = bool(self._claims.passed_over.claims)
        for resource, items in _list_conflicts(queues, claim, self._list_names(claim), has_absent=has_absent):
            numbers = list(islice(items, self._budget + 1))
            if (cost := max(len(numbers), bool(claim.pool))) > self._budget:
                self._complete = False
            self._budget = max(0, self._budget - cost)
            for number in filter(NO_BLOCKER.__ne__, numbers):
                record = self._claims.by_number.get(number) or self._tombstones.for_claim(number)
                assert record is not None, "the queues contain only claims and blocking tombstones"
                if number not in self._seen and (not claim.is_observer or _delays_observer(record, claim)):
                    conflicts.setdefault(number, (record, resource))
            if claim.pool and not self._complete:
                break
        return list(conflicts.values())

    def _list_names(self, record: ClaimRecord | TombstoneRecord) -> tuple[Resource, ...]:
        return self._claims.pools.names_of(record) if isinstance(record, ClaimRecord) else record.resources

    def _is_visible(self, record: ClaimRecord | TombstoneRecord) -> bool:
        # After a restore from backup, a tombstone without a token blocks the whole namespace. It belongs to no client,
        # so there is nothing to hide.
        if isinstance(record, TombstoneRecord) and not record.token:
            return True
        return any(self._can_see(record.namespace, resource.path) for resource in self._list_names(record))

    def _build_blocker(
        self, record: ClaimRecord | TombstoneRecord, wanted: Resource, waiter: ClaimRecord, depth: int
    ) -> Blocker:
        overlapping = [resource for resource in self._list_names(record) if overlaps(resource.path, wanted.path)]
        fallback = find_relative(overlapping, (wanted,)) or overlapping[0]
        resource = next((other for other in overlapping if other.mode == WRITE), fallback)
        if isinstance(record, TombstoneRecord):
            return Blocker(depth, waiter.claim, "lock_delay", resource.path, tombstones=(describe_tombstone(record),))
        reason, limit, units = "held" if record.token else "queued", 0, 0
        shares_path = resource.path == wanted.path and WRITE not in (resource.mode, wanted.mode)
        if record.token and shares_path and not waiter.is_observer and self._can_see(record.namespace, wanted.path):
            queues = self._claims.queues[record.namespace]
            reason, limit, units = "capacity", queues.capacity(wanted.path)[0], queues.units_held(wanted.path)
        claims, pins = (self._describe(record),), self._find_pins(record)
        return Blocker(
            depth, waiter.claim, reason, resource.path, claims, (), self._find_host(record), pins, limit, units
        )

    def _find_pins(self, claim: ClaimRecord) -> tuple[str, ...]:
        """Return the owners of the pins on a granted claim's paths. A pin keeps a lease from expiring."""
        paths = [resource.path for resource in claim.resources if self._can_see(claim.namespace, resource.path)]
        entities = [
            entity for path in paths if claim.token for entity in self._pins.get_entities(claim.namespace, path)
        ]
        return tuple(dict.fromkeys(entities))[: limits.PINS_PER_NAME_MAX]

    def _find_host(self, claim: ClaimRecord) -> str:
        """Return the host of a claim's session. A detached lease is not tied to a session, so its host is unknown."""
        session = self._sessions.get(claim.session)
        if session is None or claim.detached or not self._can_see(session.record.namespace, ()):
            return ""
        return split_label(session.record.description).host


def _list_conflicts(
    queues: Queues, claim: ClaimRecord, names: tuple[Resource, ...], *, has_absent: bool
) -> Iterator[tuple[Resource, Iterable[int]]]:
    for name in names:
        # A real blocker comes first, in case absent waiters use up the search.
        first = [queues.first_blocker(claim.claim, (name,))] if has_absent and not claim.is_observer else []
        yield name, chain(first, queues.conflicts(claim.claim, name, claim.pool))
    if claim.pool:
        yield names[0], queues.ahead_in_pool(claim.claim, claim.pool)


def _delays_observer(record: ClaimRecord | TombstoneRecord, observer: ClaimRecord) -> bool:
    """Return whether a conflicting record keeps an observer waiting. See `Queues.is_free`."""
    if isinstance(record, ClaimRecord) and not record.token:
        return False
    path = observer.resources[0].path
    is_below = any(len(other.path) > len(path) and overlaps(other.path, path) for other in record.resources)
    return is_below or record.token <= observer.watermark
