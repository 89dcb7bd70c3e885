"""An optional final phase: the whole cluster is replaced while its clients keep running.

All nodes stop. They are replaced by a new cluster, by old copies of their own disks, by an unrelated cluster of the
same age, or by a cluster restored from a backup. The log starts over, and so do the checkers that follow it.

Clients may consider their old leases held only until the deadlines they had at the time of the replacement, and only
until they open a session with the new cluster.

Tokens must keep increasing after a restore. If they start from the wall clock, they must also do so in a new cluster,
and on a single server's old copy.
"""

import copy
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final

from lessor.client.sansio.records import LeaseRecord
from lessor.core.ballot import Ballot
from lessor.core.members.bootstrap import initial_members
from lessor.core.state.machine import StateMachine
from lessor.core.state.persistence.saving import to_primitives
from lessor.core.state.restore import build_initial_state
from lessor.core.wire.entries import Batch, Lead

from .checkers.base import Checker
from .checkers.p5_fencing import Fencing
from .checkers.p5_monotonic_tokens import MonotonicTokens
from .checkers.p10_bounds import ResourceBounds
from .clock import MS
from .disk import Disk
from .wall_clock import HOUR_MS

if TYPE_CHECKING:
    from .client import SimClient
    from .world import World

NEW, OLD_COPIES, ANOTHER, RESTORED = 1, 2, 3, 4
"""The values of `options.replaced`."""

FAULT_NAMES: Final = {
    NEW: "a new cluster in the place of the old one",
    OLD_COPIES: "all disks put back to old copies",
    ANOTHER: "the addresses of the cluster given to another one",
    RESTORED: "a new cluster, restored from a backup",
}

BEHIND_MS: Final = 1_000
"""How far the new lease clock must lag behind what each client has seen. Otherwise a client cannot detect an old
copy, or a new cluster if it never learned the cluster ID."""

RESTORED_ID: Final = 4711
"""The identity of a restored cluster."""

DOWN_MS: Final = (20, 300, 1500)
AFTERWARDS_MS: Final = 1_500
"""How long applications run against the new cluster before the world ends."""

TIMEOUT_MS: Final = 60_000


@dataclass(frozen=True, slots=True)
class FormerLease:
    """A lease of the former cluster, as its client held it at the replacement."""

    record: LeaseRecord
    until_us: int  # its deadline in true time
    key: bytes  # of the client's session at that time


