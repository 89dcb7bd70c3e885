"""A simulated service, network and clients in virtual time, running the production protocol and state machine.

The gateways and the state machine are real. Consensus is replaced by a log that the single leader appends to
immediately; while commits are stalled, the next leader may adopt or drop the pending proposals. Delivery is a function
of the packet, so a test can inject a fault at every packet of a conversation. `World.check` verifies P3, P8 and P9
after every event.
"""

import heapq
import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from lessor.client.errors import AcquireTimeout, ClientClosed, ServiceBusy, Unavailable
from lessor.client.sansio.protocol import Protocol
from lessor.client.sansio.records import Acquire, LeaseRecord, LeaseTerms
from lessor.client.states import LeaseState
from lessor.core.effects import ClientConnection, Send
from lessor.core.state.records import ClaimRecord
from lessor.core.wire.commands import FOREVER, Claim, Operation
from lessor.core.wire.requests import Announce
from lessor.core.wire.resources import Resource
from lessor.core.wire.results import Denied
from lessor.core.wire.versions import LATEST
from lessor.transport.packets import decode_packet, encode_packet

from .fake_nodes import Service

LATENCY_MS = 1.0
"""The default latency of a packet or a connection attempt."""

CONNECT_TIMEOUT_MS = 2_000.0
"""A connection attempt to an unresponsive node times out after this long."""

RECONNECT_MS = 100.0
"""A failed connection attempt is retried after this delay."""

MAX_TURNS = 2_000
"""A client with more turns than this at one instant is busy-looping."""

DEFINITE = "certainly not held"


# --- the network -----------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Hop:
    """A packet between a client and a node."""

    index: int
    at: float
    up: bool  # to the node
    client: int
    node: int
    frame: bytes

    @property
    def messages(self) -> list[Any]:
        """The decoded messages, excluding announcements."""
        return [message for message in decode_packet(self.frame) if not isinstance(message, Announce)]

    def __str__(self) -> str:
        arrow = "->" if self.up else "<-"
        return f"#{self.index} {self.at:g} ms: client {self.client} {arrow} node {self.node}: {self.messages}"


DeliveryPolicy = Callable[[Hop], Sequence[float]]
"""Returns the delay of each copy of the packet; an empty sequence drops it."""


def delivered(hop: Hop) -> Sequence[float]:
    return (LATENCY_MS,)


@dataclass(slots=True)
class Outcome:
    """The result of a call and when it arrived. Completing a call twice is an error."""

    tag: bytes
    value: Any = None
    at: float = -1.0
    acquire: Acquire | None = None
    done: bool = False

    @property
    def lease(self) -> LeaseRecord:
        assert isinstance(self.value, LeaseRecord), f"{self.tag!r} got {self.value!r}"
        return self.value

    @property
    def definite_failure(self) -> bool:
        """Whether the result guarantees that the claim is definitely not held (P9)."""
        if isinstance(self.value, AcquireTimeout | ClientClosed | Unavailable):
            return not self.value.indefinite
        return isinstance(self.value, Denied | ServiceBusy)


