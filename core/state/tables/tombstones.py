"""Tombstones: records of leases that expired or were broken. A released lease leaves no tombstone.

A tombstone stays readable for a while, so that clients can see how the lease ended (as in TrexLock). It can also be
*blocking* until `closed_until_ms`, like Consul's lock delay: during that time, the lease's paths cannot be granted.

A blocking tombstone counts as a claim, so the claim limits also bound the number of blocking tombstones (P10). Only
non-blocking tombstones are evicted early.

Labels such as P10 refer to docs/reference/guarantees.md.
"""

import bisect
from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from ... import limits
from ...wire import versions
from ...wire.reasons import format_cause
from ...wire.resources import Resource
from ...wire.results import Tombstone
from ..context import Context, Key
from ..quotas.reserves import LEASES
from ..records import ClaimRecord, TombstoneRecord
from .paging import numbers_after

ALL_NAMESPACES: Final = ""
"""The namespace of the global tombstone that blocks every path after a restore. Each namespace that is used during that
period gets its own copy."""


class Tombstones:
    def __init__(self, context: Context) -> None:
        self.changed: dict[int, None] = {}
        self.blocking_by_namespace: dict[str, int] = {}
        """The number of blocking tombstones in each namespace. Usually empty."""
        self._context = context
        self._records: dict[int, TombstoneRecord] = {}  # by number, which is the order in which the leases ended
        self._non_blocking: list[int] = []  # sorted numbers of the non-blocking tombstones
        self._by_key: dict[Key, dict[int, None]] = {}
        self._by_claim: dict[int, int] = {}
        self.lease_count = 0
        """The number of tombstones that stand for a lease. Those that pause a restored cluster do not."""

    def __len__(self) -> int:
        return len(self._records)

    @property
    def blocking_count(self) -> int:
        return len(self._records) - len(self._non_blocking)

    def count_blocking_in(self, namespace: str) -> int:
        return self.blocking_by_namespace.get(namespace, 0)

    @property
    def all_blocked(self) -> bool:
        """Whether every path is blocked because the cluster was recently restored from a backup."""
        return ALL_NAMESPACES in self.blocking_by_namespace

    @property
    def all_blocked_until_ms(self) -> int:
        """The time at which the global tombstone stops blocking, or 0 if it is not in effect."""
        record = self._find_restore_tombstone(ALL_NAMESPACES)
        return 0 if record is None else record.closed_until_ms

    def block_namespace(self, namespace: str) -> TombstoneRecord | None:
        """Copy the global tombstone into a namespace and return the copy, or None if no new copy is needed."""
        template = self._find_restore_tombstone(namespace)
        if template is None or template.namespace == namespace:
            return None
        header = self._context.header
        header.last_claim += 1
        number = self._context.next_record_number()
        record = replace(template, number=number, claim=header.last_claim, namespace=namespace)
        self.insert(record)
        return record

    def _find_restore_tombstone(self, namespace: str) -> TombstoneRecord | None:
        """Return the tombstone that blocks a whole namespace after a restore: its own copy, or else the global one."""
        for name in (namespace, ALL_NAMESPACES):
            for number in self._by_key.get((name, ()), ()):
                record = self._records[number]
                if record.closed_until_ms and not record.token:
                    return record
        return None

    def add(self, claim: ClaimRecord, cause: str, reason: str, delay_ms: int) -> int:
        """Create a tombstone for a lease that has just ended, and return its number."""
        if not self._context.uses_codes:
            cause, reason = "", format_cause(cause, reason)
        clock_ms = self._context.clock_ms
        record = TombstoneRecord(
            number=self._context.next_record_number(),
            claim=claim.claim,
            namespace=claim.namespace,
            resources=claim.resources,
            holder=claim.holder,
            token=claim.token,
            since_ms=claim.since_ms,
            ended_at_ms=clock_ms,
            closed_until_ms=clock_ms + delay_ms if delay_ms else 0,
            why=reason,
            cause=cause,
            owner=claim.owner if self._is_charged(blocking=delay_ms > 0) else "",
        )
        self.insert(record)
        self._evict_oldest()
        self.make_room(record.owner, 0)
        return record.number

    def insert(self, record: TombstoneRecord) -> None:
        """Add a record. Its number must be higher than all previous ones."""
        self._records[record.number] = record
        self.lease_count += bool(record.token)
        if record.closed_until_ms:
            self.blocking_by_namespace[record.namespace] = self.count_blocking_in(record.namespace) + 1
        else:
            self._non_blocking.append(record.number)
        self._context.size.add(record)
        self._by_claim[record.claim] = record.number
        for resource in record.resources:
            self._by_key.setdefault((record.namespace, resource.path), {})[record.number] = None
        self.changed[record.number] = None

    def unblock(self, number: int) -> TombstoneRecord | None:
        """Mark a tombstone as non-blocking and return it. Return None if it is missing or already non-blocking."""
        record = self._records.get(number)
        if record is None or not record.closed_until_ms:
            return None
        self._context.size.remove(record)
        record.closed_until_ms, record.owner = 0, record.owner if self._is_charged(blocking=False) else ""
        self._context.size.add(record)
        self.changed[number] = None
        remaining = self.blocking_by_namespace.pop(record.namespace) - 1
        if remaining:
            self.blocking_by_namespace[record.namespace] = remaining
        bisect.insort(self._non_blocking, number)
        self._evict_oldest()
        self.make_room(record.owner, 0)
        return record

    def _is_charged(self, *, blocking: bool) -> bool:
        """Return whether a tombstone counts against the byte quota of its lease's key."""
        return self._context.header.version >= (versions.BYTE_QUOTAS if blocking else versions.STRICT_BYTE_QUOTAS)

    def make_room(self, owner: str, extra_bytes: int, rank: int = LEASES) -> None:
        """Delete a key's oldest non-blocking tombstones until `extra_bytes` fit in its quota."""
        check = self._context.check_byte_quota
        if check(owner, extra_bytes, reserve=False, rank=rank) is None:
            return
        for record in [self._records[number] for number in self._non_blocking if self._records[number].owner == owner]:
            self._drop(record)
            if check(owner, extra_bytes, reserve=False, rank=rank) is None:
                return

    def clear_paths(self, namespace: str, resources: tuple[Resource, ...]) -> None:
        """Delete the non-blocking tombstones on paths that have been granted again."""
        for resource in resources if self._by_key else ():
            for number in list(self._by_key.get((namespace, resource.path), ())):
                if not self._records[number].closed_until_ms:
                    self._drop(self._records[number])

    def sweep(self) -> None:
        """Delete the non-blocking tombstones whose retention period has passed."""
        cutoff_ms = self._context.header.clock_ms - limits.TOMBSTONE_RETENTION_MS
        while self._non_blocking and self._records[self._non_blocking[0]].ended_at_ms <= cutoff_ms:
            self._drop(self._records[self._non_blocking[0]])

    def find(self, namespace: str, path: tuple[str, ...]) -> Tombstone | None:
        """Describe the most recent tombstone on a path, if any."""
        numbers = self._by_key.get((namespace, path))
        if numbers:
            return describe_tombstone(self._records[max(numbers)])
        record = self._find_restore_tombstone(namespace) if self.all_blocked and not path else None
        return describe_tombstone(record) if record is not None else None

    def for_claim(self, claim: int) -> TombstoneRecord | None:
        number = self._by_claim.get(claim)
        return None if number is None else self._records[number]

    def list_pause(self) -> list[TombstoneRecord]:
        """Return the tombstones that pause a restored cluster: the global one and its copies, oldest first."""
        numbers = [number for name in self.blocking_by_namespace for number in self._by_key.get((name, ()), ())]
        records = map(self._records.__getitem__, sorted(numbers))
        return [record for record in records if record.closed_until_ms and not record.token]

    def numbers_after(self, number: int) -> Iterator[int]:
        """Yield the tombstone numbers above `number` in ascending order."""
        return numbers_after(list(self._records), number)

    def record(self, number: int) -> TombstoneRecord | None:
        return self._records.get(number)

    def records(self) -> list[TombstoneRecord]:
        """Return all tombstones, sorted by number."""
        return list(self._records.values())

    def _evict_oldest(self) -> None:
        while len(self._non_blocking) > limits.TOMBSTONES_MAX:
            self._drop(self._records[self._non_blocking[0]])

    def _drop(self, record: TombstoneRecord) -> None:
        """Delete a tombstone, which must be non-blocking."""
        del self._records[record.number]
        self.lease_count -= bool(record.token)
        del self._non_blocking[bisect.bisect_left(self._non_blocking, record.number)]
        self._context.size.remove(record)
        self.changed[record.number] = None
        del self._by_claim[record.claim]
        for resource in record.resources:
            key = record.namespace, resource.path
            numbers = self._by_key[key]
            numbers.pop(record.number, None)
            if not numbers:
                del self._by_key[key]


def is_listed(record: TombstoneRecord) -> bool:
    """Return whether operators can see and end a tombstone's block. The global tombstone stands for its copies."""
    return record.closed_until_ms > 0 and (record.token > 0 or record.namespace == ALL_NAMESPACES)


def describe_tombstone(record: TombstoneRecord) -> Tombstone:
    """Convert a tombstone to the form that is sent to clients."""
    times = (record.since_ms, record.ended_at_ms, record.closed_until_ms)
    return Tombstone(record.claim, record.holder, record.token, *times, record.why, record.cause)