class Replacement:
    """Replaces the cluster of a world and remembers the leases of the former one."""

    def __init__(self, world: "World") -> None:
        self.world = world
        self.since_us = 0
        self.backup = b""  # that the cluster was restored from
        self.replays_upto = 0  # an old copy's journal repeats the slots up to this one, with their grants
        self.closed_until_ms = 0  # after a restore: when names can be granted, on the lease clock
        self.former_leases: dict[tuple[int, int], FormerLease] = {}

    # --- leases of the former cluster --------------------------------------------------------------------------------

    def is_exempt(self, client: "SimClient", record: LeaseRecord) -> bool:
        """Return whether a client may still consider a lease of the former cluster held."""
        if not self.is_former(client, record):
            return False
        former_lease, session = self.former_leases[client.number, record.token], client.protocol.session
        if self.world.now_us >= former_lease.until_us:
            return False
        return self.waits_for_former_leases or session is None or session.ticket.key == former_lease.key

    @property
    def waits_for_former_leases(self) -> bool:
        """Whether the new cluster must not grant a name while a lease of the former one may be held."""
        return self.since_us > 0 and self.world.options.replaced == RESTORED

    def is_former(self, client: "SimClient", record: LeaseRecord) -> bool:
        """Return whether a lease belongs to the former cluster: its token may be granted to another client by now."""
        former_lease = self.former_leases.get((client.number, record.token))
        return former_lease is not None and former_lease.record is record

    # --- the replacement ---------------------------------------------------------------------------------------------

    def run(self) -> None:
        """Replace the cluster while applications keep running, and continue for a while."""
        world, kind = self.world, self.world.options.replaced
        world.stop_faults()
        disks = {number: _copy(node.disk) for number, node in world.nodes.items()}
        checkers = self._copy_checkers() if kind == OLD_COPIES else []
        backup = world.referee.state.snapshot()
        since_ms = world.referee.state.clock_ms if kind in (OLD_COPIES, RESTORED) else 0
        backup_ms = world.wall_clock.now_ms
        if kind == RESTORED and world.options.clock_tokens:
            self._run_on_after_restore()
        world.wait_until(
            "every client knows a later time", lambda: self._all_clients_reached(since_ms + BEHIND_MS), TIMEOUT_MS
        )
        for node in world.nodes.values():
            if node.up:
                node.crash()
        world.run_until(world.now_us + world.rng.choice(DOWN_MS) * MS)
        world.count_fault(FAULT_NAMES[kind])
        self._record_former_leases()
        self.backup = backup if kind == RESTORED else b""
        former_checkers = world.checkers
        world.set_checkers(checkers or [type(checker)(world) for checker in world.checkers])
        if kind in (ANOTHER, RESTORED):
            state = _foreign_cluster_state(world.now_us // MS) if kind == ANOTHER else self._restore_backup(backup_ms)
            world.referee.state = state
            world.referee.applied_us += [world.now_us] * state.applied_upto
        _carry_over_calls(former_checkers, world.checkers)
        if self._keeps_tokens_apart():
            _carry_over_tokens(former_checkers, world.checkers)
        self._make_nodes(disks)
        for node in world.nodes.values():
            world.deploy(node)
        world.run_until(world.now_us + AFTERWARDS_MS * MS)
        world.wait_until("names are open", lambda: world.referee.state.clock_ms >= self.closed_until_ms, TIMEOUT_MS)

    def _keeps_tokens_apart(self) -> bool:
        options = self.world.options
        is_reverted_server = options.replaced == OLD_COPIES and len(self.world.nodes) == 1
        is_raised = bool(options.clock_tokens) and (options.replaced == NEW or is_reverted_server)
        return options.replaced == RESTORED or is_raised

    def _run_on_after_restore(self) -> None:
        """Restart the former cluster long after `lessor restore` has run. A single server then raises its tokens."""
        world = self.world
        world.wall_clock.skipped_ms += HOUR_MS
        for node in world.nodes.values():
            world.undeploy(node)
            world.deploy(node)

    def _make_nodes(self, copies: dict[int, Disk]) -> None:
        """Make new nodes, since messages in transit to the former ones must not reach them."""
        world, kind, state = self.world, self.world.options.replaced, self.world.referee.state
        before, endpoints = world.nodes, world.endpoints()
        world.nodes = {number: world.new_node(number, endpoints, joined=kind == RESTORED) for number in before}
        if kind == RESTORED:
            state.header.members = initial_members(
                endpoints, {node.number: node.incarnation for node in world.nodes.values()}
            )
        world.member_changes.epochs = {int(kind == RESTORED): list(world.nodes.values())}
        for number, node in world.nodes.items():
            if kind == OLD_COPIES:
                former = before[number]
                node.disk, node.incarnation, node.roster = copies[number], former.incarnation, former.roster
                self.replays_upto = max([self.replays_upto, *node.disk.votes])
            elif kind != NEW:
                node.disk = make_disk(state)
        if kind == NEW and world.options.clock_tokens:
            world.found_from_clock()
        elif kind == RESTORED:
            for checker in world.hooks.founded:
                checker.founded()

    def _restore_backup(self, wall_ms: int) -> StateMachine:
        """Return the first state of a cluster that was restored from the backup at this time."""
        options = self.world.options
        longest_ms = max(*options.ttls_ms, options.session_timeout_ms)
        state = build_initial_state(StateMachine.restore(self.backup), RESTORED_ID, wall_ms, longest_ms)
        self.closed_until_ms = state.clock_ms + longest_ms
        return StateMachine.restore(state.snapshot())

    def _all_clients_reached(self, clock_ms: int) -> bool:
        """Return whether every client that has had a response is awake, knows its cluster, and has seen `clock_ms`."""
        world = self.world
        return all(
            world.now_us >= client.paused_until_us
            and client.protocol.anchor.clock_ms >= clock_ms
            and (world.options.replaced != ANOTHER or client.protocol._requests.tracker.cluster)
            for client in world.clients
            if client.protocol.anchor.is_set and not client.protocol.closed
        )

    def _record_former_leases(self) -> None:
        world = self.world
        self.since_us = world.now_us
        for client in world.clients:
            session = client.protocol.session
            client.app.tickets.clear()
            for op in client.app.open_calls.values():
                op.from_former_cluster = op.kind in ("release", "renew")
            for token, record in client.protocol.leases.items():
                until_us = client.clock.when_us(client.protocol.safe_until_ms(record))
                key = session.ticket.key if session is not None else b""
                self.former_leases[client.number, token] = FormerLease(record, until_us, key)
        world.tickets.clear()
        # a client that has not noticed yet may release another client's lease with the same token
        released = [
            op.token for client in world.clients for op in client.app.open_calls.values() if op.from_former_cluster
        ]
        world.released_by_others = dict.fromkeys([token for _, token in self.former_leases] + released)

    def _copy_checkers(self) -> list[Checker]:
        """Return copies of the checkers that share the calls, clients and nodes."""
        world = self.world
        shared = (world, *world.nodes.values(), *world.clients, *world.history.ops)
        memo = {id(item): item for item in shared}
        state = world.referee.state
        memo[id(state)] = StateMachine.restore(state.snapshot())  # type: ignore[assignment]
        return copy.deepcopy(world.checkers, memo)


def _carry_over_calls(former: list[Checker], new: list[Checker]) -> None:
    """Keep the record of abandoned calls, which the clients still have in flight."""
    for before, after in zip(former, new, strict=True):
        if isinstance(before, ResourceBounds) and isinstance(after, ResourceBounds):
            after.in_doubt_us = before.in_doubt_us


def _carry_over_tokens(former: list[Checker], checkers: list[Checker]) -> None:
    """Carry the former cluster's tokens over to the new token checkers."""
    for before, checker in zip(former, checkers, strict=True):
        if isinstance(before, MonotonicTokens) and isinstance(checker, MonotonicTokens):
            checker.forgotten, checker.holders = before.last, before.holders
        if isinstance(before, Fencing) and isinstance(checker, Fencing):
            checker.tokens, checker.positions, checker.written = before.tokens, {}, {}


def _copy(disk: Disk) -> Disk:
    return replace(disk, votes=dict(disk.votes), failing=False)


def _foreign_cluster_state(clock_ms: int) -> StateMachine:
    """Return the empty state of a cluster that has run this long."""
    state, term = StateMachine(), Ballot(1, 1)
    state.apply(1, Lead(term))
    state.apply(2, Batch(term, clock_ms, ()))
    return state


def make_disk(state: StateMachine) -> Disk:
    """Return a disk with this state, and an empty journal."""
    return Disk(
        promised=state.header.term,
        tables=to_primitives(state),
        saved_upto=state.applied_upto,
        snapshot_upto=state.applied_upto,
    )
