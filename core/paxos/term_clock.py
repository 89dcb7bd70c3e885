"""A leader's share of the lease clock: how much of the time in its term counts against leases."""

from collections import deque

from .. import limits


class TermClock:
    """Follows the monotonic clock, but counts at most `LEADER_STALL_MS` of any wait that may hold up a renewal (P13).

    There are two such waits: a command's wait for a slot, and the wait for the next slot to be chosen, since a client
    sends a renewal only once its last one is answered. Both end as long as slots are chosen, so the clock slows down
    with the cluster but never stops for good.

    Skipped time is never made up, because clients assume that the clock does not outrun real time (P3).
    """

    def __init__(self) -> None:
        self.elapsed_ms = 0
        self.started = False  # the interval before the first tick is ignored: it may overlap phase 1
        self._progress_ms = 0  # `elapsed_ms` when a slot was last chosen, or none was in flight
        self._arrivals_ms: deque[int] = deque()  # `elapsed_ms` at the arrival of each command without a slot

    def record_queued(self, count: int) -> None:
        self._arrivals_ms.extend([self.elapsed_ms] * count)

    def record_inserted(self, position: int) -> None:
        """Record a command that overtakes others. It inherits their age, so the first one remains the oldest."""
        arrivals_ms = self._arrivals_ms
        arrivals_ms.insert(position, arrivals_ms[position] if position < len(arrivals_ms) else self.elapsed_ms)

    def record_proposed(self, count: int) -> None:
        for _ in range(count):
            self._arrivals_ms.popleft()

    def record_progress(self) -> None:
        self._progress_ms = self.elapsed_ms

    def advance(self, gap_ms: int, *, has_slots_in_flight: bool) -> int:
        """Count the time since the last tick, and return how much of it was skipped."""
        assert gap_ms >= 0
        if not self.started:
            self.started = True
            return 0
        # Renewals may be unread after a stall, so only the time that the leader would have slept anyway counts.
        awake_ms = gap_ms if gap_ms <= limits.LEADER_STALL_MS else limits.HEARTBEAT_MS
        waiting_since_ms = min(self._progress_ms, self._arrivals_ms[0] if self._arrivals_ms else self.elapsed_ms)
        counted_ms = min(awake_ms, waiting_since_ms + limits.LEADER_STALL_MS - self.elapsed_ms)
        self.elapsed_ms += counted_ms
        if not has_slots_in_flight:
            self.record_progress()
        return gap_ms - counted_ms
