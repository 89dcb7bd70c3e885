"""Logs what a client is waiting for while the service is not responding."""

import logging
from typing import Final

from ...core.wire.commands import Ping, Renew, RenewMany, Withdraw
from ..runtime.engine_log import log_from_engine
from ..sansio.calls import Call
from ..sansio.protocol import Protocol

FIRST_WARNING_MS: Final = 1_000
"""The delay before the first warning, which is longer than a leader change takes."""

BACKOFF_FACTOR: Final = 5
"""Warnings are logged after 1, 5, 25 and 125 seconds, and so on."""

INTERVAL_MS_MAX: Final = 300_000
"""The maximum interval between two warnings."""

log = logging.getLogger(__name__)


class ProgressLog:
    """Warns about slow user requests. Background requests such as renewals are ignored, since no caller awaits them."""

    def __init__(self) -> None:
        self._since_ms: int | None = None
        self._warn_after_ms = FIRST_WARNING_MS
        self._next_poll_ms = 0

    def poll(self, protocol: Protocol, now_ms: int) -> None:
        """Log a warning if one is due."""
        if now_ms < self._next_poll_ms:
            return
        self._next_poll_ms = now_ms + FIRST_WARNING_MS // 4
        oldest = None if protocol.closed else _find_oldest_call(protocol)
        if oldest is None or now_ms - oldest.started_ms < FIRST_WARNING_MS:
            self._since_ms = None
            return
        if self._since_ms is None:  # otherwise the wait goes on, even if the call that began it has timed out
            self._since_ms, self._warn_after_ms = oldest.started_ms, FIRST_WARNING_MS
        waited_ms = now_ms - self._since_ms
        if waited_ms >= self._warn_after_ms:
            while waited_ms >= self._warn_after_ms:
                self._warn_after_ms = min(self._warn_after_ms * BACKOFF_FACTOR, self._warn_after_ms + INTERVAL_MS_MAX)
            log_from_engine(
                log,
                logging.WARNING,
                "waiting for the lock service at %s for %d s: %s; still trying",
                ", ".join(protocol.endpoints),
                waited_ms // 1000,
                protocol.explain_delay(oldest),
            )


def _find_oldest_call(protocol: Protocol) -> Call | None:
    pending = [
        call
        for call in protocol.list_calls()
        if not call.abandoned and not isinstance(call.operation, Ping | Renew | RenewMany | Withdraw)
    ]
    return min(pending, key=lambda call: call.started_ms, default=None)
