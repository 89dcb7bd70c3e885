"""The connections of one subscriber to the feeds of several nodes, each over any address of its host that answers.

A subscriber sends nothing, so only ZeroMQ's monitor shows which connections are up. `addresses` decides which address
is next.
"""

import time
from collections import Counter
from contextlib import suppress
from typing import Final

import zmq

from .resolver import Addresses, literal, plain
from .sockets import (
    HANDSHAKE_FAILURE_KINDS,
    REFUSED_AGAIN_S,
    Socket,
    end_monitor,
    expect_service_key,
    monitor_connection,
    read_connections,
)

CHECK_MS: Final = 100
"""How often connections are checked while a feed is not connected."""

CHECK_CONNECTED_MS: Final = 1_000
"""How often they are checked while all are."""


class Subscriptions:
    """The connections of a SUB. The thread that reads the SUB owns this."""

    def __init__(self, socket: Socket, endpoints: tuple[str, ...]) -> None:
        """Connect to all endpoints."""
        self._socket = socket
        self._monitor = monitor_connection(socket)
        self._connected: set[str] = set()
        self._refused: dict[str, float] = {}  # since when; ZeroMQ gives up, or retries with the same service key
        self._attempts: Counter[str] = Counter()
        self._fixed = {plain(endpoint) for endpoint in endpoints if literal(endpoint)}
        self._names = [Addresses(endpoint) for endpoint in endpoints if not literal(endpoint)]
        self._places: set[str] = set()  # where the SUB connects to
        self._go()
        self.check()

    def check(self) -> bool:
        """Try the next address for each name that is not connected, if it is time. Return whether all are connected."""
        for event, endpoint in read_connections(self._monitor):
            place = plain(endpoint)
            if event == zmq.EVENT_HANDSHAKE_SUCCEEDED:
                self._refused.pop(place, None)
                self._connected.add(place)
                for addresses in self._names:
                    if addresses.address == place:
                        addresses.connected()
            else:
                self._connected.discard(place)
            if event in HANDSHAKE_FAILURE_KINDS:
                self._refused.setdefault(place, time.monotonic())
        connected = [addresses.address in self._connected for addresses in self._names]
        moves = [
            addresses.reached() if is_up else addresses.unreached()
            for addresses, is_up in zip(self._names, connected, strict=True)
        ]
        again = [place for place, since in self._refused.items() if time.monotonic() - since >= REFUSED_AGAIN_S]
        if any(moves) or again:
            self._go(*again)
        return all(connected)

    def wait(self, timeout_ms: int | None) -> bool:
        """Wait until something has arrived. Return False if nothing did in time."""
        until = None if timeout_ms is None else time.monotonic() + timeout_ms / 1000
        while True:
            step_ms = CHECK_CONNECTED_MS if self.check() else CHECK_MS
            left_ms = step_ms + 1 if until is None else max(0, int((until - time.monotonic()) * 1000))
            if self._socket.poll(min(left_ms, step_ms)):
                return True
            if left_ms <= step_ms:
                return False

    def wait_connected(self, timeout_ms: int) -> bool:
        """Wait until one feed is connected. The subscription is then sent before anything else."""
        until = time.monotonic() + timeout_ms / 1000
        while not self._connected and (left_s := until - time.monotonic()) > 0:
            self._monitor.poll(min(int(left_s * 1000), CHECK_MS))
            self.check()
        return bool(self._connected)

    def close(self) -> None:
        """Close the monitor. Whoever opened the SUB closes it."""
        end_monitor(self._socket, self._monitor)

    def _go(self, *again: str) -> None:
        """Connect to the present address of each endpoint, and to no other: names may exchange their addresses.

        `again`: where to make the connection anew.
        """
        places = self._fixed.union(addresses.address for addresses in self._names if addresses.address)
        self._attempts.update(again)
        ending = (self._places - places).union(again)
        for place in ending:
            self._connected.discard(place)  # ZeroMQ may not report the end
            self._refused.pop(place, None)
            with suppress(zmq.ZMQError):  # ZeroMQ may have given this connection up
                self._socket.disconnect(place)
        for place in places - (self._places - ending):
            expect_service_key(self._socket, self._attempts[place])
            self._socket.connect(place)
        self._places = places
