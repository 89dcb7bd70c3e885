"""A simulated client: the production sans-I/O protocol, driven over unreliable simulated connections."""

from collections.abc import Callable
from typing import TYPE_CHECKING

from lessor.client.sansio.protocol import Protocol
from lessor.client.sansio.records import LeaseRecord
from lessor.client.sansio.requests import Packet
from lessor.client.shared.engine.sockets import SUSPEND_MS
from lessor.core.effects import ClientConnection

from .clock import MS, Clock
from .deaths.directory import Presence
from .releases import Releases
from .slewing import SLEW_PPM

if TYPE_CHECKING:
    from .node import Node
    from .world import World

RECONNECT_MS = 100
MAX_TURNS_PER_MS = 200
"""More engine turns than this within one millisecond indicate a busy loop."""


class Link:
    """A connection from a client to a node."""

    __slots__ = ("boot", "connection", "node")

    def __init__(self, connection: ClientConnection) -> None:
        self.node: Node | None = None  # once it is connected
        self.connection = connection
        self.boot = 0  # of the node


class SimClient:
    """One process that uses the service. It may stall, die and restart."""

    def __init__(self, world: "World", number: int) -> None:
        self.world = world
        self.number = number
        self.alive = True
        self.generation = 0
        self.paused_until_us = 0
        self.offline_until_us = 0  # no connection succeeds until then
        self.suspended = False  # and the engine has not noticed yet
        self.clock = Clock.draw(world.rng, world.now_us, world.drift_ppm)
        if world.clients_slewed:
            self.clock.slew(world.now_us, -SLEW_PPM)
        self.links: dict[str, Link] = {}
        self.frames: list[tuple[str, bytes]] = []
        self.changes: list[tuple[str, bool]] = []
        self.scheduled_us: int | None = None
        self.alarm_us: int | None = None  # when the next wake-up event fires
        self.on_frame: Callable[[bytes], None] | None = None  # sees each packet that arrives
        self.presence: Presence | None = None  # if it has a session directory
        self._turns = (0, 0)
        self.protocol = self._new_protocol()
        self.releases = Releases(self)
        self.app = world.program(self)

    def _new_protocol(self) -> Protocol:
        world = self.world
        self._keys: dict[bytes, None] = {}  # of the sessions of this process
        protocol = Protocol(
            [world.nodes[node].endpoint for node in self._known_nodes()],
            generate_key=self._generate_key,
            session_timeout_ms=world.options.session_timeout_ms,
            description=self.process if world.options.session_dir else f"c{self.number}",
            random=world.random,
        )
        protocol.now_ms = self.now_ms
        return protocol

    def _generate_key(self) -> bytes:
        key = self.world.rng.randbytes(16)
        self._keys[key] = None
        return key

    def _known_nodes(self) -> list[int]:
        """Return the nodes whose endpoints the user configured: some of them, in any order."""
        nodes = list(self.world.members)
        self.world.rng.shuffle(nodes)
        return nodes[: self.world.rng.randint(1, len(nodes))]

    @property
    def process(self) -> str:
        """A name that changes with each restart."""
        return f"c{self.number}.{self.generation}"

    @property
    def now_ms(self) -> int:
        return self.clock.now_ms(self.world.now_us)

    def considers_held(self, record: LeaseRecord) -> bool:
        """Return whether the application would currently see this lease as held."""
        return (
            self.alive
            and self.protocol.leases.get(record.token) is record
            and (self.now_ms < self.protocol.safe_until_ms(record))
        )

    def is_lease_wanted(self, lease: LeaseRecord) -> bool:
        """Return whether the engine has to renew a lease that is kept alive. Only an event loop can excuse it."""
        return True

    # --- stalls, death and restart -----------------------------------------------------------------------------------

    def pause(self, for_us: int, *, suspend: bool = False) -> None:
        """Stall the process. Its clock keeps running, even during a suspend, which the engine detects."""
        self.paused_until_us = max(self.paused_until_us, self.world.now_us + for_us)
        if suspend:
            self.suspended = for_us >= SUSPEND_MS * MS
            if self.world.clocks_sleep:
                self.clock.suspend(for_us)

    def die(self, *, silently: bool = False) -> None:
        """Crash, and forget everything except the tokens. The kernel closes the connections, unless it has died too."""
        self.world.died_us[self.process] = self.world.now_us
        self.alive = False
        self.generation += 1
        for link in self.links.values():
            self.world.connections.pop(link.connection.identity, None)
            if not silently:
                self._close(link)
        self.links = {}
        self.frames, self.changes = [], []
        self.scheduled_us = self.alarm_us = None

    def restart(self) -> None:
        """Start as a new process with a new session."""
        self.alive = True
        self.generation += 1
        self.links, self.frames, self.changes = {}, [], []
        self.protocol = self._new_protocol()
        self.releases = Releases(self)
        if self.presence is not None:
            self.presence = Presence(self)
        self.app.restart()

    # --- the engine --------------------------------------------------------------------------------------------------

    def wake(self) -> None:
        """Make the engine send what is due."""
        self._schedule(self.world.now_us + self.world.options.hop_us)

    def arrive(self, connection: ClientConnection, source: str, frame: bytes) -> None:
        """Receive a packet from a node."""
        link = self.links.get(source)
        if self.alive and link is not None and link.connection == connection:
            if self.on_frame is not None:
                self.on_frame(frame)
            self.frames.append((source, frame))
            self._schedule(self.world.now_us)

    def _schedule(self, at_us: int) -> None:
        at_us = max(at_us, self.paused_until_us)
        if self.scheduled_us is None or at_us < self.scheduled_us:
            self.scheduled_us = at_us
            self._set_alarm(at_us)

    def _set_alarm(self, at_us: int) -> None:
        if self.alarm_us is None or at_us < self.alarm_us:
            self.alarm_us = at_us
            self.world.call_at(at_us, self._run, at_us, self.generation)

    def _run(self, at_us: int, generation: int) -> None:
        if not self.alive or generation != self.generation:
            return
        if self.alarm_us == at_us:
            self.alarm_us = None
        if self.scheduled_us is None or self.scheduled_us > at_us:  # it has run in the meantime and was rescheduled
            if self.scheduled_us is not None:
                self._set_alarm(self.scheduled_us)
            return
        self.scheduled_us = None
        if at_us < self.paused_until_us:
            self._schedule(self.paused_until_us)
            return
        self.turn()

    def turn(self) -> None:
        """Run one iteration of the client's I/O loop."""
        world, protocol = self.world, self.protocol
        now = self.now_ms
        if self.suspended:
            self.suspended = False
            protocol.handle_suspend(now)
        frames, self.frames = self.frames, []
        for source, frame in frames:
            self._receive(source, frame, now)
        if self.changes:
            changes, self.changes = self.changes, []
            for source, up in changes:
                (protocol.handle_connect if up else protocol.handle_disconnect)(source, now)
        wake_at = protocol.wake_at_ms()
        if wake_at is not None and now >= wake_at:
            protocol.tick(now)
        if self.presence is not None:
            self.presence.update()
        for packet in protocol.take_output():
            if not self._send(packet):
                protocol.handle_send_failure(packet)
        for checker in world.hooks.client_turn:
            checker.client_turn(self)
        self._count_turn(now)
        wake_at = protocol.wake_at_ms()
        if wake_at is not None:
            self._schedule(max(self.clock.when_us(wake_at), world.now_us + 50))

    def _receive(self, source: str, frame: bytes, now: int) -> None:
        self.releases.on_received(frame)
        try:
            self.protocol.receive(source, frame, now)
        except self.world.propagated_errors:
            raise
        except Exception as error:  # any exception would end a real client's engine
            raise self.world.violation_error("client", f"client {self.number} raised {error!r}") from error

    def _count_turn(self, now: int) -> None:
        last_ms, turns = self._turns
        self._turns = (now, turns + 1 if last_ms == now else 0)
        if turns > MAX_TURNS_PER_MS:
            raise self.world.violation_error(
                "P10", f"the engine of client {self.number} spins at {now} ms of its clock"
            )

    # --- connections -------------------------------------------------------------------------------------------------

    def _send(self, packet: Packet) -> bool:
        link = self.links.get(packet.endpoint)
        if link is None:
            self._dial(packet.endpoint)
            return False
        world, node = self.world, link.node
        if node is None:
            return False
        self.releases.on_sent(packet.frame)
        if world.trace is not None:
            world.trace_client(self, packet)
        world.network.send(self.number, node.number, node.arrive_from_client, link.boot, link.connection, packet.frame)
        if world.should_fuzz():
            world.network.send(self.number, node.number, world.fuzzer.from_client, node, link.boot, packet.frame)
        return True

    def _dial(self, target: str) -> None:
        world = self.world
        world.last_connection += 1
        link = Link(ClientConnection(b"%d" % world.last_connection))
        self.links[target] = link
        world.call_at(world.now_us + 2 * world.options.latency_us, self._connect, target, link)

    def _connect(self, target: str, link: Link) -> None:
        if self.links.get(target) is not link or link.node is not None:
            return
        world = self.world
        node = world.hosts.get(target) if world.now_us >= self.offline_until_us else None
        # a second cluster may grant until it is contacted, so no guarantee holds for its clients
        if node is not None and node.up and not node.stray and world.network.reachable(self.number, node.number):
            link.node, link.boot = node, node.boot
            world.connections[link.connection.identity] = (self, target)
            self._report_connection(target, up=True)
        else:
            self._report_connection(target, up=False)
            world.call_at(world.now_us + RECONNECT_MS * MS, self._connect, target, link)

    def drop_connections(self, for_us: int) -> None:
        """Close every connection at both ends, as the restart of a proxy does, and allow no new one for a while."""
        self.offline_until_us = self.world.now_us + for_us
        for link in list(self.links.values()):
            self._close(link)
            self.on_disconnect(link.connection)

    def _close(self, link: Link) -> None:
        """Tell the node, after the packets that are on time. Like any packet, the news can be lost or late."""
        world, node = self.world, link.node
        if node is not None:
            world.disconnected_keys |= self._keys
            packet = (self.number, node.number, node.lose_client, link.boot, link.connection.identity)
            world.call_at(world.now_us + world.options.jitter_us, world.network.send, *packet)

    def on_disconnect(self, connection: ClientConnection) -> None:
        """Handle a connection that the node has closed or reset."""
        entry = self.world.connections.pop(connection.identity, None)
        if entry is None:
            return
        _, target = entry
        del self.links[target]
        if self.alive:
            self._report_connection(target, up=False)
            self._dial(target)

    def _report_connection(self, target: str, *, up: bool) -> None:
        self.changes.append((target, up))
        self._schedule(self.world.now_us)
