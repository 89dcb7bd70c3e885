"""The rules of a shell: step each arrived message, then a tick; commit all writes once; then send everything."""

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from lessor.core.effects import Address, Connection, Direct, Effects, Role, Send
from lessor.core.gateway import Counters
from lessor.core.paxos.learner import Events
from lessor.core.wire.messages import Compare, Comparison, PeerLost, Tick

from ..checkers.base import Checker

if TYPE_CHECKING:
    from ..world import World
    from .world import ShellNode

COMPLAINTS = frozenset(
    "packets_malformed messages_malformed messages_misplaced packets_foreign packets_of_strangers called_a_stranger "
    "handshakes_failed".split()
)
"""Counters that rise only if somebody misbehaves, which nobody does here."""

OF_STRANGERS = frozenset("packets_foreign packets_of_strangers called_a_stranger".split())
"""Those that also rise if members change: nodes that are not members yet, or no more, go on sending. Then `Reading`
checks each packet."""


SPINS = 10
"""Turns without any effect that a role may have in one millisecond of its clock."""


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
    said: list[Send] = field(default_factory=list)
    outputs: list[Callable[[], None]] = field(default_factory=list)  # sent once the commit is done
    crashes: bool = False


Arrival = tuple[Any, Callable[[Any], bool]]
"""A message, and a function that tells whether the node has read it and not given it to the core."""


def _never(_: Any) -> bool:
    return False


@dataclass(slots=True)
class Arrivals:
    """The arrived messages of a role that were not stepped yet, in order: from this node, and in packets."""

    told: deque[Arrival] = field(default_factory=deque)
    received: deque[Arrival] = field(default_factory=deque)

    def take(self, message: Any) -> bool:
        """Return whether this message is the next one."""
        for queue in (self.told, self.received):
            while queue and queue[0][1](queue[0][0]):
                queue.popleft()
            if queue and queue[0][0] == message:
                queue.popleft()
                return True
        return False


class ShellLaw(Checker):
    """Compares each turn of each shell with what arrived and what its core requested."""

    promise = "shell"

    def __init__(self, world: "World") -> None:
        """Start with no running role."""
        super().__init__(world)
        self.arrivals: dict[tuple[int, Role], Arrivals] = {}
        self.idle: dict[tuple[int, Role], tuple[int, int]] = {}  # since when on its clock, and for how many turns

    def forget(self, node: "ShellNode") -> None:
        """Forget a dead process and its messages."""
        self.arrivals = {key: arrivals for key, arrivals in self.arrivals.items() if key[0] != node.name}

    def arrived(
        self,
        node: "ShellNode",
        role: Role,
        messages: Sequence[Any],
        *,
        told: bool,
        skips: Callable[[Any], bool] = _never,
    ) -> None:
        """Record a message for a role."""
        arrivals = self.arrivals.setdefault((node.name, role), Arrivals())
        (arrivals.told if told else arrivals.received).extend([(message, skips) for message in messages])

    def stepped(self, node: "ShellNode", turn: Turn, message: Any, effects: Effects) -> None:
        """Check a message given to a core."""
        turn.writes += effects.writes
        turn.sends += effects.sends
        if turn.ticks:
            raise self._of(node, turn, f"steps {message} after the tick, so that a time stamp is too old")
        if type(message) is Tick:
            turn.ticks += 1
            if message.now_ms != node.now_ms:
                raise self._of(node, turn, f"ticks {message.now_ms}, but the clock shows {node.now_ms}")
            return
        if type(message) is Counters:
            return  # from the shell itself
        if type(message) is PeerLost:
            return  # ZeroMQ may merge several such hints
        if type(message) is Comparison:
            message = Compare(message.node, message.life)
        arrivals = self.arrivals.get((node.name, turn.role))
        if arrivals is None or not arrivals.take(message):
            raise self._of(node, turn, f"steps what has not arrived, is out of order, or was stepped: {message}")

    def commits(self, node: "ShellNode", turn: Turn, writes: Sequence[Any]) -> None:
        """Check a role that is about to commit."""
        turn.commits += 1
        turn.committed += writes
        if turn.said:
            raise self._of(node, turn, f"sends before it commits: {turn.said[0].message}")
        if turn.commits > 1:
            raise self._of(node, turn, "splits one commit in two")

    def turn_ended(self, node: "ShellNode", turn: Turn) -> None:
        """Check that every request was fulfilled once and in order."""
        if turn.ticks > 1 or (turn.stepped and not turn.ticks):
            raise self._of(node, turn, f"ticks {turn.ticks} times for one batch")
        if bool(turn.writes) != bool(turn.commits) or (turn.role is Role.ACCEPTOR and turn.writes != turn.committed):
            raise self._of(node, turn, f"was asked to write {turn.writes}, but wrote {turn.committed}")
        assert node.production is not None
        allowed = OF_STRANGERS if self.world.options.members else frozenset()
        complaints = (COMPLAINTS - allowed) & node.production.counters.counts.keys()
        if complaints:
            raise self._of(node, turn, f"complains although nobody misbehaves: {sorted(complaints)}")
        if not turn.sends and not turn.said:
            if turn.ticks and not turn.stepped and not turn.writes:
                self._count_idle(node, turn)
            return
        sends = [send for send in turn.sends if not _has_stopped(node, send.to)] if node.stopping else turn.sends
        asked, said = _by_receiver(_routed(node, turn.role, sends)), _by_receiver(turn.said)
        if asked != said:
            differing = next(to for to in asked | said if asked.get(to) != said.get(to))
            raise self._of(
                node, turn, f"was asked to send {differing} {asked.get(differing)}, but sent {said.get(differing)}"
            )

    def _count_idle(self, node: "ShellNode", turn: Turn) -> None:
        key, now = (node.name, turn.role), node.now_ms
        since, turns = self.idle.get(key, (now, 0))
        self.idle[key] = (now, turns + 1 if since == now else 0)
        if turns > SPINS:
            raise self._of(node, turn, f"spins at {now} ms of its clock")

    def _of(self, node: "ShellNode", turn: Turn, what: str) -> Exception:
        return self.fail(f"the {turn.role.name.lower()} of node {node.number} {what}")


def _has_stopped(node: "ShellNode", to: Address | Direct | Connection) -> bool:
    """Return whether this is a role of the same node that a clean stop has already ended."""
    shell = node.shells.get(to.role) if type(to) is Address and to.node == node.number else None
    return shell is not None and shell.actor_stopped.is_set()


def _routed(node: "ShellNode", role: Role, sends: Sequence[Send]) -> list[Send]:
    """Return a message for each address of a peer: those that are valid now, and former ones that are still tried."""
    present, tried = node.admission.routes, node.shells[role].links.routes
    routed = []
    for send in sends:
        to = send.to
        if type(to) is Address and to.node != node.number:
            endpoints = dict.fromkeys((*present.get(to.node, ()), *tried.get(to.node, ())))
            routed += [Send(Direct(endpoint, to.role), send.message) for endpoint in endpoints]
        else:
            routed.append(send)
    return routed


def _by_receiver(sends: Sequence[Send]) -> dict[Address | Direct | Connection, list[Any]]:
    found: dict[Address | Direct | Connection, list[Any]] = {}
    for send in sends:
        told = found.setdefault(send.to, [])
        if isinstance(send.message, Events):
            told += send.message.events  # the feed gets each event separately
        else:
            told.append(send.message)
    return {to: told for to, told in found.items() if told}
