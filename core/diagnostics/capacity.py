"""Derives from the counters of a node what is running short: disk, file descriptors, room in the state."""

from collections.abc import Iterator
from typing import Final

from .. import limits
from ..wire.requests import Condition, StatusAnswer
from .conditions import Kind

JOURNAL_SLOW_US: Final = 50_000
"""A grant waits for one write on a majority of the nodes. That takes a server's disk 1 to 10 ms; with more than this
something else keeps the disk busy, or it has no fast sync."""

JOURNAL_STUCK_US: Final = limits.LEADER_STUCK_MS * 1_000 // 3
"""A leader steps down when nothing is chosen for `LEADER_STUCK_MS`. A median of a third of it makes that likely."""

DISK_LOW: Final = limits.SNAPSHOT_BYTES_MAX
"""A node that catches up stores a snapshot beside its old state, and that may be this large."""

DISK_FULL: Final = limits.JOURNAL_HELD_BYTES_MAX
"""The journal may grow by this much within two minutes, while a peer installs a snapshot."""

INODES_MIN: Final = 8
"""A node creates fewer files than this when it starts."""

WAL_SLACK: Final = 16 * 1024 * 1024
"""The write-ahead log of the lease tables keeps this size even if the state is empty."""

DESCRIPTORS_SHARE: Final = 0.8
"""A node refuses connections when it has opened all but its reserve. This share leaves time to raise the limit."""

STATE_SHARE: Final = 0.8
"""Nothing can be added to a full state. This share leaves time to find out who fills it."""

STATE_FULL: Final = limits.STATE_BYTES_MAX - limits.BATCH_BYTES_MAX
"""The state never reaches its limit exactly: it refuses what would exceed it. No command is larger than a batch."""


def shortages(status: StatusAnswer) -> list[Condition]:
    """Return what a node is short of. A counter that it does not report counts as fine."""
    return [*_disk_space(status), *_disk_speed(status), *_wal(status), *_descriptors(status), *_state(status)]


def _disk_space(status: StatusAnswer) -> Iterator[Condition]:
    node, free = status.node, status.counter("disk_free_bytes", DISK_LOW)
    left = f"the disk of node {node} has {format_size(free)} left"
    if free < DISK_FULL:
        yield Kind.DISK_FULL.of(node, f"{left}; the node ends when it is full", "free some space")
    elif (inodes := status.counter("disk_free_inodes", INODES_MIN)) < INODES_MIN:
        cause = f"the disk of node {node} has {inodes} inodes left; without any the node cannot start again"
        yield Kind.DISK_FULL.of(node, cause, "delete files there (see `df -i`)")
    elif free < DISK_LOW:
        cause = f"{left}; a snapshot can take {format_size(limits.SNAPSHOT_BYTES_MAX)}"
        yield Kind.DISK_LOW.of(node, cause, "free some space")


def _disk_speed(status: StatusAnswer) -> Iterator[Condition]:
    node, took_us = status.node, status.counter("journal_commit_us")
    cause = f"a write to the journal of node {node} takes {took_us // 1_000}ms"
    if took_us >= JOURNAL_STUCK_US:
        remedy = "repair or replace the disk; with this one the node cannot lead for long"
        yield Kind.DISK_TOO_SLOW.of(node, cause, remedy)
    elif took_us >= JOURNAL_SLOW_US:
        remedy = "give --data a disk of its own with fast syncs; every grant waits for a majority of the disks"
        yield Kind.DISK_SLOW.of(node, cause, remedy)


def _wal(status: StatusAnswer) -> Iterator[Condition]:
    size, state = status.counter("leases_wal_bytes"), status.counter("state_bytes")
    if size > WAL_SLACK + 3 * state:
        yield Kind.WAL_GROWING.of(
            status.node,
            f"leases.db-wal of node {status.node} has {format_size(size)}, far more than the state; it grows as long "
            "as another program keeps a read transaction open on leases.db",
            "close that program (`fuser leases.db` finds it); the file shrinks with later writes. Never delete it",
        )


def _descriptors(status: StatusAnswer) -> Iterator[Condition]:
    node, allowed, taken = status.node, status.counter("descriptors_max"), status.counter("connections_open")
    remedy = "raise its limit (LimitNOFILE or `ulimit -Hn`), and restart it"
    if status.counter("descriptors_short"):
        yield Kind.NO_DESCRIPTORS.of(node, f"node {node} has no file descriptors for more clients", remedy)
    elif allowed and taken > DESCRIPTORS_SHARE * allowed:
        cause = f"node {node} has {taken} connections, and may open {allowed} files"
        yield Kind.FEW_DESCRIPTORS.of(node, cause, remedy)


def _state(status: StatusAnswer) -> Iterator[Condition]:
    size = status.counter("state_bytes")
    remedy = "look for what nobody needs: `lessor ls --all`, `lessor register ls`, `lessor sessions --all`"
    records = {
        "sessions": (status.sessions, limits.SESSIONS_MAX),
        "claims": (status.held + status.waiting, limits.CLAIMS_MAX),
        "registers": (status.registers, limits.REGISTERS_MAX),
        "semaphores": (status.semaphores, limits.SEMAPHORES_MAX),
        "pins": (status.pins, limits.PINS_MAX),
    }
    bytes_used = f"{format_size(size)} of at most {format_size(limits.STATE_BYTES_MAX)}"
    usage = [(size > STATE_FULL, size / limits.STATE_BYTES_MAX, bytes_used)]
    usage += [(used >= most, used / most, f"{used} of at most {most} {kind}") for kind, (used, most) in records.items()]
    full, share, has = max(usage)
    if full:
        yield Kind.STATE_FULL.of(0, f"the state has {has}, and refuses what does not fit", remedy)
    elif share > STATE_SHARE:
        yield Kind.STATE_NEARLY_FULL.of(0, f"the state has {has}; a full one refuses more", remedy)


def format_size(count: int) -> str:
    """Return a number of bytes for people.

    >>> format_size(300 * 1024 * 1024), format_size(5 * 1024**3)
    ('300 MiB', '5.0 GiB')
    """
    return f"{count / 1024**3:.1f} GiB" if count >= 1024**3 else f"{count // 1024**2} MiB"
