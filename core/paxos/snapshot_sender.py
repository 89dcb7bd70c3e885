"""Serves snapshots in chunks, to peers that are catching up (`catch_up.py`) and to clients that take a backup."""

from dataclasses import dataclass, field

from .. import limits
from ..effects import Effects
from ..pacing import Pacer
from ..state.machine import StateMachine
from ..state.snapshots import Snapshot, SnapshotJob, make_snapshot
from ..wire.messages import BackupRequest, BackupResponse, FetchSnapshot, SnapshotChunk
from ..wire.requests import BackupChunk
from ..wire.routing import to_gateway, to_learner

BACKUP_READER = 0
"""The pseudo node ID shared by all backup clients."""

READER_IDLE_MS = 2 * limits.RETRY_MS_MAX
"""A peer that has sent no request for this long loses its snapshot if another peer is waiting for one."""

SNAPSHOTS_MAX = 2
"""Maximum number of snapshots in memory, including any being built. This allows for one that peers are fetching and a
newer one for peers that arrive later."""


@dataclass(slots=True)
class _Reader:
    """A peer or backup client that is waiting for, fetching or installing a snapshot."""

    applied_upto: int  # its last applied slot when it requested the first chunk
    slot: int = 0  # the slot of its snapshot, or 0 while it is waiting for one
    snapshot: Snapshot | None = None
    done: bool = False  # whether the last chunk has been sent
    seen_since_tick: bool = True
    last_seen_ms: int = 0
    backup: BackupRequest | None = None  # the latest request, if this is a backup client
    backup_after: int = 0  # the backup must be newer than this slot
    pacer: Pacer = field(default_factory=lambda: Pacer(limits.SNAPSHOT_CHUNK_BYTES))

    def assign(self, snapshot: Snapshot | None) -> None:
        """Switch to another snapshot, or back to waiting if it is None."""
        self.snapshot, self.slot, self.done = snapshot, snapshot.slot if snapshot is not None else 0, False

    def deadline_ms(self) -> int:
        """Return when to release the reader's snapshot or, if already released, the log entries that follow it."""
        if self.backup is not None:
            return self.last_seen_ms + limits.BACKUP_RETENTION_MS + 1
        if not self.done:
            return self.last_seen_ms + limits.SNAPSHOT_RETENTION_MS + 1
        retention_ms = limits.SNAPSHOT_LINGER_MS if self.snapshot is not None else limits.JOURNAL_HOLD_MS
        return self.last_seen_ms + retention_ms + 1


