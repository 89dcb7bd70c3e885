"""The cluster stays available while a majority is healthy, however the one faulty machine behaves."""

from typing import Final

from .base import Checker

MAX_OUTAGE_MS: Final = 3_000
"""Long enough for the leader to notice that it is stuck, and for a new one to be elected."""


class Availability(Checker):
    """Checks that a hung role or a blocked port on one machine causes only a brief outage."""

    guarantee = "serves"

    def unavailable(self, for_us: int, fault: str) -> None:
        if for_us > MAX_OUTAGE_MS * 1000:
            raise self.fail(f"nothing was granted for {for_us // 1000} ms, while {fault}")
