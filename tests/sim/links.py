"""The simulated counterpart of actors/links.py: `PeerPolicy` routes outgoing packets and filters incoming ones."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from lessor.actors.links import STALE_ROUTE_S
from lessor.actors.proposer import HELLO_INTERVAL_MS, HELLO_INTERVAL_WAITING_MS
from lessor.core.effects import Role
from lessor.core.members.bootstrap import Bootstrapper
from lessor.core.members.peer_policy import JOINING, Origin, PeerPolicy, SenderKind
from lessor.core.paxos.rollback import UNKNOWN_POSITION, PeerJournals
from lessor.core.wire.messages import InboundPositionQuery, JournalPosition, PeerHello, PositionQuery

from .clock import MS

if TYPE_CHECKING:
    from .node import Node


@dataclass(frozen=True, slots=True)
class Header:
    """The metadata of a packet."""

    sender: "Node"
    origin: Origin
    journal_position: JournalPosition
    greeting: PeerHello | None


class SimLinks:
    """The links of one boot of a node, shared by all its roles."""

    def __init__(self, node: "Node", policy: PeerPolicy) -> None:
        self.node = node
        self.policy = policy
        self.founding = Bootstrapper(policy)
        self.journals = PeerJournals()
        self.greet_at_ms = 0
        self._routes: dict[int, tuple[str, ...]] = {}
        self._current: dict[int, tuple[str, ...]] | None = None  # the routes without the former ones
        self._former_until_us = 0

    # --- sending -----------------------------------------------------------------------------------------------------

    @property
    def routes(self) -> dict[int, tuple[str, ...]]:
        """The addresses of each peer, briefly including its former ones."""
        current, now_us = self.policy.routes, self.node.world.now_us
        if current is not self._current:
            self._current, self._former_until_us = current, now_us + int(STALE_ROUTE_S * 1000 * MS)
            self._routes = {
                peer: tuple(dict.fromkeys((*current.get(peer, ()), *self._routes.get(peer, ()))))
                for peer in current | self._routes
            }
        elif now_us >= self._former_until_us:
            self._routes = current
        return self._routes

    def send(self, endpoint: str, role: Role, messages: Sequence[Any], greeting: PeerHello | None = None) -> None:
        """Send a packet to whichever node listens at `endpoint`."""
        node, policy, world = self.node, self.policy, self.node.world
        other = world.hosts.get(endpoint)
        if other is None or role in node.blocked_outbound or node.isolated or other.isolated:
            return
        incarnation = 0 if node.joined and not policy.bound_cluster else node.incarnation
        same_members = node.endpoints.keys() == other.endpoints.keys()
        epoch, addresses = policy.membership.epoch, policy.addresses if greeting else ()
        origin = Origin(node.number, incarnation, policy.cluster, node.joined, same_members, epoch, addresses)
        remembered = node.disk.boot and node.acceptor.publishes_position
        position = JournalPosition(node.disk.boot, node.disk.position) if remembered else UNKNOWN_POSITION
        header = Header(node, origin, position, greeting)
        world.network.send(node.number, other.number, other.arrive_from_peer, endpoint, header, role, messages)
        if messages and world.should_fuzz():
            world.network.send(node.number, other.number, world.fuzzer.from_node, node, other, role, messages)

    def greet(self, now_ms: int) -> None:
        """Greet every peer."""
        self.greet_at_ms = now_ms + (HELLO_INTERVAL_WAITING_MS if self.founding.can_bootstrap else HELLO_INTERVAL_MS)
        for peer, endpoints in self.routes.items():
            for endpoint in endpoints:
                self.send(endpoint, Role.PROPOSER, (), self.founding.hello(peer, now_ms))

    # --- receiving ---------------------------------------------------------------------------------------------------

    def read(self, header: Header, messages: Sequence[Any]) -> list[Any]:
        """Return the messages of a packet that the peer policy allows."""
        node, origin = self.node, header.origin
        later_epoch = header.greeting and self.policy.receive_hello(origin, header.greeting)
        verdict = self.policy.classify(origin)
        if verdict is SenderKind.FIRST_CONTACT:
            node.roster[origin.node] = origin.incarnation
            verdict = self.policy.classify(origin)
        if verdict is not SenderKind.MEMBER:
            messages = [message for message in messages if verdict.allows(message)]
            if any(verdict.requires_cluster_binding(message) for message in messages):
                node.roster.setdefault(JOINING, origin.cluster)
        else:
            for checker in node.hooks.accepted_as_member:
                checker.accepted_as_member(node, header.sender)
            if not self.journals.observe((origin.node, origin.incarnation), header.journal_position):
                messages = [message for message in messages if type(message) is PositionQuery]
        return [
            InboundPositionQuery(origin.node, origin.incarnation, message.boot)
            if type(message) is PositionQuery
            else message
            for message in ([later_epoch] if later_epoch else messages)
        ]

    def must_yield(self, origin: Origin, greeting: PeerHello) -> bool:
        """Process a greeting, and return whether the node must stop permanently."""
        node, policy = self.node, self.policy
        self.founding.receive(origin.node, greeting, node.clock.now_ms(node.world.now_us))
        disowned = policy.is_incarnation_mismatch(
            origin, greeting.cluster_name, greeting.to_node, greeting.to_incarnation
        )
        return disowned and policy.must_yield(greeting.age_ms)
