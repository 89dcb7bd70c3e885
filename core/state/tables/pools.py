"""The table of pools: the lists of names that waiting claims choose from (docs/internals/decisions/0020-waiting.md).

The record of such a claim has only stand-ins as its resources. Whatever decides on its names must get them from here.
"""

import heapq
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import replace
from itertools import accumulate

from ... import limits
from ...wire.codec import cache_recurring
from ...wire.resources import Resource
from ..context import Context
from ..quotas.size import path_bytes
from ..records import ClaimRecord, PoolRecord
from .table import Table


class Pools:
    """A pool exists while it has waiters. Keys do not share pools, so that each pays for its own."""

    def __init__(self, context: Context) -> None:
        self.table: Table[PoolRecord] = Table(context.size)
        self.waiting_tasks = 0  # the waiters that detect deadlocks
        self._waiter_counts: Counter[int] = Counter()
        self._context = context

    def __getitem__(self, number: int) -> PoolRecord:
        record = self.table.record(number)
        assert record is not None
        return record

    def find(self, namespace: str, resources: tuple[Resource, ...]) -> PoolRecord | None:
        """Return the current client's pool of these names."""
        return self.table.lookup(key_of(PoolRecord(0, namespace, resources, self._context.owner)))

    def ensure(self, namespace: str, resources: tuple[Resource, ...]) -> PoolRecord:
        if (record := self.find(namespace, resources)) is None:
            record = PoolRecord(self._context.next_record_number(), namespace, resources, self._context.owner)
            self.table.put(key_of(record), record)
        return record

    def adjust_waiters(self, claim: ClaimRecord, delta: int) -> None:
        """Count a pool's waiters, and delete it if it has none."""
        number = claim.pool
        self.waiting_tasks += delta if claim.chain else 0
        self._waiter_counts[number] += delta
        if not self._waiter_counts[number]:
            del self._waiter_counts[number]
            self.table.drop(key_of(self[number]))

    def names_of(self, claim: ClaimRecord) -> tuple[Resource, ...]:
        """Return everything that any claim holds or waits for."""
        return self[claim.pool].resources if claim.pool else claim.resources

    def expand(self, claim: ClaimRecord) -> ClaimRecord:
        """Return a view of a claim with all its names. It may be too large to encode."""
        return replace(claim, resources=self.names_of(claim)) if claim.pool else claim

    def expand_once(self, claims: Iterable[ClaimRecord]) -> Iterator[ClaimRecord]:
        """Expand only the first claim for each pool. Together, the results still cover every name."""
        seen: dict[int, None] = {}
        for claim in claims:
            yield claim if claim.pool in seen else self.expand(claim)
            seen[claim.pool] = None

    def abridge(self, claim: ClaimRecord, first: Resource | None = None) -> ClaimRecord:
        """Return a view of a claim for an event or a listing. `first` is a name that must be among those shown."""
        if not claim.pool:
            return claim
        names = self.names_of(claim)[: limits.POOL_NAMES_SHOWN]
        if first is not None:
            names = (first, *[name for name in names if name != first])[: len(names)]
        sizes = accumulate([path_bytes(name.path) for name in names])
        return replace(claim, resources=names[: sum(size <= limits.CLAIM_PATHS_BYTES_MAX for size in sizes)])


def search_cost(names: tuple[Resource, ...]) -> int:
    """Return the budget that it takes to look up these names of a pool."""
    return len(names) // limits.LOOKUPS_PER_WORK


def key_of(record: PoolRecord) -> object:
    return record.namespace, record.owner, tuple([resource.path for resource in record.resources])


@cache_recurring
def choose_stand_ins(resources: tuple[Resource, ...], count: int) -> tuple[Resource, ...]:
    """Return the largest names, so that a waiter's record cannot outgrow its quota when it is granted."""
    return tuple(heapq.nlargest(count, resources, key=lambda resource: path_bytes(resource.path)))


def spread(names: tuple[Resource, ...], claim: int) -> tuple[Resource, ...]:
    """Return the order in which a claim tries these names. Fibonacci hashing gives each claim a different start."""
    start = (claim * 0x9E3779B1 & 0xFFFFFFFF) * len(names) >> 32
    return names[start:] + names[:start]
