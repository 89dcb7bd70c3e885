"""Snapshots: encoded in slices while the state changes, and sent to the peers that fetch them.

Encoding a large state takes seconds, and the learner has other work. So the records are encoded by number, some at a
time. Records that change in the meantime are noted and encoded again, in rounds that get shorter. The last round is one
step, so the snapshot is exactly the state at one slot.
"""

from bisect import bisect_right
from collections.abc import Generator, Iterable
from dataclasses import dataclass
from typing import Any

from .. import limits
from ..effects import Address, Connection, Effects, Role
from ..value import value
from ..wire import versions
from ..wire.codec import dumps, encode
from ..wire.events import Event
from ..wire.messages import FetchSnapshot, SnapshotChunk
from ..wire.requests import BackupChunk, FetchBackup
from .machine import LeaseState

BLOCK_RECORDS = 1000
"""Encoded records that are kept together, so that no step has to move all of them."""

PACKED_BYTES = 1024 * 1024
"""Encoded records that are joined in one slice, about."""

EVENTS_IN_A_SLICE = 500
"""Events that are encoded in one slice: about two milliseconds."""

EVENTS_BYTES_MAX = 4 * 1024 * 1024
"""The most that events add to a snapshot. All that a node keeps take a third of it, unless their names are long."""

BYTES_AS_A_RECORD = 256
"""This many bytes count as one more record in a slice, since a session may keep thousands of answers."""

BACKUP = 0
"""Stands for all clients that make a backup, in place of a node."""

SILENT_MS = 5 * limits.FETCH_RETRY_MS
"""A peer that has not asked for so long gives its snapshot up if another one waits."""

SNAPSHOTS_KEPT = 2
"""Snapshots in memory, including the one being made: one that peers fetch, and a newer one for peers that need it."""


@value
class BackupAsked:
    """From the gateway: a client makes a backup."""

    connection: Connection
    request: FetchBackup


@value
class BackupPart:
    """To the gateway: a piece for a client that makes a backup."""

    connection: Connection
    chunk: BackupChunk


@value
class Snapshot:
    """The state after `slot`, in pieces of equal size except the last."""

    slot: int
    total: int
    piece_bytes: int
    pieces: tuple[bytes, ...]

    def cut(self, offset: int) -> bytes:
        """Return the bytes from `offset` to the end of its piece."""
        piece, start = divmod(offset, self.piece_bytes)
        return self.pieces[piece][start:]


Generation = Generator[Snapshot | None, None, None]
"""Yields None after each slice of work, and the snapshot at the end."""


class _Changes(dict[int, None]):
    """The records that changed since the last save. `noted` are those that changed while a snapshot is made."""

    __slots__ = ("noted",)

    def __init__(self, changed: dict[int, None]) -> None:
        super().__init__(changed)
        self.noted: dict[int, None] = {}

    def __setitem__(self, number: int, _: None) -> None:
        super().__setitem__(number, None)
        self.noted[number] = None


class _Part:
    """The encoded records of one table."""

    def __init__(self, table: Any) -> None:
        self.numbers: Iterable[int] = table.numbers_after(0)  # the current ones; later ones are noted as changes
        self.table = table
        self.changes = table.changed = _Changes(table.changed)
        self.blocks: list[dict[int, bytes]] = [{}]
        self._firsts = [0]
        self._last = 0

    def encode(self, number: int) -> int:
        """Encode the current form of a record, or drop it if it is deleted. Return the cost, in usual records."""
        self.changes.noted.pop(number, None)
        block = self.blocks[bisect_right(self._firsts, number) - 1]
        record = self.table.record(number)
        if record is None:
            block.pop(number, None)
            return 1
        if number not in block:
            assert number > self._last, "a new record has the highest number"
            self._last = number
            if len(block) >= BLOCK_RECORDS:
                block = {}
                self.blocks.append(block)
                self._firsts.append(number)
        data = block[number] = encode(record)
        return 1 + len(data) // BYTES_AS_A_RECORD

    def take_noted(self) -> list[int]:
        """Return the noted numbers in order, and clear them."""
        noted, self.changes.noted = self.changes.noted, {}
        return sorted(noted)


def make_snapshot(state: LeaseState) -> Generation:
    """Make a snapshot of this state. Entries may be applied between any two slices."""
    parts = [_Part(table) for table in state.tables.values()]
    spent, slice_records = 0, limits.SNAPSHOT_SLICE_RECORDS
    try:
        before = sum(len(part.table) for part in parts)
        todo = [(part, part.numbers) for part in parts]
        while todo:
            for part, numbers in todo:
                for number in numbers:
                    spent += part.encode(number)
                    if spent >= slice_records:
                        spent = 0
                        yield None
            left = sum(len(part.changes.noted) for part in parts)
            if 2 * left > before:  # records change faster than they are encoded: use larger slices, to finish
                slice_records *= 2
            before = left
            todo = [(part, part.take_noted()) for part in parts] if left > slice_records else []
        # no entry is applied from here to the header, so everything is the state at one slot
        for part in parts:
            for number in part.take_noted():
                part.encode(number)
        slot, header = state.applied_upto, encode(state.header)
        events = state.history.after(0) if state.header.version >= versions.EVENTS_ARE_SAVED else []
    finally:
        for part in parts:
            part.table.changed = dict(part.changes)
    yield from _pack(slot, header, parts, events)


