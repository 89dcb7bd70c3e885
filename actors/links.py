"""The links of a role: send messages to other roles, on this node or on others, and read those of peers."""

import logging
import threading
import time
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any, Protocol

import pykka

from ..core import limits
from ..core.effects import Address, Role, Send
from ..core.errors import Malformed
from ..core.members import Membership
from ..core.wire.messages import (
    Accept,
    Accepted,
    Compare,
    Fetch,
    Fetched,
    FetchSnapshot,
    Heartbeat,
    HeartbeatAnswer,
    KnownVersion,
    LostJournal,
    Prepare,
    PreVote,
    PreVoteAnswer,
    Promise,
    Refuse,
    Remembered,
    SnapshotChunk,
)
from ..transport.endpoints import of_role
from ..transport.guard import Guard
from ..transport.headers import Header, decode_header
from ..transport.keys import node_name
from ..transport.packets import BadMessage, Sender, decode_peer_packet, encode_peer_packet, payload, split
from ..transport.sockets import (
    HANDSHAKE_FAILURE_KINDS,
    Context,
    Dealer,
    Socket,
    arriving,
    end_monitor,
    read_events,
    send,
    watched_dealer,
)
from .headers import Headers
from .peers import Peers

log = logging.getLogger(__name__)

ACCEPTED_KINDS: dict[Role, tuple[type, ...]] = {
    Role.PROPOSER: (Promise, Refuse, PreVote, PreVoteAnswer, Heartbeat, HeartbeatAnswer, KnownVersion),
    Role.ACCEPTOR: (Prepare, Accept, Fetch, Fetched, Compare, Remembered),
    Role.LEARNER: (Accepted, FetchSnapshot, SnapshotChunk),
}
"""The messages that each role accepts from other nodes. All others on its port are counted and dropped (P11)."""

WARNING_EVERY_S = 10.0

FOLLOW_MS, FOLLOW_LOST_MS = 1_000, 100
"""How often the addresses of peers are followed: if there are connections to all roles, and otherwise."""

FORMER_LINGER_MS = 1_000
"""How long ZeroMQ may take to send a former member the last messages."""


class NodeCounters:
    """The node's counters, shared by all threads."""

    def __init__(self) -> None:
        """Start at zero."""
        self.counts: Counter[str] = Counter()
        self._lock = threading.Lock()
        self._warned_at: dict[str, float] = {}

    def count(self, name: str, times: int = 1) -> None:
        """Count an occurrence."""
        with self._lock:
            self.counts[name] += times

    def put(self, name: str, value: int) -> None:
        """Set a counter that is counted elsewhere."""
        with self._lock:
            self.counts[name] = value

    def all(self) -> list[tuple[str, int]]:
        """Return all counters, sorted by name."""
        with self._lock:
            return sorted(self.counts.items())

    def warn(self, name: str, text: str) -> None:
        """Count an occurrence, and log it, at most once in ten seconds for each name."""
        now = time.monotonic()
        with self._lock:
            self.counts[name] += 1
            if now - self._warned_at.get(name, -WARNING_EVERY_S) < WARNING_EVERY_S:
                return
            self._warned_at[name] = now
        log.warning("%s: %s", name, text)


class Roster(Protocol):
    """The incarnations of the known nodes (the data directory stores them)."""

    def check_peer(self, node: int, incarnation: int) -> bool:
        """Return whether `node` has this incarnation, or was not known until now."""
        ...

    def known_incarnation(self, node: int) -> int | None:
        """Return the first known incarnation of `node`."""
        ...


class Recipient(Protocol):
    """Anything that accepts messages."""

    def tell(self, message: Any) -> None:
        """Accept a message, without ever blocking."""
        ...


