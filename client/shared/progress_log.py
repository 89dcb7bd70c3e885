"""Writes to the log what a client waits for while the service does not answer."""

import logging
from typing import Final

from ...core.wire.commands import Ping, Renew
from ..sansio.protocol import Protocol
from ..sansio.requests import Call

FIRST_MS: Final = 1_000
"""How long a client waits before the first message. A change of leader takes less time."""

TELL_AGAIN: Final = 5
"""The factor between one message and the next: after 1, 5, 25, 125 seconds …"""

TELL_AGAIN_MS_MAX: Final = 300_000
"""… and then every so many."""

log = logging.getLogger(__name__)


class Patience:
    """Looks at open requests of users. Nobody waits for the client's own requests, such as renewals."""

    def __init__(self) -> None:
        self._since_ms: int | None = None
        self._tell_after_ms = FIRST_MS
        self._look_at_ms = 0

    def look(self, protocol: Protocol, now_ms: int) -> None:
        """Tell what is waited for, if it is time to."""
        if now_ms < self._look_at_ms:
            return
        self._look_at_ms = now_ms + FIRST_MS // 4
        oldest = None if protocol.closed else _oldest(protocol)
        since_ms = oldest.first_sent_ms if oldest is not None else None
        if since_ms != self._since_ms:
            self._since_ms, self._tell_after_ms = since_ms, FIRST_MS
        if oldest is None or since_ms is None:
            return
        waited_ms = now_ms - since_ms
        if waited_ms >= self._tell_after_ms:
            while waited_ms >= self._tell_after_ms:
                self._tell_after_ms = min(self._tell_after_ms * TELL_AGAIN, self._tell_after_ms + TELL_AGAIN_MS_MAX)
            log.warning(
                "waiting for the lock service at %s for %d s: %s; still trying",
                ", ".join(protocol.endpoints),
                waited_ms // 1000,
                oldest.why,
            )


def _oldest(protocol: Protocol) -> Call | None:
    """Return the request of a caller that has waited longest, None if no caller waits."""
    asked = [
        call
        for call in protocol._requests.under_way()  # noqa: SLF001 - a part of the client
        if call.first_sent_ms is not None and not isinstance(call.operation, Ping | Renew)
    ]
    return min(asked, key=lambda call: call.first_sent_ms or 0, default=None)
