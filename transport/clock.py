"""The clocks for measuring durations. Nobody sets them, and they run at the rate of the machine's crystal.

CLOCK_MONOTONIC is not such a clock: to correct a wrong wall clock, NTP may let the kernel run both faster or slower, by
up to 8.3 % with chrony's defaults. CLOCK_MONOTONIC_RAW is not changed.
"""

import time
from collections.abc import Callable
from functools import partial
from typing import Any, Final

Clock = Callable[[], int]
"""Returns nanoseconds since a fixed moment."""

NOISE_NS: Final = 1_000_000
"""Two clocks with a smaller difference than this were only read at different moments. A machine sleeps for longer."""


def clocks_of(platform: Any) -> tuple[Clock, Clock]:
    """Return two clocks of a platform, given its module `time`: without and with the time that the machine sleeps."""
    raw, whole = _clock(platform, "CLOCK_MONOTONIC_RAW"), _clock(platform, "CLOCK_BOOTTIME")
    if raw is None:
        # On Windows before Python 3.13, `monotonic` advances in steps of 16 ms, and a holder could rely on a lease for
        # that long after its deadline. The performance counter is exact, and includes sleep there.
        steady: Clock = getattr(platform, "perf_counter_ns", platform.monotonic_ns)
        return steady, whole or steady
    if whole is None:  # macOS: its CLOCK_MONOTONIC_RAW includes sleep
        return _clock(platform, "CLOCK_UPTIME_RAW") or raw, raw
    # not `monotonic_ns`, which tests of users may replace with a clock that stands still
    return raw, _with_sleep(_clock(platform, "CLOCK_MONOTONIC") or platform.monotonic_ns, whole, raw)


def _clock(platform: Any, name: str) -> Clock | None:
    number = getattr(platform, name, None)
    if number is None:
        return None
    clock = partial(platform.clock_gettime_ns, number)
    try:
        clock()
    except OSError:
        return None  # the kernel lacks this clock
    return clock


def _with_sleep(awake: Clock, whole: Clock, raw: Clock) -> Clock:
    """Return the raw clock plus the time asleep, which is the difference of the other two: NTP changes both alike."""

    def look() -> int:
        since = awake()
        return whole() - since

    asleep_ns = min(look() for _ in range(5))

    def read_ns() -> int:
        nonlocal asleep_ns
        # The raw clock is read first. After a pause or sleep between these reads, the result is a moment after the
        # start of the call and never in the future. That is right both for when something was sent, and for whether
        # something is over.
        now = raw()
        since = awake()
        if not -NOISE_NS < whole() - since - asleep_ns < NOISE_NS:
            asleep_ns = min(look() for _ in range(5))  # it slept, or only this thread was paused between two reads
        return now + asleep_ns

    return read_ns


awake_ns, passed_ns = clocks_of(time)


def now_ms() -> int:
    """Return milliseconds on a node's clock, which does not advance while the machine sleeps."""
    return awake_ns() // 1_000_000
