"""A simulated world: a cluster and its clients in virtual time, single-threaded, all of it decided by one seed.

First, everything fails that the options allow, and the promises must hold nevertheless. Then the world heals and must
converge: every call is answered, all nodes have the same state, and no dead claim is left in a queue.
"""

import random
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from heapq import heappop, heappush
from typing import Any

from lessor.core import limits
from lessor.core.ballot import Ballot, quorum
from lessor.core.effects import Connection, Role, Send
from lessor.core.state.machine import LeaseState
from lessor.core.wire.entries import Batch, Members
from lessor.core.wire.messages import Accept, Vote, WriteVote

from .any_order import AnyOrder
from .application import Application
from .careless import CarelessOperator
from .checkers.base import Checker, Hooks, Violated
from .client import SimClient
from .clock import MS
from .damage import Damage
from .failover import kill_leader_with_waiters
from .faults import Faults
from .full_model.application import WideApplication
from .full_model.board import Board, Habits
from .full_model.operator import Sweeper
from .full_model.sometimes import WideObserver
from .history import History
from .ledger import Ledger
from .member_changes import HURRIED, MemberChanges
from .network import Network
from .node import HOSTS, Node, endpoint
from .older_copy import OlderCopy
from .one_faulty import PATIENCE_MS, MachineFault, OneFaulty
from .options import OF_A_NODE, Options
from .reading import read, reading_once
from .repair import Repair
from .replacement import ANOTHER, Replacement
from .slewing import run_with_slewed_clocks
from .sometimes import Observer

FIRST_CLIENT = 101
HEAL_MS = 20_000
"""Virtual time in which a healed world must converge, in addition to its own timeouts."""


class Referee(Checker):
    """Knows what no node can know: what is chosen, when it was stamped, and the effects of each slot."""

    def __init__(self, world: "World") -> None:
        """Start with nothing chosen."""
        super().__init__(world)
        self.voters: dict[tuple[int, Ballot], dict[int, None]] = {}
        self.chosen: dict[int, bytes] = {}
        self.chosen_under: dict[int, Ballot] = {}  # the lowest ballot under which a quorum voted
        self.twice: tuple[int, Ballot] | None = None  # a slot in which a second value was chosen
        self.stamped_us: dict[tuple[int, Ballot], int] = {}
        self.state = LeaseState()
        self.applied_us: list[int] = [0]

    def committed(self, node: Node, writes: Sequence[Any]) -> None:
        """Count votes on disks."""
        for write in writes:
            if type(write) is WriteVote:
                vote = write.vote
                voters = self.voters.setdefault((vote.slot, vote.ballot), {})
                members = self.world.member_changes.epochs[vote.ballot.epoch]
                if node not in members:
                    continue  # nobody may count it
                voters[node.number] = None
                if len(voters) >= quorum(len(members)):
                    self.chosen_under[vote.slot] = min(vote.ballot, self.chosen_under.get(vote.slot, vote.ballot))
                    if self.chosen.setdefault(vote.slot, vote.entry) != vote.entry:
                        self.twice = (vote.slot, vote.ballot)

    def proposer_sends(self, node: Node, sends: Sequence[Send]) -> None:
        """Record when each batch was stamped."""
        for send in sends:
            message = send.message
            if type(message) is Accept and (message.slot, message.ballot) not in self.stamped_us:
                self.stamped_us[message.slot, message.ballot] = self.world.now_us


