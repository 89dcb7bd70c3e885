"""Counters and histograms for monitoring, accumulated since the node started. They never affect a decision.

Every node counts the entries that it applies, so all nodes count the same events. Entries that a node skips by
installing a snapshot are not counted.
"""

from collections import Counter
from dataclasses import dataclass, field
from typing import Final

from ...histogram import Histogram
from ...wire import causes
from ...wire.events import KINDS

LOSS_CAUSES: Final = (
    causes.EXPIRED,
    causes.HELD_TOO_LONG,
    causes.NO_PROGRESS,
    causes.UNPINNED,
    causes.SESSION_EXPIRED,
    causes.SESSION_ENDED,
    causes.HOLDER_DIED,
    causes.BROKEN,
    causes.TAKEN_OVER,
    causes.NAMESPACE_DROPPED,
    causes.SEMAPHORE_DELETED,
)
"""Every way for a holder to lose a lease without releasing it."""

DURATION_BUCKETS_MS: Final = (
    *(0, 10, 30, 100, 300, 1_000, 3_000, 10_000, 30_000),
    *(60_000, 300_000, 1_800_000, 3_600_000, 21_600_000, 86_400_000),
)
"""Buckets for wait and hold times, from zero to one day."""

LATENESS_BUCKETS_MS: Final = (0, 10, 30, 100, 300, 1_000, 3_000, 10_000)

QUEUE_POSITION_BUCKETS: Final = (0, 1, 3, 10, 30, 100, 300, 999)
"""Queue positions are capped at 1,000 (`WAITERS_COUNTED_MAX`)."""

BATCH_SIZE_BUCKETS: Final = (1, 2, 4, 8, 16, 32, 64, 128, 256, 512)


@dataclass(slots=True, eq=False)
class Statistics:
    """The state machine's metrics. Durations use the replicated lease clock, which stops while there is no leader."""

    events: Counter[str] = field(default_factory=lambda: Counter(dict.fromkeys(KINDS, 0)))
    losses: Counter[str] = field(default_factory=lambda: Counter(dict.fromkeys(LOSS_CAUSES, 0)))
    leaders: int = 0
    """Number of leader terms started."""
    waits_ms: Histogram = field(default_factory=lambda: Histogram(DURATION_BUCKETS_MS))
    """Time from the request for a lease to its grant."""
    permit_waits_ms: Histogram = field(default_factory=lambda: Histogram(DURATION_BUCKETS_MS))
    """Time from a claim for permits to their grant, once per claim, however many rate limits it combines."""
    permit_refusals: int = 0
    """Number of `Throttled` results.

    A waiter's timeout is not a refusal yet: its client then asks once more without waiting, and that claim is counted.
    """
    holds_ms: Histogram = field(default_factory=lambda: Histogram(DURATION_BUCKETS_MS))
    """Time from a grant to its end."""
    lateness_ms: Histogram = field(default_factory=lambda: Histogram(LATENESS_BUCKETS_MS))
    """Time from the deadline of a lease or session to its actual expiry."""
    queue_positions: Histogram = field(default_factory=lambda: Histogram(QUEUE_POSITION_BUCKETS))
    """Number of waiters ahead of a claim when it joined the queue."""
    batch_commands: Histogram = field(default_factory=lambda: Histogram(BATCH_SIZE_BUCKETS))
    """Number of commands per batch."""