def _pack(slot: int, header: bytes, parts: list[_Part], events: list[Event]) -> Generation:
    """Join the parts to the same bytes that `LeaseState.snapshot` returns, then the events, in pieces."""
    size = limits.SNAPSHOT_CHUNK_BYTES
    pieces: list[bytes] = []
    rest = bytearray(_begin_list(1 + len(parts)) + header)
    joined = 0
    for part in parts:
        rest += _begin_list(sum(map(len, part.blocks)))
        part.blocks.reverse()
        while part.blocks:
            records = b"".join(part.blocks.pop().values())  # frees their memory
            rest += records
            while len(rest) > size:
                pieces.append(bytes(rest[:size]))
                del rest[:size]
            joined += len(records)
            if joined >= PACKED_BYTES:
                joined = 0
                yield None
    rest += yield from _encode_events(events)
    while len(rest) > size:
        pieces.append(bytes(rest[:size]))
        del rest[:size]
    pieces.append(bytes(rest))
    yield Snapshot(slot, (len(pieces) - 1) * size + len(rest), size, tuple(pieces))


def _encode_events(events: list[Event]) -> Generator[None, None, bytes]:
    """Return a list of the latest events, as many as may be in a snapshot; nothing if there are none."""
    parts: list[bytes] = []
    count = size = 0
    while count < len(events):
        end = len(events) - count
        part = [encode(event) for event in events[max(0, end - EVENTS_IN_A_SLICE) : end]]
        size += sum(map(len, part))
        if size > EVENTS_BYTES_MAX:
            break
        count += len(part)
        parts.append(b"".join(part))
        yield None
    return _begin_list(count) + b"".join(reversed(parts)) if count else b""


def _begin_list(count: int) -> bytes:
    """Return the bytes with which CBOR begins a list of this length."""
    first, *others = dumps(count)
    return bytes([first | 0x80, *others])


@dataclass(slots=True)
class _Reader:
    """A peer that fetches a snapshot, waits for one, or installs it."""

    applied_upto: int  # up to where it had applied slots when it asked for the first piece
    slot: int = 0  # the slot of its snapshot, 0 while it waits for one
    snapshot: Snapshot | None = None
    done: bool = False  # its last piece was sent
    asked: bool = True  # since the last tick
    asked_at_ms: int = 0
    client: BackupAsked | None = None  # the request of a client that makes a backup
    least: int = 0  # its backup must contain more slots than these

    def assign(self, snapshot: Snapshot | None) -> None:
        """Let it read this snapshot from now on, or wait for one."""
        self.snapshot, self.slot, self.done = snapshot, snapshot.slot if snapshot is not None else 0, False

    def next_end_ms(self) -> int:
        """Return when its snapshot can be dropped or, once it has all of it, the journal after the snapshot."""
        if self.client is not None:
            return self.asked_at_ms + limits.BACKUP_KEPT_MS + 1
        if not self.done:
            return self.asked_at_ms + limits.SNAPSHOT_KEPT_MS + 1
        kept_ms = limits.SNAPSHOT_KEPT_DONE_MS if self.snapshot is not None else limits.JOURNAL_HELD_MS
        return self.asked_at_ms + kept_ms + 1


