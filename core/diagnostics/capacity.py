"""Detects resource shortages from a node's counters: disk, file descriptors and state capacity."""

from collections.abc import Iterator
from typing import Final

from .. import limits
from ..wire.requests import Condition, StatusAnswer
from .conditions import Kind

JOURNAL_SLOW_US: Final = 50_000
"""A grant waits for one write on a majority of nodes, which takes 1 to 10 ms on a server's disk. Above this threshold,
the disk is busy with other work or has no fast sync."""

JOURNAL_STUCK_US: Final = limits.LEADER_STUCK_MS * 1_000 // 3
"""A leader steps down if nothing is chosen for `LEADER_STUCK_MS`. That is likely once the median write takes a third of
that time."""

DISK_LOW: Final = limits.SNAPSHOT_BYTES_MAX
"""A node that is catching up stores a snapshot of up to this size alongside its old state."""

DISK_FULL: Final = limits.JOURNAL_HELD_BYTES_MAX
"""The journal can grow by this much within two minutes while a peer installs a snapshot."""

INODES_MIN: Final = 8
"""A node creates fewer files than this at startup."""

WAL_SLACK: Final = 16 * 1024 * 1024
"""The write-ahead log of the lease tables stays this large even if the state is empty."""

DESCRIPTORS_SHARE: Final = 0.8
"""A node refuses connections once only its reserved descriptors are left. Warning earlier leaves time to raise the
limit."""

STATE_SHARE: Final = 0.8
"""A full state accepts no additions. Warning earlier leaves time to find out who is filling it."""

STATE_FULL: Final = limits.STATE_BYTES_MAX - limits.BATCH_BYTES_MAX
"""The state rejects whatever would exceed its limit, so it never reaches it exactly. No command is larger than a
batch."""


def diagnose_capacity(status: StatusAnswer) -> list[Condition]:
    """Return the node's capacity conditions. A counter that it does not report is assumed to be healthy."""
    checks = (_check_disk_space, _check_disk_speed, _check_wal, _check_descriptors, _check_state_size)
    return [condition for check in checks for condition in check(status)]


def _check_disk_space(status: StatusAnswer) -> Iterator[Condition]:
    node, free = status.node, status.counter("disk_free_bytes", DISK_LOW)
    summary = f"the disk of node {node} has {format_size(free)} left"
    if free < DISK_FULL:
        yield Kind.DISK_FULL.of(node, f"{summary}; the node exits when the disk is full", "free some space")
    elif (inodes := status.counter("disk_free_inodes", INODES_MIN)) < INODES_MIN:
        cause = f"the disk of node {node} has {inodes} inodes left; the node cannot restart without any"
        yield Kind.DISK_FULL.of(node, cause, "delete files there (see `df -i`)")
    elif free < DISK_LOW:
        cause = f"{summary}; a snapshot can take {format_size(limits.SNAPSHOT_BYTES_MAX)}"
        yield Kind.DISK_LOW.of(node, cause, "free some space")


def _check_disk_speed(status: StatusAnswer) -> Iterator[Condition]:
    node, commit_us = status.node, status.counter("journal_commit_us")
    cause = f"a write to the journal of node {node} takes {commit_us // 1_000}ms"
    if commit_us >= JOURNAL_STUCK_US:
        remedy = "repair or replace the disk; the node cannot stay leader on a disk this slow"
        yield Kind.DISK_TOO_SLOW.of(node, cause, remedy)
    elif commit_us >= JOURNAL_SLOW_US:
        remedy = "put --data on a dedicated disk with fast syncs; every grant waits for a majority of the disks"
        yield Kind.DISK_SLOW.of(node, cause, remedy)


def _check_wal(status: StatusAnswer) -> Iterator[Condition]:
    wal_bytes, state_bytes = status.counter("leases_wal_bytes"), status.counter("state_bytes")
    if wal_bytes > WAL_SLACK + 3 * state_bytes:
        yield Kind.WAL_GROWING.of(
            status.node,
            f"leases.db-wal of node {status.node} is {format_size(wal_bytes)}, far larger than the state; it grows as "
            "long as another program keeps a read transaction open on leases.db",
            "close that program (`fuser leases.db` finds it); the file shrinks with later writes. Never delete it",
        )


def _check_descriptors(status: StatusAnswer) -> Iterator[Condition]:
    node, fd_limit, connections = status.node, status.counter("descriptors_max"), status.counter("connections_open")
    remedy = "raise its limit (LimitNOFILE or `ulimit -Hn`), and restart it"
    if status.counter("descriptors_short"):
        yield Kind.NO_DESCRIPTORS.of(node, f"node {node} has no file descriptors for more clients", remedy)
    elif fd_limit and connections > DESCRIPTORS_SHARE * fd_limit:
        cause = f"node {node} has {connections} connections and a limit of {fd_limit} open files"
        yield Kind.FEW_DESCRIPTORS.of(node, cause, remedy)


def _check_state_size(status: StatusAnswer) -> Iterator[Condition]:
    size = status.counter("state_bytes")
    remedy = "look for unused records: `lessor ls --all`, `lessor register ls`, `lessor sessions --all`"
    records = {
        "sessions": (status.sessions, limits.SESSIONS_MAX),
        "claims": (status.held + status.waiting, limits.CLAIMS_MAX),
        "registers": (status.registers, limits.REGISTERS_MAX),
        "semaphores": (status.semaphores, limits.SEMAPHORES_MAX),
        "pins": (status.pins, limits.PINS_MAX),
    }
    bytes_used = f"{format_size(size)} of at most {format_size(limits.STATE_BYTES_MAX)}"
    usage = [(size > STATE_FULL, size / limits.STATE_BYTES_MAX, bytes_used)]
    for kind, (used, limit) in records.items():
        usage.append((used >= limit, used / limit, f"{used} of at most {limit} {kind}"))
    is_full, ratio, amount = max(usage)
    if is_full:
        yield Kind.STATE_FULL.of(0, f"the state has {amount}, and rejects whatever does not fit", remedy)
    elif ratio > STATE_SHARE:
        yield Kind.STATE_NEARLY_FULL.of(0, f"the state has {amount}; once full, it rejects additions", remedy)


def format_size(count: int) -> str:
    """Format a byte count for display.

    >>> format_size(300 * 1024 * 1024), format_size(5 * 1024**3)
    ('300 MiB', '5.0 GiB')
    """
    return f"{count / 1024**3:.1f} GiB" if count >= 1024**3 else f"{count // 1024**2} MiB"
