"""Sheds new connections when file descriptors run short, leaving established connections alone.

The kernel always assigns the lowest free descriptor, so a high number means that nearly all are in use. The highest
descriptors are reserved for the node's own files and peers. A connection that lands in that range is temporary: it has
time for a short request, such as `lessor status`, and is then closed. If the reserve runs low too, the kernel is
made to drop new connections. Otherwise ZeroMQ would spin trying to accept them.
"""

import logging
import threading
import time
from collections.abc import Callable
from typing import Final

from ...core import limits
from ...platforms.fd_limits import get_fd_limit, get_lowest_free_fd
from .packet_drop import drop_packets

TEMPORARY_LIFETIME_S: Final = 0.5
"""How long a temporary connection may stay open."""

EXHAUSTED_LIFETIME_S: Final = 0.05
"""The shorter lifetime used when no descriptor is free, since ZeroMQ spins until the accept queue is drained."""

RECOVERY_S: Final = 10.0
"""The shortage is considered over after this long without a temporary connection."""

PEER_RESERVE_DIVISOR: Final = 4
"""On peer ports, the reserve is smaller by this factor."""

log = logging.getLogger("lessor.transport.admission")


class AdmissionControl:
    """Admission control for one port. Owned by the thread that runs the port's guard."""

    def __init__(self, port: int, listeners: tuple[int, ...], *, peers_only: bool) -> None:
        """`listeners` are ZeroMQ's listening descriptors. A `peers_only` port gets a smaller reserve."""
        self._port = port
        self._listeners = listeners
        self._reserve_divisor = PEER_RESERVE_DIVISOR if peers_only else 1
        self._temporary: dict[int, float] = {}  # descriptor -> when it was accepted
        self._last_temporary_at = 0.0
        self._lock = threading.RLock()  # see `hold`
        self._blocked: dict[int, Callable[[], None]] = {}  # listener -> how to unblock it
        self._has_warned = False
        self.has_shortage = False
        self.is_on_hold = False
        """Whether `hold` is in effect, which blocks new connections until the port's backlog has been read."""

    @property
    def reserve_size(self) -> int:
        """The number of reserved descriptors. A connection to this port that is assigned one of them is temporary."""
        return min(limits.DESCRIPTORS_RESERVED, get_fd_limit() // 8) // self._reserve_divisor

    @property
    def has_temporary_connections(self) -> bool:
        """Whether any connection is using a reserved descriptor, and so must be closed soon."""
        return bool(self._temporary)

    def on_accept(self, fd: int) -> None:
        reserve, max_fds = self.reserve_size, get_fd_limit()
        if fd < max_fds - reserve:
            return
        self._temporary[fd] = self._last_temporary_at = time.monotonic()
        if not self.has_shortage:
            self.has_shortage = True
            log.warning(
                "port %d: file descriptors are running out (limit %d, at most %d free). New connections will be "
                "closed shortly after opening until descriptors are freed; raise the limit (`ulimit -n`, LimitNOFILE)",
                self._port,
                max_fds,
                reserve,
            )
        if fd >= max_fds - reserve // 2:
            self._block()

    def on_close(self, fd: int) -> None:
        self._temporary.pop(fd, None)

    def hold(self) -> None:
        """Block new connections until `release`. Another thread may call this while the owner is stalled."""
        with self._lock:
            self.is_on_hold = True
            self._block()

    def release(self) -> None:
        """Admit new connections again."""
        self.is_on_hold = False
        self._unblock()

    def poll(self) -> list[int]:
        """Return the temporary connections that are due to be closed, and unblock the port if descriptors allow."""
        if not self.has_shortage:
            return []
        now = time.monotonic()
        next_fd, max_fds, reserve = get_lowest_free_fd(), get_fd_limit(), self.reserve_size
        if next_fd < max_fds - reserve * 3 // 4:
            self._unblock()
        if next_fd < max_fds - reserve and not self._temporary and now - self._last_temporary_at >= RECOVERY_S:
            self.has_shortage = False
            log.warning("port %d: file descriptors are available again", self._port)
        lifetime_s = TEMPORARY_LIFETIME_S if next_fd < max_fds else EXHAUSTED_LIFETIME_S
        return [fd for fd, accepted_at in self._temporary.items() if now - accepted_at >= lifetime_s]

    def _block(self) -> None:
        with self._lock:
            for fd in set(self._listeners) - self._blocked.keys():
                try:
                    self._blocked[fd] = drop_packets(fd)
                except OSError as error:
                    self._warn_unprotected(error)

    def _unblock(self) -> None:
        with self._lock:
            while self._blocked and not self.is_on_hold:
                _, resume = self._blocked.popitem()
                resume()  # an error stops the node, which is better than a port that stays closed

    def _warn_unprotected(self, error: OSError) -> None:
        if not self._has_warned:
            self._has_warned = True
            log.warning(
                "port %d: cannot block new connections (%s), so a flood can exhaust this node's memory or CPU; "
                "use a firewall or, on Linux, grant CAP_NET_ADMIN",
                self._port,
                error.strerror,
            )
