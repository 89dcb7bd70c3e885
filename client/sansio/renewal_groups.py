"""Decides which leases share a background renewal.

Leases that were renewed together are due together again, and stay in one group as far as possible: renewing the same
group again is what costs a node least.
"""

from collections.abc import Iterable, Iterator
from typing import Final

from ...core.wire.commands import can_share_renewal
from ..states import LeaseState
from .records import LeaseRecord

EARLY_RENEWAL_DIVISOR: Final = 12
"""A lease may be renewed up to `ttl / EARLY_RENEWAL_DIVISOR` early, a quarter of its interval, to join a request."""


def group_renewals(leases: Iterable[LeaseRecord], now_ms: int, size_max: int) -> Iterator[list[LeaseRecord]]:
    """Yield the groups to renew now. Each has one holder and TTL, and at least one lease that is due.

    A request is abandoned at its group's earliest deadline, so leases in jeopardy share one only if they expire
    together. Otherwise deadlines that are less than a round trip apart would cut short one attempt after another.
    """
    cohorts: dict[tuple[int, int, int, int], dict[int, list[LeaseRecord]]] = {}
    for lease in leases:
        if not can_share_renewal(lease.resources):
            if lease.renew_at_ms <= now_ms:
                yield [lease]
            continue
        expiry_ms = lease.expires_at_ms if lease.state is LeaseState.JEOPARDY else 0
        by_time = cohorts.setdefault((lease.session, lease.attach, lease.ttl_ms, expiry_ms), {})
        by_time.setdefault(lease.renew_at_ms, []).append(lease)
    for by_time in cohorts.values():
        groups: list[list[LeaseRecord]] = []
        for due_ms, cohort in sorted(by_time.items()):
            if groups and len(groups[-1]) + len(cohort) <= size_max:
                groups[-1] += cohort
            elif due_ms <= now_ms:
                groups += [cohort[start : start + size_max] for start in range(0, len(cohort), size_max)]
        yield from groups
