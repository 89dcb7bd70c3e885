"""The proposer's actor. It also monitors connections to other proposers, since a disconnect suggests a dead leader."""

import logging
from collections.abc import Callable
from typing import Any

import zmq
from pykka.messages import ProxyCall

from ..core.ballot import Ballot
from ..core.effects import Address, Role, Send
from ..core.paxos.proposer import Proposer
from ..core.wire.messages import Alive, Leadership, LivenessCheck, PeerLost
from ..platforms.clock import now_ms
from ..transport.sockets import HANDSHAKE_FAILURE_EVENTS, Socket, close_monitor, read_events
from .base import RoleActor, SavedState, Supervisor
from .inbox import Batch
from .links import Links, RemoteRef

log = logging.getLogger(__name__)

HELLO_INTERVAL_MS = 1_000
"""How often to send a hello to each peer. Followers exchange no other messages, but each one needs to know which
peers are up. A hello also lets a peer discover that it has lost its data directory."""

HELLO_INTERVAL_WAITING_MS = 250
"""The hello interval while waiting for `lessor init`, which takes two rounds of hellos."""

OWN_PROBE_INTERVALS_MS = (100, 2_000)
"""The first and the longest interval between probes of a withheld address, whose name may be slow to resolve."""

NEVER_MS = 3_600_000


