"""Decides in which order a busy gateway reads its clients' packets, so that one client's backlog delays no other."""

from collections import OrderedDict, deque
from collections.abc import Iterator
from typing import Final

from .. import limits

_PACKET_OVERHEAD_BYTES: Final = 1_000
"""The approximate memory of a queued packet without its content, if it is the only one of its connection."""


class FairQueue[T]:
    """The packets that a gateway has received but not decoded. Those of one connection stay in order (P7).

    A socket yields one packet per connection and round. While others send full packets, a round takes seconds on a slow
    node, and a client that sends a few small ones per second falls further and further behind. Every other turn
    therefore serves the shortest backlogs first. The turns in between serve the connections in rotation, so that short
    backlogs cannot starve a long one.
    """

    def __init__(self) -> None:
        self.size = 0
        """The approximate memory of the queued packets, in bytes."""
        self._packets: OrderedDict[bytes, deque[tuple[T, int]]] = OrderedDict()  # by connection, in rotation
        self._sizes: dict[bytes, int] = {}  # by connection
        self._is_shortest_first = False

    def __contains__(self, connection: object) -> bool:
        return connection in self._packets

    @property
    def is_full(self) -> bool:
        """Whether further packets must stay in the socket."""
        return self.size >= limits.GATEWAY_BACKLOG_BYTES_MAX

    def add(self, connection: bytes, packet: T, size: int) -> None:
        size += _PACKET_OVERHEAD_BYTES
        self._packets.setdefault(connection, deque()).append((packet, size))
        self._sizes[connection] = self._sizes.get(connection, 0) + size
        self.size += size

    def take_turn(self) -> Iterator[T]:
        """Remove and yield packets until the caller has enough for one turn."""
        self._is_shortest_first = not self._is_shortest_first
        if self._is_shortest_first:
            for connection in sorted(self._packets, key=self._sizes.__getitem__):
                while connection in self._packets:
                    yield self._pop(connection)
        while self._packets:
            connection = next(iter(self._packets))
            self._packets.move_to_end(connection)
            yield self._pop(connection)

    def _pop(self, connection: bytes) -> T:
        packet, size = self._packets[connection].popleft()
        self.size -= size
        self._sizes[connection] -= size
        if not self._packets[connection]:
            del self._packets[connection], self._sizes[connection]
        return packet
