"""The simulated world of a scenario: in-memory nodes and clients, a scripted clock, and messages in flight.

The nodes are the production cores, in a shell that works like actors/base.py, with the production check of packets
from other nodes (actors/links.py). The clients are the production protocol. Messages within a node arrive at once.
Nothing is random: node n of a cluster always draws 0.3 × (n − 1).
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from typing import Any

from lessor.actors.links import Links, NodeCounters
from lessor.actors.peer_state import PeerState
from lessor.client.sansio.protocol import Protocol
from lessor.client.sansio.requests import Packet
from lessor.core.effects import Address, ClientConnection, Role, Send
from lessor.core.expiry_timer import ExpiryTimer
from lessor.core.gateway import ClientMessage, Gateway
from lessor.core.members.peer_policy import NodeSettings, PeerPolicy, SenderKind
from lessor.core.paxos.proposer import Proposer, Stage
from lessor.core.state.machine import StateMachine
from lessor.core.state.records import StateHeader
from lessor.core.wire.codec import decode
from lessor.core.wire.entries import Batch
from lessor.core.wire.messages import Events, LivenessCheck, PeerLost, ReplaceState, Tick, Vote
from lessor.core.wire.versions import LATEST
from lessor.transport.headers import Header
from lessor.transport.packets import Sender, decode_packet, decode_peer_packet, encode_packet, encode_peer_packet

from ..sim.disk import Disk
from ..sim.learner import WatchedLearner
from .syntax import ms, show, span

CLUSTER = 7
ROLES = (Role.LEARNER, Role.GATEWAY, Role.EXPIRY_TIMER, Role.ACCEPTOR, Role.PROPOSER)
MESSAGES, SLOTS, OUTCOMES, NOTHING = range(4)
"""What is printed: every message; only chosen values and leaders; or only what happens to sessions and leases."""


@dataclass(eq=False, slots=True)
class Flight:
    """A message in flight."""

    sender: str
    to: str
    message: Any
    role: Role = Role.GATEWAY
    identity: Sender | None = None  # set only for messages between nodes
    copy: bool = False

    def __str__(self) -> str:
        return f"{self.sender}->{self.to} {show(self.message)}{' (copy)' if self.copy else ''}"

    def matches(self, terms: list[str]) -> bool:
        """Return whether its line has all these strings. `n1->` and `->n2` match the sender and the receiver."""
        ends = {f"{self.sender}->", f"->{self.to}"}
        return set(terms) <= ends | {type(self.message).__name__} | set(
            str(self).replace("[", " ").replace("]", " ").replace(";", " ").split()
        )


class KnownPeers(dict[int, int]):
    """A node's known peers and their incarnations, as stored in its data directory."""

    def record(self, node: int, incarnation: int) -> None:
        self.setdefault(node, incarnation)


class PeerGate(Links):
    """The production admission check for peer messages, without sockets."""

    def __init__(self, node: "Node", settings: NodeSettings) -> None:
        peer_state = PeerState(PeerPolicy(settings, node.met))
        super().__init__(node.identity, peer_state, node.met, NodeCounters(), None, {}, None)  # type: ignore[arg-type]
        self.node = node

    def enter(self, flight: Flight) -> list[Any]:
        """Return the messages in a packet that are admitted to the role."""
        assert flight.identity is not None
        sender, messages = decode_peer_packet(encode_peer_packet(flight.identity, [flight.message]))
        batch: list[Any] = []
        if self._classify_sender(sender, Header()) is SenderKind.MEMBER:
            self._handle_packet(sender, Header(), messages, flight.role, batch)
        else:
            self.node.world.log(
                OUTCOMES, f"{self.node.name} does not listen to {flight.sender}: it has lost its journal"
            )
        return batch


