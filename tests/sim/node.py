"""A simulated node: the production cores in shells that do what actors/shell.py does, on a simulated disk and clock.

Each role steps all arrived messages, then a Tick, then commits once and sends when the commit is done. In between,
a node may crash or stall, as a real process may.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from lessor.actors.inbox import DEFERRED_MAX
from lessor.core import limits
from lessor.core.acceptor import Acceptor
from lessor.core.effects import Address, Connection, Role, Send
from lessor.core.errors import Malformed
from lessor.core.expiry_timer import ExpiryTimer
from lessor.core.gateway import FromClient, Gateway, NodeFacts
from lessor.core.journal_marks import UNKNOWN_MARK, PeerJournals
from lessor.core.learner import Events, Learner
from lessor.core.proposer import Proposer, Stage
from lessor.core.wire.messages import (
    Alive,
    Compare,
    Fetch,
    FetchSnapshot,
    HandOver,
    JournalMark,
    LivenessCheck,
    PeerLost,
    ReplaceState,
    Tick,
)
from lessor.core.wire.requests import Announce, Redirect, Request, StatusRequest
from lessor.transport.packets import decode_packet, encode_packet

from .clock import Clock
from .damage import Door
from .disk import Disk, DiskFailed
from .learner import WatchedLearner

if TYPE_CHECKING:
    from .world import World

ROLES = (Role.LEARNER, Role.GATEWAY, Role.EXPIRY_TIMER, Role.ACCEPTOR, Role.PROPOSER)
"""In the start order of actors/node.py."""

WATCHED = (Role.ACCEPTOR, Role.LEARNER, Role.PROPOSER)
"""The roles whose messages the checkers see."""


def endpoint(node: int) -> str:
    """Return the endpoint of a node for clients."""
    return f"tcp://n{node}:7411"


class RunningRole:
    """One role of a running node: its core and its pending messages."""

    __slots__ = ("alarm_us", "asked", "busy", "core", "deferrable", "inbox", "planned_us", "role", "waits", "wakes")

    def __init__(self, role: Role, core: Any) -> None:
        self.role = role
        self.core = core
        self.wakes = hasattr(core, "wake_at_ms")
        self.waits = hasattr(core, "deferrable")
        self.deferrable: tuple[type, ...] = ()  # arrived since the last turn, without waking the role
        self.inbox: list[Any] = []
        self.busy = False  # a commit is in progress
        self.asked = False  # to show that it is alive
        self.planned_us: int | None = None
        self.alarm_us: int | None = None  # the next event that checks whether it must run


class Node:
    """One node. Its disk and its place in the world survive a crash."""

    def __init__(self, world: "World", number: int, incarnation: int = 0) -> None:
        """Start stopped, with an empty disk. `incarnation` is 0 for a founder of the cluster."""
        self.world = world
        self.number = number
        self.incarnation = incarnation
        self.started_with = world.members
        self.limits = world.options.limits_of(number)
        self.disk = Disk()
        self.up = False
        self.life = 1000 * incarnation  # so that no two nodes with this number share a life
        self.clock = Clock(0, 0.0, 0.0)
        self.paused_until_us = 0
        self.slow_disk_until_us = 0
        self.slow_commit_until_us = 0  # it takes its time, even if the disk is fast again meanwhile
        self.full_until_us = 0  # the disk
        self.running_roles: dict[Role, RunningRole] = {}
        self.hung: dict[Role, list[Callable[[], None]]] = {}  # hanging roles with their pending commits
        self.shut: tuple[Role, ...] = ()  # ports that receive nothing
        self.barred: tuple[Role, ...] = ()  # ports of other nodes that receive nothing from here
        self.door = Door(number, world.members)
        self.journals = PeerJournals()  # what it knows about the journals of its peers
        self.facts = NodeFacts(number, "sim", "0", {member: endpoint(member) for member in world.members})

    @property
    def proposer(self) -> Proposer:
        """Its proposer, while it is up."""
        core: Proposer = self.running_roles[Role.PROPOSER].core
        return core

    @property
    def learner(self) -> Learner:
        """Its learner, while it is up."""
        core: Learner = self.running_roles[Role.LEARNER].core
        return core

    @property
    def acceptor(self) -> Acceptor:
        """Its acceptor, while it is up."""
        core: Acceptor = self.running_roles[Role.ACCEPTOR].core
        return core

    @property
    def leads(self) -> bool:
        """Whether it considers itself leader."""
        return self.up and self.proposer.stage is Stage.LEADER

    # --- start and stop ----------------------------------------------------------------------------------------------

    def start(self) -> None:
        """Start from the disk, with a new clock."""
        world = self.world
        self._set_limits()
        self.up = True
        self.life += 1
        self.disk.failing = world.now_us < self.full_until_us
        self.paused_until_us = 0
        self.clock = Clock.draw(world.rng, world.now_us, world.drift_ppm)
        self.disk.reconcile()
        try:
            state = self.disk.lease_state()
        except Malformed as error:
            world.stopped_itself(self, Role.LEARNER, error)
            return
        learner = WatchedLearner(self.number, self.started_with, state, self.incarnation)
        learner.watch = partial(world.applied, self)
        self.journals = PeerJournals(self.disk.heard)
        acceptor = self.disk.acceptor(self.number, self.started_with, state, self.journals, world.random())
        proposer = Proposer(self.number, self.started_with, acceptor.promised, state.applied_upto, state.header.version)
        gateway = Gateway(self.facts)
        gateway.step(learner.membership)
        cores = (learner, gateway, ExpiryTimer(self.number), acceptor, proposer)
        self.running_roles = {role: RunningRole(role, core) for role, core in zip(ROLES, cores, strict=True)}
        for checker in world.hooks.started:
            checker.started(self)
        joined = acceptor.step(learner.membership)
        proposer.step(learner.membership)
        recovered = acceptor.recover()
        self.disk.commit([*joined.writes, *recovered.writes])
        self._speak(self.running_roles[Role.ACCEPTOR], recovered.sends)
        for running in self.running_roles.values():
            self._plan(running, world.now_us)
        world.node_up(self)

    def crash(self) -> None:
        """Lose everything that is not on the disk."""
        self.up = False
        self.running_roles = {}
        self.world.node_down(self)

    def hand_over(self) -> None:
        """Let another node lead, if this one does."""
        self.arrive(Role.PROPOSER, [HandOver()])

    def stop(self) -> None:
        """Stop cleanly: hand the leadership over, and let the learner's shell save the rest."""
        self.hand_over()
        learner = self.learner
        if not self.running_roles[Role.LEARNER].busy:
            self.disk.save(learner.state, replaced=False)
        self.crash()

    def _set_limits(self) -> None:
        """Apply this node's own limits to what it does next."""
        for name, value in self.limits.items():
            setattr(limits, name, value)

    def pause(self, for_us: int, *, suspend: bool = False) -> None:
        """Stall; with `suspend`, its monotonic clock stops, too."""
        if suspend:
            self.paused_until_us = max(self.paused_until_us, self.world.now_us) + for_us
            self.clock.stand_still(for_us)
        else:
            self.paused_until_us = max(self.paused_until_us, self.world.now_us + for_us)

    def break_machine(self, kind: str, roles: tuple[Role, ...]) -> None:
        """Break something on this machine until `repair`; see `one_faulty.py`."""
        if kind == "hangs":
            self.hung = {role: [] for role in roles}
        elif kind == "hears nothing":
            self.shut = roles
        else:
            self.barred = roles

    def repair(self) -> None:
        """Repair the machine: hanging roles continue where they stopped."""
        hung, self.hung, self.shut, self.barred = self.hung, {}, (), ()
        for role, commits in hung.items():
            for commit in commits:
                commit()
            if self.up:
                self._plan(self.running_roles[role], self.world.now_us)

    # --- receiving ---------------------------------------------------------------------------------------------------

    def arrive(self, role: Role, messages: Sequence[Any]) -> None:
        """Receive a packet from another node."""
        if self.up and (role not in self.shut or type(messages[0]) is PeerLost):
            running = self.running_roles[role]
            running.inbox += messages
            self._wake_now(running)

    def knows(self, sender: int, incarnation: int) -> bool:
        """Return whether it reads packets of this node. One that does not vote yet reads all, to catch up."""
        return not self.acceptor.votes_here or self._is_voter(sender, incarnation)

    def _is_voter(self, node: int, incarnation: int) -> bool:
        voters = [(voter.node, voter.incarnation) for voter in self.acceptor.voters]
        return (node, incarnation) in (voters or [(node, 0)])

    def hear(self, sender: int, incarnation: int, mark: JournalMark, role: Role, messages: Sequence[Any]) -> None:
        """Receive a packet from another node, with the position of that node's journal."""
        if self.up and self.knows(sender, incarnation):
            current = self.journals.hear(sender, mark)
            heard = messages if current else [message for message in messages if type(message) is Compare]
            if not self.acceptor.votes_here and not self._is_voter(sender, incarnation):
                heard = [message for message in heard if type(message) not in (Fetch, FetchSnapshot)]
            if heard:
                self.arrive(role, heard)

    def _mark(self) -> JournalMark:
        """Return the position of its journal, as in each packet; see `actors/acceptor.py`."""
        return (
            JournalMark(self.disk.life, self.disk.position)
            if self.disk.life and self.acceptor.is_remembered
            else UNKNOWN_MARK
        )

    def arrive_from_client(self, life: int, connection: Connection, frame: bytes) -> None:
        """Receive a packet from a client."""
        if not self.up or life != self.life:
            self.world.refuse_connection(connection)
            return
        try:
            messages = decode_packet(frame)
        except Malformed as error:
            raise self.world.violated("P11", f"a client sent what cannot be read: {error}") from error
        running = self.running_roles[Role.GATEWAY]
        for message in messages:
            if not isinstance(message, Announce | Request | StatusRequest):
                raise self.world.violated("P11", f"a client sent a {type(message).__name__}")
            running.inbox.append(FromClient(connection, message))
        self._wake_now(running)

    def lose_peer(self, peer: int) -> None:
        """Notice that the connection to a peer broke."""
        if self.up:
            self.arrive(Role.PROPOSER, [PeerLost(peer)])

    # --- the shell ---------------------------------------------------------------------------------------------------

    def _wake_now(self, running: RunningRole) -> None:
        if running.busy:
            return
        if self.world.now_us < self.paused_until_us:
            self._plan(running, self.paused_until_us)
        else:
            running.planned_us = None
            self._perform(running)

    def _plan(self, running: RunningRole, at_us: int) -> None:
        if running.busy or (running.planned_us is not None and running.planned_us <= at_us):
            return
        running.planned_us = at_us
        if running.alarm_us is None or at_us < running.alarm_us:
            running.alarm_us = at_us
            self.world.at(at_us, self._run, running, at_us)

    def _run(self, running: RunningRole, at_us: int) -> None:
        if running.alarm_us == at_us:
            running.alarm_us = None
        if running.planned_us is None or running.busy or self.running_roles.get(running.role) is not running:
            return
        if running.planned_us > at_us:  # it was woken since and sleeps longer now
            if running.alarm_us is None:
                running.alarm_us = running.planned_us
                self.world.at(running.planned_us, self._run, running, running.planned_us)
            return
        running.planned_us = None
        if at_us < self.paused_until_us:
            self._plan(running, self.paused_until_us)
        else:
            self._perform(running)

    def _perform(self, running: RunningRole) -> None:
        """Step all arrived messages, then a Tick, commit once, then send."""
        if running.role in self.hung:
            return
        world = self.world
        self._set_limits()
        step = running.core.step
        batch = running.inbox
        writes: list[Any] = []
        sends: list[Send] = []
        try:
            if batch:
                running.inbox = []
                for message in batch:
                    effects = step(message)
                    if effects.writes:
                        writes += effects.writes
                    if effects.sends:
                        sends += effects.sends
            effects = step(Tick(self.clock.now_ms(world.now_us), world.random()))
        except world.passing:
            raise
        except Exception as error:  # noqa: BLE001 - any exception ends a real node
            world.stopped_itself(self, running.role, error)
            return
        if world.trace is not None and (batch or effects.sends):
            world.trace_step(self, running.role, batch)
        if effects.writes:
            writes += effects.writes
        if effects.sends:
            sends += effects.sends
        if writes:
            running.busy = True
            commit_us = world.commit_us()
            if world.now_us < self.slow_disk_until_us:
                commit_us *= 20
                self.slow_commit_until_us = max(self.slow_commit_until_us, world.now_us + commit_us)
            world.at(world.now_us + commit_us, self._commit, running, writes, sends)
            if world.speaks_early:
                self._speak(running, sends)
        else:
            if sends:
                self._speak(running, sends)
            self._rest(running)

    def _commit(self, running: RunningRole, writes: list[Any], sends: list[Send]) -> None:
        world = self.world
        if self.running_roles.get(running.role) is not running:
            return  # it has crashed meanwhile, and nothing was written
        if running.role in self.hung:
            self.hung[running.role].append(partial(self._commit, running, writes, sends))
            return
        if world.now_us < self.paused_until_us:
            world.at(self.paused_until_us, self._commit, running, writes, sends)
            return
        self._set_limits()
        crash = (
            world.random() / world.options.crash_at_commit if world.options.crash_at_commit and world.faulty else 9.0
        )
        try:
            if crash < 0.3:
                world.count_fault("crash before the commit")
                self._die()
                return
            if self.disk.failing or crash < 0.5:
                # torn: after recovery, SQLite has the transaction completely or not at all
                self._fail_to_write(running, writes)
            self._write(running, writes)
        except DiskFailed:
            world.count_fault("a write that failed" if self.disk.failing else "a torn transaction")
            self._die()
            return
        if running.role is Role.LEARNER and type(writes[-1]) is ReplaceState and world.faulty:
            crash = (
                min(crash, world.random() / world.options.crash_at_install) if world.options.crash_at_install else crash
            )
        if crash < 1.0:
            told = world.rng.randint(0, len(sends))
            world.count_fault("crash between commit and send" if told < len(sends) else "crash after the send")
            self._speak(running, sends[:told])
            self._die()
            return
        running.busy = False
        if not world.speaks_early:
            self._speak(running, sends)
        self._rest(running)

    def _fail_to_write(self, running: RunningRole, writes: list[Any]) -> None:
        if self.world.now_us >= self.full_until_us and self.world.random() < 0.5:
            self._write(running, writes)
        raise DiskFailed

    def _die(self) -> None:
        self.crash()
        self.world.restart_later(self)

    def _write(self, running: RunningRole, writes: list[Any]) -> None:
        if running.role is Role.ACCEPTOR:
            self.disk.commit(writes)
            for checker in self.world.hooks.committed:
                checker.committed(self, writes)
        else:
            replaced = any(isinstance(write, ReplaceState) for write in writes)
            if replaced:
                self.world.mark("catch-up by a snapshot")
            self.disk.write(running.core.state, writes)

    def _rest(self, running: RunningRole) -> None:
        world = self.world
        if running.asked:
            running.asked = False
            self._tell(Role.PROPOSER, Alive(running.role))
        if running.inbox:
            self._plan(running, max(world.now_us + world.options.hop_us, self.paused_until_us))
            return
        if running.waits:
            running.deferrable = running.core.deferrable
        if running.wakes and (wake_at_ms := running.core.wake_at_ms) is not None:
            self._plan(running, max(self.clock.when_us(wake_at_ms), world.now_us + 100))

    # --- sending -----------------------------------------------------------------------------------------------------

    def _speak(self, running: RunningRole, sends: list[Send]) -> None:
        world = self.world
        if running.role in WATCHED:
            world.see_sends(self, running.role, sends)
        packets: dict[tuple[int, Role], list[Any]] = {}
        answers: dict[Connection, list[Any]] = {}
        for send in sends:
            to = send.to
            if type(to) is Address:
                if to.node == self.number:
                    self._tell(to.role, send.message)
                elif to.role not in self.barred:
                    packets.setdefault((to.node, to.role), []).append(send.message)
            elif type(to) is Connection:
                answers.setdefault(to, []).append(send.message)
                if type(send.message) is Redirect and not send.message.number:
                    world.mark("a client told that its node leads no more")
        for (number, role), messages in packets.items():
            others = world.member_changes.at(number)
            if type(messages[0]) in (Fetch, FetchSnapshot):  # answers of several nodes would not fit together
                others = [other for other in others if self.knows(number, other.incarnation)][:1]
            for other in others:
                packet = (self.number, self.incarnation, self._mark(), role, messages)
                world.network.send(self.number, number, other.hear, *packet)
                if world.damages():
                    world.network.send(self.number, number, world.damage.from_node, self, other, role, messages)
        for connection, messages in answers.items():
            world.answer(self, connection, encode_packet(messages))

    def _tell(self, role: Role, message: Any) -> None:
        world = self.world
        if role is Role.FEED:
            if isinstance(message, Events):
                for checker in world.hooks.events:
                    checker.events(self, message.events)
            return
        running = self.running_roles.get(role)
        if running is not None:
            if type(message) is LivenessCheck:
                running.asked = True
            else:
                running.inbox.append(message)
            # deferrable messages are read when something else wakes the role
            if not running.busy and (type(message) not in running.deferrable or len(running.inbox) > DEFERRED_MAX):
                self._plan(running, max(world.now_us + world.options.hop_us, self.paused_until_us))
