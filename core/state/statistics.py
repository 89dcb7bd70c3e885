"""What happened in the log since a node started, in numbers for monitoring. No decision reads them.

Every node counts the same, since it counts what it applies. A snapshot leaves out what a node has missed.
"""

from collections import Counter
from typing import Final

from ..histogram import Histogram
from ..wire import causes
from ..wire.events import KINDS

LOSSES: Final = (
    causes.EXPIRED,
    causes.HELD_TOO_LONG,
    causes.UNPINNED,
    causes.SESSION_EXPIRED,
    causes.SESSION_ENDED,
    causes.BROKEN,
    causes.TAKEN_OVER,
    causes.NAMESPACE_DROPPED,
    causes.SEMAPHORE_DELETED,
)
"""Every cause by which a holder loses a lease that it did not release."""

DURATIONS_MS: Final = (
    *(0, 10, 30, 100, 300, 1_000, 3_000, 10_000, 30_000),
    *(60_000, 300_000, 1_800_000, 3_600_000, 21_600_000, 86_400_000),
)
"""For waits and holds, from none at all to a day."""

LATENESS_MS: Final = (0, 10, 30, 100, 300, 1_000, 3_000, 10_000)
PLACES: Final = (0, 1, 3, 10, 30, 100, 300, 999)
"""The state counts up to 1,000 claims ahead (`WAITERS_COUNTED_MAX`)."""

BATCHES: Final = (1, 2, 4, 8, 16, 32, 64, 128, 256, 512)


class Tally:
    """The numbers. Durations are on the lease clock."""

    __slots__ = ("batch_commands", "events", "holds_ms", "lateness_ms", "leaders", "losses", "queue_places", "waits_ms")

    def __init__(self) -> None:
        """Start at zero."""
        self.events = Counter(dict.fromkeys(KINDS, 0))
        self.losses = Counter(dict.fromkeys(LOSSES, 0))
        self.leaders = 0
        """How often a node began to lead."""
        self.waits_ms = Histogram(DURATIONS_MS)
        """From each request to its grant."""
        self.holds_ms = Histogram(DURATIONS_MS)
        """From each grant to its end."""
        self.lateness_ms = Histogram(LATENESS_MS)
        """From the deadline of each expired lease or session to its end."""
        self.queue_places = Histogram(PLACES)
        """How many others waited ahead of each claim that had to queue."""
        self.batch_commands = Histogram(BATCHES)
        """The commands of each batch."""
