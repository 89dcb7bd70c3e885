"""A simulated world of production nodes: the real actors and SQLite files, without threads.

`actors/node.py` starts the roles, `actors/inbox.py` batches their messages, `actors/links.py` and the transport send
encoded packets, and the journal is a real file. The seed determines when each role runs, what happens to each packet,
and at which commit a process dies. Everything else works as in the worlds of pure cores.
"""

import os
import shutil
import struct
import tempfile
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any, cast

import pykka
import zmq
from pykka.messages import ProxyCall

from lessor.actors.base import RoleActor
from lessor.actors.inbox import NEVER
from lessor.actors.node import Node as ProductionNode
from lessor.actors.node import NodeConfig
from lessor.core.effects import Address, ClientConnection, DirectAddress, Role, Send
from lessor.core.errors import ForeignDatabase, Malformed
from lessor.core.gateway import ClientMessage, Gateway
from lessor.core.members.peer_policy import PeerPolicy
from lessor.core.paxos.learner import Learner
from lessor.core.paxos.proposer import Proposer
from lessor.core.paxos.rollback import RollbackCheckingAcceptor
from lessor.core.wire.messages import Alive, HandOver, LivenessCheck, Membership, PeerLost, Tick
from lessor.core.wire.requests import Redirect
from lessor.storage.directory import DataDirectory, Identity
from lessor.storage.failures import StorageFailed
from lessor.transport.packets import decode_packet, decode_peer_packet
from lessor.transport.topics import encode_topic

from ..checkers.base import Checker, Violation
from ..checkers.catalogue import ALL
from ..clock import Clock
from ..node import HOSTS, OBSERVED_ROLES, Node, endpoint
from ..world import World
from .contract import ActorContract, Turn
from .disk import WatchedDirectory
from .fakes import SimInbox, SimSocket, simulated
from .members import PeerPolicyMonitor

CHECKERS: tuple[type[Checker], ...] = (*ALL, ActorContract)
RAM_DISK = Path("/dev/shm")
"""Used for speed; tests/storage covers real disks."""

ROOT_NAME = "lessor-sim"
"""Prefix of a world's directory. The process ID follows."""


UNSUPPORTED_OPTIONS = (
    "older_copy",
    "replaced",
    "slewed",
    "uneven",
    "any_order",
    "careless",
    "mass_ending",
    "majority",
    "transfer",
    "bandwidth_kbit",
    "clock_tokens",
)
"""Options that production nodes cannot support in the simulator."""