class LocalRef:
    """A role of this node. Messages sent before its actor has started are delivered when it does."""

    def __init__(self) -> None:
        """Start without an actor."""
        self._ref: pykka.ActorRef[Any] | None = None
        self._early: list[Any] = []
        self._lock = threading.Lock()

    def bind(self, ref: "pykka.ActorRef[Any]") -> None:
        """Set the actor, and deliver the messages sent before."""
        with self._lock:
            for message in self._early:
                ref.tell(message)
            self._early = []
            self._ref = ref

    def tell(self, message: Any) -> None:
        """Put the message into the actor's inbox. Ignore an actor that has stopped: the node is stopping."""
        if self._ref is None:
            with self._lock:
                if self._ref is None:
                    self._early.append(message)
                    return
        try:
            self._ref.tell(message)
        except pykka.ActorDeadError:
            log.debug("%s has stopped", self._ref)


class RemoteRef:
    """A role of another node. All messages for it from one batch are sent in one packet."""

    def __init__(self, context: Context, endpoint: str) -> None:
        """Connect. Only the calling thread may use this."""
        self.socket: Dealer
        self.monitor: Socket | None
        """Tells when there is a new connection, or why the other node refuses it. None: somebody else reads it."""
        self.socket, self.monitor = watched_dealer(context, endpoint, between_nodes=True)
        self.unsent: list[Any] = []

    def take_monitor(self) -> Socket:
        """Return the monitor. The caller reads and closes it from now on."""
        assert self.monitor is not None
        monitor, self.monitor = self.monitor, None
        return monitor

    def tell(self, message: Any) -> None:
        """Add the message to the packet that the next flush sends."""
        self.unsent.append(message)


