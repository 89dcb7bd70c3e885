"""The last phase of some worlds: messages between nodes arrive in any order, and any node may start an election.

A node does so even if there is a leader, and everybody grants the pre-vote: agreement must not depend on timeouts.
In some of these worlds the clocks of nodes also run slow by up to 30 %. Leases last longer then, but no promise breaks:
a holder counts by its own clock.
"""

from typing import TYPE_CHECKING, Any, Final

from lessor.core import limits
from lessor.core.ballot import NO_BALLOT
from lessor.core.effects import Role
from lessor.core.paxos.proposer import Stage
from lessor.core.wire.messages import (
    Accept,
    Heartbeat,
    HeartbeatAnswer,
    Nudge,
    PeerLost,
    Prepare,
    PreVoteAnswer,
    Promise,
)

from .clock import MS
from .network import Waiting

if TYPE_CHECKING:
    from .node import Node
    from .world import World

STEPS: Final = 500
STEP_US: Final = 300
"""The time after each step, enough for a node to answer."""

REST_MS: Final = 100
"""The longest time without any delivery: as long as leaders wait before they retransmit."""

WAITING_MAX: Final = 100
"""Messages in transit; beyond this number, some are lost."""

SLOWEST_PPM: Final = -300_000

QUICK: Final[dict[str, Any]] = {"hop_us": 5, "commit_us": 50, "slow_commit": 0}
"""Only the network is slow."""


class AnyOrder:
    """Decides which message arrives next and which node starts an election."""

    def __init__(self, world: "World") -> None:
        """Draw how often things happen, so that each world emphasises some of them."""
        self.world = world
        rng = world.rng
        self.stand, self.propose = rng.choice((0.02, 0.05, 0.1)), rng.choice((0.05, 0.1, 0.2))
        self.across = rng.choice((0.02, 0.05, 0.15))  # messages that cross between the two sides
        self.muted = rng.choice((None, Role.PROPOSER, Role.PROPOSER, Role.ACCEPTOR, Role.LEARNER))  # hears little
        self.slow_clocks = rng.random() < 0.3
        self.side: dict[int, bool] = {}
        self.waiting: list[Waiting] = []

    def run(self) -> None:
        """Run the phase."""
        world = self.world
        world.count_fault("messages of nodes in any order")
        options, world.options = world.options, world.options.changed(**QUICK)
        if self.slow_clocks:
            world.count_fault("slow clocks of nodes")
            for node in world.nodes.values():
                node.clock.slew(max(world.now_us, node.paused_until_us), int(SLOWEST_PPM * world.random()))
        world.network.waiting = self.waiting
        self._outrun_leader()
        for _ in range(STEPS):
            self._step()
            world.run_until(world.now_us + STEP_US)
        world.network.waiting = None
        for message in self.waiting:
            world.at(world.now_us + int(500 * MS * world.random()), world.network.arrive, *message)
        world.options = options

    def _outrun_leader(self) -> None:
        """Let a leader apply a successor's values unawares, while one follower still has its own. Chance rarely does.

        That takes five nodes: three elect the successor, and only the old leader's acceptor hears of it.
        """
        world = self.world
        if len(world.members) != 5 or not (leaders := world.leaders()):
            return
        old = leaders[0]
        loyal, *others = (number for number in world.members if number != old.number)

        def deliver_for(duration_ms: int) -> None:
            for _ in range(duration_ms):
                world.run_until(world.now_us + MS)
                messages, self.waiting[:] = self.waiting[:], []
                for message in messages:
                    sender, receiver = message[0]
                    to_old = receiver == old.number and isinstance(_first(message), Accept)
                    if (sender, receiver) == (old.number, loyal) or (
                        sender in others and (receiver in others or to_old)
                    ):
                        world.network.arrive(*message)

        old.arrive(Role.PROPOSER, [Nudge()])
        successor = world.nodes[others[0]]
        self._start_election(successor)
        for _ in range(10):
            deliver_for(20)
            if successor.up:
                successor.arrive(Role.PROPOSER, [Nudge()])

    def _step(self) -> None:
        world, rng = self.world, self.world.rng
        if rng.random() < 0.02:
            self.side = {number: rng.random() < 0.4 for number in world.members} if rng.random() < 0.8 else {}
        chance = rng.random()
        if chance < self.stand:
            self._start_election(world.nodes[rng.choice(world.members)])
        elif chance < self.stand + self.propose:
            for leader in world.leaders():
                leader.arrive(Role.PROPOSER, [Nudge()])  # it proposes a batch with its time
        elif chance < self.stand + self.propose + 0.1:
            world.run_until(world.now_us + int(REST_MS * MS * rng.random()))
        elif self.waiting:
            self._deliver_one()
        while len(self.waiting) > WAITING_MAX:
            del self.waiting[rng.randrange(len(self.waiting))]

    def _start_election(self, node: "Node") -> None:
        """Make a node start an election and grant it every pre-vote."""
        world = self.world
        if not node.up or node.proposer.stage is not Stage.FOLLOWER:
            return
        node.arrive(Role.PROPOSER, [PeerLost(node.proposer.leader.node)])
        world.run_until(world.now_us + 2 * limits.ELECTION_HINT_SPREAD_MS * MS)
        if node.up and node.proposer.stage is Stage.PRE_CANDIDATE:
            ballot, peers = node.proposer.ballot, node.proposer.peers
            node.arrive(Role.PROPOSER, [PreVoteAnswer(ballot, peer, True, NO_BALLOT) for peer in peers])

    def _deliver_one(self) -> None:
        """Deliver one message of any age; half of the time one of phase 1, otherwise few elections would finish."""
        world, rng = self.world, self.world.rng
        near = [at for at, ((one, other), *_) in enumerate(self.waiting) if self._same_side(one, other)]
        phase_1 = [at for at in near if isinstance(_first(self.waiting[at]), Prepare | Promise)]
        if phase_1 and rng.random() < 0.5:
            place = rng.choice(phase_1)
        elif near and rng.random() > self.across:
            place = rng.choice(near)
        else:
            place = rng.randrange(len(self.waiting))
        message = self.waiting[place] if rng.random() < world.options.repeat else self.waiting.pop(place)
        rare = isinstance(_first(message), Heartbeat | HeartbeatAnswer)  # otherwise every leader would soon be heard
        if rng.random() >= (0.8 if rare or _role(message) is self.muted else world.options.loss):
            world.network.arrive(*message)

    def _same_side(self, one: int, other: int) -> bool:
        return not self.side or self.side.get(one) == self.side.get(other)


def _role(waiting: Waiting) -> Role:
    """Return the role that a packet is for; see `SimLinks.send`."""
    role: Role = waiting[-2]
    return role


def _first(waiting: Waiting) -> Any:
    return next(iter(waiting[-1]), None)  # a greeting has no messages
