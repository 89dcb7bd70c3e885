"""A simulated node: the production cores on a simulated disk and clock, driven the way actors/base.py drives them.

Each role steps its pending messages and a Tick, commits once, and sends after the commit. Like a real process, a node
may crash or stall at any of these points, and a role may be delayed between any two sends.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from lessor.actors.inbox import DEFERRED_MAX
from lessor.core import limits
from lessor.core.effects import Address, ClientConnection, DirectAddress, Role, Send
from lessor.core.errors import Malformed
from lessor.core.expiry_timer import ExpiryTimer
from lessor.core.gateway import ClientMessage, ConnectionClosed, Gateway
from lessor.core.members.peer_policy import NodeSettings, PeerPolicy
from lessor.core.paxos.learner import Learner
from lessor.core.paxos.proposer import Proposer, Stage
from lessor.core.paxos.rollback import RollbackCheckingAcceptor, load_peer_positions
from lessor.core.wire.events import expand_runs
from lessor.core.wire.messages import Alive, Events, HandOver, LivenessCheck, Membership, PeerLost, ReplaceState, Tick
from lessor.core.wire.requests import Announce, ChangeMember, InitCluster, Redirect, Request, StatusRequest
from lessor.transport.packets import decode_packet, encode_packet

from .checkers.base import Hooks
from .clock import Clock
from .disk import Disk, DiskFailed
from .fuzzer import PeerIngress
from .learner import WatchedLearner
from .links import Header, SimLinks
from .previous_release import PreviousProposer

if TYPE_CHECKING:
    from .world import World

ROLES = (Role.LEARNER, Role.GATEWAY, Role.EXPIRY_TIMER, Role.ACCEPTOR, Role.PROPOSER)
"""In the start order of actors/node.py."""

OBSERVED_ROLES = (Role.ACCEPTOR, Role.LEARNER, Role.PROPOSER)
"""The roles whose messages the checkers see."""


CLUSTER_NAME = "sim"

HOSTS = 100
"""Node n is founded on host n. Later hosts have the number of their first node plus a multiple of this."""

NO_HOOKS = Hooks(())


def endpoint(host: int) -> str:
    """Return the endpoint for clients of the node on a host."""
    return f"tcp://n{host}:7411"


class RunningRole:
    """One role of a running node: its core and its pending messages."""

    __slots__ = (
        "alarm_us",
        "busy",
        "can_defer",
        "core",
        "deferrable",
        "has_timer",
        "inbox",
        "liveness_requested",
        "role",
        "scheduled_us",
    )

    def __init__(self, role: Role, core: Any) -> None:
        self.role = role
        self.core = core
        self.has_timer = hasattr(core, "wake_at_ms")
        self.can_defer = hasattr(core, "deferrable")
        self.deferrable: tuple[type, ...] = ()  # arrived since the last turn, without waking the role
        self.inbox: list[Any] = []
        self.busy = False  # a commit is in progress
        self.liveness_requested = False
        self.scheduled_us: int | None = None
        self.alarm_us: int | None = None  # when the next wake-up event fires


class Node:
    """A data directory and the process that runs on it. The cores are only available while it is up."""

    links: SimLinks  # since its first start

    def __init__(self, world: "World", number: int, endpoints: dict[int, str], *, joined: bool) -> None:
        """Create a stopped node with an empty disk. `endpoints` and `joined` mirror `--cluster` and `--join`."""
        self.world = world
        self.number = number
        self.uid = len(world.all_nodes) + 1  # unique across all nodes of the world
        self.incarnation = self.uid
        self.endpoints = dict(sorted(endpoints.items()))
        self.joined = joined
        self.roster: dict[int, int] = {}
        self.stray = False  # belongs to (or would found) a cluster that the checkers do not follow
        self.past_endpoints: dict[str, None] = {}
        self.downgraded_since_us: int | None = None  # set while it runs the previous release
        self.retired = False  # has yielded to an older cluster and refuses to start
        self.isolated = False  # exchanges no packets with other nodes
        self.lost_types: tuple[type, ...] = ()  # messages from peers that never arrive
        self.kept_down = False  # is not restarted
        self.limits = world.options.node_limits(number)
        self.disk = Disk()
        self.up = False
        self.boot = 1000 * self.uid  # so that no two nodes share a boot number
        self.clock = Clock(0, 0.0, 0.0)
        self.wall_error_ms = 0
        self.paused_until_us = 0
        self.slow_disk_until_us = 0
        self.slow_commit_until_us = 0  # a slow commit stays slow even after the disk recovers
        self.full_until_us = 0  # the disk is full until then
        self.running_roles: dict[Role, RunningRole] = {}
        self.hung: dict[Role, list[Callable[[], None]]] = {}  # hanging roles with their pending commits
        self.blocked_inbound: tuple[Role, ...] = ()  # ports that receive nothing
        self.blocked_outbound: tuple[Role, ...] = ()  # peer ports that this node cannot reach
        self.ingress = PeerIngress(number, tuple(endpoints))

    @property
    def endpoint(self) -> str:
        return self.endpoints[self.number]

    @property
    def hooks(self) -> Hooks:
        return NO_HOOKS if self.stray else self.world.hooks

    @property
    def policy(self) -> PeerPolicy:
        return self.links.policy

    @property
    def gateway(self) -> Gateway:
        core: Gateway = self.running_roles[Role.GATEWAY].core
        return core

    @property
    def proposer(self) -> Proposer:
        core: Proposer = self.running_roles[Role.PROPOSER].core
        return core

    @property
    def learner(self) -> Learner:
        core: Learner = self.running_roles[Role.LEARNER].core
        return core

    @property
    def acceptor(self) -> RollbackCheckingAcceptor:
        core: RollbackCheckingAcceptor = self.running_roles[Role.ACCEPTOR].core
        return core

    @property
    def is_leader(self) -> bool:
        """Whether the node considers itself leader."""
        return self.up and self.proposer.stage is Stage.LEADER

    # --- start and stop ----------------------------------------------------------------------------------------------

    def start(self) -> None:
        """Start from the disk, with a new clock."""
        world = self.world
        self._set_limits()
        self.up = True
        self.boot += 1
        self.past_endpoints[self.endpoint] = None
        self.disk.failing = world.now_us < self.full_until_us
        self.paused_until_us = 0
        self.clock = Clock.draw(world.rng, world.now_us, world.drift_ppm)
        self.wall_error_ms = world.wall_clock.draw_error_ms()
        self.disk.reconcile()
        try:
            state = self.disk.lease_state()
        except Malformed as error:
            world.on_role_failed(self, Role.LEARNER, error)
            return
        members = tuple(self.endpoints)
        learner = WatchedLearner(self.number, members, state, self.incarnation, joined=self.joined)
        learner.watch = partial(world.applied, self)
        learner.watch_snapshot = world.installed
        settings = NodeSettings(self.number, CLUSTER_NAME, "0", self.endpoints, False, self.incarnation, self.joined)
        self.links = links = SimLinks(self, PeerPolicy(settings, self.roster))
        self._publish(learner)
        load_peer_positions(
            links.journals, self.disk.heard, learner.membership, self.disk.promised, links.policy.incarnation_of
        )
        acceptor = self.disk.acceptor(self.number, members, state, links.journals, world.random())
        version = state.header.version
        kind = Proposer if self.downgraded_since_us is None else PreviousProposer
        proposer = kind(self.number, members, acceptor.promised, state.applied_upto, version, self.incarnation)
        gateway = Gateway(settings, links.policy, links.founding)
        gateway.step(learner.summary())
        gateway.step(learner.membership)
        cores = (learner, gateway, ExpiryTimer(self.number), acceptor, proposer)
        self.running_roles = {role: RunningRole(role, core) for role, core in zip(ROLES, cores, strict=True)}
        for checker in self.hooks.started:
            checker.started(self)
        joined = acceptor.step(learner.membership)
        proposer.step(learner.membership)
        recovered = acceptor.recover()
        self.disk.commit([*joined.writes, *recovered.writes])
        self._emit(self.running_roles[Role.ACCEPTOR], recovered.sends)
        for running in self.running_roles.values():
            self._schedule(running, world.now_us)
        world.node_up(self)

    def _publish(self, learner: Learner) -> None:
        """Publish the lease state's membership and cluster ID to all roles; see `actors/learner.py`."""
        policy = self.links.policy
        policy.update_cluster(learner.state.header)
        if learner.membership is not policy.membership:
            policy.change_members(learner.membership)

    def crash(self) -> None:
        """Lose everything that is not on the disk."""
        self.up = False
        self.running_roles = {}
        self.world.node_down(self)

    def hand_over(self, successor: int = 0) -> None:
        """Transfer leadership if this node is the leader."""
        self.arrive(Role.PROPOSER, [HandOver(successor)])

    def stop(self) -> None:
        """Stop cleanly: transfer leadership and save the lease state."""
        self.hand_over()
        learner = self.learner
        if not self.running_roles[Role.LEARNER].busy:
            self.disk.save(learner.state, replaced=False)
        self.crash()

    def _set_limits(self) -> None:
        """Install this node's limits before it runs."""
        for name, value in self.limits.items():
            setattr(limits, name, value)

    def pause(self, for_us: int, *, suspend: bool = False) -> None:
        """Stall; with `suspend`, its monotonic clock stops, too."""
        if suspend:
            self.paused_until_us = max(self.paused_until_us, self.world.now_us) + for_us
            self.clock.suspend(for_us)
        else:
            self.paused_until_us = max(self.paused_until_us, self.world.now_us + for_us)

    def break_machine(self, kind: str, roles: tuple[Role, ...]) -> None:
        """Inject a machine fault that lasts until `repair`."""
        if kind == "hangs":
            self.hung = {role: [] for role in roles}
        elif kind == "hears nothing":
            self.blocked_inbound = roles
        else:
            self.blocked_outbound = roles

    def repair(self) -> None:
        """Repair the machine: hanging roles continue where they stopped."""
        hung, self.hung, self.blocked_inbound, self.blocked_outbound = self.hung, {}, (), ()
        for role, commits in hung.items():
            for commit in commits:
                commit()
            if self.up:
                self._schedule(self.running_roles[role], self.world.now_us)

    # --- receiving ---------------------------------------------------------------------------------------------------

    def arrive(self, role: Role, messages: Sequence[Any]) -> None:
        """Queue messages for a role and wake it."""
        if self.up and (role not in self.blocked_inbound or type(messages[0]) is PeerLost):
            running = self.running_roles[role]
            running.inbox += messages
            self._wake_now(running)

    def arrive_from_peer(self, address: str, header: Header, role: Role, messages: Sequence[Any]) -> None:
        """Receive a packet that a peer sent to `address`."""
        if not self.up or address != self.endpoint or role in self.blocked_inbound:
            return
        if self.lost_types:
            messages = [message for message in messages if type(message) not in self.lost_types]
        accepted = self.links.read(header, messages)
        if header.greeting is not None and self.links.must_yield(header.origin, header.greeting):
            self.world.on_yield(self)
        elif accepted:
            self.arrive(role, accepted)

    def arrive_from_client(self, boot: int, connection: ClientConnection, frame: bytes) -> None:
        """Receive a packet from a client."""
        if not self.up or boot != self.boot:
            self.world.refuse_connection(connection)
            return
        try:
            messages = decode_packet(frame)
        except Malformed as error:
            raise self.world.violation_error("P11", f"a client sent what cannot be read: {error}") from error
        running = self.running_roles[Role.GATEWAY]
        for message in messages:
            if not isinstance(message, Announce | Request | StatusRequest | ChangeMember | InitCluster):
                raise self.world.violation_error("P11", f"a client sent a {type(message).__name__}")
            running.inbox.append(ClientMessage(connection, message))
        self._wake_now(running)

    def lose_client(self, boot: int, identity: bytes) -> None:
        """Notice that a client's connection has closed."""
        if boot == self.boot:
            self.arrive(Role.GATEWAY, [ConnectionClosed(identity)])

    def lose_peer(self, peer: int) -> None:
        """Notice that the connection to a peer broke."""
        if self.up:
            self.arrive(Role.PROPOSER, [PeerLost(peer)])

    # --- the shell ---------------------------------------------------------------------------------------------------

    def _wake_now(self, running: RunningRole) -> None:
        if running.busy:
            return
        if self.world.now_us < self.paused_until_us:
            self._schedule(running, self.paused_until_us)
        else:
            running.scheduled_us = None
            self._take_turn(running)

    def _schedule(self, running: RunningRole, at_us: int) -> None:
        if running.busy or (running.scheduled_us is not None and running.scheduled_us <= at_us):
            return
        running.scheduled_us = at_us
        if running.alarm_us is None or at_us < running.alarm_us:
            running.alarm_us = at_us
            self.world.call_at(at_us, self._run, running, at_us)

    def _run(self, running: RunningRole, at_us: int) -> None:
        if running.alarm_us == at_us:
            running.alarm_us = None
        if running.scheduled_us is None or running.busy or self.running_roles.get(running.role) is not running:
            return
        if running.scheduled_us > at_us:  # it has run in the meantime and was rescheduled
            if running.alarm_us is None:
                running.alarm_us = running.scheduled_us
                self.world.call_at(running.scheduled_us, self._run, running, running.scheduled_us)
            return
        running.scheduled_us = None
        if at_us < self.paused_until_us:
            self._schedule(running, self.paused_until_us)
        else:
            self._take_turn(running)

    def _take_turn(self, running: RunningRole) -> None:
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
            wall_ms = world.wall_clock.now_ms + self.wall_error_ms
            effects = step(Tick(self.clock.now_ms(world.now_us), world.random(), wall_ms))
        except world.propagated_errors:
            raise
        except Exception as error:  # noqa: BLE001 - any exception ends a real node
            world.on_role_failed(self, running.role, error)
            return
        if world.trace is not None and (batch or effects.sends):
            world.trace_step(self, running.role, batch)
        if effects.writes:
            writes += effects.writes
        if effects.sends:
            sends += effects.sends
        if running.role is Role.LEARNER and running.core.work:
            work_us, running.core.work = running.core.work * world.options.work_us, 0
            if work_us:
                running.busy = True
                world.call_at(world.now_us + work_us, self._finish_work, running, writes, sends)
                return
        self._start_commit(running, writes, sends)

    def _finish_work(self, running: RunningRole, writes: list[Any], sends: list[Send]) -> None:
        if self.running_roles.get(running.role) is not running:
            return
        if self.world.now_us < self.paused_until_us:
            self.world.call_at(self.paused_until_us, self._finish_work, running, writes, sends)
            return
        running.busy = False
        self._set_limits()
        self._start_commit(running, writes, sends)

    def _start_commit(self, running: RunningRole, writes: list[Any], sends: list[Send]) -> None:
        world = self.world
        if writes:
            running.busy = True
            commit_us = world.draw_commit_us()
            if world.now_us < self.slow_disk_until_us:
                commit_us *= 20
                self.slow_commit_until_us = max(self.slow_commit_until_us, world.now_us + commit_us)
            world.call_at(world.now_us + commit_us, self._commit, running, writes, sends)
            if world.sends_early:
                self._emit(running, sends)
        else:
            self._end_turn(running, sends)

    def _commit(self, running: RunningRole, writes: list[Any], sends: list[Send]) -> None:
        world = self.world
        if self.running_roles.get(running.role) is not running:
            return  # the node crashed before anything was written
        if running.role in self.hung:
            self.hung[running.role].append(partial(self._commit, running, writes, sends))
            return
        if world.now_us < self.paused_until_us:
            world.call_at(self.paused_until_us, self._commit, running, writes, sends)
            return
        self._set_limits()
        crash = (
            world.random() / world.options.crash_at_commit
            if world.options.crash_at_commit and world.faults_enabled
            else 9.0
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
        if running.role is Role.LEARNER and type(writes[-1]) is ReplaceState and world.faults_enabled:
            crash = (
                min(crash, world.random() / world.options.crash_at_install) if world.options.crash_at_install else crash
            )
        if crash < 1.0:
            sent_count = world.rng.randint(0, len(sends))
            world.count_fault("crash between commit and send" if sent_count < len(sends) else "crash after the send")
            self._emit(running, sends[:sent_count])
            self._die()
            return
        running.busy = False
        self._end_turn(running, [] if world.sends_early else sends)

    def _end_turn(self, running: RunningRole, sends: list[Send]) -> None:
        """Send the turn's messages, possibly with a delay partway through."""
        world = self.world
        if running.role is Role.LEARNER:
            self._publish(running.core)
        if len(sends) > 1 and world.options.held_up and world.faults_enabled:
            rare = running.role is Role.LEARNER and any(type(send.message) is Membership for send in sends)
            if delay_us := world.faults.draw_send_delay_us(self, rare=rare):
                sent = world.rng.randrange(1, len(sends))
                running.busy = True
                self._emit(running, sends, sent)
                world.call_at(world.now_us + delay_us, self._resume_sending, running, sends[sent:])
                return
        if sends:
            self._emit(running, sends)
        self._go_idle(running)

    def _resume_sending(self, running: RunningRole, sends: list[Send]) -> None:
        if self.running_roles.get(running.role) is not running:
            return
        if self.world.now_us < self.paused_until_us:
            self.world.call_at(self.paused_until_us, self._resume_sending, running, sends)
            return
        running.busy = False
        self._send(sends)
        self._go_idle(running)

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
            for checker in self.hooks.committed:
                checker.committed(self, writes)
        else:
            replaced = any(isinstance(write, ReplaceState) for write in writes)
            if replaced and not self.stray and not self.world.referee.state.applied_upto:
                self.world.mistakes.founded(running.core.state)
            elif replaced:
                self.world.mark("catch-up by a snapshot")
            self.disk.write(running.core.state, writes)

    def _go_idle(self, running: RunningRole) -> None:
        world = self.world
        if running.liveness_requested:
            running.liveness_requested = False
            self._deliver_local(Role.PROPOSER, Alive(running.role))
        sends_greetings = running.role is Role.PROPOSER
        if sends_greetings and (now_ms := running.core.now_ms) >= self.links.greet_at_ms:
            self.links.greet(now_ms)
        if running.inbox:
            self._schedule(running, max(world.now_us + world.options.hop_us, self.paused_until_us))
            return
        if running.can_defer:
            running.deferrable = running.core.deferrable
        if running.has_timer and (wake_at_ms := running.core.wake_at_ms) is not None:
            if sends_greetings and self.links.founding.can_bootstrap:
                wake_at_ms = min(wake_at_ms, self.links.greet_at_ms)
            self._schedule(running, max(self.clock.when_us(wake_at_ms), world.now_us + 100))

    # --- sending -----------------------------------------------------------------------------------------------------

    def _emit(self, running: RunningRole, sends: list[Send], count: int | None = None) -> None:
        """Report the messages to the checkers, then send them (only the first `count`, if given)."""
        if running.role in OBSERVED_ROLES and not self.stray:
            self.world.observe_sends(self, running.role, sends)
        self._send(sends[:count])

    def _send(self, sends: list[Send]) -> None:
        world = self.world
        packets: dict[tuple[str, Role], list[Any]] = {}
        responses: dict[ClientConnection, list[Any]] = {}
        for send in sends:
            to = send.to
            if type(to) is Address:
                if to.node == self.number:
                    self._deliver_local(to.role, send.message)
                else:
                    for address in self.links.routes.get(to.node, ()):
                        packets.setdefault((address, to.role), []).append(send.message)
            elif type(to) is DirectAddress:
                packets.setdefault((to.endpoint, to.role), []).append(send.message)
            elif type(to) is ClientConnection:
                responses.setdefault(to, []).append(send.message)
                if type(send.message) is Redirect and not send.message.number:
                    world.mark("a client notified that its node is no longer the leader")
        for (address, role), messages in packets.items():
            self.links.send(address, role, messages)
        for connection, messages in responses.items():
            world.send_response(self, connection, encode_packet(messages))

    def _deliver_local(self, role: Role, message: Any) -> None:
        world = self.world
        if role is Role.FEED:
            if isinstance(message, Events):
                for checker in self.hooks.events:
                    checker.events(self, list(expand_runs(message.events)))
            return
        running = self.running_roles.get(role)
        if running is not None:
            if type(message) is LivenessCheck:
                running.liveness_requested = True
            else:
                running.inbox.append(message)
            # deferrable messages are read when something else wakes the role
            if not running.busy and (type(message) not in running.deferrable or len(running.inbox) > DEFERRED_MAX):
                self._schedule(running, max(world.now_us + world.options.hop_us, self.paused_until_us))