class Links:
    """The connections of one role to all others. Only the actor's thread may use them."""

    def __init__(
        self,
        sender: Sender,
        endpoints: dict[int, str],
        roster: Roster,
        counters: NodeCounters,
        context: Context,
        locals_: dict[Role, Recipient],
        on_lost_journal: Callable[[LostJournal], None],
        headers: Headers | None = None,
        *,
        named: dict[int, str] | None = None,
    ) -> None:
        """Start without connections: they are made when they are first needed.

        `named` are the members as clients and the log know them, if this node reaches them elsewhere.
        """
        self.headers = headers or Headers()
        self.sender = sender
        self.endpoints = endpoints
        self.roster = roster
        self.counters = counters
        self.context = context
        self.on_lost_journal = on_lost_journal
        self.locals = locals_
        self.peers = Peers(sender.node, endpoints)
        self._remotes: dict[Address, RemoteRef] = {}
        self._told_lost_journal: dict[int, float] = {}
        self._named = named or endpoints
        self._waits = self.headers.joined  # it has no vote yet, and catches up through the log, with former members
        self.removed = False
        """Whether this node was a member, and is none any more."""
        self._joined: frozenset[tuple[int, int]] = frozenset()  # members that joined, with the incarnation in the log
        self._former: dict[Address, RemoteRef] = {}  # connections to former members, until they are told

    # --- sending -----------------------------------------------------------------------------------------------------

    def remote(self, address: Address) -> RemoteRef:
        """Return the reference to a role of another node."""
        ref = self._remotes.get(address)
        if ref is None:
            ref = RemoteRef(self.context, of_role(self.endpoints[address.node], address.role))
            self._remotes[address] = ref
        return ref

    def change_members(self, membership: Membership) -> None:
        """Talk to these members from now on. The connections to former ones are closed after the next messages."""
        if not membership.epoch:
            return
        self.removed = not membership.votes and not self.headers.joined
        self._waits = not membership.votes and self.headers.joined
        self._joined = frozenset([(voter.node, voter.incarnation) for voter in membership.voters if voter.incarnation])
        if self.headers.joined and not membership.votes:
            return  # until it is a member, a new node keeps to its --cluster
        named = {voter.node: voter.endpoint for voter in membership.voters}
        if named == self._named:
            return
        for address in [address for address in self._remotes if named.get(address.node) != self._named[address.node]]:
            self._former[address] = self._remotes.pop(address)
        self.endpoints = {
            node: self.endpoints[node] if at == self._named.get(node) else at for node, at in named.items()
        }
        self._named = named
        self.peers = Peers(self.sender.node, self.endpoints)

    def _close_former(self) -> None:
        for ref in self._former.values():
            _close(ref, linger_ms=FORMER_LINGER_MS)
        self._former.clear()

    def connect(self, *roles: Role) -> None:
        """Connect to these roles of every other node now, since messages sent before a connection is up are lost."""
        for node in self.endpoints:
            if node != self.sender.node:
                for role in roles:
                    self.remote(Address(node, role))

    def follow(self) -> int:
        """Follow peers to other addresses, and connect again to those that have refused this node.

        Return in how many ms to do so again, also if nothing is sent.
        """
        lost = False
        for ref in self._remotes.values():
            self._learn_all(ref)
            lost |= not ref.socket.follow()
        return FOLLOW_LOST_MS if lost else FOLLOW_MS

    def send_hello(self, role: Role) -> list[int]:
        """Send an empty packet to `role` of every other node, so that all nodes know each other's incarnation.

        Return the nodes to which there is a connection.
        """
        frames = [self.headers.own(), self._encode([])]
        others = [node for node in self.endpoints if node != self.sender.node]
        return [node for node in others if send(self.remote(Address(node, role)).socket, frames)]

    def unreached(self) -> tuple[tuple[int, tuple[int, ...]], ...]:
        """Send a hello to every role of other nodes. Return the roles without a connection, by their nodes."""
        reached = {role: self.send_hello(role) for role in ACCEPTED_KINDS}
        missing = {node: tuple(int(role) for role in reached if node not in reached[role]) for node in self.endpoints}
        return tuple((node, roles) for node, roles in missing.items() if roles and node != self.sender.node)

    def send_all(self, sends: list[Send]) -> None:
        """Send these messages."""
        node = self.sender.node
        remote = False
        for item in sends:
            to = item.to
            assert isinstance(to, Address)
            if to.node == node:
                self.locals[to.role].tell(item.message)
            elif to.node in self.endpoints:
                self.remote(to).tell(item.message)
                remote = True
            elif to in self._former:
                self._former[to].tell(item.message)
                remote = True
        if remote:
            self.flush()
        if self._former:
            self._close_former()

    def flush(self) -> None:
        """Send each role of other nodes its packet. The same messages to several peers are encoded once."""
        encoded: dict[tuple[int, ...], list[bytes]] = {}
        header = self.headers.own()
        for ref in (*self._remotes.values(), *self._former.values()):
            if not ref.unsent:
                continue
            messages, ref.unsent = ref.unsent, []
            key = tuple([id(message) for message in messages])
            packets = encoded.get(key)
            if packets is None:
                packets = encoded[key] = split(messages, self._encode)
            for packet in packets:
                self.counters.count("packets_sent" if send(ref.socket, [header, packet]) else "packets_dropped")

    def _encode(self, messages: Sequence[Any]) -> bytes:
        """Encode a packet. A node that joins hides its incarnation until a member has called it.

        A peer of the first release reads no header. It stores the first incarnation that it meets, and may not have met
        yet the node that still has this number.
        """
        hidden = self.headers.joined and not self.headers.called
        return encode_peer_packet(replace(self.sender, incarnation=0) if hidden else self.sender, messages)

    def _learn_all(self, ref: RemoteRef) -> None:
        if ref.monitor is not None:
            for event, detail in read_events(ref.monitor):
                self.learn(ref, event, detail)

    def learn(self, ref: RemoteRef, event: int, detail: int) -> None:
        """Take an event of a connection's monitor. Log it if the other node refuses this one for its key."""
        refusal = ref.socket.learn(event, detail)
        if refusal and event in HANDSHAKE_FAILURE_KINDS:
            self.counters.warn("keys_refused", refusal)

    # --- receiving ---------------------------------------------------------------------------------------------------

    def reader(self, socket: Socket, role: Role, guard: Guard | None = None) -> Callable[[list[Any]], None]:
        """Return a function that reads the port of `role`: only valid messages of known members get through (P11).

        A node without a vote listens to others, too, but sends them nothing of the log: who waits to be admitted must
        have an empty directory.
        """
        kinds = ACCEPTED_KINDS[role]

        def read(batch: list[Any]) -> None:
            taken = 0
            for frames in guard.arriving() if guard is not None else arriving(socket):
                try:
                    sender, messages = decode_peer_packet(payload(frames))
                    header = decode_header(frames)
                except Malformed as error:
                    self.counters.warn("packets_malformed", str(error))
                    continue
                if guard is not None and guard.sender and guard.sender.name != node_name(sender.node):
                    self.counters.warn("packets_foreign", f"{guard.sender.name} claims to be node {sender.node}")
                elif self._known(sender, header, role):
                    current = self.headers.hear(sender.node, header.journal)
                    self.peers.heard(sender.node, current=current)
                    stranger = self._waits and not self._is_member(sender, header)
                    refused = (Fetch, FetchSnapshot) if stranger else ()
                    for message in messages:
                        if (current or isinstance(message, Compare)) and not isinstance(message, refused):
                            self._take(message, sender, kinds, batch)
                taken += len(messages)
                if taken >= limits.PACKET_MESSAGES_MAX:
                    return  # read the rest after these were handled

        return read

    def _take(self, message: Any, sender: Sender, kinds: tuple[type, ...], batch: list[Any]) -> None:
        if isinstance(message, kinds) and _author(message) == sender.node:
            batch.append(message)
        elif isinstance(message, LostJournal):
            self.on_lost_journal(message)
        elif isinstance(message, BadMessage):
            self.counters.warn("messages_malformed", f"from node {sender.node}: {message.error}")
        else:
            self.counters.warn("messages_misplaced", f"{type(message).__name__} from node {sender.node}")

    def _known(self, sender: Sender, header: Header, role: Role) -> bool:
        alike = sender.cluster == self.sender.cluster  # the same name and members; a new node knows no more
        if sender.node not in self.endpoints or not self._is_ours(sender, header, alike=alike):
            if self.peers.foreign(sender.node, alike=alike):
                self.counters.count("packets_foreign")  # `peers` logs it
            else:
                self.counters.warn(
                    "packets_foreign", f"node {sender.node} is not a member here; is its --cluster right?"
                )
            return False
        if sender.node == self.sender.node:
            self.counters.warn("packets_foreign", f"another node claims to be node {sender.node}")
            return False
        if self._is_member(sender, header) or self._waits:
            return True
        self.counters.warn(
            "packets_of_strangers", f"node {sender.node} came back without its journal; its messages are ignored"
        )
        now = time.monotonic()
        known = self.roster.known_incarnation(sender.node)
        if known and now - self._told_lost_journal.get(sender.node, -1.0) >= 1.0:
            self._told_lost_journal[sender.node] = now
            ref = self.remote(Address(sender.node, role if role in ACCEPTED_KINDS else Role.PROPOSER))
            ref.tell(LostJournal(sender.node, known))
            self.flush()
        return False

    def _is_member(self, sender: Sender, header: Header) -> bool:
        """Return whether a sender has the data directory of the member with its number.

        That of a founder is the first one that this node meets. One that joined must have been named by the log: this
        node may never have met the one that it is to replace.
        """
        if header.joined:
            return self.roster.known_incarnation(sender.node) == sender.incarnation
        return self.roster.check_peer(sender.node, sender.incarnation)

    def _is_ours(self, sender: Sender, header: Header, *, alike: bool) -> bool:
        """Return whether a packet comes from this cluster."""
        own, theirs = self.headers.cluster(), header.cluster
        if own and theirs:
            return own == theirs
        if own:  # a new node does not know the identity yet, and its --cluster may name others than ours does
            return alike or (sender.node, sender.incarnation) in self._joined
        return self.headers.join(theirs) if self.headers.joined and theirs else alike

    def close(self) -> None:
        """Close every connection."""
        for ref in (*self._remotes.values(), *self._former.values()):
            _close(ref)


def _close(ref: RemoteRef, linger_ms: int | None = None) -> None:
    end_monitor(ref.socket, ref.monitor)  # also if the monitor was taken: its reader may close it only later
    ref.socket.close(linger_ms)


def _author(message: Any) -> int:
    """Return which node must have sent a message."""
    node = getattr(message, "node", None)
    return int(node) if node is not None else int(message.ballot.node)