class World:
    """One world. `run` returns when it has converged, or raises `Violated`."""

    def __init__(
        self,
        seed: int,
        checkers: Sequence[type[Checker]] = (),
        *,
        trace: list[str] | None = None,
        changes: dict[str, Any] | None = None,
    ) -> None:
        """Draw the options and then everything else from the seed; `changes` replace options; events go to `trace`."""
        self.seed = seed
        self.rng = random.Random(seed)
        self.random = self.rng.random
        self.options = Options.draw(self.rng).changed(**(changes or {})).consistent()
        self.trace = trace
        self.now_us = 0
        self.faulty = True
        self.drift_ppm = self.options.drift_ppm  # of clocks drawn from now on
        self.clocks_sleep = False  # those of clients, with their machine; for a mutant
        self.clocks_slewed = False  # all of them, beyond their bound
        self.clients_slewed = False  # their clocks, by NTP; for a mutant
        self.released_by_others: dict[int, None] = {}
        self.speaks_early = False  # for a mutant
        self.machine_fault: MachineFault | None = None  # drawn if None; for a mutant
        self.passing: tuple[type[BaseException], ...] = (Violated,)
        self.marks: Counter[str] = Counter()
        self.faults_seen: Counter[str] = Counter()
        self.members = tuple(range(1, self.options.nodes + 1))
        self.events: list[tuple[int, int, Callable[..., None], tuple[Any, ...]]] = []
        self.sequence = 0
        self.last_connection = 0
        self.connections: dict[bytes, tuple[SimClient, str]] = {}
        self.history = History()
        self.tickets: list[tuple[str, int, int]] = []  # leases handed from program to program
        self.network = Network(self)
        self.damage = Damage(self)
        self.replacement = Replacement(self)
        self.board = Board(Habits.draw(random.Random(self.options.wide)))
        self.program: type[Application] = WideApplication if self.options.wide else Application
        observers = (Observer, WideObserver) if self.options.wide else (Observer,)
        looking = [kind for kind in checkers if kind.wide in (None, bool(self.options.wide))]
        self.judge_by([kind(self) for kind in (Referee, Ledger, *observers, *looking)])
        self.made: list[Node] = []
        self.last_host = 0
        founders, joined = {member: endpoint(member) for member in self.members}, bool(self.options.founding)
        self.nodes = {member: self.new_node(member, founders, joined=joined) for member in self.members}
        """The members, according to the latest slot that any node has applied."""
        self.hosts = {node.endpoint: node for node in self.nodes.values()}
        """Which node runs at each endpoint, or is restarted there if it is down."""
        self.clients: list[SimClient] = []
        self.faults = Faults(self)
        self.older_copy = OlderCopy(self)
        self.member_changes = MemberChanges(self)
        self.careless = CarelessOperator(self)

    def judge_by(self, judges: "list[Checker]") -> None:
        """Let these follow the log from now on: the referee, the ledger, then the checkers that use them."""
        self.judges = judges
        referee, ledger = judges[:2]
        assert isinstance(referee, Referee)
        assert isinstance(ledger, Ledger)
        self.referee, self.ledger = referee, ledger
        self.hooks = Hooks(judges)

    # --- running -----------------------------------------------------------------------------------------------------

    def run(self) -> None:
        """Run both phases."""
        small = dict(self.options.limits)
        if self.options.uneven:
            small = {name: getattr(limits, name) for name in OF_A_NODE} | small  # to restore them at the end
        if self.options.wide:
            small.pop("SESSIONS_MAX", None)  # the operator needs one when the world heals
        if self.options.replaced == ANOTHER:
            small.pop("CONNECTIONS_TRACKED_MAX", None)  # each client must have learned the identity of its cluster
        if self.options.hurried:
            small |= HURRIED
        with small_limits(small), reading_once():
            self.careless.begin()
            for node in self.nodes.values():
                if self.random() < 0.9:
                    self._start_if_down(node, node.life)
                else:
                    self.at(int(self.random() * 1000 * MS), self._start_if_down, node, node.life)
            self.clients = [SimClient(self, FIRST_CLIENT + place) for place in range(self.options.clients)]
            self.faults.begin()
            self.older_copy.begin()
            self.member_changes.begin()
            self.run_until((self.options.duration_ms + self.options.longer_ms) * MS)
            if self.options.one_faulty:
                OneFaulty(self).run(self.machine_fault)
                self.mend()
                kill_leader_with_waiters(self)
            if self.options.replaced:
                self.replacement.run()
            if self.options.slewed:
                run_with_slewed_clocks(self)
            if self.options.any_order:
                AnyOrder(self).run()
            if self.options.careless:
                Repair(self).run()
            self._heal()
            for checker in self.hooks.finished:
                checker.finished()

    def at(self, at_us: int, do: Callable[..., None], *what: Any) -> None:
        """Call `do(*what)` at a time; calls at the same time keep the order in which they were planned."""
        self.sequence = sequence = self.sequence + 1
        heappush(self.events, (at_us, sequence, do, what))

    def run_until(self, end_us: int) -> None:
        """Execute everything that is due before `end_us`."""
        events, pop = self.events, heappop
        while events and events[0][0] <= end_us:
            self.now_us, _, do, what = pop(events)
            do(*what)
        self.now_us = end_us

    def violated(self, promise: str, what: str) -> Violated:
        """Return the failure of a promise with its time."""
        return Violated(promise, f"{what} (at {self.now_us / 1000:.3f} ms)")

    def mark(self, what: str) -> None:
        """Record that an interesting state was reached."""
        self.marks[what] += 1

    def count_fault(self, what: str) -> None:
        """Count a fault and add it to the trace."""
        self.faults_seen[what] += 1
        if self.trace is not None:
            self.trace.append(f"{self.now_us / 1000:10.3f} -- {what}")

    # --- healing -----------------------------------------------------------------------------------------------------

    def mend(self) -> None:
        """End the faults and make every node and client run."""
        self.faulty = False
        if self.trace is not None:
            self.trace.append(f"{self.now_us / 1000:10.3f} -- healed")
        self.network.heal()
        for node in self.made:
            node.slow_disk_until_us = node.full_until_us = 0
            node.disk.failing = False
            self._start_if_down(node, node.life)
        for client in self.clients:
            if not client.alive:
                client.start_again()

    def _heal(self) -> None:
        """End the faults, close every client, and check that the world converges."""
        self.mend()
        self.member_changes.finish()
        self.older_copy.put_back()
        for client in self.clients:
            client.app.wind_down()
            client.wake()
        options = self.options
        sweeper = Sweeper(self, FIRST_CLIENT + len(self.clients)) if options.wide else None
        asked_ms = PATIENCE_MS if options.one_faulty else 0  # a lease whose client was never told of it
        patience_ms = HEAL_MS + 2 * max(*options.ttls_ms, *options.waits_ms, options.session_timeout_ms, asked_ms)
        self.demand("every call is answered", self._all_answered, patience_ms)
        for client in self.clients:
            client.app.close()
        self.demand("every client is closed", self._all_answered, patience_ms)
        if sweeper is not None:
            sweeper.finish(patience_ms)
        self.demand("there is one leader, and all nodes have the same empty state", self._at_rest, patience_ms)

    def demand(self, what: str, holds: Callable[[], bool], patience_ms: int) -> None:
        """Let time pass until a condition holds; fail if it never does."""
        end_us = self.now_us + patience_ms * MS
        while not holds():
            if self.now_us >= end_us:
                raise self.violated("liveness", f"after healing, this was never true: {what}: {self._state()}")
            self.run_until(self.now_us + 20 * MS)

    def _all_answered(self) -> bool:
        return not any(client.app.open_calls for client in self.clients)

    def _at_rest(self) -> bool:
        nodes = list(self.nodes.values())
        if not all(node.up for node in nodes) or sum(node.leads for node in nodes) != 1:
            return False
        states = [node.learner.state for node in nodes]
        return all(
            state.applied_upto == states[0].applied_upto and not state.sessions and not state.held and not state.waiting
            for state in states
        )

    def _state(self) -> str:
        open_calls = [str(op) for client in self.clients for op in client.app.open_calls.values()]
        nodes = [
            f"n{node.number} {node.proposer.stage.value} at slot {node.learner.applied_upto}, "
            f"{node.learner.state.sessions} sessions {node.learner.state.held} held {node.learner.state.waiting} wait"
            if node.up
            else f"n{node.number} down"
            for node in self.nodes.values()
        ]
        return "; ".join([*nodes, *open_calls[:3]])

    # --- nodes -------------------------------------------------------------------------------------------------------

    def new_node(self, number: int, endpoints: dict[int, str], *, joined: bool) -> Node:
        """Return a node with an empty directory. It runs once it has a seat."""
        self.made.append(Node(self, number, endpoints, joined=joined))
        return self.made[-1]

    def new_endpoint(self, number: int) -> str:
        """Return the endpoint of a new machine for the node with this number."""
        self.last_host += HOSTS
        return endpoint(self.last_host + number)

    def endpoints(self) -> dict[int, str]:
        """Return where the members listen: the correct `--cluster`."""
        return {number: node.endpoint for number, node in self.nodes.items()}

    def seat(self, node: Node) -> None:
        """Start a node at its endpoint, in place of any other."""
        there = self.hosts.get(node.endpoint)
        if there is not None and there is not node:
            self.unseat(there)
        self.hosts[node.endpoint] = node
        self._start_if_down(node, node.life)

    def unseat(self, node: Node) -> None:
        """Kill a node, and do not restart it."""
        if self.hosts.get(node.endpoint) is node:
            del self.hosts[node.endpoint]
        if node.up:
            node.crash()

    def gave_way(self, node: Node) -> None:
        """A node has heard from an older cluster that knows its number with another directory."""
        for checker in self.hooks.gave_way:
            checker.gave_way(node)
        if node.stray:
            self.mark("a second cluster that gave way")
        node.ended = True
        node.crash()

    def commit_us(self) -> int:
        """Return the duration of a commit."""
        options = self.options
        us = int(options.commit_us * (0.5 + self.random()))
        if options.slow_commit and self.faulty and self.random() < options.slow_commit:
            us *= self.rng.randint(2, 50)
        return us

    def node_up(self, node: Node) -> None:
        """A node has started and accepts connections."""
        if self.trace is not None:
            self.trace.append(f"{self.now_us / 1000:10.3f} n{node.number} starts, life {node.life}")

    def node_down(self, node: Node) -> None:
        """A process has died: the kernel closes its sockets, and reachable peers notice at once."""
        if self.trace is not None:
            self.trace.append(f"{self.now_us / 1000:10.3f} n{node.number} is down")
        for other in self.nodes.values():
            if other is not node and self.network.reachable(node.number, other.number):
                self.at(self.now_us + self.options.latency_us, other.lose_peer, node.number)
        for client, target in list(self.connections.values()):
            link = client.links.get(target)
            if link is not None and link.node is node and self.network.reachable(client.number, node.number):
                self.at(self.now_us + self.options.latency_us, client.broken, link.connection)

    def restart_later(self, node: Node) -> None:
        """Plan the restart of a node, as by a supervisor."""
        after_us = int(self.random() * (1500 if self.random() < 0.5 else 100) * MS)
        self.at(self.now_us + after_us, self._start_if_down, node, node.life)

    def _start_if_down(self, node: Node, life: int) -> None:
        if not node.up and node.life == life and not node.ended and self.hosts.get(node.endpoint) is node:
            node.start()

    def stopped_itself(self, node: Node, role: Role, error: Exception) -> None:
        """A core raised an exception: the node ends, as in production."""
        for checker in self.hooks.role_failed:
            checker.role_failed(node, role, error)
        self.count_fault(f"the {role.name.lower()} of a node failed")
        node.crash()
        self.restart_later(node)

    def damages(self) -> bool:
        """Draw whether a damaged copy of a packet follows."""
        damage = self.options.damage
        return damage > 0 and self.faulty and self.random() < damage

    def leaders(self) -> list[Node]:
        """Return the nodes that consider themselves leader."""
        return [node for node in self.nodes.values() if node.leads]

    # --- observation -------------------------------------------------------------------------------------------------

    def applied(self, node: Node, vote: Vote) -> None:
        """A node has applied a slot; the first time, so does the referee."""
        if node.stray:
            return
        referee, slot = self.referee, vote.slot
        for checker in self.hooks.applied:
            checker.applied(node, slot, vote.entry)
        if slot != referee.state.applied_upto + 1:
            return
        entry = read(vote.entry)
        referee.applied_us.append(self.now_us)
        outcome = referee.state.apply(slot, entry)
        if isinstance(entry, Members) and entry.epoch == referee.state.header.members.epoch:
            self.member_changes.changed(entry)
        if isinstance(entry, Batch) and entry.term != referee.state.header.term:
            self.mark("a straggler found and discarded")
        for checker in self.hooks.outcome:
            checker.outcome(slot, entry, outcome)

    def see_sends(self, node: Node, role: Role, sends: Sequence[Send]) -> None:
        """An acceptor, a learner or a proposer sends messages."""
        if role is Role.ACCEPTOR:
            for checker in self.hooks.acceptor_sends:
                checker.acceptor_sends(node, sends)
        elif role is Role.LEARNER:
            for checker in self.hooks.learner_sends:
                checker.learner_sends(node, sends)
        else:
            for checker in self.hooks.proposer_sends:
                checker.proposer_sends(node, sends)

    # --- clients -----------------------------------------------------------------------------------------------------

    def answer(self, node: Node, connection: Connection, frame: bytes) -> None:
        """Deliver a packet to a client if the connection still exists."""
        found = self.connections.get(connection.identity)
        if found is not None:
            client, target = found
            self.network.send(node.number, client.number, client.arrive, connection, target, frame)
            if self.damages():
                self.network.send(node.number, client.number, self.damage.to_client, client, connection, target, frame)
        elif connection in self.member_changes.running:
            self.member_changes.answered(connection, frame)

    def refuse_connection(self, connection: Connection) -> None:
        """Reset a connection that the node does not know."""
        found = self.connections.get(connection.identity)
        if found is not None:
            client, _ = found
            self.at(self.now_us + self.options.latency_us, client.broken, connection)

    # --- the trace ---------------------------------------------------------------------------------------------------

    def trace_step(self, node: Node, role: Role, batch: Sequence[Any]) -> None:
        """Add the messages given to a role."""
        assert self.trace is not None
        for message in batch:
            self.trace.append(f"{self.now_us / 1000:10.3f} n{node.number} {role.name.lower():12} <- {_shown(message)}")

    def trace_client(self, client: SimClient, packet: Any) -> None:
        """Add what a client sends."""
        assert self.trace is not None
        calls = {call.number: call for call in client.protocol._requests.under_way()}
        shown = [f"{number}:{calls[number].operation}" for number in packet.numbers if number in calls]
        self.trace.append(f"{self.now_us / 1000:10.3f} c{client.number} -> {packet.endpoint} {' '.join(shown)}")


def _shown(message: Any) -> str:
    if isinstance(message, Accept):
        return f"Accept({message.ballot}, slot={message.slot}, {read(message.entry)}, upto={message.chosen_upto})"
    return str(message)


@contextmanager
def small_limits(small: dict[str, int]) -> Iterator[None]:
    """Set limits for the duration of a world."""
    before = {name: getattr(limits, name) for name in small}
    try:
        for name, value in small.items():
            setattr(limits, name, value)
        yield
    finally:
        for name, value in before.items():
            setattr(limits, name, value)
