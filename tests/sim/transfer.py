"""An optional final phase: bulk data crosses a 1 Mbit/s link of an otherwise healthy world.

The transfer must not move much more than its size, and a short lease that is renewed over the same link must survive.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

from lessor.core import limits
from lessor.core.wire.commands import ListClaims
from lessor.core.wire.messages import Fetch, PreVoteResponse
from lessor.core.wire.results import ClaimPage

from .application import NAMESPACE
from .clock import MS
from .healthy import HealthyPhase

if TYPE_CHECKING:
    from .world import World

SNAPSHOT, LOG, REPLICATION, ELECTION, UPLOAD, LISTING = KINDS = range(1, 7)
"""The values of `options.transfer`."""

SLOW_BYTES_S: Final = 125_000
LEASES, LEASE_BYTES = 12, 60_000
SIZE: Final = LEASES * LEASE_BYTES


class TransferPhase(HealthyPhase):
    """Runs one kind of transfer, and reports what it cost to the checkers."""

    def __init__(self, world: "World") -> None:
        super().__init__(world)
        self.follower, self.other = world.rng.sample([node for node in world.nodes.values() if not node.is_leader], 2)

    def run(self) -> None:
        world, kind = self.world, self.world.options.transfer
        transfers = {
            SNAPSHOT: self._catch_up,
            LOG: self._catch_up,
            REPLICATION: self._replicate,
            ELECTION: self._elect,
            UPLOAD: self._upload,
            LISTING: self._list,
        }
        description, sent_bytes, size = transfers[kind]()
        world.count_fault(f"a slow link for {description}")
        for checker in world.hooks.transferred:
            checker.transferred(description, sent_bytes, size, self.loader.losses)
        world.network.bytes_per_s.clear()

    def _catch_up(self) -> tuple[str, int, int]:
        """Start a follower that has missed all the data. Either its link or the leader's is slow."""
        world, follower = self.world, self.follower
        world.undeploy(follower)
        self._load_in_turn()
        world.run_until(world.now_us + 1_000 * MS)  # until the state is saved, and the journals are truncated
        self._throttle(world.rng.choice((follower, self.leader)).number)
        target = self.leader.learner.applied_upto
        world.deploy(follower)
        self._wait("the follower has caught up", lambda: follower.learner.applied_upto >= target)
        return "a snapshot" if world.options.transfer == SNAPSHOT else "the log", self._received(follower.number), SIZE

    def _replicate(self) -> tuple[str, int, int]:
        """Write while the leader needs a follower behind a slow link for its majority."""
        for node in self.world.nodes.values():
            if node is not self.leader:
                self._throttle(node.number)
        self._load_in_turn()
        return "new slots", self._received(self.follower.number), SIZE

    def _elect(self) -> tuple[str, int, int]:
        """Make a node that has missed all the data campaign. Without a leader, the short lease cannot be renewed."""
        world, candidate, leader = self.world, self.follower, self.leader
        self.loader._schedule_release(0, next(iter(self.loader.holding)))
        world.undeploy(candidate)
        self._load_in_turn()
        self._throttle(candidate.number)
        for node in world.nodes.values():  # no other node can win, and the data is sent in promises alone
            node.lost_types = () if node is candidate else (PreVoteResponse, Fetch)
        world.deploy(candidate)
        leader.hand_over(candidate.number)
        self._wait("the node is elected", lambda: candidate.is_leader)
        promises = len(world.nodes) - 1  # each peer sends its own votes
        sent_bytes = self._received(candidate.number)
        for node in world.nodes.values():
            node.lost_types = ()
        return "promises", sent_bytes, promises * SIZE

    def _upload(self) -> tuple[str, int, int]:
        self._throttle(self.client.number)
        for _ in range(LEASES):
            self.loader.acquire(LEASE_BYTES)
        self._wait_for_grants()
        sent = self.world.network.bytes_sent
        return "concurrent requests", sum(sent[self.client.number, node] for node in self.world.nodes), SIZE

    def _list(self) -> tuple[str, int, int]:
        self._load_in_turn()
        self._throttle(self.client.number)
        cursor = 0
        while True:
            pages: list[Any] = []
            self.client.protocol.now_ms = self.client.now_ms
            self.client.protocol.call(ListClaims(NAMESPACE, cursor, limits.LIST_PAGE_MAX), on_done=pages.append)
            self.client.wake()
            self._wait("a page arrives", pages.__len__)
            assert isinstance(pages[0], ClaimPage), pages[0]
            if not (cursor := pages[0].cursor):
                return "a listing", self._received(self.client.number), SIZE

    def _load_in_turn(self) -> None:
        for _ in range(LEASES):
            self.loader.acquire(LEASE_BYTES)
            self._wait_for_grants()

    def _throttle(self, machine: int) -> None:
        self.world.network.bytes_per_s[machine] = SLOW_BYTES_S
        self.world.network.bytes_sent.clear()

    def _received(self, machine: int) -> int:
        return sum(size for (_, receiver), size in self.world.network.bytes_sent.items() if receiver == machine)

    def _wait(self, description: str, condition: Callable[[], Any]) -> None:
        """Run until the condition holds. A transfer that is stuck is reported as soon as it has moved too much."""
        world = self.world

        def is_over() -> bool:
            if world.network.bytes_per_s:
                for checker in world.hooks.transferred:
                    checker.transferred(
                        "an unfinished transfer", max(world.network.bytes_sent.values(), default=0), 2 * SIZE, 0
                    )
            return bool(condition())

        super()._wait(description, is_over)


def transfer_limits(kind: int) -> dict[str, int]:
    """Return the limits of a world with this kind of transfer."""
    return {"JOURNAL_RETAIN_SLOTS": 4} if kind == SNAPSHOT else {}
