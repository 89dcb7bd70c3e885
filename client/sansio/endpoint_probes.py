"""Detects endpoints that belong to different clusters, which could both grant the same lock (P3).

A probe is a status request; its response carries the identity of the node's cluster. A *round* probes every configured
endpoint. The client's first request starts a round, as does any endpoint that later reports an unexpected identity. In
addition, each new connection is probed once.

A host name may lead to several servers, so a round also probes the addresses that the name's own socket is not using.

An identity is valid only while its connection lasts, so a cluster that was replaced or restored causes no conflict.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from ...core.text import format_command
from ...core.wire import versions
from ...core.wire.requests import Announce, StatusRequest, StatusResponse
from ...transport.packets import encode_packet
from ...transport.resolver import is_ip_literal

CONNECT_WAIT_MS: Final = 200
"""How long requests wait for an unconnected endpoint. It is measured from the first response from any other endpoint,
so it does not depend on the client's latency or load. Requests do not wait for an address that refuses the
connection."""

RESPONSE_WAIT_MS: Final = 500
"""How long requests wait for a connected (and therefore running) endpoint, or for the round's first response."""

ROUND_MS: Final = 2_000
"""How long a round continues after its first response. A conflict that is found late still blocks later requests."""

RETRY_MS: Final = 20
"""The initial backoff for a probe that could not be sent; it doubles up to `REPEAT_MS`."""

REPEAT_MS: Final = 1_000
"""The interval at which unanswered probes are resent, and at which conflicting endpoints are probed."""

OTHER_FAMILY_DELAY_MS: Final = 1_000
"""How long after a name's connection its addresses of the other IP version are compared. They usually lead to the same
servers or nowhere, as with `localhost`, so dialing them at once would slow every first lock for nothing."""

ADDRESSES_MAX: Final = 16
"""How many addresses of one name are probed. Each takes four file descriptors, and a cluster has far fewer nodes."""


@dataclass(slots=True, eq=False, repr=False)
class _Probe:
    """A probe that is awaiting its response."""

    number: int
    send_at_ms: int
    connected_at_ms: int | None
    retry_ms: int = RETRY_MS
    is_awaited: bool = True  # whether requests wait for it even while it has no connection


