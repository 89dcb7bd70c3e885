"""A simulated world of production nodes: the real shells in Pykka's loop, without threads, on the real SQLite files.

`actors/node.py` starts the roles, `actors/inbox.py` collects their batches, `actors/links.py` and the transport send
their encoded packets, and the journal is on a disk. The seed decides when each role runs, what happens to each packet,
and at which commit a process dies. Everything else is as in the worlds of the pure cores.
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

from lessor.actors.base import Shell
from lessor.actors.inbox import NEVER
from lessor.actors.node import Node as ProductionNode
from lessor.actors.node import NodeConfig
from lessor.core.effects import Address, Connection, Direct, Role, Send
from lessor.core.errors import ForeignDatabase, Malformed
from lessor.core.gateway import FromClient
from lessor.core.paxos.admission import Admission
from lessor.core.paxos.learner import Learner
from lessor.core.paxos.proposer import Proposer
from lessor.core.paxos.rollback import ComparingAcceptor
from lessor.core.wire.messages import Alive, HandOver, LivenessCheck, LostJournal, Membership, PeerLost, Tick
from lessor.core.wire.requests import Redirect
from lessor.storage.directory import DataDirectory, Identity
from lessor.storage.failures import StorageFailed
from lessor.transport.feed import topic_of
from lessor.transport.packets import decode_packet, decode_peer_packet

from ..checkers.base import Checker, Violated
from ..checkers.catalogue import ALL
from ..clock import Clock
from ..node import HOSTS, WATCHED, Node, endpoint
from ..world import World
from .disk import WatchedDirectory
from .law import ShellLaw, Turn
from .members import Reading
from .seams import SimInbox, SimSocket, simulated

CHECKERS: tuple[type[Checker], ...] = (*ALL, ShellLaw)
MEMORY = Path("/dev/shm")
"""A directory in memory; tests/storage tests real disks."""

ROOT_NAME = "lessor-sim"
"""Prefix of the directory of a world, followed by the number of its process."""


LEFT_OUT = ("older_copy", "replaced", "slewed", "uneven", "any_order", "careless")
"""Options of worlds that need more than real nodes can do."""


class ShellNode(Node):
    """A node with the interface of the pure cores' one and the production node behind it."""

    world: "ShellWorld"

    def __init__(self, world: "ShellWorld", number: int, endpoints: dict[int, str], *, joined: bool) -> None:
        """Start stopped, without a data directory."""
        super().__init__(world, number, endpoints, joined=joined)
        self.reading = Reading(self)
        self.production: ProductionNode | None = None
        self.shells: dict[Role, Shell] = {}
        self.ports: dict[Role, SimSocket] = {}
        self.dealers: list[SimSocket] = []
        self.turn: Turn | None = None
        self.planned: dict[Role, int] = {}
        self.busy_until_us: dict[Role, int] = {}
        self.dying = False  # the process is dead, and only the rest of its turn must be unwound
        self.stopping = False
        self.error: tuple[Role, BaseException] | None = None

    @property
    def now_ms(self) -> int:
        """The time on its clock."""
        return self.clock.now_ms(self.world.now_us)

    @property
    def admission(self) -> Admission:
        """Its view of its peers, while it is up."""
        return self.shells[Role.LEARNER].links.admission

    @property
    def proposer(self) -> Proposer:
        """Its proposer, while it is up."""
        core: Proposer = self.shells[Role.PROPOSER].core
        return core

    @property
    def learner(self) -> Learner:
        """Its learner, while it is up."""
        core: Learner = self.shells[Role.LEARNER].core
        return core

    @property
    def acceptor(self) -> ComparingAcceptor:
        """Its acceptor, while it is up."""
        core: ComparingAcceptor = self.shells[Role.ACCEPTOR].core
        return core

    # --- start and stop ----------------------------------------------------------------------------------------------

    def start(self) -> None:
        """Start the production node from its directory, with a new clock."""
        world = self.world
        self.life += 1
        self.has_listened_at[self.endpoint] = None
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
            world.raise_found()
            world.stopped_itself(self, Role.LEARNER, error)
            return
        for checker in world.hooks.started:
            checker.started(self)
        world.node_up(self)

    @property
    def config(self) -> NodeConfig:
        """Its configuration, which never changes."""
        return NodeConfig(self.number, self.endpoints, self.world.root / f"n{self.name}", joins=self.joined)

    def make_directory(self) -> None:
        """Make its data directory, which draws its incarnation."""
        config = self.config
        identity = Identity(config.cluster, self.number, tuple(self.endpoints))
        with WatchedDirectory(config.data, identity, self, joins=self.joined) as directory:
            self.incarnation = directory.incarnation

    def launch(self, actor: Shell) -> None:
        """Start an actor: run the start of its thread now, and the rest in its turns."""
        role = Role[_key(actor.role_name)]
        self.shells[role] = actor
        inbox = _inbox(actor)
        inbox.role, inbox.scheduler = role, inbox
        self.reading.watch(role, actor.links)
        self.turn = turn = Turn(role, starting=True)
        try:
            actor._actor_loop_setup()
        finally:
            self.turn = None
        for output in turn.outputs:
            output()
        if not actor.actor_stopped.is_set():
            self._spy(role, actor.core)
            self.plan_turn(role, self.world.now_us)

    def _spy(self, role: Role, core: Any) -> None:
        """Show each step to the shell checker and each applied value to the world."""
        step = core.step

        def seen(message: Any) -> Any:
            effects = step(message)
            turn, law = self.turn, self.world.law
            if turn is not None and type(message) is not Tick:
                turn.stepped.append(message)
            if turn is not None and law is not None and not self.dying:
                law.stepped(self, turn, message, effects)
            return effects

        core.step = seen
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
        """Let another node lead, if this one does."""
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
        self.planned, self.busy_until_us = {}, {}
        self.reading = Reading(self)
        if self.world.law is not None:
            self.world.law.forget(self)

    def _fatal(self, role_name: str, error: BaseException) -> None:
        """Handle the failure of a role like `lessor serve`: the process ends at once."""
        self.dying = True
        self.error = (Role.__members__.get(_key(role_name), Role.GATEWAY), error)

    def repair(self) -> None:
        """Repair the machine."""
        hung, self.hung, self.shut, self.barred = self.hung, {}, (), ()
        for role in hung if self.up else ():
            self.plan_turn(role, self.world.now_us)

    # --- turns -------------------------------------------------------------------------------------------------------

    def plan_turn(self, role: Role, at_us: int) -> None:
        """Plan the next turn of an actor, unless it runs earlier anyway."""
        at_us = max(at_us, self.busy_until_us.get(role, 0), self.paused_until_us)
        planned = self.planned.get(role)
        if planned is None or at_us < planned:
            self.planned[role] = at_us
            self.world.at(at_us, self._go_on, role, at_us, self.life)

    def _go_on(self, role: Role, at_us: int, life: int) -> None:
        if not self.up or life != self.life or self.planned.get(role) != at_us:
            return
        del self.planned[role]
        if role in self.hung:
            return
        if at_us < self.paused_until_us:
            self.plan_turn(role, self.paused_until_us)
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
        world.raise_found()
        self.busy_until_us[role] = world.now_us + turn.commit_us
        if world.trace is not None and (turn.stepped or turn.said):
            world.trace_step(self, role, turn.stepped)
        if self._after_turn():
            return
        if world.law is not None and not turn.crashes:
            world.law.turn_ended(self, turn)
        self._send_outputs(turn)
        if not self.up or actor.actor_stopped.is_set():
            return
        if inbox.woken or inbox.due_ms <= self.now_ms:
            self.plan_turn(role, world.now_us + world.options.hop_us)
        elif inbox.due_ms != NEVER:
            self.plan_turn(role, max(self.clock.when_us(inbox.due_ms), world.now_us + 100))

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
            world.gave_way(self)
        else:
            assert isinstance(error, Exception)
            world.stopped_itself(self, role, error)
        return True

    def _send_outputs(self, turn: Turn) -> None:
        """Send everything from this turn after its commit, or only a part if the process dies."""
        world = self.world
        if turn.crashes:
            kept = 0 if self.dying else world.rng.randint(0, len(turn.outputs))
            if not self.dying:
                world.count_fault(
                    "crash between commit and send" if kept < len(turn.outputs) else "crash after the send"
                )
            self._release(self.life, turn.outputs[:kept])
            self.crash()
            world.restart_later(self)
        elif held_us := self._held_up_us(turn):
            sent, at_us = world.rng.randrange(1, len(turn.outputs)), world.now_us + turn.commit_us
            self.busy_until_us[turn.role] = at_us + held_us
            world.at(at_us, self._release, self.life, turn.outputs[:sent])
            world.at(at_us + held_us, self._release, self.life, turn.outputs[sent:])
        elif turn.outputs and turn.commit_us and not self.stopping:
            world.at(world.now_us + turn.commit_us, self._release, self.life, turn.outputs)
        else:
            self._release(self.life, turn.outputs)

    def _held_up_us(self, turn: Turn) -> int:
        """Draw for how long a role is held up between two of its sends."""
        world = self.world
        if len(turn.outputs) < 2 or self.stopping or not (world.options.held_up and world.faulty):
            return 0
        return world.faults.hold_up(self, rare=any(type(send.message) is Membership for send in turn.said))

    def _release(self, life: int, outputs: Sequence[Callable[[], None]]) -> None:
        if not self.up or life != self.life:
            return
        if self.world.now_us < self.paused_until_us:
            self.world.at(self.paused_until_us, self._release, life, outputs)
            return
        for output in outputs:
            output()

    # --- the disk ----------------------------------------------------------------------------------------------------

    def commit(
        self, role: Role, writes: Sequence[Any], carry_out: Callable[[], None], *, replaced: bool = False
    ) -> None:
        """Execute a transaction, unless the process dies before it or the disk fails."""
        world, turn, options = self.world, self.turn, self.world.options
        assert turn is not None
        assert turn.role is role

        def written() -> None:
            carry_out()
            if role is Role.ACCEPTOR:
                self.disk.commit(writes)
                for checker in world.hooks.committed:
                    checker.committed(self, writes)

        if self.dying:
            return
        if replaced:
            world.mark("catch-up by a snapshot")
        finishing = self.shells[role].actor_stopped.is_set()
        if world.law is not None and not turn.starting and not finishing:
            world.law.commits(self, turn, writes)
        if turn.starting or self.stopping:
            written()
            return
        turn.commit_us = world.commit_us() * (20 if world.now_us < self.slow_disk_until_us else 1)
        crash = world.random() / options.crash_at_commit if options.crash_at_commit and world.faulty else 9.0
        if crash < 0.3:
            world.count_fault("crash before the commit")
            self.dying = turn.crashes = True
            return
        if self.disk.failing or crash < 0.5:
            if world.now_us >= self.full_until_us and world.random() < 0.5:
                written()  # torn: after recovery, SQLite has the transaction completely or not at all
            raise StorageFailed("simulated")
        written()
        if replaced and options.crash_at_install and world.faulty:
            crash = min(crash, world.random() / options.crash_at_install)
        turn.crashes = crash < 1.0

    # --- sending -----------------------------------------------------------------------------------------------------

    def tell(self, inbox: SimInbox, envelope: Any) -> None:
        """Deliver a message from one role of this node to another."""
        to = inbox.role
        if isinstance(envelope.message, ProxyCall):  # a request of the core, sent by the shell through Pykka
            question = Send(Address(self.number, to), LivenessCheck())
            self._said([question], partial(self._told, to, self.life, envelope))
            return
        if isinstance(envelope.message, Alive):  # not requested by a core
            self.world.at(self.world.now_us, self._told, to, self.life, envelope)
            return
        self._said([Send(Address(self.number, to), envelope.message)], partial(self._told, to, self.life, envelope))

    def _told(self, role: Role, life: int, envelope: Any) -> None:
        actor = self.shells.get(role)
        if life != self.life or self.dying or actor is None or actor.actor_stopped.is_set():
            return
        if self.world.law is not None and not isinstance(envelope.message, ProxyCall):
            self.world.law.arrived(self, role, [envelope.message], told=True)
        _inbox(actor).put_now(envelope)

    def speak(self, socket: SimSocket, frames: list[bytes]) -> None:
        """Deliver what a socket sends."""
        world = self.world
        if socket.kind == zmq.XPUB:
            events = decode_packet(frames[1])
            # changes to a set are published once more under each further path
            events = [event for event in events if frames[0] == topic_of(event.namespace, event.path)]
            if self.turn is not None:
                self.turn.said += [Send(Address(self.number, Role.FEED), event) for event in events]
            for checker in world.hooks.events:
                checker.events(self, events)
        elif socket.kind == zmq.ROUTER:
            connection = Connection(frames[0])
            answers = [Send(connection, message) for message in decode_packet(frames[-1])]
            if any(type(send.message) is Redirect and not send.message.number for send in answers):
                world.mark("a client told that its node leads no more")
            self._said(answers, lambda: world.answer(self, connection, frames[-1]))
        else:
            assert socket.place is not None
            host, role = socket.place
            _, messages = decode_peer_packet(frames[-1])
            # no core asks for these, and none gets them: links tell each other
            messages = [message for message in messages if not isinstance(message, LostJournal)]
            other, leave = world.hosts.get(endpoint(host)), _nothing
            if other is not None and role not in self.barred:
                packet = (role, self, frames, messages)
                leave = partial(world.network.send, self.number, other.number, other.arrive_packet, *packet)
            to = Address(host % HOSTS, role)
            self._said([Send(to, message) for message in messages], leave, Direct(endpoint(host), role))
            if other is None or not other.up:
                raise zmq.Again  # no peer is connected

    def _said(self, sends: list[Send], output: Callable[[], None], at: Direct | None = None) -> None:
        """Show messages to the checkers when they are sent, and deliver them later. `at`: where a packet goes."""
        turn, world = self.turn, self.world
        if self.dying:
            return
        if turn is None:
            output()
            return
        turn.said += sends if at is None else [Send(at, send.message) for send in sends]
        if turn.role in WATCHED:
            world.see_sends(self, turn.role, sends)
        turn.outputs.append(output)

    # --- receiving ---------------------------------------------------------------------------------------------------

    def arrive_packet(self, role: Role, sender: "ShellNode", frames: Sequence[bytes], messages: Sequence[Any]) -> None:
        """Receive a packet from another node."""
        if self.up and role not in self.shut:
            packet = self.reading.expect(role, sender)
            if self.world.law is not None:
                self.world.law.arrived(self, role, messages, told=False, skips=packet.skips)
            self.ports[role].arrive([b"peer", *frames])

    def arrive_from_client(self, life: int, connection: Connection, frame: bytes) -> None:
        """Receive a packet from a client."""
        if not self.up or life != self.life:
            self.world.refuse_connection(connection)
            return
        try:
            messages = [FromClient(connection, message) for message in decode_packet(frame)]
        except Malformed as error:
            raise self.world.violated("P11", f"a client sent what cannot be read: {error}") from error
        if self.world.law is not None:
            self.world.law.arrived(self, Role.GATEWAY, messages, told=False)
        self.ports[Role.GATEWAY].arrive([connection.identity, frame])

    def arrive(self, role: Role, messages: Sequence[Any]) -> None:
        """Notice that connections to peers broke; nothing else arrives here."""
        for message in messages:
            assert isinstance(message, PeerLost)
            for dealer in self.dealers:
                if dealer.place is not None and dealer.place[0] % HOSTS == message.node and dealer.monitor is not None:
                    dealer.monitor.arrive([struct.pack("=hi", zmq.EVENT_DISCONNECTED, 0), b""])


