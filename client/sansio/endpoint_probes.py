"""Detects endpoints that belong to different clusters, without any I/O. Each would grant the same lock (P3).

A probe is a status request, whose response has the identity of the node's cluster. In a *round*, all endpoints that the
user gave are probed. The first request of a client starts one, and so does an endpoint that shows an unexpected
identity later. Besides, each new connection is probed once.

An identity counts only as long as its connection lasts. So a cluster that was replaced or restored is no conflict.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from ...core.wire import versions
from ...core.wire.requests import Announce, StatusAnswer, StatusRequest
from ...transport.packets import encode_packet
from ...transport.resolver import literal

CONNECT_WAIT_MS: Final = 200
"""How long requests wait for an endpoint without a connection, after another one has responded. Counted from then, it
does not depend on how distant or busy the client is. An address that refuses the connection is not waited for."""

RESPONSE_WAIT_MS: Final = 500
"""How long requests wait for an endpoint that has a connection, so that its process is running; or for a first one."""

ROUND_MS: Final = 2_000
"""How long a round goes on after its first response. A late response still stops later requests."""

RETRY_MS: Final = 20
"""The first wait before a probe that found no connection is sent again; it doubles up to `REPEAT_MS`."""

REPEAT_MS: Final = 1_000
"""How often a probe without a response is repeated, and how often the endpoints in a conflict are probed."""


@dataclass(slots=True)
class _Probe:
    """A probe without a response."""

    number: int
    send_at_ms: int
    connected_at_ms: int | None
    retry_ms: int = RETRY_MS
    refused: bool = False


class EndpointProbes:
    """What the endpoints of one client have shown of their clusters. With a single endpoint, it does nothing."""

    def __init__(self, own: Sequence[str]) -> None:
        self._own = tuple(dict.fromkeys(own))
        self._enabled = len(self._own) > 1
        self._identities: dict[str, int] = {}  # never 0: a node that is old or has no state yet conflicts with none
        self._probes: dict[str, _Probe] = {}
        self._connected: set[str] = set()
        self._last_number = 0
        self._round_at_ms: int | None = None  # when the present round began
        self._responded_at_ms: int | None = None  # its first response
        self._used: set[str] = set()  # endpoints that have got requests; their connections stay open
        self._probed: dict[str, None] = {}  # the other endpoints that have a socket

    # --- results -----------------------------------------------------------------------------------------------------

    def conflict(self) -> str:
        """Return the error message if two endpoints belong to different clusters, otherwise ""."""
        if len(self._identities) < 2 or len(set(self._identities.values())) < 2:
            return ""
        (first, identity), *others = sorted(self._identities.items())
        second = next(endpoint for endpoint, other in others if other != identity)
        return (
            f"{first} and {second} belong to different clusters, which could both grant the same lock: give only the "
            "endpoints of one cluster, or stop the nodes of the other (`lessor doctor` shows which they are)"
        )

    def agree(self, now_ms: int) -> bool:
        """Return whether new requests may be sent: there is no conflict, and no response is worth waiting for."""
        return self.idle or (now_ms >= self._wait_until_ms() and not self.conflict())

    @property
    def idle(self) -> bool:
        """Whether there is nothing to probe or to compare, as nearly always."""
        return self._round_at_ms is None and not self._probes and len(self._identities) < 2

    def is_foreign(self, endpoint: str, cluster: int, now_ms: int) -> bool:
        """Return whether an endpoint belongs to another cluster than `cluster`, and that one may still be there."""
        if not cluster or self._identities.get(endpoint, cluster) == cluster:
            return False
        return cluster in self._identities.values() or now_ms < self._wait_until_ms()

    def _wait_until_ms(self) -> int:
        if self._round_at_ms is None:
            return 0
        waits = [0]
        for probe in self._probes.values():
            if probe.connected_at_ms is not None:
                waits.append(probe.connected_at_ms + RESPONSE_WAIT_MS)
            elif not probe.refused and self._responded_at_ms is None:
                waits.append(self._round_at_ms + RESPONSE_WAIT_MS)
            elif not probe.refused and self._responded_at_ms is not None:
                waits.append(self._responded_at_ms + CONNECT_WAIT_MS)
        return max(waits)

    # --- events ------------------------------------------------------------------------------------------------------

    def start(self, now_ms: int) -> None:
        """Begin the first round, unless there was one."""
        if self._enabled and not self._last_number:
            self._begin_round(now_ms)

    def connected(self, endpoint: str, now_ms: int) -> None:
        """Probe a new connection."""
        self._identities.pop(endpoint, None)
        if self._enabled and endpoint in self._own:
            self._connected.add(endpoint)
            self._probe(endpoint, now_ms)

    def disconnected(self, endpoint: str) -> None:
        """Forget the identity of an endpoint: another cluster may be there next."""
        self._identities.pop(endpoint, None)
        self._connected.discard(endpoint)
        if self._round_at_ms is None:
            self._probes.pop(endpoint, None)
        elif (probe := self._probes.get(endpoint)) is not None:
            probe.connected_at_ms = None
            probe.refused = literal(endpoint)  # a host name may have further addresses

    def not_sent(self, endpoint: str, now_ms: int) -> None:
        """Retry a probe that found no connection: the addresses of a host are tried only while the client sends."""
        self._identities.pop(endpoint, None)
        if self._round_at_ms is None and endpoint not in self._connected:
            self._probes.pop(endpoint, None)
        elif (probe := self._probes.get(endpoint)) is not None:
            probe.send_at_ms, probe.retry_ms = now_ms + probe.retry_ms, min(2 * probe.retry_ms, REPEAT_MS)

    def used(self, endpoint: str) -> None:
        """Note that requests go to this endpoint."""
        self._used.add(endpoint)
        self._probed.pop(endpoint, None)

    def status(self, endpoint: str, status: StatusAnswer, cluster: int, now_ms: int) -> None:
        """Take the response to a probe. `cluster` is the one that has answered the client's requests so far."""
        probe = self._probes.get(endpoint)
        if probe is not None and probe.number == status.number:  # otherwise it came over an earlier connection
            del self._probes[endpoint]
            self.answer(endpoint, status.identity, cluster, now_ms)

    def answer(self, endpoint: str, identity: int, cluster: int, now_ms: int) -> None:
        """Take the identity in any response."""
        if not self._enabled:
            return
        if identity and identity != self._identities.get(endpoint):
            unexpected = {cluster, *self._identities.values()} - {0, identity}
            if unexpected and self._round_at_ms is None and not self.conflict():
                self._begin_round(now_ms)
            self._identities[endpoint] = identity
        if self._round_at_ms is not None and self._responded_at_ms is None:
            self._responded_at_ms = now_ms

    def _begin_round(self, now_ms: int) -> None:
        self._round_at_ms, self._responded_at_ms = now_ms, None
        self._identities.clear()  # a connection may be dead without having broken yet
        self._probes.clear()
        for endpoint in self._own:
            self._probe(endpoint, now_ms)

    def _probe(self, endpoint: str, at_ms: int) -> None:
        self._last_number += 1
        self._probes[endpoint] = _Probe(self._last_number, at_ms, at_ms if endpoint in self._connected else None)

    # --- output ------------------------------------------------------------------------------------------------------

    def take_output(self, now_ms: int) -> list[tuple[str, bytes]]:
        """Return the probes to send now, each with its endpoint."""
        if self._responded_at_ms is not None and (not self._probes or now_ms >= self._responded_at_ms + ROUND_MS):
            self._round_at_ms = self._responded_at_ms = None
            self._probes.clear()
        if self._round_at_ms is None and self.conflict():  # sending shows soonest that a connection has broken
            for endpoint in self._identities:
                if endpoint not in self._probes:
                    self._probe(endpoint, now_ms + REPEAT_MS)
        out = []
        for endpoint, probe in self._probes.items():
            if now_ms >= probe.send_at_ms:
                probe.send_at_ms = now_ms + REPEAT_MS
                out.append((endpoint, encode_packet([Announce(versions.LATEST), StatusRequest(probe.number)])))
                if endpoint not in self._used:
                    self._probed[endpoint] = None
        return out

    def take_unused(self, target: str) -> list[str]:
        """Return the endpoints whose sockets were opened only for probes and are no longer needed, and forget them.

        Otherwise every follower would keep a connection for each client of the leader.
        """
        if not self._probed or self._round_at_ms is not None or self.conflict():
            return []
        unused = [endpoint for endpoint in self._probed if endpoint != target]
        for endpoint in unused:
            del self._probed[endpoint]
            self.disconnected(endpoint)
        return unused

    def wake_at_ms(self, now_ms: int) -> int | None:
        """Return the next time after now at which something is due."""
        if not self._probes:
            return None
        due = [self._wait_until_ms(), *[probe.send_at_ms for probe in self._probes.values()]]
        if self._responded_at_ms is not None:
            due.append(self._responded_at_ms + ROUND_MS)
        return min([at_ms for at_ms in due if at_ms > now_ms], default=None)
