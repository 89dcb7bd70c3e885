"""An optional final phase: one machine has a permanent fault while everything else is healthy.

Either a role hangs (as if its disk never responded), one of the node's ports receives nothing, or the node cannot
reach a port on its peers. With five nodes, the leader may die as well. A client keeps requesting leases and must
get them.
"""

import random
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from lessor.client.sansio.records import LeaseRecord
from lessor.core.effects import Role
from lessor.core.wire.commands import Claim
from lessor.core.wire.resources import Resource

from .application import NAMESPACE, Application
from .client import SimClient
from .clock import MS

if TYPE_CHECKING:
    from .world import World

OBSERVE_MS = 4_000
"""How long each fault is observed. Exceeds the longest permitted outage."""

REQUEST_EVERY_MS = 60
STEP_MS = 20
TIMEOUT_MS = 60_000

HANGS, HEARS_NOTHING, REACHES_NOBODY = "hangs", "hears nothing", "reaches nobody"
PEER_PORTS: Final = (Role.PROPOSER, Role.ACCEPTOR, Role.LEARNER)
KINDS: Final[tuple[tuple[str, tuple[Role, ...]], ...]] = (
    *((HANGS, (role,)) for role in (*PEER_PORTS, Role.GATEWAY, Role.EXPIRY_TIMER)),
    (HANGS, (Role.ACCEPTOR, Role.LEARNER)),  # they share a disk
    *((HEARS_NOTHING, (role,)) for role in PEER_PORTS),
    (HEARS_NOTHING, PEER_PORTS),
    *((REACHES_NOBODY, (role,)) for role in PEER_PORTS),
    (REACHES_NOBODY, PEER_PORTS),
)


@dataclass(frozen=True, slots=True)
class MachineFault:
    """The fault of one machine."""

    kind: str
    roles: tuple[Role, ...]
    on_leader: bool  # on the leader, otherwise on a follower
    leader_dies: bool  # later, if it is healthy and a majority remains

    @classmethod
    def draw(cls, rng: random.Random, nodes: int) -> "MachineFault":
        """Draw a fault for a cluster of this size."""
        kind, roles = rng.choice(KINDS)
        on_leader = rng.random() < 0.6
        return cls(kind, roles, on_leader, not on_leader and nodes >= 5)

    def __str__(self) -> str:
        return f"{self.kind} ({', '.join(role.name.lower() for role in self.roles)})"


class ProbeClient(SimClient):
    """A client that knows every endpoint, since any node may be the faulty one."""

    def _known_nodes(self) -> list[int]:
        return list(self.world.members)


class Prober(Application):
    """An application that repeatedly acquires a lease on a new name and releases it immediately."""

    granted_us = 0
    requests = 0
    done = False

    def _schedule_action(self) -> None:
        """Take no random actions."""

    def request_lease(self) -> None:
        """Request the next lease."""
        client, world = self.client, self.world
        client.protocol.now_ms = client.now_ms
        self.requests += 1
        op = self._begin("acquire", f"asked{self.requests}", ttl_ms=TIMEOUT_MS)
        op.holder = f"c{client.number}#{op.number}"
        world.history.acquires[op.holder] = op
        claim = Claim(NAMESPACE, (Resource((op.name,)),), op.holder, b"", TIMEOUT_MS, 0, detached=False)
        deadline_ms = client.now_ms + TIMEOUT_MS
        client.protocol.acquire(
            claim, on_done=lambda outcome: self._on_acquired(op, claim, outcome), deadline_ms=deadline_ms
        )
        client.wake()

    def _on_acquired(self, op: Any, claim: Claim, outcome: Any) -> None:
        super()._on_acquired(op, claim, outcome)
        if isinstance(outcome, LeaseRecord):
            self.granted_us = self.world.now_us
            self._schedule_release(0, outcome.token)
        if not self.done:
            self.world.call_at(self.world.now_us + REQUEST_EVERY_MS * MS, self.request_lease)


def start_prober(world: "World") -> Prober:
    """Add a client that keeps requesting leases."""
    program, world.program = world.program, Prober
    client = ProbeClient(world, world.clients[-1].number + 1)
    world.program = program
    world.clients.append(client)
    assert isinstance(client.app, Prober)
    client.app.request_lease()
    return client.app


def is_settled(world: "World") -> bool:
    """Return whether there is one leader, and all others follow it closely."""
    nodes = list(world.nodes.values())
    if any(world.now_us < max(node.paused_until_us, node.slow_commit_until_us) for node in nodes):
        return False  # a stalled leader, and those who have not missed it yet, look like a healthy cluster
    leaders = [node.proposer.ballot for node in nodes if node.up and node.is_leader]
    if len(leaders) != 1 or not all(node.up and node.proposer.leader == leaders[0] for node in nodes):
        return False
    applied = [node.learner.applied_upto for node in nodes]
    return max(applied) - min(applied) <= 2


class SingleFaultPhase:
    """Breaks one machine of a healed world, and reports gaps between grants to the checkers."""

    def __init__(self, world: "World") -> None:
        """Wait for a stable leader, then start the probing client."""
        self.world = world
        world.stop_faults()
        for client in world.clients:
            client.app.wind_down()
        world.wait_until("there is one leader and all logs are equal", lambda: is_settled(world), TIMEOUT_MS)
        self.prober = start_prober(world)
        world.wait_until("a lease is granted", lambda: self.prober.granted_us > 0, TIMEOUT_MS)

    def run(self, fault: MachineFault | None = None) -> int:
        """Break one machine, as given or at random; return the longest time without a grant."""
        world = self.world
        fault = fault or MachineFault.draw(world.rng, len(world.members))
        world.wait_until("a node leads", lambda: bool(world.leaders()), TIMEOUT_MS)  # one may just have handed over
        leader = world.leaders()[0]
        faulty = (
            leader if fault.on_leader else world.rng.choice([node for node in world.nodes.values() if node != leader])
        )
        description = f"the {'leader' if fault.on_leader else 'follower'} n{faulty.number} {fault}"
        world.count_fault(f"one machine that {fault.kind}")
        faulty.break_machine(fault.kind, fault.roles)
        longest_us = self._watch(description)
        others = [node for node in world.leaders() if node != faulty]
        if fault.leader_dies and others:
            world.count_fault("a leader killed beside a faulty machine")
            others[0].crash()
            longest_us = max(longest_us, self._watch(f"{description}, and the leader n{others[0].number} is dead"))
        faulty.repair()
        self.prober.done = True
        return longest_us

    def _watch(self, description: str) -> int:
        """Run the world while reporting the time since the last grant. Return the longest gap."""
        world = self.world
        started_us, longest_us = world.now_us, 0
        while world.now_us < started_us + OBSERVE_MS * MS:
            world.run_until(world.now_us + STEP_MS * MS)
            since_us = world.now_us - max(started_us, self.prober.granted_us)
            longest_us = max(longest_us, since_us)
            for checker in world.hooks.unavailable:
                checker.unavailable(since_us, description)
        return longest_us
