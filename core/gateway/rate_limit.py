"""Request quotas for access keys."""

from collections import OrderedDict
from typing import Final

from .. import limits
from ..effects import ClientConnection
from ..wire.commands import Operation, RenewMany, Transact
from ..wire.traits import TRAITS

_REQUEST_COST: Final = 1_000
"""Scaled so that a quota of N requests per second refills N units per millisecond."""


class RateLimiter:
    """Enforces request quotas with one token bucket per key name.

    A bucket holds one second's quota. Pings, renewals and releases may overdraw the bucket by another second's worth,
    so a client that exceeds its quota has new requests throttled but keeps what it holds. Its long-term rate stays
    within the quota either way. Buckets are not replicated, so a new leader starts with full ones.

    A scan is charged afterwards for its work, to a second bucket of the same size. While that one is in debt, the key's
    scans are throttled, but nothing else: a debt can be large, and must not cost the key its leases.
    """

    def __init__(self) -> None:
        self._buckets: OrderedDict[str, tuple[int, int]] = OrderedDict()  # key name -> (balance, time of last update)
        self._scan_buckets: OrderedDict[str, tuple[int, int]] = OrderedDict()

    def take(self, client: ClientConnection, operation: Operation, now_ms: int) -> bool:
        """Charge for a request, and return whether it is within the quota.

        `now_ms` may be slightly stale. At worst, a client then has to retry a request that was within its quota.
        """
        capacity = client.requests_max * _REQUEST_COST
        if not capacity:
            return True
        balance = _get_balance(self._buckets, client, now_ms)
        allowed = balance - _REQUEST_COST >= (-capacity if can_overdraw(operation) else 0)
        cost = _REQUEST_COST
        if type(operation) is RenewMany:  # it may leave a debt, or a small quota could never afford it
            cost += len(operation.tokens) * _REQUEST_COST // limits.RENEWALS_PER_REQUEST
        _set_balance(self._buckets, client, balance - cost if allowed else balance, now_ms)
        return allowed

    def may_scan(self, client: ClientConnection, now_ms: int) -> bool:
        """Return whether the key has paid for its earlier scans."""
        return not client.requests_max or _get_balance(self._scan_buckets, client, now_ms) >= 0

    def charge_scan(self, client: ClientConnection, work: int, now_ms: int) -> None:
        if client.requests_max:
            cost = work * _REQUEST_COST // limits.QUERY_WORK_PER_REQUEST
            _set_balance(self._scan_buckets, client, _get_balance(self._scan_buckets, client, now_ms) - cost, now_ms)


def _get_balance(buckets: OrderedDict[str, tuple[int, int]], client: ClientConnection, now_ms: int) -> int:
    capacity = client.requests_max * _REQUEST_COST
    balance, updated_ms = buckets.get(client.key_name, (capacity, now_ms))
    return min(capacity, balance + client.requests_max * (now_ms - updated_ms))


def _set_balance(
    buckets: OrderedDict[str, tuple[int, int]], client: ClientConnection, balance: int, now_ms: int
) -> None:
    buckets[client.key_name] = (balance, now_ms)
    buckets.move_to_end(client.key_name)
    if len(buckets) > limits.KEY_NAMES_MAX:
        buckets.popitem(last=False)


def can_overdraw(operation: Operation) -> bool:
    """Return whether the operation only extends or ends a session or claim."""
    if isinstance(operation, Transact):
        return bool(operation.steps) and all(map(can_overdraw, operation.steps))
    return TRAITS[type(operation)].upkeep
