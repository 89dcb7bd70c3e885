"""The last phase of some worlds: a single machine has a permanent fault, and all else is healthy.

A role hangs, as when its disk never answers; one of its ports receives nothing; or it cannot reach a port of the
others. With five nodes, the leader may die as well. A client requests leases all the time and must get them.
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

LASTS_MS = 4_000
"""How long each state is observed: longer than the service may be unavailable."""

ASK_EVERY_MS = 60
STEP_MS = 20
PATIENCE_MS = 60_000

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
    leads: bool  # on the leader, otherwise on a follower
    leader_dies: bool  # later, if it is healthy and a majority remains

    @classmethod
    def draw(cls, rng: random.Random, nodes: int) -> "MachineFault":
        """Draw a fault for a cluster of this size."""
        kind, roles = rng.choice(KINDS)
        leads = rng.random() < 0.6
        return cls(kind, roles, leads, not leads and nodes >= 5)

    def __str__(self) -> str:
        """Describe the fault."""
        return f"{self.kind} ({', '.join(role.name.lower() for role in self.roles)})"


class AskingClient(SimClient):
    """A client that knows every endpoint, since any node may be the faulty one."""

    def _known_nodes(self) -> list[int]:
        return list(self.world.members)


class Asker(Application):
    """A program that acquires one lease after another, each with a new name, and releases it at once."""

    granted_us = 0
    asked = 0
    done = False

    def _think(self) -> None:
        """Do nothing by itself."""

    def ask(self) -> None:
        """Request the next lease."""
        client, world = self.client, self.world
        client.protocol.now_ms = client.now_ms
        self.asked += 1
        op = self._begin("acquire", f"asked{self.asked}", ttl_ms=PATIENCE_MS)
        op.holder = f"c{client.number}#{op.number}"
        world.history.acquires[op.holder] = op
        claim = Claim(NAMESPACE, (Resource((op.name,)),), op.holder, b"", PATIENCE_MS, 0, detached=False)
        deadline_ms = client.now_ms + PATIENCE_MS
        client.protocol.acquire(
            claim, on_done=lambda outcome: self._acquired(op, claim, outcome), deadline_ms=deadline_ms
        )
        client.wake()

    def _acquired(self, op: Any, claim: Claim, outcome: Any) -> None:
        super()._acquired(op, claim, outcome)
        if isinstance(outcome, LeaseRecord):
            self.granted_us = self.world.now_us
            self._plan_release(0, outcome.token)
        if not self.done:
            self.world.at(self.world.now_us + ASK_EVERY_MS * MS, self.ask)


def is_settled(world: "World") -> bool:
    """Return whether there is one leader, and all others follow it closely."""
    nodes = list(world.nodes.values())
    if any(world.now_us < max(node.paused_until_us, node.slow_commit_until_us) for node in nodes):
        return False  # a stalled leader, and those who have not missed it yet, look like a healthy cluster
    leaders = [node.proposer.ballot for node in nodes if node.up and node.leads]
    if len(leaders) != 1 or not all(node.up and node.proposer.leader == leaders[0] for node in nodes):
        return False
    applied = [node.learner.applied_upto for node in nodes]
    return max(applied) - min(applied) <= 2


class OneFaulty:
    """Makes one machine of a healed world faulty and tells the checkers how long nothing was granted."""

    def __init__(self, world: "World") -> None:
        """Start once there is one leader and all others follow."""
        self.world = world
        world.mend()
        for client in world.clients:
            client.app.wind_down()
        world.demand("there is one leader and all logs are equal", lambda: is_settled(world), PATIENCE_MS)
        program, world.program = world.program, Asker
        self.client = AskingClient(world, world.clients[-1].number + 1)
        world.program = program
        world.clients.append(self.client)
        assert isinstance(self.client.app, Asker)
        self.asker = self.client.app
        self.asker.ask()
        world.demand("a lease is granted", lambda: self.asker.granted_us > 0, PATIENCE_MS)

    def run(self, what: MachineFault | None = None) -> int:
        """Break one machine, as given or at random; return the longest time without a grant."""
        world = self.world
        what = what or MachineFault.draw(world.rng, len(world.members))
        world.demand("a node leads", lambda: bool(world.leaders()), PATIENCE_MS)  # one may just have handed over
        leader = world.leaders()[0]
        faulty = leader if what.leads else world.rng.choice([node for node in world.nodes.values() if node != leader])
        told = f"the {'leader' if what.leads else 'follower'} n{faulty.number} {what}"
        world.count_fault(f"one machine that {what.kind}")
        faulty.break_machine(what.kind, what.roles)
        longest_us = self._watch(told)
        others = [node for node in world.leaders() if node != faulty]
        if what.leader_dies and others:
            world.count_fault("a leader killed beside a faulty machine")
            others[0].crash()
            longest_us = max(longest_us, self._watch(f"{told}, and the leader n{others[0].number} is dead"))
        faulty.repair()
        self.asker.done = True
        return longest_us

    def _watch(self, what: str) -> int:
        """Let time pass and tell the checkers the time since the last grant."""
        world = self.world
        began_us, longest_us = world.now_us, 0
        while world.now_us < began_us + LASTS_MS * MS:
            world.run_until(world.now_us + STEP_MS * MS)
            since_us = world.now_us - max(began_us, self.asker.granted_us)
            longest_us = max(longest_us, since_us)
            for checker in world.hooks.unserved:
                checker.unserved(since_us, what)
        return longest_us