class EndpointProbes:
    """Compares the cluster identities that a client's endpoints report. Inactive with a single address."""

    def __init__(self, configured: Sequence[str]) -> None:
        self._configured = tuple(dict.fromkeys(configured))
        self._names: dict[str, str] = {}  # for each address of a name that has several, the configured endpoint
        self._resolved: dict[str, tuple[Sequence[str], str]] = {}  # each name's addresses, and the one its socket uses
        self._reached_names: set[str] = set()  # those that have had a connection
        self._has_all_families = False
        self._enabled = len(self._configured) > 1
        self.on_conflict: Callable[[str], None] = lambda _: None  # called with the message when a conflict begins
        self._identities: dict[str, int] = {}  # never 0: an old or uninitialized node cannot cause a conflict
        self._probes: dict[str, _Probe] = {}
        self._connected: set[str] = set()
        self._last_number = 0
        self._round_start_ms: int | None = None  # when the current round started
        self._responded_at_ms: int | None = None  # when its first response arrived
        self._used: set[str] = set()  # endpoints that have received requests; their connections stay open
        self._probe_only: dict[str, None] = {}  # the other endpoints that have a socket

    # --- results -----------------------------------------------------------------------------------------------------

    def find_conflict(self) -> str:
        """Return the error message if two endpoints belong to different clusters, otherwise ""."""
        if len(self._identities) < 2 or len(set(self._identities.values())) < 2:
            return ""
        (first, identity), *others = sorted(self._identities.items())
        second = next(endpoint for endpoint, other in others if other != identity)
        if (name := self._names.get(first, first)) == self._names.get(second, second):
            return (
                f"{name} leads to {' and '.join(self._list_addresses(name))}, which belong to different clusters and "
                "could grant the same lock; run only one replica, and stop the one that was started last"
            )
        doctor = format_command("doctor", endpoints=",".join(self._configured))
        return (
            f"{first} and {second} belong to different clusters, which could both grant the same lock; configure "
            f"only the endpoints of one cluster, or stop the other cluster's nodes (`{doctor}` lists them)"
        )

    def can_send(self, now_ms: int) -> bool:
        """Return whether new requests may be sent: there is no conflict, and no probe is worth waiting for."""
        return self.is_idle or (now_ms >= self._wait_until_ms() and not self.find_conflict())

    @property
    def is_idle(self) -> bool:
        """Whether there is nothing to probe and no conflict, which is the usual case."""
        return self._round_start_ms is None and not self._probes and len({*self._identities.values()}) < 2

    def _list_addresses(self, name: str) -> list[str]:
        return sorted([address for address, its_name in self._names.items() if its_name == name])

    def is_address(self, endpoint: str) -> bool:
        """Return whether an endpoint is probed because a configured name resolves to it."""
        return endpoint in self._names

    def is_foreign(self, endpoint: str, cluster: int, now_ms: int) -> bool:
        """Return whether an endpoint belongs to a different cluster while `cluster` may still be running."""
        if not cluster or self._identities.get(endpoint, cluster) == cluster:
            return False
        return cluster in self._identities.values() or now_ms < self._wait_until_ms()

    def _wait_until_ms(self) -> int:
        if self._round_start_ms is None:
            return 0
        deadlines = [0]
        for probe in self._probes.values():
            if probe.connected_at_ms is not None:
                deadlines.append(probe.connected_at_ms + RESPONSE_WAIT_MS)
            elif not probe.is_awaited:
                continue
            elif self._responded_at_ms is None:
                deadlines.append(self._round_start_ms + RESPONSE_WAIT_MS)
            else:
                deadlines.append(self._responded_at_ms + CONNECT_WAIT_MS)
        return max(deadlines)

    # --- events ------------------------------------------------------------------------------------------------------

    def start(self, now_ms: int) -> None:
        """Start the first round. Later calls have no effect."""
        if self._enabled and not self._last_number:
            self._begin_round(now_ms)

    def set_addresses(self, name: str, addresses: Sequence[str], dialed: str, now_ms: int) -> None:
        """Note what a configured endpoint resolves to, and which address its socket is using. Probe any new ones."""
        if name not in self._configured or not addresses:
            return
        _, previous = self._resolved.get(name, ((), ""))
        self._resolved[name] = addresses, dialed
        current = [each for each in sorted(addresses) if self._has_all_families or _is_ipv6(each) == _is_ipv6(dialed)]
        current = current[:ADDRESSES_MAX] if len(current) > 1 else []
        for former in self._list_addresses(name):
            if former not in current:
                del self._names[former]
                self._identities.pop(former, None)
                self._probes.pop(former, None)
        new = [address for address in current if address not in self._names and address not in self._configured]
        self._names |= dict.fromkeys(new, name)
        self._enabled |= bool(new)
        # Only the first use of a name waits. Records that keep changing must not keep stalling requests.
        is_awaited = name not in self._reached_names
        if self._round_start_ms is not None:
            for address in (*new, previous):  # the socket may have left an address only because it was slow
                if address in self._names and address != dialed and address not in self._probes:
                    self._probe(address, now_ms, is_awaited=is_awaited)
        elif new:
            self._begin_round(now_ms, is_awaited=is_awaited)

    def lacks_families(self, endpoint: str) -> bool:
        """Return whether an endpoint is a name of which only one address family is compared so far."""
        return endpoint in self._resolved and not self._has_all_families

    def add_families(self, now_ms: int) -> None:
        """Compare the addresses of every family from now on. See `OTHER_FAMILY_DELAY_MS`."""
        self._has_all_families = True
        for name, (addresses, dialed) in list(self._resolved.items()):
            self.set_addresses(name, addresses, dialed, now_ms)

    def handle_connect(self, endpoint: str, now_ms: int) -> None:
        """Probe a new connection."""
        self._identities.pop(endpoint, None)
        self._connected.add(endpoint)
        if endpoint in self._resolved:
            self._reached_names.add(endpoint)
        if self._enabled and (endpoint in self._configured or endpoint in self._names):
            self._probe(endpoint, now_ms)

    def handle_disconnect(self, endpoint: str) -> None:
        """Forget the identity of an endpoint, since the next connection may reach a different cluster."""
        self._identities.pop(endpoint, None)
        self._connected.discard(endpoint)
        if self._round_start_ms is None:
            self._probes.pop(endpoint, None)
        elif (probe := self._probes.get(endpoint)) is not None:
            probe.connected_at_ms = None
            probe.is_awaited = not is_ip_literal(endpoint)  # a host name may have other addresses

    def handle_send_failure(self, endpoint: str, now_ms: int) -> None:
        """Retry a probe that could not be sent, since a host's other addresses are tried only when the client sends."""
        self._identities.pop(endpoint, None)
        if self._round_start_ms is None and endpoint not in self._connected:
            self._probes.pop(endpoint, None)
        elif (probe := self._probes.get(endpoint)) is not None:
            probe.send_at_ms, probe.retry_ms = now_ms + probe.retry_ms, min(2 * probe.retry_ms, REPEAT_MS)

    def mark_used(self, endpoint: str) -> None:
        """Record that requests are being sent to this endpoint, so that its connection stays open."""
        self._used.add(endpoint)
        self._probe_only.pop(endpoint, None)

    def handle_status(self, endpoint: str, status: StatusResponse, cluster: int, now_ms: int) -> None:
        """Handle the response to a probe. `cluster` is the one that has served the client's requests so far."""
        probe = self._probes.get(endpoint)
        if probe is not None and probe.number == status.number:  # otherwise it is from an earlier connection
            del self._probes[endpoint]
            self.record_identity(endpoint, status.identity, cluster, now_ms)

    def record_identity(self, endpoint: str, identity: int, cluster: int, now_ms: int) -> None:
        """Record the cluster identity from a response of any kind."""
        if not self._enabled:
            return
        if identity and identity != self._identities.get(endpoint):
            unexpected = {cluster, *self._identities.values()} - {0, identity}
            had_conflict = bool(unexpected and self.find_conflict())
            if unexpected and self._round_start_ms is None and not had_conflict:
                self._begin_round(now_ms)
            self._identities[endpoint] = identity
            if unexpected and not had_conflict and (conflict := self.find_conflict()):
                self.on_conflict(conflict)
        if self._round_start_ms is not None and self._responded_at_ms is None:
            self._responded_at_ms = now_ms

    def _begin_round(self, now_ms: int, *, is_awaited: bool = True) -> None:
        self._round_start_ms, self._responded_at_ms = now_ms, None
        self._identities.clear()  # a connection may have died without the client noticing yet
        self._probes.clear()
        others = [address for address, name in self._names.items() if address != self._resolved[name][1]]
        for endpoint in (*self._configured, *others):
            self._probe(endpoint, now_ms, is_awaited=is_awaited)

    def _probe(self, endpoint: str, at_ms: int, *, is_awaited: bool = True) -> None:
        self._last_number += 1
        connected_at_ms = at_ms if endpoint in self._connected else None
        self._probes[endpoint] = _Probe(self._last_number, at_ms, connected_at_ms, is_awaited=is_awaited)

    # --- output ------------------------------------------------------------------------------------------------------

    def take_output(self, now_ms: int) -> list[tuple[str, bytes]]:
        """Return the probes to send now, each with its endpoint."""
        if self._responded_at_ms is not None and (not self._probes or now_ms >= self._responded_at_ms + ROUND_MS):
            self._round_start_ms = self._responded_at_ms = None
            self._probes.clear()
        if self._round_start_ms is None and self.find_conflict():  # sending detects a dead connection soonest
            for endpoint in self._identities:
                if endpoint not in self._probes:
                    self._probe(endpoint, now_ms + REPEAT_MS)
        packets = []
        for endpoint, probe in self._probes.items():
            if now_ms >= probe.send_at_ms:
                probe.send_at_ms = now_ms + REPEAT_MS
                packets.append((endpoint, encode_packet([Announce(versions.LATEST), StatusRequest(probe.number)])))
                if endpoint not in self._used:
                    self._probe_only[endpoint] = None
        return packets

    def pop_idle_endpoints(self, target: str) -> list[str]:
        """Remove and return the endpoints whose sockets were opened only for probes and are no longer needed.

        If these sockets stayed open, every follower would keep a connection to each of the leader's clients.
        """
        if not self._probe_only or self._round_start_ms is not None or self.find_conflict():
            return []
        unused = [endpoint for endpoint in self._probe_only if endpoint != target]
        for endpoint in unused:
            del self._probe_only[endpoint]
            self.handle_disconnect(endpoint)
        return unused

    def wake_at_ms(self, now_ms: int) -> int | None:
        """Return the next future time at which something is due, or None."""
        if not self._probes:
            return None
        due = [self._wait_until_ms(), *[probe.send_at_ms for probe in self._probes.values()]]
        if self._responded_at_ms is not None:
            due.append(self._responded_at_ms + ROUND_MS)
        return min([at_ms for at_ms in due if at_ms > now_ms], default=None)


def _is_ipv6(endpoint: str) -> bool:
    return "[" in endpoint
