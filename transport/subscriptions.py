"""Keeps one SUB socket connected to the feeds of several nodes.

A subscriber sends nothing, so only the socket's monitor reveals which connections are up. For endpoints with a host
name, an `AddressSelector` chooses the address to try next.
"""

import time
from collections import Counter
from contextlib import suppress
from typing import Final

import zmq

from .resolver import AddressSelector, is_ip_literal, normalize_endpoint
from .sockets import (
    HANDSHAKE_FAILURE_EVENTS,
    REFUSED_RETRY_S,
    Socket,
    close_monitor,
    monitor_connection,
    read_endpoint_events,
    select_service_key,
)

CHECK_MS: Final = 100
"""The interval between connection checks while any feed is disconnected."""

CHECK_CONNECTED_MS: Final = 1_000
"""The interval between connection checks while all feeds are connected."""


class Subscriptions:
    """The connections of a SUB socket. Owned by the thread that reads the socket."""

    def __init__(self, socket: Socket, endpoints: tuple[str, ...]) -> None:
        self._socket = socket
        self._monitor = monitor_connection(socket)
        self._connected: set[str] = set()
        # We retry failed handshakes ourselves, because ZeroMQ either gives up or reuses the same service key.
        self._refused_at: dict[str, float] = {}
        self._attempts: Counter[str] = Counter()
        self._static_addresses = {normalize_endpoint(endpoint) for endpoint in endpoints if is_ip_literal(endpoint)}
        self._selectors = [AddressSelector(endpoint) for endpoint in endpoints if not is_ip_literal(endpoint)]
        self._targets: set[str] = set()  # the addresses passed to `connect`
        self._update_connections()
        self.check()

    @property
    def is_connected(self) -> bool:
        """Whether at least one feed was connected at the last `check`."""
        return bool(self._connected)

    def fileno(self) -> int:
        """Return a descriptor that becomes readable when `check` has news."""
        return int(self._monitor.fileno())

    def check(self) -> bool:
        """Perform any address switches and handshake retries that are due.

        Return whether all endpoints that use a host name are connected.
        """
        self._read_monitor()
        is_connected = [selector.address in self._connected for selector in self._selectors]
        new_addresses = [
            selector.on_reachable() if is_up else selector.on_unreachable()
            for selector, is_up in zip(self._selectors, is_connected, strict=True)
        ]
        retries = [
            address for address, since in self._refused_at.items() if time.monotonic() - since >= REFUSED_RETRY_S
        ]
        if any(new_addresses) or retries:
            self._update_connections(*retries)
        return all(is_connected)

    def wait(self, timeout_ms: int | None) -> bool:
        """Wait for a message. Return False on timeout."""
        deadline = None if timeout_ms is None else time.monotonic() + timeout_ms / 1000
        while True:
            step_ms = CHECK_CONNECTED_MS if self.check() else CHECK_MS
            remaining_ms = step_ms + 1 if deadline is None else max(0, int((deadline - time.monotonic()) * 1000))
            if self._socket.poll(min(remaining_ms, step_ms)):
                return True
            if remaining_ms <= step_ms:
                return False

    def wait_connected(self, timeout_ms: int) -> bool:
        """Wait until at least one feed is connected. Return False on timeout."""
        deadline = time.monotonic() + timeout_ms / 1000
        while not self._connected and (remaining_s := deadline - time.monotonic()) > 0:
            self._monitor.poll(min(int(remaining_s * 1000), CHECK_MS))
            self.check()
        return self.is_connected

    def close(self) -> None:
        """Close the monitor. The caller remains responsible for the SUB socket."""
        close_monitor(self._socket, self._monitor)

    def _read_monitor(self) -> None:
        for event, endpoint in read_endpoint_events(self._monitor):
            address = normalize_endpoint(endpoint)
            if event == zmq.EVENT_HANDSHAKE_SUCCEEDED:
                self._refused_at.pop(address, None)
                self._connected.add(address)
                for selector in self._selectors:
                    if selector.address == address:
                        selector.on_connect()
            else:
                self._connected.discard(address)
            if event in HANDSHAKE_FAILURE_EVENTS:
                self._refused_at.setdefault(address, time.monotonic())

    def _update_connections(self, *retries: str) -> None:
        """Connect to each endpoint's current address, drop all other connections, and reconnect to those in `retries`.

        The addresses are reconciled as a set, because two host names may swap addresses.
        """
        targets = self._static_addresses.union(selector.address for selector in self._selectors if selector.address)
        self._attempts.update(retries)
        stale = (self._targets - targets).union(retries)
        for address in stale:
            self._connected.discard(address)  # ZeroMQ may not report this disconnect
            self._refused_at.pop(address, None)
            with suppress(zmq.ZMQError):  # ZeroMQ may already have dropped the connection
                self._socket.disconnect(address)
        for address in targets - (self._targets - stale):
            select_service_key(self._socket, self._attempts[address])
            self._socket.connect(address)
        self._targets = targets
