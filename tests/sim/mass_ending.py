"""An optional final phase: many leases end together. During the backlog, one node joins and one restarts.

Among random faults, a backlog lasts for a few slots, and seldom meets a snapshot, a restart or a change of members.
"""

from typing import Final

from lessor.core.wire.requests import ChangeKind

from .backlog import has_backlog
from .clock import MS
from .healthy import HealthyPhase
from .member_changes import MAX_NODES
from .single_fault import TIMEOUT_MS

CLOSE, EXPIRY = KINDS = 1, 2
"""The values of `options.mass_ending`."""

SLOTS: Final = 40
"""The length of the backlog."""

WAITERS: Final = 5
TTL_MS: Final = 2_000
COMMIT_MS: Final = 30
"""Slow enough that the backlog outlasts the checks of a change of members."""

MASS_ENDING_LIMITS: Final = {"JOURNAL_RETAIN_SLOTS": 4, "SAVE_EVERY_SLOTS": 3}
"""With these, the new node needs a snapshot."""


class MassEndingPhase(HealthyPhase):
    """Ends the leases of one client, while another waits for some of them. The usual checkers watch the log."""

    def run(self) -> None:
        world, options = self.world, self.world.options
        state = world.referee.state
        holder = self._start_loader()
        for _ in range(SLOTS * max(1, options.entry_work)):
            holder.acquire(0, TTL_MS if options.mass_ending == EXPIRY else 0)
        self._wait("the leases are granted", lambda: not holder.open_calls)
        tokens = list(holder.holding)
        for op, _ in list(holder.holding.values())[:WAITERS]:
            self.loader.acquire(0, name=op.name, wait_ms=TIMEOUT_MS)
        world.count_fault("many leases that end together")
        world.options = options.replace(commit_us=COMMIT_MS * MS)
        if options.mass_ending == CLOSE:
            holder.close(TIMEOUT_MS)  # a gateway with little room may refuse it for longer than a request's timeout
        else:
            holder.client.die()

        def count_left() -> int:
            return sum(world.ledger.grants[token].ended_us is None for token in tokens)

        self._wait("the leases begin to end", lambda: has_backlog(state) or not count_left())
        self._admit_node()
        self._wait("most leases have ended", lambda: count_left() <= len(tokens) // 4)
        if (node := world.rng.choice(list(world.nodes.values()))).up:
            node.crash()
            world.restart_later(node)
        self._wait("the leases have ended", lambda: not count_left())
        world.options = options
        self._wait_for_grants()

    def _admit_node(self) -> None:
        world, changes = self.world, self.world.member_changes
        if len(world.nodes) < MAX_NODES:
            changes.admit(ChangeKind.ADD, changes.new_node(changes.free_number()), TIMEOUT_MS)
        else:
            follower = next(node for node in world.nodes.values() if not node.is_leader)
            changes.admit(ChangeKind.REPLACE, changes.new_node(follower.number), TIMEOUT_MS)