class FakeClient:
    """Drives a `Protocol` as `client/shared/engine/thread.py` does, on its own clock."""

    def __init__(
        self,
        world: "World",
        number: int,
        session_timeout_ms: int,
        rate: float,
        offset_ms: float,
        *,
        auto_ping: bool,
    ) -> None:
        self.world = world
        self.number = number
        self.connection = ClientConnection(str(number).encode())
        self.rate = rate
        self.offset_ms = offset_ms
        self.connected: dict[int, bool] = {}  # False: connecting
        self.dead = False
        self.tick_every_ms = 0.0
        self.packets = 0
        self.changes: list[tuple[int, LeaseRecord]] = []  # lost or released leases
        self.states: list[tuple[int, int, LeaseState]] = []
        self._wake_at = -1.0
        self._turns = (-1.0, 0)
        keys = random.Random(f"keys of {number}")
        rng = random.Random(f"luck of {number}")
        endpoints = list(world.service.endpoints.values())
        self.protocol = Protocol(
            endpoints,
            generate_key=lambda: keys.randbytes(16),
            session_timeout_ms=session_timeout_ms,
            description="",
            random=rng.random,
            auto_ping=auto_ping,
        )
        self.protocol.now_ms = self.now_ms

    @property
    def now_ms(self) -> int:
        """The client's own clock."""
        return int(self.offset_ms + self.world.now * self.rate)

    def when(self, local_ms: float) -> float:
        """Return the world's time when the client's clock shows `local_ms`."""
        at = max(self.world.now, (local_ms - self.offset_ms) / self.rate)
        while int(self.offset_ms + at * self.rate) < local_ms:
            at += 0.001
        return at

    # --- user actions ------------------------------------------------------------------------------------------------

    def begin(self, action: Callable[[Callable[[Any], None]], Any], tag: bytes = b"") -> Outcome:
        outcome = Outcome(tag)

        def done(value: Any) -> None:
            assert not outcome.done, f"{tag!r} completed with {outcome.value!r} and then {value!r}"
            outcome.value, outcome.at, outcome.done = value, self.world.now, True
            if isinstance(value, LeaseRecord):
                value.on_change = self._on_change
            if outcome.definite_failure and tag:
                self.world.gone[tag] = DEFINITE

        self.protocol.now_ms = self.now_ms
        operation_state = action(done)
        if isinstance(operation_state, Acquire):
            outcome.acquire = operation_state
            self.world.acquires.append(outcome)
        self.turn()
        return outcome

    def _on_change(self, lease: LeaseRecord) -> None:
        self.states.append((self.now_ms, lease.token, lease.state))
        self.changes += [(self.now_ms, lease)] * lease.has_ended

    def acquire(
        self,
        name: str = "x",
        ttl_ms: int = 30_000,
        timeout_ms: int = FOREVER,
        *,
        detached: bool = False,
        size: int = 0,
        **terms: Any,
    ) -> Outcome:
        """Acquire as `BlockingConnection.acquire` does; a `timeout_ms` of 0 means a try."""
        tag = f"{self.number}.{len(self.world.acquires)}".encode().ljust(size)
        claim = Claim("default", (Resource((name,)),), f"client {self.number}", tag, ttl_ms, timeout_ms, detached)
        deadline = None if timeout_ms == FOREVER else self.now_ms + (timeout_ms or 10_000)
        return self.begin(
            lambda done: self.protocol.acquire(claim, on_done=done, deadline_ms=deadline, terms=LeaseTerms(**terms)),
            tag,
        )

    def abandon(self, outcome: Outcome) -> None:
        """Abandon an acquire as `BlockingConnection.acquire` does when interrupted: nobody sees the result."""
        assert outcome.acquire is not None
        self.protocol.now_ms = self.now_ms
        self.protocol.abandon(outcome.acquire)
        self.turn()

    def release(self, lease: LeaseRecord, within_ms: int = 10_000) -> Outcome:
        return self.begin(lambda done: self.protocol.release(lease, on_done=done, deadline_ms=self.now_ms + within_ms))

    def renew(self, lease: LeaseRecord, ttl_ms: int = 0, within_ms: int = 10_000) -> Outcome:
        return self.begin(
            lambda done: self.protocol.renew(lease, ttl_ms, on_done=done, deadline_ms=self.now_ms + within_ms)
        )

    def call(self, operation: Operation, within_ms: int = 10_000) -> Outcome:
        return self.begin(lambda done: self.protocol.call(operation, on_done=done, deadline_ms=self.now_ms + within_ms))

    def close(self, within_ms: int = 2_000) -> Outcome:
        return self.begin(lambda done: self.protocol.close(on_done=done, deadline_ms=self.now_ms + within_ms))

    def die(self) -> None:
        """Stop silently, like a killed process."""
        self.dead = True

    def held_leases(self) -> list[LeaseRecord]:
        """Return the leases that the client considers held now."""
        return [] if self.dead else [lease for lease in self.protocol.leases.values() if self.holds(lease)]

    def holds(self, lease: LeaseRecord) -> bool:
        return not lease.has_ended and self.now_ms < self.protocol.safe_until_ms(lease)

    # --- the engine --------------------------------------------------------------------------------------------------

    def turn(self, *, force: bool = False) -> None:
        """Run a turn like `Engine._turn`, after new events were fed to the protocol."""
        if self.dead:
            return
        at, turns = self._turns
        self._turns = (self.world.now, turns + 1 if at == self.world.now else 0)
        assert turns < MAX_TURNS, f"client {self.number} spins at {self.world.now} ms"
        wake_at = self.protocol.wake_at_ms()
        if force or (wake_at is not None and self.now_ms >= wake_at):
            self.protocol.tick(self.now_ms)
        for packet in self.protocol.take_output():
            self.packets += 1
            node = self.world.node_at(packet.endpoint)
            if self.connected.get(node):
                self.world.send(self, node, packet.frame, up=True)
            else:
                self.protocol.handle_send_failure(packet)
                if node not in self.connected:
                    self.connected[node] = False
                    self.world.at(self.world.now + LATENCY_MS, lambda node=node: self._connect(node))  # type: ignore[misc]
        self._schedule_wake()

    def _schedule_wake(self) -> None:
        wake_at = self.protocol.wake_at_ms()
        if self.tick_every_ms:
            at = self.world.now - self.world.now % 1 + self.tick_every_ms
        elif wake_at is not None:
            at = self.when(wake_at)
        else:
            return
        if self._wake_at <= self.world.now or at < self._wake_at:  # an earlier wake-up checks again by itself
            self._wake_at = at
            self.world.at(at, lambda: self._on_wake(at), after=self.number)

    def _on_wake(self, at: float) -> None:
        if at == self._wake_at:
            self._wake_at = -1.0
            self.turn(force=bool(self.tick_every_ms))

    def _connect(self, node: int, *, timed_out: bool = False) -> None:
        if node in self.world.unresponsive and not timed_out:
            self.world.at(self.world.now + CONNECT_TIMEOUT_MS, lambda: self._connect(node, timed_out=True))
            return
        up = node in self.world.up and node not in self.world.unresponsive
        refusal = f"node {node} rejected the key" if up and node in self.world.refusing else ""
        self.connected[node] = up = up and not refusal
        endpoint = self.world.service.endpoints.get(node, "")
        if self.dead or not endpoint:
            return
        if up:
            self.protocol.handle_connect(endpoint, self.now_ms)
        else:
            self.protocol.handle_disconnect(endpoint, self.now_ms, refusal)
            self.world.at(self.world.now + RECONNECT_MS, lambda: self._connect(node))
        self.turn()

    def receive(self, node: int, frame: bytes) -> None:
        if not self.dead and self.connected.get(node):
            self.protocol.receive(self.world.service.endpoints[node], frame, self.now_ms)
            self.turn()

    def lose_notices(self) -> None:
        """From now on, drop all unsolicited messages from the service."""
        self.protocol._requests._hooks = replace(self.protocol._requests._hooks, on_notice=lambda _: None)

    def lose_connection(self, node: int) -> None:
        """Break the connection; it is restored as soon as the node is up."""
        if self.connected.get(node) and not self.dead:
            self.connected[node] = False
            self.protocol.handle_disconnect(self.world.service.endpoints[node], self.now_ms)
            self.world.at(self.world.now + RECONNECT_MS, lambda: self._connect(node))
            self.turn()


