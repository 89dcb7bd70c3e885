"""Finds out which clients of a ROUTER have disconnected.

ZeroMQ names a peer by its identity in messages, but by its descriptor in monitor events, and the two arrive in no
particular order. The first message of each identity says which descriptor it came from. Events are read before that is
recorded, so the identity belongs to the descriptor's latest connection or to an earlier one. Either way it has gone by
the descriptor's next event, so a live connection is never reported. If it had gone earlier, the response to its message
is unroutable, which reveals that too.
"""

from collections.abc import Callable, Container
from typing import Final

from ...core import limits

UNKNOWN_FD: Final = -1
"""ZeroMQ gives no descriptor for a Unix socket whose address the C library cannot format."""


class ClosureTracker:
    """Maps identities to descriptors, and holds a closed connection back until its last message has been read."""

    def __init__(self, on_closing: Callable[[], None]) -> None:
        """`on_closing` must arrange for the port to be read, and for `take` to be called after that."""
        self.settled: set[bytes] = set()
        """The identities whose messages need not be passed to `on_message`."""
        self.closing: dict[bytes, int] = {}
        """The closed connections, each with the number of other messages that have been read since its last one."""
        self._on_closing = on_closing
        self._fds: dict[bytes, int] = {}
        self._identities: dict[int, dict[bytes, None]] = {}
        self._closed_fds: set[int] = set()  # not the open ones, since a connection may be older than the monitor

    def on_message(self, identity: bytes, fd: int) -> None:
        """Record where a message came from. All pending monitor events must have been passed on first."""
        is_generated = identity.startswith(b"\0")  # a peer that chooses its identity may reuse it for a new connection
        if fd in self._closed_fds or (is_generated and identity in self.closing):
            self._close(identity)
        elif self._fds.get(identity) != fd:
            self._forget(identity)
            self.closing.pop(identity, None)
            self._fds[identity] = fd
            self._identities.setdefault(fd, {})[identity] = None
            if is_generated:
                self.settled.add(identity)

    def on_accept(self, fd: int) -> None:
        self.on_disconnect(fd)  # ZeroMQ closes some connections without an event
        self._closed_fds.remove(fd)

    def on_disconnect(self, fd: int) -> None:
        self._closed_fds.add(fd)
        for identity in list(self._identities.get(fd, ())):
            self._close(identity)
        unknown = self._identities.get(UNKNOWN_FD, {})
        while len(unknown) > limits.CONNECTIONS_TRACKED_MAX:  # no event removes them
            self._forget(next(iter(unknown)))

    def on_unroutable(self, identity: bytes) -> None:
        if identity in self._fds:
            self._close(identity)

    def take(self, read_count: int, undelivered: Container[bytes], *, is_drained: bool) -> list[bytes]:
        """After `read_count` messages were read, return the closed connections that have none left.

        An overloaded port is never drained. But ZeroMQ takes one message from each connection in turn, so a connection
        that has been skipped for a whole round has no more. If one does follow, its connection is returned again.
        """
        round_max = len(self._fds) + len(self.closing) + 2 * limits.RECEIVE_BURST
        finished = []
        for identity in list(self.closing):
            self.closing[identity] += read_count
            if (is_drained or self.closing[identity] > round_max) and identity not in undelivered:
                del self.closing[identity]
                finished.append(identity)
        return finished

    def _close(self, identity: bytes) -> None:
        self._forget(identity)
        self.closing[identity] = 0
        self._on_closing()

    def _forget(self, identity: bytes) -> None:
        if (fd := self._fds.pop(identity, None)) is not None:
            self.settled.discard(identity)
            del self._identities[fd][identity]
