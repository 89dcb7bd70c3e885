"""Logs what a client is waiting for once that takes long."""

import logging
from typing import Final

from ....core.wire.commands import BindSession, Ping, Renew, RenewMany, ReportDeaths, Withdraw
from ...logs import lock_log
from ...runtime.engine_log import log_from_engine
from ...sansio.calls import Call
from ...sansio.protocol import Protocol

FIRST_WARNING_MS: Final = 1_000
"""The delay before the first warning, which is longer than a leader change takes."""

BACKOFF_FACTOR: Final = 5
"""Warnings are logged after 1, 5, 25 and 125 seconds, and so on."""

INTERVAL_MS_MAX: Final = 300_000
"""The maximum interval between two warnings."""


class ProgressLog:
    """Warns when a request that a caller awaits is slow. A queued caller has none in flight, so its pings count."""

    def __init__(self) -> None:
        self._since_ms: int | None = None
        self._warn_after_ms = FIRST_WARNING_MS
        self._next_scan_ms = 0
        self._was_refused = False

    def poll(self, protocol: Protocol, now_ms: int) -> None:
        """Log a warning if one is due."""
        if now_ms < self._next_scan_ms:
            return
        # A scan visits every request, so the next one waits until a request can have become slow.
        self._next_scan_ms = now_ms + FIRST_WARNING_MS
        if (refusal := protocol.queue_refusal) and not self._was_refused:
            log_from_engine(lock_log, logging.WARNING, "waiting for a lock, but %s; still trying", refusal)
        self._was_refused = bool(refusal)
        oldest = None if protocol.closed else _find_oldest_call(protocol)
        if oldest is None or now_ms - oldest.started_ms < FIRST_WARNING_MS:
            self._since_ms = None
            if oldest is not None:
                self._next_scan_ms = oldest.started_ms + FIRST_WARNING_MS
            return
        if self._since_ms is None:  # an outage is timed from its first slow request, even after that one times out
            self._since_ms, self._warn_after_ms = oldest.started_ms, FIRST_WARNING_MS
        waited_ms = now_ms - self._since_ms
        if waited_ms >= self._warn_after_ms:
            while waited_ms >= self._warn_after_ms:
                self._warn_after_ms = min(self._warn_after_ms * BACKOFF_FACTOR, self._warn_after_ms + INTERVAL_MS_MAX)
            log_from_engine(
                lock_log,
                logging.WARNING,
                "waiting for the lock service at %s for %d s: %s; still trying",
                ", ".join(protocol.endpoints),
                waited_ms // 1000,
                protocol.explain_delay(oldest),
            )


def log_blocker(name: str, cause: str, is_block: bool) -> None:  # noqa: FBT001
    """Log why a claim is queued. Waiting for a holder is normal, so warn only of a block, such as a lock delay."""
    if lock_log.isEnabledFor(level := logging.WARNING if is_block else logging.INFO):
        log_from_engine(lock_log, level, "waiting for %s: %s", name, cause)


class WatchLog:
    """Warns when a watch loses the service, and when it is back. Its requests may be too short for `ProgressLog`."""

    def __init__(self, watched: str) -> None:
        self._watched = watched
        self._failing_since_ms: int | None = None
        self._logged_error: type[Exception] | None = None

    def record_failure(self, error: Exception, started_ms: int, now_ms: int) -> None:
        """Record that a request made at `started_ms` has failed."""
        if self._failing_since_ms is None:
            self._failing_since_ms = started_ms
        if type(error) is not self._logged_error and now_ms - self._failing_since_ms >= FIRST_WARNING_MS:
            self._logged_error = type(error)
            log_from_engine(lock_log, logging.WARNING, "cannot watch %s: %s; still trying", self._watched, str(error))

    def record_success(self) -> None:
        if self._logged_error is not None:
            log_from_engine(lock_log, logging.WARNING, "watching %s again", self._watched)
        self._failing_since_ms, self._logged_error = None, None


def _find_oldest_call(protocol: Protocol) -> Call | None:
    upkeep = Renew, RenewMany, Withdraw, BindSession, ReportDeaths
    background = upkeep if protocol.has_queued_claims else (*upkeep, Ping)
    pending = [
        call
        for call in protocol.list_calls()
        if not (call.abandoned or call.is_quiet) and not isinstance(call.operation, background)
    ]
    return min(pending, key=lambda call: call.started_ms, default=None)
