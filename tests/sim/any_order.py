"""An optional final phase: peer messages arrive in any order, and any node may start an election.

Elections start even while there is a leader, and every pre-vote is granted, because agreement must not depend on
timeouts. In some of these worlds the nodes' clocks also run up to 30% slow. Leases then last longer, but no guarantee
is violated, because holders measure time on their own clocks.
"""

from typing import TYPE_CHECKING, Any, Final

from lessor.core import limits
from lessor.core.ballot import NO_BALLOT
from lessor.core.effects import Role
from lessor.core.paxos.proposer import Stage
from lessor.core.wire.messages import (
    Accept,
    ExpiryDue,
    Heartbeat,
    HeartbeatResponse,
    PeerLost,
    Prepare,
    PreVoteResponse,
    Promise,
)

from .clock import MS
from .network import InFlight

if TYPE_CHECKING:
    from .node import Node
    from .world import World

STEPS: Final = 500
STEP_US: Final = 300
"""The time between steps: long enough for a node to respond."""

MAX_IDLE_MS: Final = 100
"""The longest gap between deliveries. Matches the leader's retransmission interval."""

MAX_IN_FLIGHT: Final = 100
"""Messages beyond this number are dropped at random."""

SLOWEST_PPM: Final = -300_000

FAST_NODES: Final[dict[str, Any]] = {"hop_us": 5, "commit_us": 50, "slow_commit": 0}
"""Only the network is slow."""


class AnyOrder:
    """Decides which message arrives next and which node starts an election."""

    def __init__(self, world: "World") -> None:
        """Draw the event rates, so that each world emphasises different events."""
        self.world = world
        rng = world.rng
        self.election_rate, self.proposal_rate = rng.choice((0.02, 0.05, 0.1)), rng.choice((0.05, 0.1, 0.2))
        self.crossing_rate = rng.choice((0.02, 0.05, 0.15))  # messages that cross between the two sides
        self.muted = rng.choice(
            (None, Role.PROPOSER, Role.PROPOSER, Role.ACCEPTOR, Role.LEARNER)
        )  # loses most messages
        self.slow_clocks = rng.random() < 0.3
        self.side: dict[int, bool] = {}
        self.in_flight: list[InFlight] = []

    def run(self) -> None:
        world = self.world
        world.count_fault("messages of nodes in any order")
        options, world.options = world.options, world.options.replace(**FAST_NODES)
        if self.slow_clocks:
            world.count_fault("slow clocks of nodes")
            for node in world.nodes.values():
                node.clock.slew(max(world.now_us, node.paused_until_us), int(SLOWEST_PPM * world.random()))
        world.network.intercepted = self.in_flight
        self._outrun_leader()
        for _ in range(STEPS):
            self._step()
            world.run_until(world.now_us + STEP_US)
        world.network.intercepted = None
        for message in self.in_flight:
            world.call_at(world.now_us + int(500 * MS * world.random()), world.network.arrive, *message)
        world.options = options

    def _outrun_leader(self) -> None:
        """Make a leader apply its successor's values unknowingly, while one follower still has the old leader's values.

        Random scheduling rarely gets here. It takes five nodes: three elect the successor, and only the old leader's
        acceptor finds out.
        """
        world = self.world
        if len(world.members) != 5 or not (leaders := world.leaders()):
            return
        old = leaders[0]
        old_follower, *others = (number for number in world.members if number != old.number)

        def deliver_for(duration_ms: int) -> None:
            for _ in range(duration_ms):
                world.run_until(world.now_us + MS)
                messages, self.in_flight[:] = self.in_flight[:], []
                for message in messages:
                    sender, receiver = message[0]
                    to_old = receiver == old.number and isinstance(_first_message(message), Accept)
                    if (sender, receiver) == (old.number, old_follower) or (
                        sender in others and (receiver in others or to_old)
                    ):
                        world.network.arrive(*message)

        old.arrive(Role.PROPOSER, [ExpiryDue()])
        successor = world.nodes[others[0]]
        self._start_election(successor)
        for _ in range(10):
            deliver_for(20)
            if successor.up:
                successor.arrive(Role.PROPOSER, [ExpiryDue()])

    def _step(self) -> None:
        world, rng = self.world, self.world.rng
        if rng.random() < 0.02:
            self.side = {number: rng.random() < 0.4 for number in world.members} if rng.random() < 0.8 else {}
        roll = rng.random()
        if roll < self.election_rate:
            self._start_election(world.nodes[rng.choice(world.members)])
        elif roll < self.election_rate + self.proposal_rate:
            for leader in world.leaders():
                leader.arrive(Role.PROPOSER, [ExpiryDue()])  # it proposes a batch with its time
        elif roll < self.election_rate + self.proposal_rate + 0.1:
            world.run_until(world.now_us + int(MAX_IDLE_MS * MS * rng.random()))
        elif self.in_flight:
            self._deliver_one()
        while len(self.in_flight) > MAX_IN_FLIGHT:
            del self.in_flight[rng.randrange(len(self.in_flight))]

    def _start_election(self, node: "Node") -> None:
        """Make a node start an election and grant it every pre-vote."""
        world = self.world
        if not node.up or node.proposer.stage is not Stage.FOLLOWER:
            return
        node.arrive(Role.PROPOSER, [PeerLost(node.proposer.leader.node)])
        world.run_until(world.now_us + 2 * limits.ELECTION_LEADER_LOST_JITTER_MS * MS)
        if node.up and node.proposer.stage is Stage.PRE_CANDIDATE:
            ballot, peers = node.proposer.ballot, node.proposer.peers
            node.arrive(Role.PROPOSER, [PreVoteResponse(ballot, peer, True, NO_BALLOT) for peer in peers])

    def _deliver_one(self) -> None:
        """Deliver a message of any age, favouring phase 1 because few elections would finish otherwise."""
        world, rng = self.world, self.world.rng
        same_side = [
            position
            for position, ((sender, receiver), *_) in enumerate(self.in_flight)
            if self._same_side(sender, receiver)
        ]
        phase_1 = [
            position
            for position in same_side
            if isinstance(_first_message(self.in_flight[position]), Prepare | Promise)
        ]
        if phase_1 and rng.random() < 0.5:
            index = rng.choice(phase_1)
        elif same_side and rng.random() > self.crossing_rate:
            index = rng.choice(same_side)
        else:
            index = rng.randrange(len(self.in_flight))
        message = self.in_flight[index] if rng.random() < world.options.repeat else self.in_flight.pop(index)
        rare = isinstance(
            _first_message(message), Heartbeat | HeartbeatResponse
        )  # otherwise every leader would soon be heard
        if rng.random() >= (0.8 if rare or _target_role(message) is self.muted else world.options.loss):
            world.network.arrive(*message)

    def _same_side(self, sender: int, receiver: int) -> bool:
        return not self.side or self.side.get(sender) == self.side.get(receiver)


def _target_role(packet: InFlight) -> Role:
    """Return the role that a packet is for; see `SimLinks.send`."""
    role: Role = packet[-2]
    return role


def _first_message(packet: InFlight) -> Any:
    return next(iter(packet[-1]), None)  # a greeting has no messages
