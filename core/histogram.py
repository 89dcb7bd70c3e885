"""A fixed-bucket histogram. One thread writes; others may read at any time without locking."""

from bisect import bisect_left
from typing import Final


class Histogram:
    """`counts[n]` counts the values in `(bounds[n - 1], bounds[n]]`. The last bucket has no upper bound."""

    __slots__ = ("bounds", "counts", "total")

    def __init__(self, bounds: tuple[float, ...]) -> None:
        self.bounds = bounds
        self.counts = [0] * (len(bounds) + 1)
        self.total: float = 0

    def observe(self, value: float) -> None:
        self.counts[bisect_left(self.bounds, value)] += 1
        self.total += value


LATENCY_BOUNDS_MS: Final = (0.1, 0.3, 1, 3, 10, 30, 100, 300, 1_000, 3_000, 10_000)
"""Bucket bounds for work that normally takes milliseconds, but can take seconds when something is wrong."""
