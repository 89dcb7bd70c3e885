"""The proposer's actor. It also watches the connections to other proposers: a broken one hints at a dead leader."""

import logging
from collections.abc import Callable
from typing import Any

import zmq
from pykka.messages import ProxyCall

from ..core.ballot import Ballot
from ..core.effects import Address, Role, Send
from ..core.paxos.proposer import Proposer
from ..core.wire.messages import Alive, Leadership, LivenessCheck, Membership, PeerLost
from ..transport.clock import now_ms
from ..transport.sockets import HANDSHAKE_FAILURE_KINDS, Socket, end_monitor, read_events
from .base import Shell, Supervisor
from .inbox import Batch
from .links import Links, RemoteRef

log = logging.getLogger(__name__)

GREETING_EVERY_MS = 1_000
"""How often a node greets its peers. Followers have no other messages for each other, but each must know which peers
are there, and tell one that has lost its directory."""

GREETING_WAITING_MS = 250
"""The same while it waits for `lessor init`, which needs two rounds of greetings."""


class ProposerShell(Shell):
    """Owns the proposer's port. It has no files; its node's acceptor writes its promises."""

    role_name = "proposer"
    turn_order = 3

    def __init__(
        self,
        supervisor: Supervisor,
        links: Links,
        port: Socket,
        members: tuple[int, ...],
        promised: Ballot,
        saved_state: tuple[int, int, int, Membership],
    ) -> None:
        """Take over the bound port. For `saved_state` see the acceptor."""
        super().__init__(supervisor, links)
        self.port = port
        self.members = members
        self.promised = promised
        self.applied, _, self.version, self.membership = saved_state
        self._watched: dict[str, tuple[RemoteRef, Socket]] = {}  # the connection to each endpoint, and its monitor
        self._watched_routes: dict[int, tuple[str, ...]] | None = None
        self._greet_at_ms = 0
        self._leaderless = False

    def set_up(self) -> None:
        """Build the core and watch the peers."""
        own = self.links.sender
        self.core = Proposer(own.node, self.members, self.promised, self.applied, self.version, own.incarnation)
        self.core.step(self.membership)
        self.links.connect(Role.PROPOSER, Role.ACCEPTOR)
        self.inbox.call_regularly(self.links.follow)
        self.inbox.read_from(self.port, self.links.reader(self.port, Role.PROPOSER, self.guard(self.port)))
        self._watch_peers()

    def _watch_peers(self) -> None:
        """Watch the connections to the present peers."""
        if self._watched_routes is self.links.routes:
            return
        self._watched_routes = routes = self.links.routes
        refs = {at: self.links.remote(at, Role.PROPOSER) for endpoints in routes.values() for at in endpoints}
        for endpoint, (watched, monitor) in list(self._watched.items()):
            if refs.get(endpoint) is not watched:
                del self._watched[endpoint]
                self.inbox.stop_reading(monitor)
                end_monitor(watched.socket, monitor)
        for endpoint, ref in refs.items():
            if endpoint not in self._watched:
                monitor = ref.take_monitor()
                self._watched[endpoint] = ref, monitor
                self.inbox.read_from(monitor, self._watch(endpoint, ref, monitor))

    def _watch(self, endpoint: str, ref: RemoteRef, monitor: Socket) -> Callable[[list[Any]], None]:
        def read(batch: list[Any]) -> None:
            lost = failed = connected = False
            if ref.socket.closed:
                read_events(monitor)
                return
            for event in self.links.learn(ref, monitor):
                lost |= event == zmq.EVENT_DISCONNECTED and not failed  # a failed handshake made no connection
                failed = event in HANDSHAKE_FAILURE_KINDS
                connected |= event == zmq.EVENT_HANDSHAKE_SUCCEEDED
            if lost:
                batch.extend(PeerLost(peer) for peer, endpoints in self.links.routes.items() if endpoint in endpoints)
            if connected:  # if the peer has lost its directory and founded a cluster, every moment counts
                self.links.send_hello(Role.PROPOSER)

        return read

    def on_receive(self, batch: Batch) -> None:
        """Handle a batch. Every second, greet the peers and log what is wrong with them."""
        super().on_receive(batch)
        now, waits = now_ms(), self.links.headers.founding.waits
        if now >= self._greet_at_ms:
            self._greet_at_ms = now + (GREETING_WAITING_MS if waits else GREETING_EVERY_MS)
            reached = self.links.send_hello(Role.PROPOSER)
            admission = self.links.admission
            for line in self.links.peers.check(now, reached):
                if admission.membership.votes or admission.waits:  # the others ignore a node that was removed
                    log.warning("%s", line)
            self.links.headers.heard_lately = self.links.peers.heard_lately()
        if waits:
            self.inbox.wake_at_ms = min(self.core.wake_at_ms, self._greet_at_ms)
        self._watch_peers()

    def send_all(self, sends: list[Send]) -> None:
        """Log a change of leadership, then send."""
        if self.core.warning:
            log.warning("node %d steps down: %s", self.links.sender.node, self.core.warning)
            self.core.warning = ""
        for place, item in enumerate(sends):
            kind = type(item.message)
            if kind is LivenessCheck:
                sends[place] = self._as_call(item)
            elif kind is Leadership and item.to == Address(self.links.sender.node, Role.GATEWAY):
                self._log(item.message)
        self.links.send_all(sends)
        # `lessor bench` shows their ratio: the mean size of a batch
        self.links.counters.put("batches", self.core.counters.batches)
        self.links.counters.put("batched_commands", self.core.counters.commands)

    def _as_call(self, question: Send) -> Send:
        """Let the other role answer between two of its batches, which it cannot if it hangs."""
        assert isinstance(question.to, Address)
        answer = Send(Address(question.to.node, Role.PROPOSER), Alive(question.to.role))
        return Send(question.to, ProxyCall(("send_all",), ([answer],), {}))

    def _log(self, leadership: Leadership) -> None:
        node = self.links.sender.node
        if leadership.leader == node:
            log.info("node %d leads under ballot %s", node, leadership.ballot)
        elif leadership.leader:
            log.info("node %d follows node %d under ballot %s", node, leadership.leader, leadership.ballot)
        else:  # log this once: without a majority, one election after another fails
            level = logging.DEBUG if self._leaderless else logging.INFO
            log.log(level, "node %d is %s; no leader is known", node, leadership.role)
        self._leaderless = not leadership.leader

    def tear_down(self) -> None:
        """Close the port and the monitors."""
        for watched, monitor in self._watched.values():
            end_monitor(watched.socket, monitor)
        self.port.close()