class ShellNode(Node):
    """Adapts a production node to the interface of the simulated `Node`."""

    world: "ShellWorld"

    def __init__(self, world: "ShellWorld", number: int, endpoints: dict[int, str], *, joined: bool) -> None:
        super().__init__(world, number, endpoints, joined=joined)
        self.policy_monitor = PeerPolicyMonitor(self)
        self.production: ProductionNode | None = None
        self.shells: dict[Role, RoleActor] = {}
        self.ports: dict[Role, SimSocket] = {}
        self.dealers: list[SimSocket] = []
        self.turn: Turn | None = None
        self.scheduled: dict[Role, int] = {}
        self.busy_until_us: dict[Role, int] = {}
        self.dying = False  # the process is dead, and only the rest of its turn must be unwound
        self.stopping = False
        self.error: tuple[Role, BaseException] | None = None

    @property
    def now_ms(self) -> int:
        return self.clock.now_ms(self.world.now_us)

    @property
    def policy(self) -> PeerPolicy:
        return self.shells[Role.LEARNER].links.policy

    @property
    def gateway(self) -> Gateway:
        core: Gateway = self.shells[Role.GATEWAY].core
        return core

    @property
    def proposer(self) -> Proposer:
        core: Proposer = self.shells[Role.PROPOSER].core
        return core

    @property
    def learner(self) -> Learner:
        core: Learner = self.shells[Role.LEARNER].core
        return core

    @property
    def acceptor(self) -> RollbackCheckingAcceptor:
        core: RollbackCheckingAcceptor = self.shells[Role.ACCEPTOR].core
        return core

    # --- start and stop ----------------------------------------------------------------------------------------------

    def start(self) -> None:
        """Start the production node from its directory, with a new clock."""
        world = self.world
        self.boot += 1
        self.past_endpoints[self.endpoint] = None
        self.up = True
        self.dying = self.stopping = False
        self.disk.failing = world.now_us < self.full_until_us
        self.error = None
        self.paused_until_us = 0
        self.clock = Clock.draw(world.rng, world.now_us, world.drift_ppm)
        world.running = self
        try:
            self.production = ProductionNode(self.config, self._fatal)
            self.production.start()
        except Exception as error:  # noqa: BLE001 - any exception ends a real process
            world.raise_violation()
            world.on_role_failed(self, Role.LEARNER, error)
            return
        for checker in world.hooks.started:
            checker.started(self)
        world.node_up(self)

    @property
    def config(self) -> NodeConfig:
        return NodeConfig(self.number, self.endpoints, self.world.root / f"n{self.uid}", joins=self.joined)

    def make_directory(self) -> None:
        """Create the data directory, which assigns the node's incarnation."""
        config = self.config
        identity = Identity(config.cluster, self.number, tuple(self.endpoints))
        with WatchedDirectory(config.data, identity, self, joins=self.joined) as directory:
            self.incarnation = directory.incarnation

    def launch(self, actor: RoleActor) -> None:
        """Run an actor's setup now, and schedule its first turn."""
        role = Role[_role_key(actor.role_name)]
        self.shells[role] = actor
        inbox = _inbox(actor)
        inbox.role, inbox.scheduler = role, inbox
        self.policy_monitor.watch(role, actor.links)
        self.turn = turn = Turn(role, starting=True)
        try:
            actor._actor_loop_setup()
        finally:
            self.turn = None
        for output in turn.outputs:
            output()
        if not actor.actor_stopped.is_set():
            self._spy(role, actor.core)
            self.schedule_turn(role, self.world.now_us)

    def _spy(self, role: Role, core: Any) -> None:
        """Report each step to the contract checker, and each applied value to the world."""
        step = core.step

        def checked_step(message: Any) -> Any:
            effects = step(message)
            turn, contract = self.turn, self.world.contract
            if turn is not None and type(message) is not Tick:
                turn.stepped.append(message)
            if turn is not None and contract is not None and not self.dying:
                contract.stepped(self, turn, message, effects)
            return effects

        core.step = checked_step
        if role is Role.LEARNER:
            apply = core._apply

            def applied(vote: Any, effects: Any) -> None:
                apply(vote, effects)
                self.world.applied(self, vote)

            core._apply = applied

    def crash(self) -> None:
        """Lose everything that is not on the disk, as after SIGKILL, and close what the kernel would close."""
        self._unwind()
        super().crash()

    def hand_over(self, successor: int = 0) -> None:
        """Transfer leadership if this node is the leader."""
        assert self.production is not None
        self.production._recipients[Role.PROPOSER].tell(HandOver(successor))

    def stop(self) -> None:
        """Stop cleanly with the production node's own `stop`."""
        assert self.production is not None
        self.stopping = True
        self.world.running = self
        self.production.stop()
        self._after_turn()
        if self.up:
            self.crash()

    def _unwind(self) -> None:
        self.dying = True
        for actor in self.shells.values():
            pykka.ActorRegistry.unregister(actor.actor_ref)
            actor.actor_stopped.set()
            actor._close()
        if self.production is not None:
            self.production.directory.close()
        self.production = None
        self.shells, self.ports, self.dealers = {}, {}, []
        self.scheduled, self.busy_until_us = {}, {}
        self.policy_monitor = PeerPolicyMonitor(self)
        if self.world.contract is not None:
            self.world.contract.forget(self)

    def _fatal(self, role_name: str, error: BaseException) -> None:
        """Handle the failure of a role like `lessor serve`: the process ends at once."""
        self.dying = True
        self.error = (Role.__members__.get(_role_key(role_name), Role.GATEWAY), error)

    def repair(self) -> None:
        hung, self.hung, self.blocked_inbound, self.blocked_outbound = self.hung, {}, (), ()
        for role in hung if self.up else ():
            self.schedule_turn(role, self.world.now_us)

    # --- turns -------------------------------------------------------------------------------------------------------

    def schedule_turn(self, role: Role, at_us: int) -> None:
        """Schedule an actor's next turn, unless an earlier one is already scheduled."""
        at_us = max(at_us, self.busy_until_us.get(role, 0), self.paused_until_us)
        scheduled_us = self.scheduled.get(role)
        if scheduled_us is None or at_us < scheduled_us:
            self.scheduled[role] = at_us
            self.world.call_at(at_us, self._run_scheduled_turn, role, at_us, self.boot)

    def _run_scheduled_turn(self, role: Role, at_us: int, boot: int) -> None:
        if not self.up or boot != self.boot or self.scheduled.get(role) != at_us:
            return
        del self.scheduled[role]
        if role in self.hung:
            return
        if at_us < self.paused_until_us:
            self.schedule_turn(role, self.paused_until_us)
        else:
            self.take_turn(role)

    def take_turn(self, role: Role) -> None:
        """Run an actor until it has processed one batch or would sleep."""
        world = self.world
        actor = self.shells[role]
        inbox = _inbox(actor)
        world.running = self
        self.turn = turn = Turn(role)
        inbox.begin_turn(self.now_ms)
        try:
            actor.take_turn()
        finally:
            self.turn = None
        world.raise_violation()
        self.busy_until_us[role] = world.now_us + turn.commit_us
        if world.trace is not None and (turn.stepped or turn.sent):
            world.trace_step(self, role, turn.stepped)
        if self._after_turn():
            return
        if world.contract is not None and not turn.crashes:
            world.contract.turn_ended(self, turn)
        self._send_outputs(turn)
        if not self.up or actor.actor_stopped.is_set():
            return
        if inbox.woken or inbox.due_ms <= self.now_ms:
            self.schedule_turn(role, world.now_us + world.options.hop_us)
        elif inbox.due_ms != NEVER:
            self.schedule_turn(role, max(self.clock.when_us(inbox.due_ms), world.now_us + 100))

    def _after_turn(self) -> bool:
        """Clean up if the process died in this turn; return whether it did."""
        if self.error is None:
            return False
        world, (role, error) = self.world, self.error
        self.error = None
        if isinstance(error, StorageFailed) and str(error) == "simulated":
            world.count_fault("a write that failed" if self.disk.failing else "a torn transaction")
            self.crash()
            world.restart_later(self)
        elif isinstance(error, ForeignDatabase) and self in world.member_changes.former:
            world.on_yield(self)
        else:
            assert isinstance(error, Exception)
            world.on_role_failed(self, role, error)
        return True

    def _send_outputs(self, turn: Turn) -> None:
        """Send the turn's output after its commit, or only part of it if the process dies."""
        world = self.world
        if turn.crashes:
            sent_count = 0 if self.dying else world.rng.randint(0, len(turn.outputs))
            if not self.dying:
                world.count_fault(
                    "crash between commit and send" if sent_count < len(turn.outputs) else "crash after the send"
                )
            self._release(self.boot, turn.outputs[:sent_count])
            self.crash()
            world.restart_later(self)
        elif delay_us := self._draw_send_delay_us(turn):
            sent, at_us = world.rng.randrange(1, len(turn.outputs)), world.now_us + turn.commit_us
            self.busy_until_us[turn.role] = at_us + delay_us
            world.call_at(at_us, self._release, self.boot, turn.outputs[:sent])
            world.call_at(at_us + delay_us, self._release, self.boot, turn.outputs[sent:])
        elif turn.outputs and turn.commit_us and not self.stopping:
            world.call_at(world.now_us + turn.commit_us, self._release, self.boot, turn.outputs)
        else:
            self._release(self.boot, turn.outputs)

    def _draw_send_delay_us(self, turn: Turn) -> int:
        """Draw the delay between two sends of a role."""
        world = self.world
        if len(turn.outputs) < 2 or self.stopping or not (world.options.held_up and world.faults_enabled):
            return 0
        return world.faults.draw_send_delay_us(self, rare=any(type(send.message) is Membership for send in turn.sent))

    def _release(self, boot: int, outputs: Sequence[Callable[[], None]]) -> None:
        if not self.up or boot != self.boot:
            return
        if self.world.now_us < self.paused_until_us:
            self.world.call_at(self.paused_until_us, self._release, boot, outputs)
            return
        for output in outputs:
            output()

    # --- the disk ----------------------------------------------------------------------------------------------------

    def commit(self, role: Role, writes: Sequence[Any], execute: Callable[[], None], *, replaced: bool = False) -> None:
        """Execute a transaction, unless the process dies before it or the disk fails."""
        world, turn, options = self.world, self.turn, self.world.options
        assert turn is not None
        assert turn.role is role

        def write() -> None:
            execute()
            if role is Role.ACCEPTOR:
                self.disk.commit(writes)
                for checker in world.hooks.committed:
                    checker.committed(self, writes)

        if self.dying:
            return
        if replaced:
            world.mark("catch-up by a snapshot")
        finishing = self.shells[role].actor_stopped.is_set()
        if world.contract is not None and not turn.starting and not finishing:
            world.contract.before_commit(self, turn, writes)
        if turn.starting or self.stopping:
            write()
            return
        turn.commit_us = world.draw_commit_us() * (20 if world.now_us < self.slow_disk_until_us else 1)
        crash = world.random() / options.crash_at_commit if options.crash_at_commit and world.faults_enabled else 9.0
        if crash < 0.3:
            world.count_fault("crash before the commit")
            self.dying = turn.crashes = True
            return
        if self.disk.failing or crash < 0.5:
            if world.now_us >= self.full_until_us and world.random() < 0.5:
                write()  # torn: after recovery, SQLite has the transaction completely or not at all
            raise StorageFailed("simulated")
        write()
        if replaced and options.crash_at_install and world.faults_enabled:
            crash = min(crash, world.random() / options.crash_at_install)
        turn.crashes |= crash < 1.0

    # --- sending -----------------------------------------------------------------------------------------------------

    def tell(self, inbox: SimInbox, envelope: Any) -> None:
        """Deliver a message from one role of this node to another."""
        to = inbox.role
        if isinstance(envelope.message, ProxyCall):  # a request from the core, sent by the actor through Pykka
            check = Send(Address(self.number, to), LivenessCheck())
            self._queue_output([check], partial(self._deliver_envelope, to, self.boot, envelope))
            return
        if isinstance(envelope.message, Alive):  # not requested by a core
            self.world.call_at(self.world.now_us, self._deliver_envelope, to, self.boot, envelope)
            return
        self._queue_output(
            [Send(Address(self.number, to), envelope.message)], partial(self._deliver_envelope, to, self.boot, envelope)
        )

    def _deliver_envelope(self, role: Role, boot: int, envelope: Any) -> None:
        actor = self.shells.get(role)
        if boot != self.boot or self.dying or actor is None or actor.actor_stopped.is_set():
            return
        if self.world.contract is not None and not isinstance(envelope.message, ProxyCall):
            self.world.contract.arrived(self, role, [envelope.message], local=True)
        _inbox(actor).put_now(envelope)

    def send_frames(self, socket: SimSocket, frames: list[bytes]) -> None:
        """Deliver what a socket sends."""
        world = self.world
        if socket.kind == zmq.XPUB:
            events = decode_packet(frames[1])
            # changes to a set are published once more under each further path
            events = [event for event in events if frames[0] == encode_topic(event.namespace, event.path)]
            if self.turn is not None:
                self.turn.sent += [Send(Address(self.number, Role.FEED), event) for event in events]
            for checker in world.hooks.events:
                checker.events(self, events)
        elif socket.kind == zmq.ROUTER:
            connection = ClientConnection(frames[0])
            responses = [Send(connection, message) for message in decode_packet(frames[-1])]
            if any(type(send.message) is Redirect and not send.message.number for send in responses):
                world.mark("a client notified that its node is no longer the leader")
            self._queue_output(responses, lambda: world.send_response(self, connection, frames[-1]))
        else:
            assert socket.address is not None
            host, role = socket.address
            _, messages = decode_peer_packet(frames[-1])
            other, transmit = world.hosts.get(endpoint(host)), _discard
            if other is not None and role not in self.blocked_outbound:
                packet = (role, self, frames, messages)
                transmit = partial(world.network.send, self.number, other.number, other.arrive_packet, *packet)
            to = Address(host % HOSTS, role)
            self._queue_output(
                [Send(to, message) for message in messages], transmit, DirectAddress(endpoint(host), role)
            )
            if other is None or not other.up:
                raise zmq.Again  # no peer is connected

    def _queue_output(
        self, sends: list[Send], output: Callable[[], None], destination: DirectAddress | None = None
    ) -> None:
        """Report messages to the checkers now, and defer their delivery until the turn has committed."""
        turn, world = self.turn, self.world
        if self.dying:
            return
        if turn is None:
            output()
            return
        turn.sent += sends if destination is None else [Send(destination, send.message) for send in sends]
        if turn.role in OBSERVED_ROLES:
            world.observe_sends(self, turn.role, sends)
        turn.outputs.append(output)

    # --- receiving ---------------------------------------------------------------------------------------------------

    def arrive_packet(self, role: Role, sender: "ShellNode", frames: Sequence[bytes], messages: Sequence[Any]) -> None:
        """Receive a packet from another node."""
        if self.up and role not in self.blocked_inbound:
            packet = self.policy_monitor.expect(role, sender)
            if self.world.contract is not None:
                self.world.contract.arrived(self, role, messages, local=False, skips=packet.skips)
            self.ports[role].arrive([b"peer", *frames])

    def arrive_from_client(self, boot: int, connection: ClientConnection, frame: bytes) -> None:
        """Receive a packet from a client."""
        if not self.up or boot != self.boot:
            self.world.refuse_connection(connection)
            return
        try:
            messages = [ClientMessage(connection, message) for message in decode_packet(frame)]
        except Malformed as error:
            raise self.world.violation_error("P11", f"a client sent what cannot be read: {error}") from error
        if self.world.contract is not None:
            self.world.contract.arrived(self, Role.GATEWAY, messages, local=False)
        self.ports[Role.GATEWAY].arrive([connection.identity, frame])

    def lose_client(self, boot: int, identity: bytes) -> None:
        """Close a client's connection. It has no descriptor here, so the node finds out as if a send had failed."""
        if self.up and boot == self.boot:
            self.ports[Role.GATEWAY].on_unroutable(identity)
            self.schedule_turn(Role.GATEWAY, self.world.now_us)

    def arrive(self, role: Role, messages: Sequence[Any]) -> None:
        """Report broken peer connections. All other messages arrive as packets."""
        for message in messages:
            assert isinstance(message, PeerLost)
            for dealer in self.dealers:
                if (
                    dealer.address is not None
                    and dealer.address[0] % HOSTS == message.node
                    and dealer.monitor is not None
                ):
                    dealer.monitor.arrive([struct.pack("=hi", zmq.EVENT_DISCONNECTED, 0), b""])


