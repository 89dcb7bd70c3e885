"""A flood of queries does not hold up other clients."""

from typing import Final

from .base import Checker

DELAY_MS_MAX: Final = 400
"""Enough for a few slices of a query and a few slow commits."""


class FloodIsolation(Checker):
    """Checks the floods of `flood.py`."""

    guarantee = "isolated"

    def flooded(self, waited_us: int, lost_leases: int) -> None:
        if waited_us > DELAY_MS_MAX * 1000:
            raise self.fail(f"a grant waited for {waited_us // 1000} ms behind another client's queries")
        if lost_leases:
            raise self.fail("a lease was lost during another client's queries")
