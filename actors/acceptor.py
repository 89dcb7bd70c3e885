"""The acceptor's actor, which commits each batch to the journal in a single transaction."""

from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from statistics import median_low
from typing import Any

from ..core.ballot import Ballot
from ..core.effects import Role
from ..core.histogram import LATENCY_BOUNDS_MS, Histogram
from ..core.paxos.rollback import UNKNOWN_POSITION, RollbackCheckingAcceptor, load_peer_positions, next_boot_id
from ..core.wire.codec import INT_MAX
from ..core.wire.messages import JournalPosition, WriteVote
from ..platforms.clock import awake_ns
from ..platforms.files import measure_free_space
from ..storage.directory import DATABASE_FILES, DataDirectory
from ..storage.journal import Journal
from ..storage.sidecars import locate, wal_path
from ..transport.sockets import Socket
from .base import RoleActor, SavedState, Supervisor
from .inbox import Batch
from .links import Links

PROBE_INTERVAL_MS = 5_000
"""How often to check that the disk is healthy and the peers are reachable."""

SLOW_COMMIT_US = 10_000
"""If a commit takes this long, the next one runs on a separate thread, so that the other roles keep running.
That does not hide a slow disk: the learner applies a slot only once this node has its own vote for it."""

LATENCY_WINDOW = 16
"""The reported commit latency is the median of this many recent commits, which filters out one-off spikes."""


class AcceptorActor(RoleActor):
    """Owns the journal."""

    role_name = "acceptor"
    turn_order = 4
    core: RollbackCheckingAcceptor

    def __init__(
        self,
        supervisor: Supervisor,
        links: Links,
        port: Socket,
        members: tuple[int, ...],
        directory: DataDirectory,
        saved_state: SavedState,
        before_entry: Callable[[int], None] | None = None,
    ) -> None:
        super().__init__(supervisor, links)
        self.port = port
        self.members = members
        self.directory = directory
        self._before_entry = before_entry
        self.applied_upto, self.snapshot_upto, self.version, self.membership, _ = saved_state
        self.journal: Journal | None = None
        self.stored_upto = 0
        """The last slot that the node had when it started."""
        self.commit_ms = Histogram(LATENCY_BOUNDS_MS)
        """Commit latency, including the fsync."""
        self._recent_commits_us: deque[int] = deque(maxlen=LATENCY_WINDOW)

    def set_up(self) -> Ballot:
        """Open the journal and restore the core from it. Return the promised ballot."""
        self.journal = self.directory.open_journal()
        state = self.journal.reconcile(self.journal.load(), self.applied_upto, self.snapshot_upto)
        self.stored_upto = max(self.applied_upto, state.truncated_upto, *(vote.slot for vote in state.votes))
        headers, policy = self.links.peer_state, self.links.policy
        load_peer_positions(headers, state.peer_positions, self.membership, state.promised, policy.incarnation_of)
        self.core = RollbackCheckingAcceptor(
            self.links.sender.node,
            self.members,
            promised=state.promised,
            votes=state.votes,
            truncated_upto=state.truncated_upto,
            watermark=state.watermark,
            applied_upto=self.applied_upto,
            boot_id=next_boot_id(state.boots, self.rng.random()),
            boot_history=state.boots,
            position=state.position,
            peers=headers,
            version=self.version,
        )
        self.links.connect(Role.PROPOSER, Role.ACCEPTOR, Role.LEARNER)
        self.inbox.call_periodically(self.links.maintain_connections)
        self.inbox.add_reader(self.port, self.links.make_reader(self.port, Role.ACCEPTOR, self.add_guard(self.port)))
        headers.get_journal_position = self._get_journal_position
        self.inbox.call_periodically(self._probe)
        membership_effects, recovery_effects = self.core.step(self.membership), self.core.recover()
        if membership_effects.writes or recovery_effects.writes:
            self.commit([*membership_effects.writes, *recovery_effects.writes])
        self.send_all(recovery_effects.sends)
        return self.core.promised

    def on_receive(self, batch: Batch) -> None:
        if self.core.is_checking:  # the check for a rolled-back journal waits only for connected peers
            self.core.connected = self.links.send_hello(Role.ACCEPTOR)
        super().on_receive(batch)

    def _get_journal_position(self) -> JournalPosition:
        """Return the journal position to advertise to peers, or `UNKNOWN_POSITION` until this node can vote."""
        assert self.journal is not None
        return self.journal.current_position if self.core.publishes_position else UNKNOWN_POSITION

    def commit(self, writes: Sequence[Any]) -> None:
        assert self.journal is not None
        if self._before_entry and (slots := [write.vote.slot for write in writes if type(write) is WriteVote]):
            self._before_entry(max(slots))
        started_ns = awake_ns()
        self.journal.commit(writes)
        elapsed_us = (awake_ns() - started_ns) // 1_000
        self.directory.check()  # before anything is acknowledged, since another node may be serving at this path
        self.commit_ms.observe(elapsed_us / 1_000)
        self._recent_commits_us.append(elapsed_us)
        self.inbox.may_block = elapsed_us >= SLOW_COMMIT_US
        self.links.counters.increment("journal_commits")
        self.links.counters.increment("journal_writes", len(writes))

    def _probe(self) -> int:
        """Record disk statistics and peer reachability for `lessor status`.

        The acceptor does this because it can afford to block on a hung disk and is connected to every peer port.
        """
        assert self.journal is not None
        self.journal.probe()
        self.links.peer_state.unreachable = self.links.find_unreachable()
        if self._recent_commits_us:
            self.links.counters.set("journal_commit_us", median_low(self._recent_commits_us))
        with suppress(OSError):  # only SQLite has a WAL file
            self.links.counters.set("leases_wal_bytes", wal_path(self.directory.path / "leases.db").stat().st_size)
        # A database may be a link to another disk.
        folders = {self.directory.path, *[locate(self.directory.path / name).parent for name in DATABASE_FILES]}
        try:
            disks = [measure_free_space(folder) for folder in folders]
        except OSError as error:
            self.links.counters.warn(
                "disk_probes_failed",
                f"cannot measure the free space in {self.directory.path} ({error.strerror}), "
                "so this node cannot warn before the disk is full; monitor it by other means",
            )
            return PROBE_INTERVAL_MS
        self.links.counters.set("disk_free_bytes", min([disk.bytes for disk in disks]))
        if inodes := [disk.inodes for disk in disks if disk.inodes is not None]:
            self.links.counters.set("disk_free_inodes", min(*inodes, INT_MAX))
        return PROBE_INTERVAL_MS

    def tear_down(self) -> None:
        if self.journal is not None:
            self.journal.close()
        self.port.close()
