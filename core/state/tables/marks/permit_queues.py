"""Decides in which queues a claim for several permits waits (docs/internals/decisions/0021-combined-limits.md).

If it waited in all of them, one user who has exhausted a personal limit would block a limit that everybody shares. If
it waited in only one at a time, two busy limits could pass it back and forth forever. So it joins the queue of the
strictest limit that blocks it, and keeps only its places at stricter ones. Before a long wait, it gives up those too,
unless it is starving.
"""

from collections.abc import Callable
from math import prod

from ....wire.resources import Resource
from ...records import ClaimRecord


def list_queued(claim: ClaimRecord) -> tuple[Resource, ...]:
    """Return the rate limits in whose queues a waiter has a place."""
    if not claim.windows_ms:
        return claim.resources
    return tuple([resource for index, resource in enumerate(claim.resources) if claim.queues >> index & 1])


def choose_queues(
    claim: ClaimRecord, is_ready: Callable[[Resource], bool], is_exhausted: Callable[[Resource], bool]
) -> int:
    """Return the next value of `claim.queues`. If no limit blocks the claim, it stays where it is."""
    kept, order = 0, _sort_by_rate(claim)
    for index in order:
        if is_exhausted(claim.resources[index]):
            return 1 << index
    for index in order:
        if not is_ready(claim.resources[index]):
            return kept | 1 << index
        kept |= claim.queues & 1 << index
    return kept or 1 << order[0]


def _sort_by_rate(claim: ClaimRecord) -> list[int]:
    """Order the limits by how many such claims they admit per unit of time, strictest first."""
    spans = [item.count * window_ms for item, window_ms in zip(claim.resources, claim.windows_ms, strict=True)]
    denominator = prod(spans)  # exact arithmetic, so that every node agrees (P1)
    keys = [(item.limit * (denominator // span), item.path) for item, span in zip(claim.resources, spans, strict=True)]
    return sorted(range(len(keys)), key=keys.__getitem__)
