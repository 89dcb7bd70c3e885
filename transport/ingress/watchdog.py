"""Bounds the backlog on ports whose role thread has stalled (P10 in docs/reference/guarantees.md).

Our sockets never apply backpressure (see `sockets`). While a role is blocked on a hung disk, its guard does not run
either, yet other nodes keep sending. Its port is therefore closed until the role resumes, and peers resend
what was lost.
"""

import logging
import sys
from typing import Final

from ...core import limits
from .guard import IngressGuard, get_bytes_received
from .inspection import iter_connections

CHECK_INTERVAL_MS: Final = 1_000
"""No healthy guard's interval is longer, so a guard that has not run since the last check must be stalled."""

log = logging.getLogger("lessor.transport.admission")


class IngressWatchdog:
    """Watches a node's guards. It must run in a role that never blocks on the disk."""

    def __init__(self, guards: list[IngressGuard]) -> None:
        self._guards = guards  # other threads may append to this list
        self._check_counts: dict[IngressGuard, int] = {}
        self._received: dict[IngressGuard, dict[int, int]] = {}  # bytes per descriptor, for stalled guards only
        self._backlog: dict[IngressGuard, int] = {}
        if sys.platform != "linux":
            log.info("flood protection needs Linux and is off; keep this node's ports on a trusted network")

    def check(self) -> int:
        """Close any stalled port whose backlog is too large. Return the delay in milliseconds until the next call."""
        for guard in list(self._guards) if sys.platform == "linux" else ():
            if guard.check_count != self._check_counts.get(guard):
                self._check_counts[guard] = guard.check_count
                self._received.pop(guard, None)
            else:
                self._check_backlog(guard)
        return CHECK_INTERVAL_MS

    def _check_backlog(self, guard: IngressGuard) -> None:
        current = {fd: get_bytes_received(sock) for fd, sock in iter_connections(guard.socket.addresses)}
        previous = self._received.get(guard)
        if previous is None:
            self._backlog[guard] = 0
            previous = current
        self._received[guard] = current
        self._backlog[guard] += sum(max(0, total - previous.get(fd, 0)) for fd, total in current.items())
        if self._backlog[guard] > limits.HUNG_ROLE_BYTES_MAX:
            self._backlog[guard] = 0
            guard.block_port()
