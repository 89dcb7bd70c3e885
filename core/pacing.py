"""Adapts timeouts and the size of transfers to a link, whose speed is known only from how long responses take.

With a fixed timeout, a link that is slower than expected fills up with copies of data that is still in transit. With a
fixed part size, heartbeats and renewals wait behind each part for seconds. Nothing here affects safety.
"""

from collections.abc import Hashable

from . import limits


class RetryTimer:
    """A timeout that follows the measured round trip and bandwidth, and doubles whenever it expires.

    As in TCP (RFC 6298), an exchange that was repeated must not be recorded, since the response may belong to either
    attempt. The timeout therefore stays backed off until an exchange succeeds at the first attempt. Estimates rise at
    once and fall gradually.
    """

    def __init__(self, minimum_ms: int) -> None:
        self._minimum_ms = minimum_ms
        self.round_trip_ms = 0
        self._ns_per_byte: int | None = None
        self._factor = 1

    def timeout_ms(self, size: int = 0) -> int:
        """Return how long to wait for an exchange that moves `size` bytes."""
        latency_ms = min(max(self._minimum_ms, 2 * self.round_trip_ms) * self._factor, limits.RETRY_MS_MAX)
        return max(self._minimum_ms, latency_ms) + min(self.transfer_ms(size) * self._factor, limits.TRANSFER_MS_MAX)

    def transfer_ms(self, size: int) -> int:
        """Return how much longer than a round trip `size` bytes may take: twice the estimate."""
        if size <= limits.SMALL_MESSAGE_BYTES:
            return 0
        ns_per_byte = 10**9 // limits.SLOW_LINK_BYTES_S if self._ns_per_byte is None else self._ns_per_byte
        return min(2 * size * ns_per_byte // 10**6, limits.TRANSFER_MS_MAX)

    def record(self, elapsed_ms: int, size: int = 0) -> None:
        """Record an exchange that succeeded at the first attempt."""
        self._factor = 1
        if size <= limits.SMALL_MESSAGE_BYTES:
            self.round_trip_ms = _follow(self.round_trip_ms, elapsed_ms)
        if size >= limits.PART_BYTES_MIN:  # the time of a smaller exchange says nothing about the bandwidth
            self._ns_per_byte = _follow(self._ns_per_byte or 0, elapsed_ms * 10**6 // size)

    def back_off(self) -> None:
        self._factor = min(2 * self._factor, limits.RETRY_MS_MAX)

    def reset_backoff(self) -> None:
        self._factor = 1


def _follow(estimate: int, sample: int) -> int:
    return sample if sample >= estimate else (3 * estimate + sample) // 4


class Window:
    """How many bytes to have in transit: as many as the link carries without delaying other messages much."""

    def __init__(self, minimum: int, maximum: int) -> None:
        self.size = self._minimum = minimum
        self._maximum = maximum
        self._latency_ms: int | None = None  # the fastest small exchange

    def record(self, elapsed_ms: int, size: int) -> None:
        """Record how long an exchange took while `size` bytes were in transit."""
        if size <= limits.SMALL_MESSAGE_BYTES and (self._latency_ms is None or elapsed_ms < self._latency_ms):
            self._latency_ms = elapsed_ms
        latency_ms = self._latency_ms or 0
        # On a long link, TCP needs an extra round trip whenever the window grows, so the thresholds grow with it.
        if elapsed_ms - latency_ms <= max(limits.QUEUE_DELAY_MS, latency_ms // 4):
            self.size = min(max(self.size, 2 * size), self._maximum)
        elif elapsed_ms - latency_ms > 3 * limits.QUEUE_DELAY_MS + latency_ms:
            self.shrink(size)

    def shrink(self, size: int) -> None:
        """Record that `size` bytes were late or lost, which says nothing about the latency."""
        self.size = max(min(self.size, size // 2), self._minimum)


class Pacer:
    """The sending side of a transfer in which the receiver requests each part once it has the previous one.

    Only the sender knows how large a part is, so it decides whether a repeated request means that the part was lost.
    The time until the next request tells it how fast the link is. This works with receivers of any release.

    Requests have no timestamps, so times are taken at the `tick` that follows them.
    """

    def __init__(self, part_bytes_max: int) -> None:
        self._window = Window(min(limits.PART_BYTES_MIN, part_bytes_max), part_bytes_max)
        self._timer = RetryTimer(limits.FETCH_RETRY_MS)
        self._start: Hashable = None  # the position of the last part, and of the one after it
        self._end: Hashable = None
        self._size = 0
        self._is_repeat = False
        self._sent_at_ms: int | None = None  # None until the next tick
        self._acknowledged: tuple[int, int] | None = None  # when the previous part was sent, and its size
        self._now_ms = 0

    @property
    def part_bytes(self) -> int:
        """The size for the next part."""
        return self._window.size

    @property
    def idle_ms(self) -> int:
        """The time since the last part was sent."""
        return 0 if self._sent_at_ms is None else self._now_ms - self._sent_at_ms

    def is_in_transit(self, start: Hashable, senders: int = 1) -> bool:
        """Return whether to ignore a request for the part at `start`, because that may still be on its way.

        `senders` is how many nodes may be sending such a part to the same receiver.
        """
        is_large = self._size > limits.SMALL_MESSAGE_BYTES
        return is_large and start == self._start and self.idle_ms < self._timer.timeout_ms(senders * self._size)

    def record_send(self, start: Hashable, end: Hashable, size: int) -> None:
        if start == self._start:
            self._timer.back_off()
            self._window.shrink(self._size)
        elif start == self._end and not self._is_repeat and self._sent_at_ms is not None:
            self._acknowledged = self._sent_at_ms, self._size
        self._is_repeat = start == self._start
        self._start, self._end, self._size, self._sent_at_ms = start, end, size, None

    def tick(self, now_ms: int) -> None:
        self._now_ms = now_ms
        if self._sent_at_ms is None:
            self._sent_at_ms = now_ms
        if self._acknowledged is not None:
            (sent_at_ms, size), self._acknowledged = self._acknowledged, None
            if now_ms - sent_at_ms <= limits.TRANSFER_MS_MAX:  # otherwise the receiver has paused
                self._timer.record(now_ms - sent_at_ms, size)
                self._window.record(now_ms - sent_at_ms, size)