class SnapshotSender:
    """Sends peers the pieces of a snapshot. Peers that ask at about the same time share one."""

    def __init__(self, node: int) -> None:
        """Start without readers."""
        self._node = node
        self._readers: dict[int, _Reader] = {}
        self._running: Generation | None = None
        self._state: LeaseState | None = None  # the state that it is made of
        self._slice_at_ms = 0
        self._now_ms = 0

    def __len__(self) -> int:
        """Return how many peers fetch, await or install a snapshot."""
        return len(self._readers)

    @property
    def kept(self) -> list[Snapshot]:
        """The snapshots being fetched, the newest first."""
        found = {reader.snapshot.slot: reader.snapshot for reader in self._readers.values() if reader.snapshot}
        return [found[slot] for slot in sorted(found, reverse=True)]

    @property
    def log_needed_after(self) -> int:
        """The slot after which a peer that fetches or installs a snapshot will need the log, 0 if none will."""
        needed = (reader.slot for reader in self._readers.values() if reader.slot and reader.client is None)
        return min(needed, default=0)

    @property
    def wake_at_ms(self) -> int:
        """When the next slice is due, or something can be dropped."""
        due = [reader.next_end_ms() for reader in self._readers.values()]
        if self._running is not None:
            due.append(self._slice_at_ms)
        return min(due)

    def ask(self, ask: FetchSnapshot, state: LeaseState, effects: Effects) -> None:
        """Answer with a piece, or later if no existing snapshot helps."""
        reader = self._readers.get(ask.node)
        if reader is None:
            reader = self._readers[ask.node] = _Reader(0)
        reader.asked = True
        if ask.slot:
            same = next((snapshot for snapshot in self.kept if snapshot.slot == ask.slot), None)
            if same is not None:
                if same is not reader.snapshot:
                    reader.assign(same)
                self._send(ask.node, ask.offset if ask.offset < same.total else 0, effects)
                return
        reader.applied_upto = reader.least if ask.slot else ask.offset
        # a peer in the middle of one gets no newer one, or it might never finish any
        if reader.snapshot is None or reader.done or reader.snapshot.slot <= reader.applied_upto:
            reader.assign(self._shared(reader, state))
        if reader.snapshot is not None:
            self._send(ask.node, 0, effects)
        elif self._running is None:
            self._begin(state, effects)

    def ask_for_backup(self, asked: BackupAsked, state: LeaseState, effects: Effects) -> None:
        """Answer a client that makes a backup, with all that was applied when it first asked.

        One is served at a time. Another one is answered later.
        """
        reader, slot, offset = self._readers.get(BACKUP), asked.request.slot, asked.request.offset
        if reader is None or reader.client is None or reader.client.connection != asked.connection:
            if reader is not None and reader.snapshot is not None and not reader.done:
                return
            reader = self._readers[BACKUP] = _Reader(0, least=max(0, state.applied_upto - 1))
        reader.client = asked
        self.ask(FetchSnapshot(BACKUP, slot, offset if slot else reader.least), state, effects)

    def tick(self, now_ms: int, state: LeaseState, effects: Effects) -> None:
        """Do one slice of work if it is due, and drop peers that have not asked for long."""
        self._now_ms = now_ms
        for reader in self._readers.values():
            if reader.asked:
                reader.asked, reader.asked_at_ms = False, now_ms
        for node, reader in list(self._readers.items()):
            if now_ms >= reader.next_end_ms():
                if reader.done and reader.snapshot is not None:
                    reader.snapshot = None  # it has everything, and installs it
                else:
                    del self._readers[node]
        waiting = any(not reader.slot for reader in self._readers.values())
        if self._running is not None and (self._state is not state or not waiting):
            self.stop()
        if waiting and now_ms >= self._slice_at_ms:
            self._slice_at_ms = now_ms + limits.SNAPSHOT_SLICE_EVERY_MS
            if self._running is None:
                self._begin(state, effects)
            else:
                self._continue(effects)

    def stop(self) -> None:
        """Stop making a snapshot."""
        if self._running is not None:
            self._running.close()
        self._running = self._state = None

    def _shared(self, reader: _Reader, state: LeaseState) -> Snapshot | None:
        """Return an existing snapshot that helps this peer, if the log after it will still be available."""
        for snapshot in self.kept:
            behind = state.applied_upto - snapshot.slot
            helps = snapshot.slot > reader.applied_upto and (snapshot is not reader.snapshot or not behind)
            if helps and behind <= limits.JOURNAL_RETAIN_SLOTS // 2:
                return snapshot
        return None

    def _begin(self, state: LeaseState, effects: Effects) -> None:
        backup = self._readers.get(BACKUP)
        if backup is not None and len(self.kept) >= SNAPSHOTS_KEPT:
            backup.assign(None)  # a node that has to catch up comes first
        if len(self.kept) >= SNAPSHOTS_KEPT:
            self._take_from_silent()
        if len(self.kept) < SNAPSHOTS_KEPT:
            self._state, self._running = state, make_snapshot(state)
            self._continue(effects)

    def _take_from_silent(self) -> None:
        """Drop the snapshots of peers that have stopped asking: another one waits, and they may be gone for good."""
        silent = [
            reader
            for reader in self._readers.values()
            if not reader.asked and self._now_ms - reader.asked_at_ms >= SILENT_MS
        ]
        for reader in silent:
            if reader.done:
                reader.snapshot = None  # it has everything, and may be installing it
            elif reader.snapshot is not None:
                reader.assign(None)

    def _continue(self, effects: Effects) -> None:
        assert self._running is not None
        snapshot = next(self._running)
        if snapshot is None:
            return
        self._running = self._state = None
        for node, reader in self._readers.items():
            if not reader.slot:
                reader.assign(snapshot)
                self._send(node, 0, effects)

    def _send(self, node: int, offset: int, effects: Effects) -> None:
        reader = self._readers[node]
        snapshot = reader.snapshot
        assert snapshot is not None
        piece = snapshot.cut(offset)
        reader.done = offset + len(piece) >= snapshot.total
        if reader.client is not None:
            part = BackupChunk(reader.client.request.number, snapshot.slot, offset, snapshot.total, piece)
            effects.send(Address(self._node, Role.GATEWAY), BackupPart(reader.client.connection, part))
            return
        chunk = SnapshotChunk(self._node, snapshot.slot, offset, snapshot.total, piece)
        effects.send(Address(node, Role.LEARNER), chunk)
