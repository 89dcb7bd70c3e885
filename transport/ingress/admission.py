"""Sheds new connections when file descriptors run short, leaving established connections alone.

The kernel always assigns the lowest free descriptor, so a high number means that nearly all are in use. The highest
descriptors are reserved for the node's own files and peers. A connection that lands in that range is temporary: it has
time for a short request, such as `lessor status`, and is then closed. If the reserve runs low too, a socket filter
makes the kernel drop new connections. Otherwise ZeroMQ would spin trying to accept them.
"""

import ctypes
import logging
import struct
import sys
import time
from socket import SOL_SOCKET
from typing import Final

from ...core import limits
from ..descriptors import BorrowedSocket
from ..fd_limits import get_fd_limit, get_lowest_free_fd

TEMPORARY_LIFETIME_S: Final = 0.5
"""How long a temporary connection may stay open."""

EXHAUSTED_LIFETIME_S: Final = 0.05
"""The shorter lifetime used when no descriptor is free, since ZeroMQ spins until the accept queue is drained."""

RECOVERY_S: Final = 10.0
"""The shortage is considered over after this long without a temporary connection."""

PEER_RESERVE_DIVISOR: Final = 4
"""On peer ports, the reserve is smaller by this factor."""

SO_ATTACH_FILTER: Final = 26
SO_DETACH_FILTER: Final = 27
DROP_ALL: Final = struct.pack("HBBI", 0x06, 0, 0, 0)
"""A one-instruction BPF program (`ret #0`) that drops every packet."""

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
        self.has_shortage = False
        self.is_blocking = False
        """Whether the kernel is dropping new connections."""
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
        if not self.is_blocking and fd >= max_fds - reserve // 2:
            self._set_filter(drop=True)

    def on_close(self, fd: int) -> None:
        self._temporary.pop(fd, None)

    def hold(self) -> None:
        """Block new connections until `release`. Another thread may call this while the owner is stalled."""
        self._set_filter(drop=True)
        self.is_on_hold = True

    def release(self) -> None:
        """Admit new connections again."""
        self.is_on_hold = False
        self._set_filter(drop=False)

    def poll(self) -> list[int]:
        """Return the temporary connections that are due to be closed, and unblock the port if descriptors allow."""
        if not self.has_shortage:
            return []
        now = time.monotonic()
        next_fd, max_fds, reserve = get_lowest_free_fd(), get_fd_limit(), self.reserve_size
        if self.is_blocking and not self.is_on_hold and next_fd < max_fds - reserve * 3 // 4:
            self._set_filter(drop=False)
        if next_fd < max_fds - reserve and not self._temporary and now - self._last_temporary_at >= RECOVERY_S:
            self.has_shortage = False
            log.warning("port %d: file descriptors are available again", self._port)
        lifetime_s = TEMPORARY_LIFETIME_S if next_fd < max_fds else EXHAUSTED_LIFETIME_S
        return [fd for fd, accepted_at in self._temporary.items() if now - accepted_at >= lifetime_s]

    def _set_filter(self, *, drop: bool) -> None:
        """Attach or detach the socket filter that drops new connections. Linux only."""
        if sys.platform != "linux":
            return
        program = ctypes.create_string_buffer(DROP_ALL)
        for fd in self._listeners:
            listener = BorrowedSocket(fd)
            try:
                if drop:
                    listener.setsockopt(SOL_SOCKET, SO_ATTACH_FILTER, struct.pack("HL", 1, ctypes.addressof(program)))
                else:
                    listener.setsockopt(SOL_SOCKET, SO_DETACH_FILTER, 0)
            except OSError as error:  # some sandboxes do not support socket filters
                log.debug("port %d: cannot change the socket filter: %s", self._port, error)
        self.is_blocking = drop
