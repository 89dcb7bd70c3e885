"""Checks the actor contract: step each received message, then a tick; commit all writes once; then send."""

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from lessor.core.effects import Address, ClientConnection, DirectAddress, Effects, Role, Send
from lessor.core.gateway import ClientMessage, ConnectionClosed, StatusUpdate
from lessor.core.wire.events import expand_runs
from lessor.core.wire.messages import (
    BeginInstall,
    DropRecords,
    Events,
    InboundPositionQuery,
    LaterEpoch,
    PeerLost,
    PositionQuery,
    StageRecords,
    Tick,
)

from ..checkers.base import Checker

if TYPE_CHECKING:
    from ..world import World
    from .world import ShellNode

ERROR_COUNTERS = frozenset(
    "packets_malformed messages_malformed messages_misplaced packets_foreign packets_of_strangers called_a_stranger "
    "handshakes_failed".split()
)
"""Counters that only rise when a peer misbehaves, which never happens in these worlds."""

NON_MEMBER_COUNTERS = frozenset("packets_foreign packets_of_strangers called_a_stranger".split())
"""Counters that also rise during membership changes, because future and former members keep sending.
`PeerPolicyMonitor` then checks each packet instead."""

STAGED_WRITES = (BeginInstall, DropRecords, StageRecords)
"""These join a transaction that a later turn commits."""

MAX_IDLE_TURNS = 10
"""The number of turns without any effect that a role may take in one millisecond of its clock.
A turn that advances a query has an effect: on a small budget, a scan needs many turns before it can respond."""


@dataclass(slots=True)
class Turn:
    """What a role did with one batch."""

    role: Role
    starting: bool = False
    stepped: list[Any] = field(default_factory=list)
    ticks: int = 0
    writes: list[Any] = field(default_factory=list)  # requested by the core
    sends: list[Send] = field(default_factory=list)  # requested by the core
    committed: list[Any] = field(default_factory=list)
    commits: int = 0
    commit_us: int = 0
    sent: list[Send] = field(default_factory=list)
    outputs: list[Callable[[], None]] = field(default_factory=list)  # sent once the commit is done
    crashes: bool = False


Arrival = tuple[Any, Callable[[Any], bool]]
"""A message, and a predicate that is true if the node read it but withheld it from the core."""


def _never(_: Any) -> bool:
    return False


@dataclass(slots=True)
class Arrivals:
    """A role's messages that have not been stepped yet, in order of arrival."""

    local: deque[Arrival] = field(default_factory=deque)
    remote: dict[ClientConnection | None, deque[Arrival]] = field(default_factory=dict)

    def get_remote(self, message: Any) -> deque[Arrival]:
        """Return the queue for a message from a socket. Each client connection has its own."""
        return self.remote.setdefault(message.connection if type(message) is ClientMessage else None, deque())

    def take(self, message: Any) -> bool:
        """Consume the message and return True if it is next in its queue."""
        for queue in (self.local, self.get_remote(message)):
            while queue and queue[0][1](queue[0][0]):
                queue.popleft()
            if queue and queue[0][0] == message:
                queue.popleft()
                return True
        return False


