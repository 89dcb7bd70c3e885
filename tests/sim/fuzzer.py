"""Feeds corrupted and forged copies of real packets to the production packet readers.

A bit flip can produce a well-formed message with a different meaning. Only TCP's checksum can catch that, so such
messages are not delivered here.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, cast

import zmq

from lessor.actors.gateway import GatewayActor
from lessor.actors.links import Links, NodeCounters
from lessor.actors.peer_state import PeerState
from lessor.core.effects import ClientConnection, Role, Send
from lessor.core.gateway import ClientMessage
from lessor.core.gateway.fair_queue import FairQueue
from lessor.core.members.peer_policy import NodeSettings, PeerPolicy
from lessor.core.wire.messages import Heartbeat
from lessor.transport.headers import Header, encode_header
from lessor.transport.packets import BadMessage, Sender, decode_packet, encode_packet, encode_peer_packet
from lessor.transport.sockets import iter_messages

from .actors.fakes import SimFrame

if TYPE_CHECKING:
    from .client import SimClient
    from .node import Node
    from .world import World

CLUSTER = 1
FOREIGN_OFFSET = 1000
"""Added to the number of a cluster or incarnation to get a foreign one."""

OTHER_ROLE = {Role.PROPOSER: Role.ACCEPTOR, Role.ACCEPTOR: Role.LEARNER, Role.LEARNER: Role.PROPOSER}


class FakeSocket:
    """Stands in for a socket on which one packet has arrived; what is sent is dropped."""

    def __init__(self, frames: list[bytes]) -> None:
        self.frames = [*frames]

    def get(self, option: int) -> int:
        """Always report pending input; `recv` raises once there is none."""
        assert option == zmq.EVENTS
        return zmq.POLLIN

    def recv(self, flags: int, *, copy: bool) -> SimFrame:
        """Return the packet's frames, once."""
        assert not copy
        if not self.frames:
            raise zmq.Again
        return SimFrame(self.frames.pop(0), bool(self.frames))

    def send(self, *_: Any) -> None:
        """Discard the message."""


class QuietCounters(NodeCounters):
    """Counts warnings without logging them."""

    def warn(self, name: str, text: str) -> None:
        self.increment(name)


class PeerIngress(Links):
    """The production checks of packets from nodes and clients, without sockets."""

    def __init__(self, node: int, members: Sequence[int]) -> None:
        """Read packets for `node`, which already knows every member. Node n has incarnation n."""
        self.reported_peers: list[Any] = []
        unused = cast(Any, None)
        settings = NodeSettings(
            node, "sim", "0", {member: f"tcp://n{member}:7411" for member in members}, incarnation=node
        )
        peer_state = PeerState(PeerPolicy(settings, {member: member for member in members}))
        sender = Sender(CLUSTER, node, node)
        super().__init__(
            sender, peer_state, unused, QuietCounters(), unused, {}, lambda peer, _: self.reported_peers.append(peer)
        )

    def send_all(self, sends: list[Send]) -> None:
        """Discard responses to rejected peers."""


class ClientIngress:
    """The gateway actor's own methods for reading client packets, without sockets."""

    _decode: Any = GatewayActor._decode
    _dispatch: Any = GatewayActor._dispatch
    _respond: Any = GatewayActor._respond
    # A flipped bit can turn a request into an operator's. Like the request, its status update is never delivered.
    _is_key_missing = _build_status_update = staticmethod(lambda _: None)

    def __init__(self, node: "Node", frame: bytes) -> None:
        self.links = node.ingress
        self.port = FakeSocket([b"hostile", frame])
        self._guard = SimpleNamespace(
            iter_messages=partial(iter_messages, cast(Any, self.port)), sender=None, address="", is_drained=bool
        )
        self._closures = SimpleNamespace(closing={})
        self._backlog: FairQueue[Any] = FairQueue()
        self.inbox = SimpleNamespace(mark_used=lambda _: None)
        self.core = node.running_roles[Role.GATEWAY].core


