"""P13: a dead holder's lease ends in bounded time, however long the cluster stays slow or quiet."""

from typing import Final

from ..clock import MS
from .base import Checker

WAIT_MS: Final = 1_500
"""The `W` of the bound. Single waits in `slowdown.py` can be longer, so this is stricter than the guarantee."""

HEALTHY_WAIT_MS: Final = 100
"""The `W` of a cluster whose disks and links are fast."""

FORGOTTEN_MS: Final = 10_000 + 2 * HEALTHY_WAIT_MS
"""How much of the time before it an election may add."""


class BoundedExpiry(Checker):
    """Checks the bound in docs/internals/mechanisms.md, "When a dead holder's lease ends"."""

    guarantee = "P13"

    def outlived(self, led_us: int, ttl_ms: int, leaderless_us: int) -> None:
        if leaderless_us > 30_000 * MS:
            raise self.fail(f"nothing could expire during {leaderless_us // MS} ms of elections")
        if led_us > (ttl_ms * WAIT_MS / 400 + 4 * WAIT_MS + 200) * MS:
            raise self.fail(f"a lease of {ttl_ms} ms is still held {led_us // MS} ms after its holder stopped")

    def idle_lease_held(self, led_us: int, ttl_ms: int, elections: int) -> None:
        if led_us > (ttl_ms + 4 * HEALTHY_WAIT_MS + 200 + elections * FORGOTTEN_MS) * MS:
            raise self.fail(f"an idle lease of {ttl_ms} ms is still held after {led_us // MS} ms under a leader")