class SnapshotSender:
    """Serves snapshot chunks. Peers whose requests arrive at about the same time share one snapshot."""

    def __init__(self, node: int) -> None:
        self._node = node
        self._readers: dict[int, _Reader] = {}
        self._job: SnapshotJob | None = None
        self._state: StateMachine | None = None  # the state that `_job` is encoding
        self._job_slot = 0  # the last applied slot when `_job` started; its snapshot is no older
        self._job_slices = 0
        self._next_slice_ms = 0
        self._now_ms = 0

    def __len__(self) -> int:
        """Return the number of readers."""
        return len(self._readers)

    @property
    def retained(self) -> list[Snapshot]:
        """The snapshots being fetched, newest first."""
        by_slot = {reader.snapshot.slot: reader.snapshot for reader in self._readers.values() if reader.snapshot}
        return [by_slot[slot] for slot in sorted(by_slot, reverse=True)]

    @property
    def encoded_slices(self) -> int:
        """How many slices have been encoded of a snapshot that a peer is waiting for, or 0 if there is none."""
        is_awaited = any(not reader.slot and reader.backup is None for reader in self._readers.values())
        return self._job_slices if self._job is not None and is_awaited else 0

    @property
    def log_needed_after(self) -> int:
        """The slot after which peers will need the log once they have installed their snapshots, or 0 if none will."""
        building = self._job_slot if self._job is not None else 0
        slots = (reader.slot or building for reader in self._readers.values() if reader.backup is None)
        return min(filter(None, slots), default=0)

    @property
    def wake_at_ms(self) -> int:
        """The time at which the next slice is due or a reader times out, whichever comes first."""
        deadlines = [reader.deadline_ms() for reader in self._readers.values()]
        if self._job is not None:
            deadlines.append(self._next_slice_ms)
        return min(deadlines)

    def handle_fetch(self, request: FetchSnapshot, state: StateMachine, effects: Effects) -> None:
        """Respond with a chunk. If no existing snapshot is suitable, respond once a new one is ready."""
        reader = self._readers.get(request.node)
        if reader is None:
            reader = self._readers[request.node] = _Reader(0)
        reader.seen_since_tick = True
        if request.slot:
            snapshot = next((candidate for candidate in self.retained if candidate.slot == request.slot), None)
            if snapshot is not None:
                if snapshot is not reader.snapshot:
                    reader.assign(snapshot)
                self._send_chunk(request.node, request.offset if request.offset < snapshot.total else 0, effects)
                return
        # An initial request has no slot, and its offset field carries the peer's last applied slot.
        reader.applied_upto = reader.backup_after if request.slot else request.offset
        # Never switch a peer to a newer snapshot mid-transfer, or it might never finish one.
        if reader.snapshot is None or reader.done or reader.snapshot.slot <= reader.applied_upto:
            reader.assign(self._find_reusable(reader, state))
        if reader.snapshot is not None:
            self._send_chunk(request.node, 0, effects)
        elif self._job is None:
            self._start_job(state, effects)

    def hold_log(self, node: int) -> None:
        """Keep retaining the log for a peer that is installing its snapshot or fetching the slots that follow."""
        if (reader := self._readers.get(node)) is not None:
            reader.seen_since_tick = True

    def handle_backup(self, message: BackupRequest, state: StateMachine, effects: Effects) -> None:
        """Serve a backup that includes everything applied before the client's first request.

        Only one client is served at a time. Others are ignored, and succeed on a later retry.
        """
        reader, slot, offset = self._readers.get(BACKUP_READER), message.request.slot, message.request.offset
        if reader is None or reader.backup is None or reader.backup.connection != message.connection:
            if reader is not None and reader.snapshot is not None and not reader.done:
                return
            reader = self._readers[BACKUP_READER] = _Reader(0, backup_after=max(0, state.applied_upto - 1))
        reader.backup = message
        self.handle_fetch(FetchSnapshot(BACKUP_READER, slot, offset if slot else reader.backup_after), state, effects)

    def tick(self, now_ms: int, state: StateMachine, effects: Effects) -> None:
        """Drop the readers that have timed out, and run one slice of work if it is due."""
        self._now_ms = now_ms
        for reader in self._readers.values():
            if reader.seen_since_tick:
                reader.seen_since_tick, reader.last_seen_ms = False, now_ms
        for node, reader in list(self._readers.items()):
            if now_ms >= reader.deadline_ms():
                if reader.done and reader.snapshot is not None:
                    reader.snapshot = None  # all chunks were sent; keep the log while the peer installs the snapshot
                else:
                    del self._readers[node]
        has_waiters = any(not reader.slot for reader in self._readers.values())
        if self._job is not None and (self._state is not state or not has_waiters):
            self.stop()
        if has_waiters and now_ms >= self._next_slice_ms:
            self._next_slice_ms = now_ms + limits.SNAPSHOT_SLICE_INTERVAL_MS
            if self._job is None:
                self._start_job(state, effects)
            else:
                self._run_slice(effects)
        for reader in self._readers.values():
            reader.pacer.tick(now_ms)

    def stop(self) -> None:
        """Abandon the snapshot in progress, if any."""
        if self._job is not None:
            self._job.close()
        self._job = self._state = None

    def _find_reusable(self, reader: _Reader, state: StateMachine) -> Snapshot | None:
        """Return an existing snapshot that is ahead of the reader and recent enough for the log to cover the rest."""
        for snapshot in self.retained:
            lag = state.applied_upto - snapshot.slot
            is_useful = snapshot.slot > reader.applied_upto and (snapshot is not reader.snapshot or not lag)
            if is_useful and lag <= limits.JOURNAL_RETAIN_SLOTS // 2:
                return snapshot
        return None

    def _start_job(self, state: StateMachine, effects: Effects) -> None:
        backup_reader = self._readers.get(BACKUP_READER)
        if backup_reader is not None and len(self.retained) >= SNAPSHOTS_MAX:
            backup_reader.assign(None)  # a node that needs to catch up takes priority
        if len(self.retained) >= SNAPSHOTS_MAX:
            self._reclaim_idle_snapshots()
        if len(self.retained) < SNAPSHOTS_MAX:
            self._state, self._job, self._job_slot = state, make_snapshot(state), state.applied_upto
            self._job_slices = 0
            self._run_slice(effects)

    def _reclaim_idle_snapshots(self) -> None:
        """Make room for a new snapshot by releasing those of unresponsive peers, which may never return."""
        for reader in self._readers.values():
            if reader.seen_since_tick or self._now_ms - reader.last_seen_ms < READER_IDLE_MS:
                continue
            if reader.done:
                reader.snapshot = None  # all chunks were sent, so the peer may be busy installing the snapshot
            elif reader.snapshot is not None:
                reader.assign(None)

    def _run_slice(self, effects: Effects) -> None:
        assert self._job is not None
        self._job_slices += 1
        snapshot = next(self._job)
        if snapshot is None:
            return
        self._job = self._state = None
        for node, reader in self._readers.items():
            if not reader.slot:
                reader.assign(snapshot)
                self._send_chunk(node, 0, effects)

    def _send_chunk(self, node: int, offset: int, effects: Effects) -> None:
        reader = self._readers[node]
        snapshot = reader.snapshot
        assert snapshot is not None
        if reader.pacer.is_in_transit((snapshot.slot, offset)):
            return
        data = snapshot.chunk_at(offset, reader.pacer.part_bytes)
        reader.pacer.record_send((snapshot.slot, offset), (snapshot.slot, offset + len(data)), len(data))
        reader.done = offset + len(data) >= snapshot.total
        if reader.backup is not None:
            backup_chunk = BackupChunk(reader.backup.request.number, snapshot.slot, offset, snapshot.total, data)
            effects.send(to_gateway(self._node), BackupResponse(reader.backup.connection, backup_chunk))
            return
        chunk = SnapshotChunk(self._node, snapshot.slot, offset, snapshot.total, data)
        effects.send(to_learner(node), chunk)