class PacketFuzzer:
    """Corrupts or forges copies of real packets at random, and delivers them."""

    def __init__(self, world: "World") -> None:
        self.world = world
        self.rng = world.rng

    # --- damage ------------------------------------------------------------------------------------------------------

    def _corrupt(self, frame: bytes) -> tuple[str, bytes]:
        """Return damaged bytes and a description of the damage."""
        rng = self.rng
        match rng.randrange(4):
            case 0:
                changed = bytearray(frame)
                for _ in range(rng.choice((1, 1, 3))):
                    changed[rng.randrange(len(changed))] ^= 1 << rng.randrange(8)
                return "flipped bits", bytes(changed)
            case 1:
                return "a packet cut off", frame[: rng.randrange(len(frame))]
            case 2:
                return "noise", rng.randbytes(rng.randrange(40))
            case _:
                # the version comes after the head of the outer list
                return "a foreign version", frame[:1] + bytes([rng.choice((0, 2, 3, 23))]) + frame[2:]

    # --- delivery ----------------------------------------------------------------------------------------------------

    def from_node(self, sender: "Node", receiver: "Node", role: Role, messages: Sequence[Any]) -> None:
        """Give a node a packet that claims to come from another node, at the port of a role."""
        if not receiver.up:
            return
        sender_id = sender.number
        identity = Sender(CLUSTER, sender_id, sender_id)
        kinds: dict[str, Callable[[], tuple[Sender, Sequence[Any], Role]]] = {
            "another cluster": lambda: (Sender(CLUSTER + FOREIGN_OFFSET, sender_id, sender_id), messages, role),
            "a stranger": lambda: (Sender(CLUSTER, sender_id, sender_id + FOREIGN_OFFSET), messages, role),
            "no member": lambda: (Sender(CLUSTER, FOREIGN_OFFSET, FOREIGN_OFFSET), messages, role),
            "the receiver's own name": lambda: (Sender(CLUSTER, receiver.number, receiver.number), messages, role),
            "another's port": lambda: (identity, messages, OTHER_ROLE[role]),
            "another's words": lambda: (identity, (Heartbeat(receiver.proposer.highest_ballot, 0),), Role.PROPOSER),
        }
        if self.rng.random() < 0.5:
            kind, frame = self._corrupt(encode_peer_packet(identity, messages))
        else:
            kind = self.rng.choice(list(kinds))
            author, payload, role = kinds[kind]()
            if kind == "another's words" and receiver.proposer.highest_ballot.node == sender_id:
                return  # it is its own message
            frame = encode_peer_packet(author, payload)
        self._read(receiver, kind, role, frame, messages)

    def _read(self, node: "Node", kind: str, role: Role, frame: bytes, original: Sequence[Any]) -> None:
        read = node.ingress.make_reader(cast(Any, FakeSocket([b"hostile", encode_header(Header()), frame])), role)
        self._deliver(node, kind, role, read, lambda message: kind == "flipped bits" and message not in original)

    def from_client(self, node: "Node", boot: int, frame: bytes) -> None:
        """Give a gateway a packet that no client would send."""
        if not node.up or boot != node.boot:
            return
        original = [ClientMessage(ClientConnection(b"hostile"), message) for message in decode_packet(frame)]
        if self.rng.random() < 0.7:
            kind, frame = self._corrupt(frame)
        else:
            kind, frame = "a role's message", encode_packet([Heartbeat(node.proposer.highest_ballot, 0)])
        read = partial(GatewayActor._read, cast(Any, ClientIngress(node, frame)))
        self._deliver(
            node, kind, Role.GATEWAY, read, lambda message: kind == "flipped bits" and message not in original
        )

    def _deliver(
        self,
        node: "Node",
        kind: str,
        role: Role,
        read: Callable[[list[Any]], None],
        is_undetectable: Callable[[Any], bool],
    ) -> None:
        world = self.world
        world.count_fault(f"hostile: {kind}")
        counts = node.ingress.counters.counts
        before = counts.total() - _count_normal(counts)
        batch: list[Any] = []
        error: Exception | None = None
        try:
            read(batch)
        except Exception as raised:  # noqa: BLE001 - any exception would end a real node
            error = raised
        reached = [message for message in batch if not is_undetectable(message)]
        counted = counts.total() - _count_normal(counts) - before
        if len(reached) < len(batch) or node.ingress.reported_peers:
            counted += 1  # a flipped bit within a value cannot be noticed
            node.ingress.reported_peers.clear()
        for checker in world.hooks.hostile:
            checker.hostile(node, kind, reached, counted, error)
        if error is not None:
            world.on_role_failed(node, role, error)
        elif reached:
            node.arrive(role, reached)

    def to_client(self, client: "SimClient", connection: ClientConnection, source: str, frame: bytes) -> None:
        """Give a client damaged bytes from a node."""
        original = decode_packet(frame)
        kind, frame = self._corrupt(frame)
        decoded: list[Any] = []
        with suppress(Exception):  # other checkers judge how the client reads it
            decoded = decode_packet(frame)
        if all(isinstance(message, BadMessage) or message in original for message in decoded):
            self.world.count_fault(f"hostile, to a client: {kind}")
            client.arrive(connection, source, frame)


def _count_normal(counts: Any) -> int:
    """Return the total of the counters that do not indicate errors."""
    return int(counts["client_packets"] + counts["client_messages"])
