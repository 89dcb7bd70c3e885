"""A log of the most recent holds and waits, which operators see as a timeline.

It is separate from the event history, so renewals cannot evict anything. Like that history, it is saved with the state
and sent along with snapshots, but is not itself replicated state, and no decision depends on it.

Times are on the leader's wall clock. Claims record only the lease clock, which stops while there is no leader, so the
timeline also keeps samples of the offset between the two clocks.
"""

import bisect
from collections import deque
from collections.abc import Iterable, Iterator
from dataclasses import fields
from itertools import chain, islice, pairwise
from operator import attrgetter
from typing import Any, Final

from ... import limits
from ...errors import Malformed
from ...value import value
from ...wire.codec import from_list, to_list, wire
from ...wire.events import LOSS_KINDS
from ...wire.inspection import INTERVAL_CODE, Interval, LeaderChange
from ..records import ClaimRecord, StateHeader

Row = tuple[str, tuple[str, ...], int, int, str, int, int, int, str, int, int, str, str]
"""The fields of an `Interval`. One is added whenever a lease ends, and a tuple is much cheaper to create and encode."""

NAMESPACE: Final = 0
PATH: Final = 1
START: Final = 2
END: Final = 3
OUTCOME: Final = 4
CLAIM: Final = 5
TOKEN: Final = 6
MODE: Final = 9

CLOCK_TOLERANCE_MS: Final = 250
"""How far the wall clock may move relative to the lease clock before the timeline follows it."""

_to_row: Final = attrgetter(*[field.name for field in fields(Interval)])


@wire(247)
@value
class ClockSample:
    """A simultaneous reading of both clocks. It applies to the claims and tokens that were issued after it."""

    clock_ms: int
    wall_ms: int
    last_claim: int
    last_token: int
    term: int
    leader: int


class Ring:
    """A ring buffer of holds and waits, in the order in which they ended."""

    def __init__(self, capacity: int) -> None:
        self.capacity = capacity
        self.rows: deque[Row] = deque(maxlen=capacity)
        self.count = 0
        """The number of rows ever added."""

    def after(self, count: int) -> list[Row]:
        """Return the retained rows that were added after the first `count`."""
        rows = list(islice(reversed(self.rows), self.count - count))
        rows.reverse()
        return rows

    def restore(self, count: int, rows: Iterable[Row]) -> None:
        """Fill an empty ring. `rows` are the most recent of the `count` rows that were ever added."""
        self.rows.extend(rows)
        self.count = max(count, len(self.rows))


SavedRing = tuple[int, list[Row]]
"""The arguments of `Ring.restore`."""


