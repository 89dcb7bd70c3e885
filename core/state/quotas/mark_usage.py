"""How much of each limit the marks take, and in which order they give it back.

Limits apply to a *scope*: the cluster, a namespace or a key. Everything here is derived from the records (P1).
"""

from collections import defaultdict
from typing import Final

from ..containers.sorted_set import SortedSet
from ..records import ClaimRecord, MarkRecord
from .reserves import LEASES, PERMITS, rank_mark
from .size import StateSize, record_bytes

_TOKEN_BITS: Final = 64


class ScopeUsage:
    """`counts` and `sizes` are indexed by rank, and include the claims that are `waiting` for permits.

    A claim for several permits counts once for each. All but the first are `reserved`.
    """

    __slots__ = ("counts", "ends", "reserved", "result_bytes", "sizes", "waiting")

    def __init__(self) -> None:
        self.counts, self.sizes, self.waiting, self.reserved = [0] * LEASES, [0] * LEASES, 0, 0
        self.result_bytes = 0  # included in `sizes[PERMITS]`
        self.ends = SortedSet()  # a mark's end and token as one number, which takes half the memory of a tuple

    @property
    def marks(self) -> int:
        return sum(self.counts) - self.waiting - self.reserved

    @property
    def permits(self) -> int:
        return self.counts[PERMITS] - self.waiting - self.reserved

    def first_to_end(self) -> int | None:
        """Return the token of the scheduled mark that ends first."""
        first = self.ends.first()
        return None if first is None else first % (1 << _TOKEN_BITS)


_UNUSED: Final = ScopeUsage()


class MarkUsage:
    def __init__(self) -> None:
        self.cluster = ScopeUsage()
        self._by_namespace: dict[str, ScopeUsage] = {}
        self._by_owner: dict[str, ScopeUsage] = {}

    def in_namespace(self, namespace: str) -> ScopeUsage:
        return self._by_namespace.get(namespace, _UNUSED)

    def of_key(self, owner: str) -> ScopeUsage:
        return self._by_owner.get(owner, _UNUSED)

    def add(self, marks: list[MarkRecord], state_size: StateSize) -> None:
        """Count marks, also in the size of the state, and schedule their ends."""
        alike: defaultdict[tuple[str, str, int], list[MarkRecord]] = defaultdict(list)
        for mark in marks:
            alike[mark.namespace, mark.owner, rank_mark(mark)].append(mark)
        ends_by_scope: defaultdict[ScopeUsage, list[int]] = defaultdict(list)
        for (_, owner, rank), group in alike.items():
            size, ends = sum(map(record_bytes, group)), list(map(_pack_end, group))
            results = sum([len(mark.result) for mark in group])
            state_size.total_bytes += size
            if owner:
                state_size.charge(owner, size)
            for scope in self._ensure_scopes(group[0]):
                scope.counts[rank] += len(group)
                scope.sizes[rank] += size - results
                scope.sizes[PERMITS] += results
                scope.result_bytes += results
                ends_by_scope[scope] += ends
        for scope, ends in ends_by_scope.items():
            scope.ends.update(sorted(ends))

    def remove(self, mark: MarkRecord, state_size: StateSize) -> None:
        rank, end, size = rank_mark(mark), _pack_end(mark), state_size.remove(mark)
        for scope in self._ensure_scopes(mark):
            scope.counts[rank] -= 1
            scope.sizes[rank] -= size - len(mark.result)
            scope.sizes[PERMITS] -= len(mark.result)
            scope.result_bytes -= len(mark.result)
            scope.ends.discard(end)
        self._drop_unused_scopes(mark)

    def adjust_waiting(self, claim: ClaimRecord, delta: int) -> None:
        """Count a claim that waits for a permit. Its data is left out, because it can be amended."""
        size = record_bytes(claim) - len(claim.data)
        for scope in self._ensure_scopes(claim):
            scope.waiting += delta
            scope.reserved += delta * (len(claim.resources) - 1)
            scope.counts[PERMITS] += delta * len(claim.resources)
            scope.sizes[PERMITS] += delta * size
        self._drop_unused_scopes(claim)

    def schedule(self, mark: MarkRecord) -> None:
        for scope in self._ensure_scopes(mark):
            scope.ends.update([_pack_end(mark)])

    def unschedule(self, mark: MarkRecord) -> None:
        for scope in self._ensure_scopes(mark):
            scope.ends.discard(_pack_end(mark))

    def _ensure_scopes(self, record: MarkRecord | ClaimRecord) -> tuple[ScopeUsage, ...]:
        namespace, owner = record.namespace, record.owner
        in_namespace = self._by_namespace.get(namespace) or self._by_namespace.setdefault(namespace, ScopeUsage())
        if not owner:
            return self.cluster, in_namespace
        return self.cluster, in_namespace, self._by_owner.get(owner) or self._by_owner.setdefault(owner, ScopeUsage())

    def _drop_unused_scopes(self, record: MarkRecord | ClaimRecord) -> None:
        if not any(self._by_namespace[record.namespace].counts):
            del self._by_namespace[record.namespace]
        if record.owner and not any(self._by_owner[record.owner].counts):
            del self._by_owner[record.owner]


def _pack_end(mark: MarkRecord) -> int:
    return mark.ends_at_ms << _TOKEN_BITS | mark.token
