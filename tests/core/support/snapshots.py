"""Builds snapshots and their chunks."""

from lessor.core.state.machine import StateMachine
from lessor.core.state.snapshots import Snapshot, make_snapshot
from lessor.core.wire.messages import SnapshotChunk

from .learners import snapshot_after


def to_bytes(snapshot: Snapshot) -> bytes:
    data = b"".join(snapshot.chunks)
    assert len(data) == snapshot.total
    return data


def build_snapshot(state: StateMachine) -> bytes:
    *_, snapshot = make_snapshot(state)
    assert snapshot is not None
    return to_bytes(snapshot)


PEER = 1
"""The node that serves the snapshots in these tests."""


def make_chunk(slot: int, offset: int, size: int, sender: int = PEER) -> SnapshotChunk:
    """Return a chunk of the snapshot at a slot."""
    data = snapshot_after(slot)
    return SnapshotChunk(sender, slot, offset, len(data), data[offset : offset + size])
