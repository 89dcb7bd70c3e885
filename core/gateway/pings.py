"""Merges the pings of many sessions into one `KeepAlive` command, so that idle clients add little to the log."""

from collections.abc import Container
from typing import Final

from .. import limits
from ..effects import ClientConnection
from ..value import value
from ..wire.commands import KeepAlive
from ..wire.requests import Request
from ..wire.results import FAILURE_MESSAGES, SESSION_EXPIRED, SESSION_STOLEN, Failed, KeepAliveResult, Pong

_FAILURES: Final = {0: SESSION_EXPIRED, 1: SESSION_STOLEN}
"""The failure code for each sentinel value in `KeepAliveResult`."""


@value
class QueuedPing:
    """A ping that is briefly delayed so that it can be merged with others into one command."""

    connection: ClientConnection
    session: int
    number: int
    acked_below: int
    proof: int


class PingMerger:
    """The pings of one term, from their arrival until their command has been applied."""

    def __init__(self) -> None:
        self.merge_at_ms: int | None = None
        """When the queued pings are due, or None if there are none."""
        self._queued: list[QueuedPing] = []
        self._merged: dict[int, list[QueuedPing]] = {}  # by command tag

    def add(self, connection: ClientConnection, request: Request, now_ms: int) -> bool:
        """Queue a ping, and return False if there is no room.

        Even a retry is queued: that costs little, and keeps its session alive while responses are late.
        """
        if len(self._queued) + sum(map(len, self._merged.values())) >= limits.GATEWAY_IN_FLIGHT_MAX:
            return False
        self._queued.append(QueuedPing(connection, request.session, request.number, request.acked_below, request.proof))
        if self.merge_at_ms is None:
            self.merge_at_ms = now_ms + limits.PING_MERGE_MS
        return True

    def hurry(self, connections: Container[bytes], now_ms: int) -> None:
        """Make the queued pings due now, if one of them came from these connections."""
        if any(ping.connection.identity in connections for ping in self._queued):
            self.merge_at_ms = now_ms

    def take(self, now_ms: int, tag: int) -> KeepAlive | None:
        """Return the command to submit under `tag`, if the queued pings are due or fill one."""
        limit = limits.PINGS_MERGED_MAX
        if self.merge_at_ms is None or (now_ms < self.merge_at_ms and len(self._queued) < limit):
            return None
        pings, self._queued = self._queued[:limit], self._queued[limit:]
        self._merged[tag] = pings
        if not self._queued:
            self.merge_at_ms = None
        rows = ((ping.session, ping.number, ping.acked_below, ping.proof) for ping in pings)
        return KeepAlive(tuple([number for row in rows for number in row]))

    def split_result(self, tag: int, merged: KeepAliveResult) -> list[tuple[QueuedPing, Pong | Failed]]:
        """Forget the pings of an applied command, and return each with its own result."""
        results: list[tuple[QueuedPing, Pong | Failed]] = []
        for ping, expires_at_ms in zip(self._merged.pop(tag, []), merged.expires_at_ms, strict=True):
            code = _FAILURES.get(expires_at_ms)
            results.append((ping, Pong(expires_at_ms, ()) if code is None else Failed(code, FAILURE_MESSAGES[code])))
        return results

    def list_unanswered(self) -> list[QueuedPing]:
        """Return all pings in the order of their arrival."""
        return [*[ping for pings in self._merged.values() for ping in pings], *self._queued]
