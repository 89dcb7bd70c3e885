"""Checks fenced writes, both to the external store and to the service's own registers."""

from collections import Counter, defaultdict
from collections.abc import Iterator
from itertools import pairwise
from typing import NamedTuple

from ..history import OK, REFUSED, UNKNOWN, Record, RegisterRead, RegisterWrite, Release, StoreRow, StoreWrite, select
from .verdict import Verdict, Violation


def check_fenced_store(history: list[Record]) -> Verdict:
    """Check that the store rejects exactly the stale writes, and never loses, duplicates or fabricates a write."""
    rows = sorted(select(history, StoreRow), key=lambda row: row.place)
    writes = {write.value: write for write in select(history, StoreWrite)}
    violations: list[Violation] = []
    newest: dict[str, StoreRow] = {}
    for row in rows:
        previous = newest.get(row.name)
        if previous is not None and row.token < previous.token:
            message = f"{row.name} accepted a write with token {row.token} after one with token {previous.token}"
            violations.append(Violation(writes[row.value].called if row.value in writes else 0.0, message))
        else:
            newest[row.name] = row
    counts = Counter(row.value for row in rows)
    for write in writes.values():
        count = counts.pop(write.value, 0)
        is_inconsistent = {OK: count != 1, REFUSED: count != 0}.get(write.outcome, count > 1)
        if is_inconsistent:
            message = f"{write.client} got {write.outcome!r} for {write.value}, but it is in the store {count} times"
            violations.append(Violation(write.returned, message))
        if write.outcome == REFUSED and (write.name not in newest or newest[write.name].token <= write.token):
            message = f"{write.name} rejected a write with token {write.token} without having seen a newer one"
            violations.append(Violation(write.returned, message))
    violations += [Violation(0.0, f"the store contains {value}, which no client wrote") for value in counts]
    return Verdict("the store refuses old tokens", len(writes), tuple(violations))


class _RegisterOperation(NamedTuple):
    """A completed read or write, with the version that it returned."""

    called: float
    returned: float
    version: int
    is_write: bool
    client: str

    def __str__(self) -> str:
        return f"{self.client} {'wrote' if self.is_write else 'read'} version {self.version}"


def check_registers(history: list[Record]) -> Verdict:
    """Check that register operations are linearizable, and that writes are fenced.

    Versions already put the writes in a total order, so no search is needed. It is enough to check that each operation
    returns a version at least as new as any that was returned before it started, and strictly newer if it is a write.
    """
    puts, reads = select(history, RegisterWrite), select(history, RegisterRead)
    violations: list[Violation] = []
    operations: dict[str, list[_RegisterOperation]] = defaultdict(list)
    applied: dict[str, dict[int, RegisterWrite]] = defaultdict(dict)  # writes that took effect, by register and version
    for put in puts:
        if put.outcome == OK:
            if put.version in applied[put.name]:
                violations.append(Violation(put.returned, f"two writes to {put.name} got version {put.version}"))
            applied[put.name][put.version] = put
            operations[put.name].append(_RegisterOperation(put.called, put.returned, put.version, True, put.client))
    indefinite = {put.data: put for put in puts if put.outcome == UNKNOWN}
    for read in reads:
        operations[read.name].append(_RegisterOperation(read.called, read.returned, read.version, False, read.client))
        if not read.version:
            continue
        if read.version not in applied[read.name] and read.data in indefinite:
            applied[read.name][read.version] = indefinite.pop(read.data)  # may take effect late, but only once
        source = applied[read.name].get(read.version)
        if source is None or source.data != read.data:
            reason = "no such write exists" if source is None else f"that version is {source.data!r}"
            message = f"{read.client} read {read.data!r} as version {read.version} of {read.name}, but {reason}"
            violations.append(Violation(read.returned, message))
    for name, versions in applied.items():
        violations += _find_stale_writes(name, [put for _, put in sorted(versions.items())], history)
    for name, register_operations in operations.items():
        violations += _find_reorderings(name, register_operations)
    return Verdict("registers are linearizable", len(puts) + len(reads), tuple(violations))


def _find_stale_writes(name: str, puts: list[RegisterWrite], history: list[Record]) -> Iterator[Violation]:
    """Find writes that were accepted under a superseded or released token."""
    for earlier, put in pairwise(puts):
        if put.token < earlier.token:
            message = f"{name} accepted a write with token {put.token} after one with token {earlier.token}"
            yield Violation(put.returned, message)
    released_at = {release.token: release.returned for release in select(history, Release) if release.outcome == OK}
    for put in puts:
        if released_at.get(put.token, put.called) < put.called:
            yield Violation(put.returned, f"{name} accepted a write with token {put.token} after its release")


def _find_reorderings(name: str, operations: list[_RegisterOperation]) -> Iterator[Violation]:
    completed = sorted(operations, key=lambda operation: operation.returned)
    newest: _RegisterOperation | None = None
    index = 0
    for operation in sorted(operations, key=lambda operation: operation.called):
        while completed[index].returned < operation.called:
            newest = max(newest or completed[index], completed[index], key=lambda operation: operation.version)
            index += 1
        if newest is not None and (
            operation.version < newest.version or (operation.is_write and operation.version == newest.version)
        ):
            yield Violation(operation.returned, f"{operation} of {name} after {newest}")
