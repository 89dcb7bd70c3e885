"""Limits what arrives at ports that nobody reads at the moment (P10).

ZeroMQ never holds a connection back: see `sockets`. While a role waits for a disk that hangs, its own guard does not
run, and other nodes go on sending.
"""

import sys
from typing import Final

from ...core import limits
from .guard import Guard, bytes_received
from .inspection import connections_at

LOOK_MS: Final = 1_000
"""How often the guards are looked at. Each of them runs more often while its port is read."""


class Unattended:
    """Watches the guards of a node. It belongs to a role that never waits for a disk."""

    def __init__(self, guards: list[Guard]) -> None:
        """Watch these guards. Other threads may add some."""
        self._guards = guards
        self._looks: dict[Guard, int] = {}
        self._received: dict[Guard, dict[int, int]] = {}  # by each connection, for the guards that stand still
        self._unread: dict[Guard, int] = {}

    def look(self) -> int:
        """Shut the ports at which too much waits. Return after how many milliseconds to look again."""
        for guard in list(self._guards) if sys.platform == "linux" else ():
            if guard.looks != self._looks.get(guard):
                self._looks[guard] = guard.looks
                self._received.pop(guard, None)
            else:
                self._measure(guard)
        return LOOK_MS

    def _measure(self, guard: Guard) -> None:
        now = {number: bytes_received(connection) for number, connection in connections_at(guard.number)}
        before = self._received.get(guard)
        if before is None:
            self._unread[guard] = 0
            before = now
        self._received[guard] = now
        self._unread[guard] += sum(max(0, received - before.get(number, 0)) for number, received in now.items())
        if self._unread[guard] > limits.UNATTENDED_BYTES_MAX:
            self._unread[guard] = 0
            guard.shut()
