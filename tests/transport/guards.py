"""A port behind an ingress guard, with fake counters."""

import threading
from collections import Counter

from lessor.transport.ingress.guard import IngressGuard
from lessor.transport.sockets import Context, Socket, bind_publisher, bind_router

from ..support.sockets import RawPeer, zmtp_frame
from ..support.waiting import until

PART = zmtp_frame(bytes(100_000), more=True)


class FakeCounters:
    """Records a guard's counters and warnings."""

    def __init__(self) -> None:
        self.counts: Counter[str] = Counter()
        self.texts: list[str] = []

    def increment(self, name: str, amount: int = 1) -> None:
        self.counts[name] += amount

    def warn(self, name: str, text: str) -> None:
        self.counts[name] += 1
        self.texts.append(text)

    def __getitem__(self, name: str) -> int:
        return self.counts[name]


class GuardedPort:
    """A guarded socket that is read only when the test calls `turn`."""

    def __init__(self, context: Context, endpoint: str, *, feed_bytes: int | None = None) -> None:
        self.number = int(endpoint.rpartition(":")[2])
        self.socket: Socket = (bind_router if feed_bytes is None else bind_publisher)(context, endpoint)
        self.counts = FakeCounters()
        self.read = 0
        self.guard = IngressGuard(self.socket, self.counts, total_max=feed_bytes)

    def peer(self, kind: bytes = b"DEALER") -> RawPeer:
        """Return a connection that has completed its handshake and is tracked by the guard."""
        before = self._connections_so_far()
        peer = RawPeer(self.number).handshake(kind)
        until(lambda: self.guard.check() and self._connections_so_far() > before, "the connection", interval=0.002)
        return peer

    def _connections_so_far(self) -> int:
        """Count open and closed connections together, since a disconnect can be noticed at any time."""
        return self.guard.connection_count + self.counts["connections_ended"]

    def turn(self) -> list[list[bytes]]:
        """Do what an actor does in one turn: read, then check the connections."""
        messages = list(self.guard.iter_messages())
        self.read += len(messages)
        self.guard.check()
        return messages

    def send_until_closed(self, peer: RawPeer, data: bytes = PART) -> int:
        """Send `data` from `peer` until the guard closes the connection; return the number of bytes sent."""
        sent = [0]

        def keep_sending() -> None:
            while peer.send(data):
                sent[0] += len(data)

        sender = threading.Thread(target=keep_sending)
        sender.start()
        until(lambda: self.turn() is not None and not sender.is_alive(), "the connection to be closed", interval=0.001)
        return sent[0]