class ActorContract(Checker):
    """Compares each turn of an actor with the messages it received and the effects its core requested."""

    guarantee = "shell"

    def __init__(self, world: "World") -> None:
        super().__init__(world)
        self.arrivals: dict[tuple[int, Role], Arrivals] = {}
        self.idle: dict[tuple[int, Role], tuple[tuple[int, int], int]] = {}  # (clock time, query work), idle turns

    def forget(self, node: "ShellNode") -> None:
        """Forget a dead process and its messages."""
        self.arrivals = {key: arrivals for key, arrivals in self.arrivals.items() if key[0] != node.uid}

    def arrived(
        self,
        node: "ShellNode",
        role: Role,
        messages: Sequence[Any],
        *,
        local: bool,
        skips: Callable[[Any], bool] = _never,
    ) -> None:
        """Record a message for a role."""
        arrivals = self.arrivals.setdefault((node.uid, role), Arrivals())
        for message in messages:
            (arrivals.local if local else arrivals.get_remote(message)).append((message, skips))

    def stepped(self, node: "ShellNode", turn: Turn, message: Any, effects: Effects) -> None:
        """Check a message given to a core."""
        turn.writes += effects.writes
        turn.sends += effects.sends
        if turn.role is Role.LEARNER and (failures := node.learner.query_failures):
            raise self._violation(node, turn, f"has queries that raise: {failures}")
        if turn.ticks:
            raise self._violation(node, turn, f"steps {message} after the tick, so that a time stamp is too old")
        if type(message) is Tick:
            turn.ticks += 1
            if message.now_ms != node.now_ms:
                raise self._violation(node, turn, f"ticks {message.now_ms}, but the clock shows {node.now_ms}")
            return
        if type(message) in (StatusUpdate, LaterEpoch):
            return  # generated by the actor itself
        if type(message) is ConnectionClosed:
            if self.arrivals[node.uid, turn.role].remote.get(ClientConnection(message.identity)):
                raise self._violation(node, turn, f"steps {message} before the last message of that connection")
            return
        if type(message) is PeerLost:
            return  # ZeroMQ may merge several such hints
        if type(message) is InboundPositionQuery:
            message = PositionQuery(message.node, message.boot)
        arrivals = self.arrivals.get((node.uid, turn.role))
        if arrivals is None or not arrivals.take(message):
            raise self._violation(node, turn, f"steps what has not arrived, is out of order, or was stepped: {message}")

    def before_commit(self, node: "ShellNode", turn: Turn, writes: Sequence[Any]) -> None:
        """Check a role that is about to commit."""
        turn.commits += not any(isinstance(write, STAGED_WRITES) for write in writes)
        turn.committed += writes
        if turn.sent:
            raise self._violation(node, turn, f"sends before it commits: {turn.sent[0].message}")
        if turn.commits > 1:
            raise self._violation(node, turn, "splits one commit in two")

    def turn_ended(self, node: "ShellNode", turn: Turn) -> None:
        """Check that every request was fulfilled once and in order."""
        if turn.ticks > 1 or (turn.stepped and not turn.ticks):
            raise self._violation(node, turn, f"ticks {turn.ticks} times for one batch")
        staged = [write for write in turn.writes if isinstance(write, STAGED_WRITES)]
        expected = {Role.ACCEPTOR: turn.writes, Role.LEARNER: staged}.get(turn.role, turn.committed)
        if (turn.writes != staged) != bool(turn.commits) or expected != turn.committed:
            raise self._violation(node, turn, f"was asked to write {turn.writes}, but wrote {turn.committed}")
        assert node.production is not None
        allowed = NON_MEMBER_COUNTERS if self.world.options.members else frozenset()
        errors = (ERROR_COUNTERS - allowed) & node.production.counters.counts.keys()
        if errors:
            raise self._violation(node, turn, f"complains although nobody misbehaves: {sorted(errors)}")
        if not turn.sends and not turn.sent:
            if turn.ticks and not turn.stepped and not turn.writes:
                self._count_idle(node, turn)
            return
        sends = [send for send in turn.sends if not _has_stopped(node, send.to)] if node.stopping else turn.sends
        requested, sent = _group_by_receiver(_expand_routes(node, turn.role, sends)), _group_by_receiver(turn.sent)
        if requested != sent:
            differing = next(to for to in requested | sent if requested.get(to) != sent.get(to))
            raise self._violation(
                node, turn, f"was asked to send {differing} {requested.get(differing)}, but sent {sent.get(differing)}"
            )

    def _count_idle(self, node: "ShellNode", turn: Turn) -> None:
        key, now = (node.uid, turn.role), node.now_ms
        progress = now, _count_query_work(node, turn.role)
        since, turns = self.idle.get(key, (progress, 0))
        self.idle[key] = (progress, turns + 1 if since == progress else 0)
        if turns > MAX_IDLE_TURNS:
            raise self._violation(node, turn, f"spins at {now} ms of its clock")

    def _violation(self, node: "ShellNode", turn: Turn, detail: str) -> Exception:
        return self.fail(f"the {turn.role.name.lower()} of node {node.number} {detail}")


def _count_query_work(node: "ShellNode", role: Role) -> int:
    """Return the work that a role has done on its unfinished queries."""
    if role is not Role.LEARNER:
        return 0
    return sum(job.work for jobs in node.shells[role].core._queries._jobs.values() for job in jobs)


def _has_stopped(node: "ShellNode", to: Address | DirectAddress | ClientConnection) -> bool:
    """Return whether this is a role of the same node that a clean stop has already ended."""
    shell = node.shells.get(to.role) if type(to) is Address and to.node == node.number else None
    return shell is not None and shell.actor_stopped.is_set()


def _expand_routes(node: "ShellNode", role: Role, sends: Sequence[Send]) -> list[Send]:
    """Expand each send to all addresses of its peer, including former ones that are still being tried."""
    current, former = node.policy.routes, node.shells[role].links.routes
    routed = []
    for send in sends:
        to = send.to
        if type(to) is Address and to.node != node.number:
            endpoints = dict.fromkeys((*current.get(to.node, ()), *former.get(to.node, ())))
            routed += [Send(DirectAddress(endpoint, to.role), send.message) for endpoint in endpoints]
        else:
            routed.append(send)
    return routed


def _group_by_receiver(sends: Sequence[Send]) -> dict[Address | DirectAddress | ClientConnection, list[Any]]:
    grouped: dict[Address | DirectAddress | ClientConnection, list[Any]] = {}
    for send in sends:
        messages = grouped.setdefault(send.to, [])
        if isinstance(send.message, Events):
            messages += expand_runs(send.message.events)  # the feed gets each event separately
        else:
            messages.append(send.message)
    return {to: messages for to, messages in grouped.items() if messages}
