"""Handles new connections to a port when file descriptors run short, without disturbing existing connections.

The kernel gives each new connection the lowest free descriptor, so a high number means that almost all are in use. The
last descriptors are reserved for the node's own files and peers. A connection that gets one of them is temporary: it
can send a short request, such as `lessor status`, and is then closed. If even those run out, the kernel is told to drop
the packets of new connections. Otherwise ZeroMQ would try to accept them again and again, as fast as it can.
"""

import ctypes
import logging
import struct
import sys
import time
from socket import AF_INET, SOCK_STREAM, SOL_SOCKET
from socket import socket as KernelSocket  # noqa: N812 - it is a class, and `Socket` is ZeroMQ's
from typing import Final

from ...core import limits
from ..fd_limits import limit, lowest_free

TEMPORARY_S: Final = 0.5
"""How long a temporary connection may last."""

CROWDED_S: Final = 0.05
"""The same while no descriptor is free. The kernel may still have queued connections, and ZeroMQ keeps a core busy
until it has accepted the last of them."""

AGAIN_S: Final = 10.0
"""The shortage counts as over only after this long without a temporary connection."""

PEERS_SHARE: Final = 4
"""On ports for peers, the number of reserved descriptors is divided by this."""

SO_ATTACH_FILTER: Final = 26
SO_DETACH_FILTER: Final = 27
DROP_ALL: Final = struct.pack("HBBI", 0x06, 0, 0, 0)
"""A program for the kernel's packet filter that drops everything: its one instruction returns that 0 bytes are kept."""

log = logging.getLogger("lessor.transport.admission")


class Admission:
    """Admits connections to one port. The thread that watches the port's connections owns this."""

    def __init__(self, port: int, listeners: tuple[int, ...], *, peers_only: bool) -> None:
        """Start by admitting all connections.

        Args:
            port: for the log.
            listeners: the descriptors that ZeroMQ listens with.
            peers_only: no clients connect here, so fewer descriptors are reserved.
        """
        self._port = port
        self._listeners = listeners
        self._share = PEERS_SHARE if peers_only else 1
        self._temporary: dict[int, float] = {}
        self._last_temporary = 0.0
        self.short = False
        self.closed = False
        self.held = False
        """Whether nobody is admitted until the port has been read."""

    @property
    def kept(self) -> int:
        """How many of the last descriptors are reserved: a connection to this port that gets one is temporary."""
        return min(limits.DESCRIPTORS_KEPT, limit() // 8) // self._share

    def accepted(self, number: int) -> None:
        """Note that a connection was accepted, with its descriptor."""
        kept, highest = self.kept, limit()
        if number < highest - kept:
            return
        self._temporary[number] = self._last_temporary = time.monotonic()
        if not self.short:
            self.short = True
            log.warning(
                "port %d: file descriptors run short: of %d only the last %d are free. New connections are closed "
                "after a moment until others end; raise the limit (`ulimit -n`, LimitNOFILE)",
                self._port,
                highest,
                kept,
            )
        if not self.closed and number >= highest - kept // 2:
            self._drop_connections(close=True)

    @property
    def urgent(self) -> bool:
        """Whether new connections may soon have to be dropped or closed."""
        return bool(self._temporary)

    def ended(self, number: int) -> None:
        """Note that a connection has ended."""
        self._temporary.pop(number, None)

    def hold(self) -> None:
        """Admit nobody until `release`. Another thread may call this while the one that owns this stands still."""
        self._drop_connections(close=True)
        self.held = True

    def release(self) -> None:
        """Admit new connections again."""
        self.held = False
        self._drop_connections(close=False)

    def look(self) -> list[int]:
        """Return the connections to close now, and admit new ones again if there are enough descriptors."""
        if not self.short:
            return []
        now = time.monotonic()
        free_from, highest, kept = lowest_free(), limit(), self.kept
        if self.closed and not self.held and free_from < highest - kept * 3 // 4:
            self._drop_connections(close=False)
        if free_from < highest - kept and not self._temporary and now - self._last_temporary >= AGAIN_S:
            self.short = False
            log.warning("port %d: there are enough file descriptors again", self._port)
        lasts = TEMPORARY_S if free_from < highest else CROWDED_S
        return [number for number, since in self._temporary.items() if now - since >= lasts]

    def _drop_connections(self, *, close: bool) -> None:
        """Let the kernel ignore new connections, or stop doing so. Only Linux can."""
        if sys.platform != "linux":
            return
        program = ctypes.create_string_buffer(DROP_ALL)
        for listener in self._listeners:
            borrowed = KernelSocket(AF_INET, SOCK_STREAM, 0, fileno=listener)
            try:
                if close:
                    borrowed.setsockopt(SOL_SOCKET, SO_ATTACH_FILTER, struct.pack("HL", 1, ctypes.addressof(program)))
                else:
                    borrowed.setsockopt(SOL_SOCKET, SO_DETACH_FILTER, 0)
            except OSError as error:  # such as in a sandbox that has no filters
                log.debug("port %d: cannot hold connections off: %s", self._port, error)
            finally:
                borrowed.detach()
        self.closed = close