class IntervalLog:
    """The holds and waits that have ended. Long ones and lost leases are `notable`; the rest are `routine`."""

    def __init__(self, header: StateHeader) -> None:
        self.routine = Ring(limits.INTERVALS_RETAINED)
        self.notable = Ring(limits.NOTABLE_INTERVALS_RETAINED)
        self.rings = (self.routine, self.notable)
        self.samples: deque[ClockSample] = deque(maxlen=limits.CLOCK_SAMPLES_RETAINED)
        self.expected_offsets = range(0)
        """If the wall clock minus the lease clock is outside this range, `sample_clocks` must be called."""
        self._header = header
        self._offset_ms = 0
        self._last_claim = 0

    # --- recording ---------------------------------------------------------------------------------------------------

    def on_new_leader(self) -> None:
        self.expected_offsets = range(0)

    def sample_clocks(self, clock_ms: int, wall_ms: int) -> None:
        """Record the clocks at the start of a batch, unless the latest sample still applies."""
        header = self._header
        term, leader = header.term
        latest = self.latest_sample
        if latest is None or latest.term != term or abs(wall_ms - clock_ms - self._offset_ms) > CLOCK_TOLERANCE_MS:
            self._add_sample(ClockSample(clock_ms, wall_ms, header.last_claim, header.last_token, term, leader))
        self.expected_offsets = range(self._offset_ms - CLOCK_TOLERANCE_MS, self._offset_ms + CLOCK_TOLERANCE_MS + 1)

    def _add_sample(self, sample: ClockSample) -> None:
        self.samples.append(sample)
        self._offset_ms, self._last_claim = sample.wall_ms - sample.clock_ms, sample.last_claim

    def add(self, claim: ClaimRecord, outcome: str, cause: str = "", reason: str = "") -> None:
        """Record the end of a claim's hold or wait, once for each of its paths.

        Claims with a `watermark` are skipped: they only wait for a path to become free, and never acquire it.
        """
        if claim.watermark or not self.samples:  # `is_observer` would add a call to every lock
            return
        end_ms = self._header.clock_ms + self._offset_ms
        if claim.claim > self._last_claim:
            start_ms = claim.since_ms + self._offset_ms
        else:
            start_ms = self.start_ms(claim, is_hold=claim.token > 0 and outcome != "granted")
        # Long waits are normal under a rate limit, and must not push losses out of the notable ring.
        is_long = end_ms - start_ms >= limits.LONG_INTERVAL_MS and not claim.wants_permit
        ring = self.notable if is_long or outcome in LOSS_KINDS else self.routine
        for resource in claim.resources:
            ring.count += 1
            ring.rows.append(
                (
                    claim.namespace,
                    resource.path,
                    start_ms,
                    end_ms,
                    outcome,
                    claim.claim,
                    claim.token,
                    claim.session,
                    claim.holder,
                    resource.mode,
                    resource.count,
                    cause,
                    reason,
                )
            )

    # --- reading -----------------------------------------------------------------------------------------------------

    @property
    def latest_sample(self) -> ClockSample | None:
        return self.samples[-1] if self.samples else None

    @property
    def now_ms(self) -> int:
        return self._header.clock_ms + self._offset_ms

    @property
    def rows(self) -> Iterator[Row]:
        """The rows of one ring, followed by those of the other."""
        return chain(self.routine.rows, self.notable.rows)

    @property
    def history_start_ms(self) -> int:
        """The time since which the log of holds and waits is complete."""
        return max(map(self.complete_from_ms, self.rings))

    def complete_from_ms(self, ring: Ring) -> int:
        """Return the time since which a ring is complete, with no rows evicted."""
        if ring.count > len(ring.rows):
            return ring.rows[0][END] + 1 if ring.rows else self.now_ms
        return self.samples[0].wall_ms if self.samples else self.now_ms

    def start_ms(self, claim: ClaimRecord, *, is_hold: bool) -> int:
        """Return when a claim was granted if `is_hold` is true, or else when it was made."""
        if claim.claim > self._last_claim or not self.samples:
            return claim.since_ms + self._offset_ms
        # Times cannot identify the sample: the lease clock may have the same value before and after a leader change.
        number, counter = (claim.token, "last_token") if is_hold else (claim.claim, "last_claim")
        sample = self.samples[max(0, bisect.bisect_left(self.samples, number, key=attrgetter(counter)) - 1)]
        return min(max(0, claim.since_ms + sample.wall_ms - sample.clock_ms), self.now_ms)

    def leader_changes(self) -> list[LeaderChange]:
        return [LeaderChange(new.wall_ms, new.leader) for old, new in pairwise(self.samples) if new.term != old.term]

    # --- persistence -------------------------------------------------------------------------------------------------

    def samples_to_primitives(self) -> list[Any]:
        return list(map(to_list, self.samples))

    def restore(self, samples: Iterable[ClockSample], rings: Iterable[SavedRing]) -> None:
        """Fill an empty log. `rings` is in the order of `self.rings`, or empty."""
        for sample in samples:
            self._add_sample(sample)
        for ring, saved in zip(self.rings, rings, strict=False):
            ring.restore(*saved)


def parse_rows(items: Any) -> list[Row]:
    """Validate and convert a decoded list of rows, or raise `Malformed`."""
    if type(items) is not list or any(type(item) is not list for item in items):
        raise Malformed("expected a list of intervals")
    return [_to_row(from_list([INTERVAL_CODE, *item])) for item in items]


def parse_samples(items: Any) -> list[ClockSample]:
    """Validate and convert the output of `samples_to_primitives`, or raise `Malformed`."""
    if type(items) is list:
        samples = list(map(from_list, items))
        if all(type(sample) is ClockSample for sample in samples):
            return samples
    raise Malformed("expected a list of clock samples")
