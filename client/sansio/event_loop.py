"""Decides what a client keeps alive while the event loop of its callers is blocked or has stopped (decision 18).

The engine has its own thread, so it could renew everything forever. A lease is worth that only while work runs under
it, or one wedged process would block a whole fleet:

    The loop is        Leases that are renewed                  The session and its claims are kept
    on time            all                                      always
    running, but late  those with work, or with a mark to set   for work or a mark under a lease without a TTL
    stopped or closed  those with a mark to set                 for a mark under a lease without a TTL

The callers of a blocking client have no loop, and always count as on time.
"""

from collections.abc import Iterable
from enum import Enum, auto
from typing import Final

from .records import LeaseRecord

LATE_MS: Final = 100
"""How long a loop may take to answer a probe, and how long its answer counts."""


class LoopState(Enum):
    ON_TIME = auto()
    LATE = auto()
    STOPPED = auto()

    def renews(self, lease: LeaseRecord) -> bool:
        """Return whether to renew a lease that has a TTL."""
        return self is LoopState.ON_TIME or lease.is_worth_keeping

    def keeps_session(self, leases: Iterable[LeaseRecord]) -> bool:
        """Return whether to send pings."""
        return self is LoopState.ON_TIME or any(lease.is_needed and not lease.ttl_ms for lease in leases)


def classify_loop(now_ms: int, *, is_running: bool, probed_ms: int | None, answered_ms: int) -> LoopState:
    """Return the state of a loop.

    Args:
        now_ms: the time on the client's clock.
        is_running: whether the loop says that it is running.
        probed_ms: when the probe was sent that the loop has yet to answer, if any.
        answered_ms: when it last answered one. A loop that is run in short bursts may have stopped again since.
    """
    if now_ms - answered_ms <= LATE_MS:
        return LoopState.ON_TIME
    if not is_running:
        return LoopState.STOPPED
    return LoopState.LATE if probed_ms is not None and now_ms - probed_ms > LATE_MS else LoopState.ON_TIME