def _discard() -> None:
    """Drop the output."""


def _role_key(role_name: str) -> str:
    return role_name.upper().replace(" ", "_")


def _inbox(actor: RoleActor) -> SimInbox:
    return cast(SimInbox, actor.actor_inbox)


def _new_root() -> Path:
    """Create a directory for a world, and remove those left behind by killed processes."""
    parent = RAM_DISK if RAM_DISK.is_dir() else Path(tempfile.gettempdir())
    for stale in parent.glob(f"{ROOT_NAME}-*"):
        pid = stale.name.removeprefix(f"{ROOT_NAME}-").split("-")[0]
        if pid.isdecimal() and not _is_running(int(pid)):
            shutil.rmtree(stale, ignore_errors=True)
    return Path(tempfile.mkdtemp(prefix=f"{ROOT_NAME}-{os.getpid()}-", dir=parent))


def _is_running(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    except PermissionError:
        pass
    return True


class ShellWorld(World):
    """A world of production nodes."""

    nodes: dict[int, ShellNode]  # type: ignore[assignment]
    hosts: dict[str, ShellNode]  # type: ignore[assignment]
    all_nodes: list[ShellNode]  # type: ignore[assignment]
    running: ShellNode
    root: Path

    def __init__(
        self,
        seed: int,
        checkers: Sequence[type[Checker]] = CHECKERS,
        *,
        trace: list[str] | None = None,
        changes: dict[str, Any] | None = None,
    ) -> None:
        self.violation: Violation | None = None
        # tests/actors/test_wrong_directory.py puts real directories back
        super().__init__(
            seed,
            checkers,
            trace=trace,
            changes=dict.fromkeys(UNSUPPORTED_OPTIONS, 0) | (changes or {}),
        )
        self.contract = next((checker for checker in self.checkers if isinstance(checker, ActorContract)), None)

    def run(self) -> None:
        """Run both phases in a temporary directory."""
        self.root = _new_root()
        try:
            with simulated(self):
                try:
                    for node in self.all_nodes:
                        node.make_directory()
                    super().run()
                finally:
                    for node in self.all_nodes:
                        node._unwind()
        finally:
            shutil.rmtree(self.root)

    def new_node(self, number: int, endpoints: dict[int, str], *, joined: bool) -> ShellNode:
        """Return a node with an empty directory; founders get theirs when the world runs."""
        node = ShellNode(self, number, endpoints, joined=joined)
        self.all_nodes.append(node)
        if joined:
            node.make_directory()
        return node

    def should_fuzz(self) -> bool:
        """Never inject hostile packets: the contract checker treats every error counter as a failure."""
        return False

    def open_directory(
        self, path: Path, identity: Identity, *, store: None = None, first_state: None = None, **options: Any
    ) -> DataDirectory:
        """Open the data directory of a node. These nodes have no other store, and their tokens start at 1."""
        assert store is None
        assert first_state is None
        return WatchedDirectory(path, identity, self.running, **options)

    def violation_error(self, guarantee: str, detail: str) -> Violation:
        """Record the violation as well, because raising it inside an actor would only stop that node."""
        violated = super().violation_error(guarantee, detail.replace(str(self.root), "..."))
        self.violation = self.violation or violated
        return violated

    def raise_violation(self) -> None:
        """Raise a violation that was recorded while an actor was running."""
        if self.violation is not None:
            raise self.violation