class Node:
    """One node. Its disk and its known peers survive a crash."""

    def __init__(self, world: "World", number: int) -> None:
        self.world, self.number, self.name = world, number, f"n{number}"
        self.incarnation = number
        self.random_value = 0.3 * (number - 1)
        self.up = False
        self.stalled_until = 0
        self.wipe()

    def wipe(self) -> None:
        """Reset the node to an empty data directory."""
        self.disk, self.met = Disk(), KnownPeers()
        self.disk.save(StateMachine(StateHeader(version=LATEST, cluster=CLUSTER)), replaced=False)
        self.incarnation += 10

    @property
    def identity(self) -> Sender:
        return Sender(1, self.number, self.incarnation)

    @property
    def clock(self) -> int:
        """Return the node's local time, which is offset from every other clock."""
        return self.world.now + 1_000_000 * self.number

    @property
    def stalled(self) -> bool:
        return self.world.now < self.stalled_until

    def start(self) -> None:
        world = self.world
        self.disk.reconcile()
        state = self.disk.lease_state()
        self.learner = WatchedLearner(self.number, world.members, state)
        self.applied: list[Vote] = []
        self.learner.watch = self.applied.append
        # the comparison of journals has its own tests
        acceptor = self.disk.plain_acceptor(self.number, world.members, state.applied_upto)
        self.proposer = Proposer(self.number, world.members, acceptor.promised, state.applied_upto, LATEST)
        settings = NodeSettings(self.number, "scenario", "0", {number: f"n{number}" for number in world.members})
        gateway = Gateway(settings)
        gateway.step(self.learner.summary())
        cores = (self.learner, gateway, ExpiryTimer(self.number), acceptor, self.proposer)
        self.cores: dict[Role, Any] = dict(zip(ROLES, cores, strict=True))
        self.inboxes: dict[Role, list[Any]] = {role: [] for role in ROLES}
        self.peer_gate = PeerGate(self, replace(settings, incarnation=self.incarnation))
        self.up = True
        self.speak(acceptor.recover().sends)
        for role in ROLES:
            self.perform(role)

    def stop(self) -> None:
        """Crash the node, discarding pending writes and breaking all connections."""
        self.up = False
        world = self.world
        world.flights = [flight for flight in world.flights if flight.to != self.name]
        for peer in world.nodes.values():
            if peer.up:
                peer.inboxes[Role.PROPOSER].append(PeerLost(self.number))
        for client in world.clients.values():
            client.protocol.handle_disconnect(self.name, world.now)

    def arrive(self, flight: Flight) -> None:
        if flight.identity is not None:
            messages = self.peer_gate.enter(flight)
        else:
            (message,) = decode_packet(encode_packet([flight.message]))
            messages = [ClientMessage(ClientConnection(flight.sender.encode()), message)]
        self.inboxes[flight.role] += messages

    # --- the shell ---------------------------------------------------------------------------------------------------

    def perform(self, role: Role) -> None:
        """Step all messages that have arrived, then a Tick; write, then send."""
        core, batch = self.cores[role], self.inboxes[role]
        self.inboxes[role] = []
        stood = (self.proposer.stage, self.proposer.leader)
        writes: list[Any] = []
        sends: list[Send] = []
        for message in [*batch, Tick(self.clock, self.random_value)]:
            effects = core.step(message)
            writes += effects.writes
            sends += effects.sends
        if role is Role.ACCEPTOR:
            self.disk.commit(writes)
        elif writes:
            replaced = any(isinstance(write, ReplaceState) for write in writes)
            self.disk.write(self.learner.state, writes)
            if replaced:
                self.world.log(SLOTS, f"{self.name} installs the snapshot of slot {self.learner.applied_upto}")
        if (self.proposer.stage, self.proposer.leader) != stood:
            self.world.log(*self._standing(stood[0]))
        self.world.check_applied(self, [send.message for send in sends if send.to == Address(self.number, Role.FEED)])
        self.speak(sends)

    def _standing(self, before: Stage) -> tuple[int, str]:
        proposer = self.proposer
        match proposer.stage:
            case Stage.PRE_CANDIDATE:
                return SLOTS, f"{self.name} asks who would vote for {proposer.ballot}"
            case Stage.CANDIDATE:
                return SLOTS, f"{self.name} prepares {proposer.ballot}"
            case Stage.LEADER:
                return OUTCOMES, f"{self.name} leads under {proposer.ballot}"
        if proposer.leader.node:
            return OUTCOMES, f"{self.name} follows n{proposer.leader.node} under {proposer.leader}"
        if before is Stage.LEADER:
            return OUTCOMES, f"{self.name} leads no more"
        return SLOTS, f"{self.name} gives way"

    def speak(self, sends: list[Send]) -> None:
        for send in sends:
            if isinstance(send.to, ClientConnection):
                self.world.send(Flight(self.name, send.to.identity.decode(), send.message))
            elif send.to.node != self.number:
                self.world.send(Flight(self.name, f"n{send.to.node}", send.message, send.to.role, self.identity))
            elif send.to.role is not Role.FEED and type(send.message) is not LivenessCheck:
                self.inboxes[send.to.role].append(send.message)


class Client:
    """One client: the production protocol, and the output of its program."""

    def __init__(self, world: "World", name: str, endpoints: list[str], timeout_ms: int) -> None:
        self.world, self.name = world, name
        self.keys = 0
        self.protocol = Protocol(
            endpoints, generate_key=self._key, session_timeout_ms=timeout_ms, description="", random=lambda: 0.5
        )
        self.protocol.now_ms = world.now

    def _key(self) -> bytes:
        self.keys += 1
        return f"{self.name}{self.keys}".encode().ljust(16, b".")

    def arrive(self, flight: Flight) -> None:
        self.protocol.receive(flight.sender, encode_packet([flight.message]), self.world.now)

    def turn(self) -> bool:
        """Send pending output and return whether there was any."""
        sent = self.protocol.take_output()
        for packet in sent:
            self._send(packet)
        return bool(sent)

    def _send(self, packet: Packet) -> None:
        if not self.world.nodes[packet.endpoint].up:
            self.protocol.handle_send_failure(packet)
            return
        for message in decode_packet(packet.frame):
            self.world.send(Flight(self.name, packet.endpoint, message))


