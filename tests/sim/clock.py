"""The clock of a simulated machine, with an arbitrary offset and a small drift."""

import random
from math import ceil

MS = 1000
"""Microseconds per millisecond: true time is in microseconds, so that tests include rounding to milliseconds."""


class Clock:
    """A monotonic clock, as a function of true time."""

    __slots__ = ("_base_ms", "_from_us", "_rate")

    def __init__(self, now_us: int, base_ms: float, drift: float) -> None:
        """Start at `base_ms`; `drift` is the error of its rate."""
        self._from_us = now_us
        self._base_ms = base_ms
        self._rate = (1 + drift) / MS

    @classmethod
    def draw(cls, rng: random.Random, now_us: int, drift_ppm: int) -> "Clock":
        """Draw a clock that drifts by at most `drift_ppm`, and often by exactly that much."""
        drift = rng.choice((-1.0, -1.0, 0.0, 1.0, 1.0, rng.uniform(-1, 1))) * drift_ppm / 1_000_000
        return cls(now_us, rng.uniform(0, 1_000_000), drift)

    def now_ms(self, now_us: int) -> int:
        return int(self._base_ms + (now_us - self._from_us) * self._rate)

    def exact_ms(self, now_us: int) -> float:
        """Return the clock's time without rounding."""
        return self._base_ms + (now_us - self._from_us) * self._rate

    def when_us(self, at_ms: int) -> int:
        """Return the first moment in true time when the clock shows `at_ms`."""
        base_ms, rate = self._base_ms, self._rate
        after_us = ceil((at_ms - base_ms) / rate)
        while base_ms + after_us * rate < at_ms:
            after_us += 1
        return self._from_us + after_us

    def slew(self, now_us: int, ppm: int) -> None:
        """Change the drift to `ppm` without a jump in the clock's value."""
        self._base_ms, self._from_us = self.exact_ms(now_us), now_us
        self._rate = (1 + ppm / 1_000_000) / MS

    def suspend(self, for_us: int) -> None:
        """Pause the clock, as CLOCK_MONOTONIC pauses while the machine is suspended."""
        self._from_us += for_us
