"""The client's own clock, and the anchor that ties the lease clock of the service to it."""

import datetime as dt
import math
import time
from typing import Final

from ..core import limits
from ..transport.clock import awake_ns, passed_ns

MARGIN: Final = 2 * limits.CLOCK_RATE_DRIFT_PPM / 1_000_000
"""Two clocks, each wrong by the stated bound and in opposite directions, part by this share of the time that passes."""

LEAP_MS: Final = 100
"""A lease clock that is ahead by this, and a quarter of the time that has passed, is another one: NTP slews by a tenth
at most, on both sides."""


def now_ms() -> int:
    """Return milliseconds on a clock that no one sets or slews, and that goes on while the machine sleeps.

    One that stood still then would let a holder wake up believing that it still holds.
    """
    return _read_ns() // 1_000_000


def asleep_ms() -> int:
    """Return for how many milliseconds in all the machine has been asleep; 0 where no clock tells."""
    return (_read_ns() - _read_awake_ns()) // 1_000_000


_read_ns, _read_awake_ns = passed_ns, awake_ns


def wall_ms(local_ms: int) -> int:
    """Return a moment of the client's own clock on its wall clock, in milliseconds since the epoch."""
    return time.time_ns() // 1_000_000 + local_ms - now_ms()


def as_datetime(epoch_ms: float) -> dt.datetime:
    """Return milliseconds since the epoch as an aware datetime in UTC."""
    return dt.datetime.fromtimestamp(epoch_ms / 1000, dt.UTC)


class Anchor:
    """Knows, of every moment on the lease clock, a moment on the client's clock that certainly comes no later.

    An answer stamped `clock` to a request sent at `sent` shows that at `sent` the lease clock was not beyond `clock`.
    It never runs faster than real time, so it reaches `expires_at` no earlier than `sent + (expires_at - clock)`, less
    the drift margin. Each answer may bring a better anchor; none makes it worse, unless it shows that a clock is wrong.
    """

    def __init__(self) -> None:
        self._offset_ms: float | None = None
        self._since_ms = 0  # when the request was sent that it is from
        self._latest: tuple[int, int] = (0, 0)

    def learn(self, sent_ms: int, received_ms: int, clock_ms: int) -> bool:
        """Take an answer in: when its request was first sent, when it came, and the lease clock in it.

        Return whether every deadline comes sooner now.
        """
        # a lease clock that shows whole milliseconds may have almost one more
        offset = sent_ms - 1 - clock_ms * (1 - MARGIN)
        sooner = False
        if self._offset_ms is None or offset > self._offset_ms or self._ahead_ms(received_ms, clock_ms) > 0:
            sooner = self._offset_ms is not None and offset < self._offset_ms
            self._offset_ms, self._since_ms = offset, sent_ms
        if clock_ms >= self._latest[1]:
            self._latest = (received_ms, clock_ms)
        return sooner

    def leapt(self, received_ms: int, clock_ms: int) -> bool:
        """Return whether the lease clock is so far ahead that no clock which is merely wrong has taken it there."""
        return self._ahead_ms(received_ms, clock_ms) > (received_ms - self._since_ms) // 4 + LEAP_MS

    def _ahead_ms(self, received_ms: int, clock_ms: int) -> int:
        """Return by how much the lease clock is further than it can be, if the clocks are as right as is assumed."""
        return self.safe_until_ms(clock_ms) - received_ms if self._offset_ms is not None else 0

    @property
    def known(self) -> bool:
        """Whether any answer has come."""
        return self._offset_ms is not None

    def safe_until_ms(self, expires_at_ms: int) -> int:
        """Return until when, on the client's clock, something that expires at `expires_at_ms` is safe to rely on."""
        if self._offset_ms is None:
            return 0
        return math.floor(self._offset_ms + expires_at_ms * (1 - MARGIN))

    def over_after_ms(self, expires_at_ms: int) -> int:
        """Return when it should be over, as seen by others: an estimate, since the lease clock may stand still."""
        received_ms, clock_ms = self._latest
        return received_ms + int((expires_at_ms - clock_ms) * (1 + MARGIN)) + 1

    @property
    def clock_ms(self) -> int:
        """The lease clock in the newest answer."""
        return self._latest[1]