class World:
    """All nodes, clients and messages. `lines` is the output of the script."""

    def __init__(self) -> None:
        self.now = 0
        self.members: tuple[int, ...] = ()
        self.nodes: dict[str, Node] = {}
        self.clients: dict[str, Client] = {}
        self.flights: list[Flight] = []
        self.held: list[list[str]] = []  # messages that match are held back
        self.cut: list[list[str]] = []  # messages that match are lost
        self.lines: list[str] = []
        self.level = MESSAGES
        self.prefix: Callable[[], str] = str
        self._chosen: dict[int, bytes] = {}
        self._states: dict[int, bytes] = {}
        self._last_token = 0

    def log(self, level: int, line: str) -> None:
        """Print a line if the verbosity level allows it."""
        if level >= self.level:
            self.lines.append(self.prefix() + line)

    def check_applied(self, node: Node, notifications: list[Any]) -> None:
        """Print newly chosen values and their effects, and check that all nodes agree (P1) and tokens grow (P5)."""
        applied, node.applied[:] = list(node.applied), []
        events = [event for message in notifications if isinstance(message, Events) for event in message.events]
        late = [vote.slot for vote in applied if vote.slot in self._chosen]
        if late:
            self.log(MESSAGES, f"{node.name} applies {span('slot', late[0], late[-1])}")
        for vote in applied:
            assert self._chosen.get(vote.slot, vote.entry) == vote.entry, f"P1: two values in slot {vote.slot}"
            if vote.slot in self._chosen:
                continue
            self._chosen[vote.slot] = vote.entry
            entry = decode(vote.entry)
            ended = isinstance(entry, Batch) and entry.term != node.learner.state.header.term
            self.log(
                SLOTS,
                f"slot {vote.slot} chosen: {show(entry)}" + (", without effect: that term is over" if ended else ""),
            )
            for event in events:
                if event.slot == vote.slot:
                    self.log(OUTCOMES, ("  " if self.level < OUTCOMES else "") + show(event))
                    if event.kind == "granted":
                        assert event.token > self._last_token, f"P5: token {event.token} after {self._last_token}"
                        self._last_token = event.token
        state = node.learner.state
        assert self._states.setdefault(state.applied_upto, state.snapshot()) == state.snapshot(), "P1: states differ"

    # --- messages ----------------------------------------------------------------------------------------------------

    def send(self, flight: Flight) -> None:
        """Add a message to those in flight."""
        lost = any(flight.matches(terms) for terms in self.cut) or (
            flight.to in self.nodes and not self.nodes[flight.to].up
        )
        self.log(MESSAGES, f"{flight}{', lost' if lost else ''}")
        if not lost:
            self.flights.append(flight)

    def find(self, terms: list[str]) -> list[Flight]:
        """Return the messages in flight that match."""
        found = [flight for flight in self.flights if flight.matches(terms)]
        if not found:
            raise ValueError(f"nothing on its way matches: {' '.join(terms)}")
        return found

    def deliver(self, flight: Flight) -> None:
        """Deliver a message, and let all nodes and clients react to it."""
        self.flights.remove(flight)
        if flight.to in self.nodes:
            if self.nodes[flight.to].up:
                self.nodes[flight.to].arrive(flight)
        elif flight.to in self.clients:
            self.clients[flight.to].arrive(flight)
        self.settle()

    def deliver_all(self) -> None:
        """Deliver all messages except those that are held back."""
        for _ in range(10_000):
            free = [flight for flight in self.flights if not any(flight.matches(terms) for terms in self.held)]
            if not free:
                return
            self.deliver(free[0])
        raise AssertionError("the conversation does not end")

    def settle(self) -> None:
        """Let all nodes and clients react to what they received, without passing time or delivering messages."""
        while True:
            for node, role in self._running():
                if node.inboxes[role]:
                    node.perform(role)
                    break
            else:
                turns = [client.turn() for client in self.clients.values()]
                if not any(turns):
                    return

    def _running(self) -> Iterator[tuple[Node, Role]]:
        for node in self.nodes.values():
            for role in ROLES:
                if node.up and not node.stalled:
                    yield node, role

    # --- time --------------------------------------------------------------------------------------------------------

    def advance(self, duration_ms: int, then: Callable[[], None]) -> None:
        """Advance time, waking each node or client when it is due and then calling `then`."""
        end = self.now + duration_ms
        while self.now < end:
            self.now = min(end, max(self.now + 1, min(self._wakes(), default=end)))
            for node, role in list(self._running()):
                wake = getattr(node.cores[role], "wake_at_ms", None)
                if node.up and wake is not None and node.clock >= wake:
                    node.perform(role)
            for client in self.clients.values():
                wake = client.protocol.wake_at_ms()
                if wake is not None and self.now >= wake:
                    client.protocol.tick(self.now)
            self.settle()
            then()

    def _wakes(self) -> Iterator[int]:
        for node in self.nodes.values():
            if node.stalled:
                yield node.stalled_until
        for node, role in self._running():
            wake = getattr(node.cores[role], "wake_at_ms", None)
            if wake is not None:
                yield wake - node.clock + self.now
        for client in self.clients.values():
            wake = client.protocol.wake_at_ms()
            if wake is not None:
                yield wake

    def stamp(self) -> str:
        """Format the current time as a line prefix."""
        return f"{ms(self.now):>8}  "