class ProposerActor(RoleActor):
    """Owns the proposer's port. It has no storage, because the local acceptor persists its promises."""

    role_name = "proposer"
    turn_order = 3
    core: Proposer

    def __init__(
        self,
        supervisor: Supervisor,
        links: Links,
        port: Socket,
        members: tuple[int, ...],
        promised: Ballot,
        saved_state: SavedState,
    ) -> None:
        super().__init__(supervisor, links)
        self.port = port
        self.members = members
        self.promised = promised
        self.applied_upto, _, self.version, self.membership, _ = saved_state
        self._monitors: dict[str, tuple[RemoteRef, Socket]] = {}  # by endpoint
        self._monitored_routes: dict[int, tuple[str, ...]] | None = None
        self._next_hello_ms = 0
        self._probe_interval_ms = OWN_PROBE_INTERVALS_MS[0]
        self._leaderless = False

    def set_up(self) -> None:
        sender = self.links.sender
        self.core = Proposer(
            sender.node, self.members, self.promised, self.applied_upto, self.version, sender.incarnation
        )
        self.core.step(self.membership)
        self.links.connect(Role.PROPOSER, Role.ACCEPTOR)
        self.inbox.call_periodically(self.links.maintain_connections)
        self.inbox.add_reader(self.port, self.links.make_reader(self.port, Role.PROPOSER, self.add_guard(self.port)))
        if self.links.policy.withheld.find(self.links.policy.membership):
            self.inbox.call_periodically(self._probe_own_address)
        self._update_monitors()

    def _probe_own_address(self) -> int:
        self._probe_interval_ms = min(self._probe_interval_ms * 5 // 4, OWN_PROBE_INTERVALS_MS[1])
        return self._probe_interval_ms if self.links.probe_own_address(self.rng.random) else NEVER_MS

    def _update_monitors(self) -> None:
        """Monitor the connections to the current peers, and stop monitoring any others."""
        if self._monitored_routes is self.links.routes:
            return
        self._monitored_routes = routes = self.links.routes
        refs = {
            endpoint: self.links.get_remote(endpoint, Role.PROPOSER)
            for endpoints in routes.values()
            for endpoint in endpoints
        }
        for endpoint, (ref, monitor) in list(self._monitors.items()):
            if refs.get(endpoint) is not ref:
                del self._monitors[endpoint]
                self.inbox.remove_reader(monitor)
                close_monitor(ref.socket, monitor)
        for endpoint, ref in refs.items():
            if endpoint not in self._monitors:
                monitor = ref.take_monitor()
                self._monitors[endpoint] = ref, monitor
                self.inbox.add_reader(monitor, self._make_monitor_reader(endpoint, ref, monitor))

    def _make_monitor_reader(self, endpoint: str, ref: RemoteRef, monitor: Socket) -> Callable[[list[Any]], None]:
        def read(batch: list[Any]) -> None:
            disconnected = handshake_failed = connected = False
            if ref.socket.closed:
                read_events(monitor)
                return
            for event in self.links.read_monitor(ref, monitor):
                # A disconnect that follows a failed handshake does not count as a lost connection.
                disconnected |= event == zmq.EVENT_DISCONNECTED and not handshake_failed
                handshake_failed = event in HANDSHAKE_FAILURE_EVENTS
                connected |= event == zmq.EVENT_HANDSHAKE_SUCCEEDED
            if disconnected:
                batch.extend(PeerLost(peer) for peer, endpoints in self.links.routes.items() if endpoint in endpoints)
            if connected:  # say hello immediately: a peer that lost its data may have bootstrapped a new cluster
                self.links.send_hello(Role.PROPOSER)

        return read

    def on_receive(self, batch: Batch) -> None:
        """Handle a batch. Periodically send hellos to the peers and log any problems with them."""
        super().on_receive(batch)
        now, is_waiting = now_ms(), self.links.peer_state.bootstrapper.can_bootstrap
        if now >= self._next_hello_ms:
            self._next_hello_ms = now + (HELLO_INTERVAL_WAITING_MS if is_waiting else HELLO_INTERVAL_MS)
            connected = self.links.send_hello(Role.PROPOSER)
            policy = self.links.policy
            for line in self.links.peers.check(now, connected):
                if policy.membership.is_voter or policy.is_joining:  # a removed node is expected to be ignored
                    log.warning("%s", line)
            self.links.peer_state.boots.check(self.links.peer_state.is_stale)
            self.links.peer_state.recently_seen = self.links.peers.get_recently_seen()
        if is_waiting:
            self.inbox.wake_at_ms = min(self.core.wake_at_ms, self._next_hello_ms)
        self._update_monitors()

    def send_all(self, sends: list[Send]) -> None:
        """Log leadership changes, then send."""
        if self.core.warning:
            log.warning("node %d is stepping down: %s", self.links.sender.node, self.core.warning)
            self.core.warning = ""
        for index, item in enumerate(sends):
            message = item.message
            if type(message) is LivenessCheck:
                sends[index] = self._to_proxy_call(item)
            elif type(message) is Leadership and item.to == Address(self.links.sender.node, Role.GATEWAY):
                self._log_leadership(message)
        self.links.send_all(sends)
        # `lessor bench` divides these to get the mean batch size.
        self.links.counters.set("batches", self.core.counters.batches)
        self.links.counters.set("batched_commands", self.core.counters.commands)

    def _to_proxy_call(self, check: Send) -> Send:
        """Turn a liveness check into a call that the target runs between batches. A hung role thus never replies."""
        assert isinstance(check.to, Address)
        reply = Send(Address(check.to.node, Role.PROPOSER), Alive(check.to.role))
        return Send(check.to, ProxyCall(("send_all",), ([reply],), {}))

    def _log_leadership(self, leadership: Leadership) -> None:
        node = self.links.sender.node
        if leadership.leader == node:
            log.info("node %d leads under ballot %s", node, leadership.ballot)
        elif leadership.leader:
            log.info("node %d is following node %d under ballot %s", node, leadership.leader, leadership.ballot)
        else:  # log this only once, because elections keep failing as long as there is no quorum
            level = logging.DEBUG if self._leaderless else logging.INFO
            log.log(level, "node %d is %s; no leader is known", node, leadership.role)
        self._leaderless = not leadership.leader

    def tear_down(self) -> None:
        for ref, monitor in self._monitors.values():
            close_monitor(ref.socket, monitor)
        self.port.close()
