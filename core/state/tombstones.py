"""Lapsed leases: those that expired or were broken. They can be read for a while, and may keep their names closed.

TrexLock shows an entry after its expiry until the lock is taken again. Consul keeps a lock closed for a delay if its
holder did not release it. A released lease leaves nothing behind.

A lease that keeps names closed counts as a claim until the names open, so its number is limited as that of claims. Only
leases whose names are open are forgotten early.
"""

import bisect
from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from .. import limits
from ..wire import versions
from ..wire.reasons import how_it_ended
from ..wire.resources import Resource
from ..wire.results import Lapsed
from .context import Context, Key
from .paging import numbers_after
from .records import ClaimRecord, LapsedRecord

ALL_NAMESPACES: Final = ""
"""The namespace of the record that keeps every name closed after a restore. Each namespace that is used meanwhile gets
a record of its own."""


class EndedLeases:
    """The leases that lapsed recently."""

    def __init__(self, context: Context) -> None:
        """Start empty."""
        self.changed: dict[int, None] = {}
        self._context = context
        self._records: dict[int, LapsedRecord] = {}  # by number, which is the order in which they ended
        self._open: list[int] = []  # those that keep no name closed, in the same order
        self.closed_by_namespace: dict[str, int] = {}
        """How many keep names closed. Usually it is empty."""
        self._by_key: dict[Key, dict[int, None]] = {}
        self._by_claim: dict[int, int] = {}

    def __len__(self) -> int:
        """Return how many there are."""
        return len(self._records)

    @property
    def closed(self) -> int:
        """How many keep names closed."""
        return len(self._records) - len(self._open)

    def closed_in(self, namespace: str) -> int:
        """Return how many keep names in this namespace closed."""
        return self.closed_by_namespace.get(namespace, 0)

    @property
    def all_closed(self) -> bool:
        """Whether every name is closed, since the cluster was restored from a backup."""
        return ALL_NAMESPACES in self.closed_by_namespace

    @property
    def all_closed_until_ms(self) -> int:
        """Until when every name is closed, 0 if not all are."""
        record = self._keeps_closed(ALL_NAMESPACES)
        return 0 if record is None else record.closed_until_ms

    def close_like_all(self, namespace: str) -> LapsedRecord | None:
        """Return a new record that keeps a namespace closed as long as all of them, None if there is one."""
        found = self._keeps_closed(namespace)
        if found is None or found.namespace == namespace:
            return None
        header = self._context.header
        header.last_claim += 1
        record = replace(found, number=self._context.next_item(), claim=header.last_claim, namespace=namespace)
        self.restore(record)
        return record

    def _keeps_closed(self, namespace: str) -> LapsedRecord | None:
        """Return what keeps a whole namespace closed after a restore, None if nothing does."""
        for name in (namespace, ALL_NAMESPACES):
            for number in self._by_key.get((name, ()), ()):
                record = self._records[number]
                if record.closed_until_ms and not record.token:
                    return record
        return None

    def add(self, claim: ClaimRecord, cause: str, why: str, delay_ms: int) -> int:
        """Add a lease that has just lapsed, and return its number."""
        if not self._context.codes:
            cause, why = "", how_it_ended(cause, why)
        clock_ms = self._context.clock_ms
        record = LapsedRecord(
            number=self._context.next_item(),
            claim=claim.claim,
            namespace=claim.namespace,
            resources=claim.resources,
            holder=claim.holder,
            token=claim.token,
            since_ms=claim.since_ms,
            ended_at_ms=clock_ms,
            closed_until_ms=clock_ms + delay_ms if delay_ms else 0,
            why=why,
            cause=cause,
            owner=claim.owner if delay_ms and self._context.header.version >= versions.BYTE_QUOTAS else "",
        )
        self.restore(record)
        self._forget_the_oldest()
        return record.number

    def restore(self, record: LapsedRecord) -> None:
        """Add a record with a higher number than all before."""
        self._records[record.number] = record
        if record.closed_until_ms:
            self.closed_by_namespace[record.namespace] = self.closed_in(record.namespace) + 1
        else:
            self._open.append(record.number)
        self._context.size.add(record)
        self._by_claim[record.claim] = record.number
        for resource in record.resources:
            self._by_key.setdefault((record.namespace, resource.path), {})[record.number] = None
        self.changed[record.number] = None

    def opened(self, number: int) -> LapsedRecord | None:
        """Open the names of a lease, and return it; None if it is gone."""
        record = self._records.get(number)
        if record is None or not record.closed_until_ms:
            return None
        self._context.size.remove(record)
        record.closed_until_ms, record.owner = 0, ""
        self._context.size.add(record)
        self.changed[number] = None
        left = self.closed_by_namespace.pop(record.namespace) - 1
        if left:
            self.closed_by_namespace[record.namespace] = left
        bisect.insort(self._open, number)
        self._forget_the_oldest()
        return record

    def forget(self, namespace: str, resources: tuple[Resource, ...]) -> None:
        """Forget lapsed leases on paths that are granted again."""
        for resource in resources if self._by_key else ():
            for number in list(self._by_key.get((namespace, resource.path), ())):
                if not self._records[number].closed_until_ms:
                    self._drop(self._records[number])

    def sweep(self) -> None:
        """Forget leases that were readable for long enough and keep no name closed."""
        late_ms = self._context.clock_ms - limits.LAPSED_KEPT_MS
        while self._open and self._records[self._open[0]].ended_at_ms <= late_ms:
            self._drop(self._records[self._open[0]])

    def find(self, namespace: str, path: tuple[str, ...]) -> Lapsed | None:
        """Return the lease that lapsed last on a path, if it is remembered."""
        numbers = self._by_key.get((namespace, path))
        if numbers:
            return lapsed(self._records[max(numbers)])
        closed = self._keeps_closed(namespace) if self.all_closed and not path else None
        return lapsed(closed) if closed is not None else None

    def of(self, claim: int) -> LapsedRecord | None:
        """Return the record of a claim that lapsed, None if it is forgotten."""
        number = self._by_claim.get(claim)
        return None if number is None else self._records[number]

    def numbers_after(self, number: int) -> Iterator[int]:
        """Yield the numbers above this one, in order."""
        return numbers_after(list(self._records), number)

    def record(self, number: int) -> LapsedRecord | None:
        """Return a lapsed lease as it is stored, None if it is forgotten."""
        return self._records.get(number)

    def records(self) -> list[LapsedRecord]:
        """Return all lapsed leases, by number."""
        return list(self._records.values())

    def _forget_the_oldest(self) -> None:
        while len(self._open) > limits.LAPSED_MAX:
            self._drop(self._records[self._open[0]])

    def _drop(self, record: LapsedRecord) -> None:
        """Forget a lease that keeps no name closed."""
        del self._records[record.number]
        del self._open[bisect.bisect_left(self._open, record.number)]
        self._context.size.remove(record)
        self.changed[record.number] = None
        del self._by_claim[record.claim]
        for resource in record.resources:
            key = record.namespace, resource.path
            numbers = self._by_key[key]
            numbers.pop(record.number, None)
            if not numbers:
                del self._by_key[key]


def lapsed(record: LapsedRecord) -> Lapsed:
    """Return what clients are told of a lapsed lease."""
    times = (record.since_ms, record.ended_at_ms, record.closed_until_ms)
    return Lapsed(record.claim, record.holder, record.token, *times, record.why, record.cause)