class World:
    """Runs all events in virtual milliseconds."""

    def __init__(
        self,
        nodes: int = 3,
        delivery: DeliveryPolicy = delivered,
        *,
        rate: float = 1.0,
        leader: int = 1,
        version: int = LATEST,
    ) -> None:
        self.now = 0.0
        self.delivery = delivery
        self.service = Service(nodes, rate, version)
        self.up = set(self.service.endpoints)
        self.unresponsive: set[int] = set()  # connected nodes that receive and send nothing
        self.refusing: set[int] = set()  # nodes that reject the key on new connections
        self.clients: list[FakeClient] = []
        self.acquires: list[Outcome] = []
        self.gone: dict[bytes, str] = {}
        self.broken: set[int] = set()  # tokens of leases ended by a third party
        self.outdated: dict[LeaseRecord, int] = {}  # leases of a replaced cluster and their deadlines
        self.hops: list[Hop] = []
        self._events: list[tuple[float, int, int, Callable[[], None]]] = []
        self._sequence = 0
        self._generation = 1  # packets to or from a replaced service are dropped
        self._expiry: object = None
        if leader:
            self.elect(leader)

    # --- time --------------------------------------------------------------------------------------------------------

    def at(self, time: float, action: Callable[[], None], after: int = 0) -> None:
        """Schedule an action; among simultaneous events, client timers run last, in their order."""
        self._sequence += 1
        heapq.heappush(self._events, (time, after, self._sequence, action))

    def run(self, ms: float) -> None:
        """Run all events of the next `ms`."""
        until = self.now + ms
        while self._events and self._events[0][0] <= until:
            at, _, _, action = heapq.heappop(self._events)
            self.now = max(self.now, at)
            action()
            self.check()
        self.now = until

    def until(self, condition: Callable[[], Any], within_ms: float = 60_000) -> None:
        """Run events until a condition holds."""
        end = self.now + within_ms
        while not condition():
            next_at = self._events[0][0] if self._events else end + 1
            assert next_at <= end, f"timed out: {self.format_trace()}"
            self.run(max(0.0, next_at - self.now))

    def finish(self, *outcomes: Outcome, within_ms: float = 60_000) -> None:
        """Run events until these callers have their results."""
        self.until(lambda: all(outcome.done for outcome in outcomes), within_ms)

    # --- clients and nodes -------------------------------------------------------------------------------------------

    def client(
        self,
        session_timeout_ms: int = 10_000,
        rate: float = 1.0,
        offset_ms: float = 1_000_000,
        *,
        auto_ping: bool = True,
    ) -> FakeClient:
        client = FakeClient(self, len(self.clients) + 1, session_timeout_ms, rate, offset_ms, auto_ping=auto_ping)
        self.clients.append(client)
        return client

    def node_at(self, endpoint: str) -> int:
        return next((node for node, address in self.service.endpoints.items() if address == endpoint), 0)

    # --- faults and elections ----------------------------------------------------------------------------------------

    def elect(self, node: int, *, adopt: bool = False, notify: bool = True) -> None:
        """Elect a node, and notify all running nodes, or only the winner."""
        self.service.elect(node, self.now, adopt=adopt)
        for other in sorted(self.up):
            if notify or other == node:
                self.set_known_leader(other, node)
        self._schedule_expiry()

    def depose(self) -> None:
        """Depose the leader and notify every node."""
        self.service.depose(self.now)
        for node in sorted(self.up):
            self.set_known_leader(node, 0)

    def set_known_leader(self, node: int, leader: int) -> None:
        self.send_from_node(node, self.service.announce_leader(node, leader))
        self._tick(node)

    def kill(self, node: int) -> None:
        """Kill a node: its connections break at once."""
        self.up.discard(node)
        if self.service.leader == node:
            self.service.depose(self.now)
        for client in self.clients:
            client.lose_connection(node)

    def restart(self, node: int) -> None:
        self.up.add(node)
        self.service.restart(node)

    def replace(self, clock_ms: int, identity: int, *, noticed: bool = True) -> None:
        """Replace this cluster with another one; connections break, but clients see that only if `noticed`."""
        self._swap_service(lambda: self.service.replace(clock_ms, identity), noticed=noticed)

    def restore(self, entries: int, *, noticed: bool = True) -> None:
        """Restore the cluster's disks to the state after this number of log entries.

        A client that knows nothing about the lost entries cannot notice it and assumes that the lease clock was paused.
        """
        self._swap_service(lambda: self.service.restore(entries), noticed=noticed)

    def _swap_service(self, swap: Callable[[], None], *, noticed: bool) -> None:
        held = [(client, lease) for client in self.clients for lease in client.held_leases()]
        clock_ms = self.service.clock_ms(self.now)
        swap()
        rollback_ms = max(0, clock_ms - self.service.state.clock_ms) if self.service.log else 0
        for client, lease in held:
            claims = self.service.state.claims
            claim = claims.find_grant(lease.token)
            if claim is None or claim.data != lease.data or claims.expires_at_ms(claim) != lease.expires_at_ms:
                self.outdated.setdefault(lease, client.protocol.safe_until_ms(lease) + rollback_ms)
        self.gone.clear()
        self._generation += 1
        if noticed:
            for client in self.clients:
                for node in self.service.endpoints:
                    client.lose_connection(node)
        self.elect(1)

    def commit(self) -> None:
        """Commit the stalled proposals."""
        self.service.commits_stalled = False
        self.send_from_node(self.service.leader, self.service.commit(self.now))
        self._schedule_expiry()

    def pause_clock(self, ms: float) -> None:
        self.service.pause_clock(self.now, ms)
        self._schedule_expiry()

    def heal(self) -> None:
        """Repair the network, start all nodes, and elect a leader if there is none."""
        self.delivery = delivered
        self.unresponsive.clear()
        for node in self.service.endpoints:
            if node not in self.up:
                self.restart(node)
        self.service.reply = lambda node, request: None
        if not self.service.leader:
            self.elect(1)
        if self.service.commits_stalled:
            self.commit()

    # --- packets -----------------------------------------------------------------------------------------------------

    def send(self, client: FakeClient, node: int, frame: bytes, *, up: bool) -> None:
        hop = Hop(len(self.hops), self.now, up, client.number, node, frame)
        self.hops.append(hop)
        for delay in self.delivery(hop):
            self.at(self.now + delay, partial(self._arrive, self._generation, client, node, frame, up=up))

    def _arrive(self, service: int, client: FakeClient, node: int, frame: bytes, *, up: bool) -> None:
        if service == self._generation:
            (self._at_node if up else self._at_client)(client, node, frame)

    def _at_node(self, client: FakeClient, node: int, frame: bytes) -> None:
        if node in self.up and node not in self.unresponsive:
            self.send_from_node(node, self.service.handle(node, client.connection, frame, self.now))
            self._schedule_tick(node)
            self._schedule_expiry()

    def _schedule_tick(self, node: int) -> None:
        wake_at_ms = self.service.gateways[node].wake_at_ms
        if wake_at_ms is not None:
            self.at(max(self.now, wake_at_ms), partial(self._tick, node))

    def _tick(self, node: int) -> None:
        if node in self.up:
            self.send_from_node(node, self.service.tick(node, self.now))
            self._schedule_tick(node)

    def _at_client(self, client: FakeClient, node: int, frame: bytes) -> None:
        if node not in self.unresponsive:
            client.receive(node, frame)

    def send_from_node(self, node: int, sends: list[Send]) -> None:
        """Send a node's messages, one packet per client."""
        packets: dict[ClientConnection, list[Any]] = {}
        for send in sends:
            assert isinstance(send.to, ClientConnection)
            packets.setdefault(send.to, []).append(send.message)
        for connection, messages in packets.items():
            client = self.clients[int(connection.identity) - 1]
            self.send(client, node, encode_packet(messages), up=False)

    def _schedule_expiry(self) -> None:
        wait_ms = self.service.due_in_ms(self.now)
        if wait_ms is not None:
            self._expiry = timer = object()
            self.at(self.now + wait_ms, lambda: self._expire(timer))

    def _expire(self, timer: object) -> None:
        service = self.service
        if timer is not self._expiry or not service.leader or service.commits_stalled:
            return
        if service.clock_ms(self.now) >= service.state.next_deadline_ms():
            self.send_from_node(service.leader, service.commit(self.now))
            self._schedule_expiry()
        else:
            self.at(self.now + 0.001, lambda: self._expire(timer))  # rounding

    # --- invariants --------------------------------------------------------------------------------------------------

    def check(self) -> None:
        """P3: leases counted as held are held. P8: ended ones are lost. P9: definite failures stay so."""
        state = self.service.state
        clock_ms = self.service.clock_ms(self.now)
        for client in self.clients:
            for lease in client.held_leases():
                if lease in self.outdated:
                    remaining_ms = self.outdated[lease] - client.now_ms
                    assert remaining_ms > 0, f"P3: {lease}, from a replaced cluster, has expired: {self.format_trace()}"
                    continue
                if lease.token in self.broken:
                    continue
                claim = state.claims.find_grant(lease.token)
                assert claim is not None, f"P3: client {client.number} counts {lease} as held: {self.format_trace()}"
                remaining_ms = state.claims.expires_at_ms(claim) - clock_ms
                assert remaining_ms > 0, f"P3: {lease} expired {-remaining_ms} ms ago: {self.format_trace()}"
            for lease in client.protocol.leases.values():
                overdue_ms = client.now_ms - client.protocol.safe_until_ms(lease)
                assert overdue_ms <= 0 or client.dead, (
                    f"P8: {lease} is not lost after {overdue_ms} ms: {self.format_trace()}"
                )
        for claim in self.claims():
            assert claim.data not in self.gone, f"P9: {claim} was reported as {DEFINITE}: {self.format_trace()}"

    def claims(self, tag: bytes = b"") -> list[ClaimRecord]:
        """Return the claims in the service, or those of one acquire."""
        return [claim for claim in self.service.state.claims.records() if not tag or claim.data == tag]

    def leftovers(self) -> list[ClaimRecord]:
        """Return claims in the service that no live client holds or waits for."""
        alive = [client for client in self.clients if not client.dead]
        tokens = {lease.token for client in alive for lease in client.protocol.leases.values()}
        pending = {outcome.tag for outcome in self.acquires if not outcome.done}
        return [claim for claim in self.claims() if claim.token not in tokens and claim.data not in pending]

    def format_trace(self) -> str:
        return f"at {self.now:g} ms, after:\n" + "\n".join(str(hop) for hop in self.hops[-60:])
