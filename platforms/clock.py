"""Clocks for measuring durations. They are never stepped or slewed, so they run at the hardware oscillator's rate.

CLOCK_MONOTONIC does not qualify: NTP slews it together with the wall clock, by up to 8.3% with chrony's defaults.
CLOCK_MONOTONIC_RAW is unaffected.
"""

import logging
import time
from collections.abc import Callable
from functools import partial
from typing import Any, Final

Clock = Callable[[], int]
"""Returns nanoseconds since an arbitrary fixed point."""

NOISE_NS: Final = 1_000_000
"""Below this, a difference between two clocks is just the delay between reading them. A suspend always lasts longer."""

_RISK_WITHOUT: Final = {
    "CLOCK_MONOTONIC_RAW": "NTP slews the clock by more than 500 ppm",
    "CLOCK_BOOTTIME": "this machine is suspended",
}

log = logging.getLogger("lessor.transport.clock")  # users configure their logging by this name


def select_clocks(time_module: Any) -> tuple[Clock, Clock]:
    """Return the platform's two best clocks: one that excludes time spent suspended, and one that includes it."""
    raw, boottime = _find_clock(time_module, "CLOCK_MONOTONIC_RAW"), _find_clock(time_module, "CLOCK_BOOTTIME")
    if raw is None:
        # The performance counter is precise, and on Windows it counts time spent suspended.
        steady: Clock = getattr(time_module, "perf_counter_ns", time_module.monotonic_ns)
        return steady, boottime or steady
    if boottime is None:  # macOS, where CLOCK_MONOTONIC_RAW counts time spent suspended
        return _find_clock(time_module, "CLOCK_UPTIME_RAW") or raw, raw
    # Avoid `monotonic_ns` if possible: users' tests may freeze it.
    monotonic = _find_clock(time_module, "CLOCK_MONOTONIC") or time_module.monotonic_ns
    return raw, _add_suspended_time(monotonic, boottime, raw)


def _find_clock(time_module: Any, name: str) -> Clock | None:
    clock_id = getattr(time_module, name, None)
    if clock_id is None:
        return None
    clock = partial(time_module.clock_gettime_ns, clock_id)
    try:
        clock()
    except OSError as error:
        if name in _RISK_WITHOUT:
            log.warning(
                "cannot read %s (%s), so a lease may be trusted after it has expired if %s; "
                "use a kernel or sandbox that provides this clock",
                *(name, error.strerror, _RISK_WITHOUT[name]),
            )
        return None
    return clock


def _add_suspended_time(monotonic: Clock, boottime: Clock, raw: Clock) -> Clock:
    """Return a clock that reads `raw` plus the total time spent suspended.

    That total is `boottime - monotonic`. NTP slews both equally, so its adjustments cancel out.
    """

    def sample_suspended_ns() -> int:
        awake = monotonic()
        return boottime() - awake

    suspended_ns = min(sample_suspended_ns() for _ in range(5))

    def read_ns() -> int:
        nonlocal suspended_ns
        # Read the raw clock first. Even if the thread is preempted or the system suspends between these reads, the
        # result is then an instant during this call, never one in the future. That is safe both for timestamping a send
        # and for checking a deadline.
        now = raw()
        awake = monotonic()
        if not -NOISE_NS < boottime() - awake - suspended_ns < NOISE_NS:
            # Either the system was suspended, or this thread was merely preempted between two reads.
            suspended_ns = min(sample_suspended_ns() for _ in range(5))
        return now + suspended_ns

    return read_ns


awake_ns, continuous_ns = select_clocks(time)


def now_ms() -> int:
    """Return the node's clock in milliseconds. It does not advance while the system is suspended."""
    return awake_ns() // 1_000_000