def _nothing() -> None:
    """Drop the output."""


def _key(role_name: str) -> str:
    return role_name.upper().replace(" ", "_")


def _inbox(actor: Shell) -> SimInbox:
    return cast(SimInbox, actor.actor_inbox)


def _new_root() -> Path:
    """Return a new directory; remove those of killed processes."""
    where = MEMORY if MEMORY.is_dir() else Path(tempfile.gettempdir())
    for left in where.glob(f"{ROOT_NAME}-*"):
        pid = left.name.removeprefix(f"{ROOT_NAME}-").split("-")[0]
        if pid.isdecimal() and not _runs(int(pid)):
            shutil.rmtree(left, ignore_errors=True)
    return Path(tempfile.mkdtemp(prefix=f"{ROOT_NAME}-{os.getpid()}-", dir=where))


def _runs(pid: int) -> bool:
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
    made: list[ShellNode]  # type: ignore[assignment]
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
        """Draw the world."""
        self.found: Violated | None = None
        # tests/actors/test_older_copy.py puts real directories back
        super().__init__(
            seed,
            checkers,
            trace=trace,
            changes=dict.fromkeys(LEFT_OUT, 0) | (changes or {}),
        )
        self.law = next((checker for checker in self.judges if isinstance(checker, ShellLaw)), None)

    def run(self) -> None:
        """Run both phases in a temporary directory."""
        self.root = _new_root()
        try:
            with simulated(self):
                try:
                    for node in self.made:
                        node.make_directory()
                    super().run()
                finally:
                    for node in self.made:
                        node._unwind()
        finally:
            shutil.rmtree(self.root)

    def new_node(self, number: int, endpoints: dict[int, str], *, joined: bool) -> ShellNode:
        """Return a node with an empty directory; founders get theirs when the world runs."""
        node = ShellNode(self, number, endpoints, joined=joined)
        self.made.append(node)
        if joined:
            node.make_directory()
        return node

    def damages(self) -> bool:
        """There are no hostile packets here: the shell checker treats every complaint as a failure."""
        return False

    def open_directory(
        self, path: Path, identity: Identity, *, joins: bool = False, store: None = None
    ) -> DataDirectory:
        """Open the data directory of a node. These nodes have no other store."""
        assert store is None
        return WatchedDirectory(path, identity, self.running, joins=joins)

    def violated(self, promise: str, what: str) -> Violated:
        """Record the failure of a promise; raised within a shell, it would only end the node."""
        violated = super().violated(promise, what.replace(str(self.root), "..."))
        self.found = self.found or violated
        return violated

    def raise_found(self) -> None:
        """Raise a failure that was recorded while a shell was running."""
        if self.found is not None:
            raise self.found
