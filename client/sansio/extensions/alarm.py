"""Lets code that is built on the protocol act at a given time, and never in the middle of the protocol's own work."""

from collections.abc import Callable

from ..protocol import Protocol


class Alarm:
    """Calls `action` in a tick, at the earliest of the times that were set since its last call."""

    def __init__(self, protocol: Protocol, action: Callable[[], None]) -> None:
        self._protocol = protocol
        self._action = action
        self._at_ms: int | None = None

    def set(self, at_ms: int = 0) -> None:
        """Make sure that the action runs by this time, or by default in the next tick."""
        if (self._at_ms is None or at_ms < self._at_ms) and not self._protocol.closed:
            self._at_ms = at_ms
            self._protocol.call_at(self._ring, at_ms)

    def _ring(self) -> None:
        self._at_ms = None
        self._action()
