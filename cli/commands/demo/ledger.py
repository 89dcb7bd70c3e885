"""The shared files that the demo's lock protects, and an audit that detects overlapping holders.

Detection does not rely on the lock. Each holder creates a marker file, which must not already exist, and writes its
token to a second file, which must not change until the holder leaves the critical section. The holder also appends a
record to the ledger on entry and on exit. The audit checks both the order and the timestamps of those records.
"""

import os
import time
from bisect import bisect_right
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path
from typing import Final

ENTER: Final = "enter"
LEAVE: Final = "leave"
RELEASED: Final = "released"
OVERLAP: Final = "overlap"  # a client detected a concurrent holder
STALE: Final = "stale"  # the file already had a higher token
LOST: Final = "lost"
FAILED: Final = "failed"


@dataclass(frozen=True, slots=True)
class Record:
    """One line of the ledger. Timestamps use the monotonic clock, which all processes on a machine share."""

    kind: str
    token: int
    client: str
    at_ns: int
    detail: str = ""


class Ledger:
    """One client's handle on the shared files in `directory`."""

    def __init__(self, directory: Path, client: str) -> None:
        self._client = client
        self._marker = directory / "occupied"
        self._ledger_fd = os.open(directory / "ledger", os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)
        self._guarded_fd = os.open(directory / "guarded", os.O_RDWR | os.O_CREAT, 0o644)

    def enter(self, token: int) -> None:
        self.record(ENTER, token)
        try:
            os.close(os.open(self._marker, os.O_WRONLY | os.O_CREAT | os.O_EXCL))
        except FileExistsError:
            self.record(OVERLAP, token, "another client's marker exists")
        if self._read_token() >= token:
            self.record(STALE, token, f"the file already has token {self._read_token()}")
        os.pwrite(self._guarded_fd, f"{token:20}".encode(), 0)

    def leave(self, token: int) -> None:
        if self._read_token() != token:
            self.record(OVERLAP, token, f"token {self._read_token()} was written concurrently")
        try:
            self._marker.unlink()
        except FileNotFoundError:
            self.record(OVERLAP, token, "another client removed the marker")
        self.record(LEAVE, token)

    def record(self, kind: str, token: int, detail: str = "") -> None:
        """Append a record. With O_APPEND, writing a short line is atomic."""
        line = f"{kind} {token} {self._client} {time.monotonic_ns()} {detail}".strip()
        os.write(self._ledger_fd, line.encode() + b"\n")

    def close(self) -> None:
        os.close(self._ledger_fd)
        os.close(self._guarded_fd)

    def _read_token(self) -> int:
        return int(os.pread(self._guarded_fd, 20, 0).strip() or b"0")


class LedgerReader:
    """Tails the ledger, which may not exist yet."""

    def __init__(self, directory: Path) -> None:
        self._path = directory / "ledger"
        self._offset = 0
        self.records: list[Record] = []

    def read(self) -> list[Record]:
        """Return the records appended since the last call."""
        try:
            with self._path.open("rb") as file:
                file.seek(self._offset)
                data = file.read()
        except FileNotFoundError:
            return []
        complete_lines = data[: data.rfind(b"\n") + 1]
        self._offset += len(complete_lines)
        new_records = [_parse_record(line) for line in complete_lines.decode().splitlines()]
        self.records += new_records
        return new_records


def _parse_record(line: str) -> Record:
    kind, token, client, at_ns, *detail = line.split(" ", 4)
    return Record(kind, int(token), client, int(at_ns), *detail)


@dataclass(slots=True)
class Audit:
    acquisitions: int = 0
    overlaps: int = 0
    tokens_increasing: bool = True
    grant_times_ns: list[int] = field(default_factory=list)
    spans: dict[int, tuple[int, int, str]] = field(default_factory=dict)  # token -> (start, end, client)
    released: dict[int, bool] = field(default_factory=dict)  # token -> whether it was still held on release
    lost: int = 0  # the number of leases lost inside the critical section
    failures: list[str] = field(default_factory=list)

    def token_held_during(self, start_ns: int, end_ns: int) -> int:
        """Return the token that was held throughout an interval, or 0."""
        return next((token for token, (start, end, _) in self.spans.items() if start <= start_ns and end >= end_ns), 0)

    def longest_gap_ns(self, since_ns: int, until_ns: int) -> int:
        """Return the longest gap between grants that ended after `since_ns`, including one still open at `until_ns`."""
        grants = sorted(self.grant_times_ns)
        first = max(0, bisect_right(grants, since_ns) - 1)
        timestamps = [*grants[first:], until_ns]
        return max((later - earlier for earlier, later in pairwise(timestamps)), default=0)


def audit_ledger(records: list[Record]) -> Audit:
    """Check the records, which must be in the order in which they were appended.

    A critical section counts as an overlap if it started before an earlier one ended, according to either record order
    or timestamps, or if its client detected a concurrent holder. A section with no "leave" record never ends.
    """
    audit = Audit()
    open_holds: dict[int, Record] = {}
    overlapping: set[int] = set()
    latest_end = last_token = 0
    for record in records:
        match record.kind:
            case "enter":
                audit.acquisitions += 1
                audit.grant_times_ns.append(record.at_ns)
                if open_holds or record.at_ns < latest_end:
                    overlapping.add(record.token)
                if record.token <= last_token:
                    audit.tokens_increasing = False
                last_token = max(last_token, record.token)
                open_holds[record.token] = record
            case "leave":
                enter = open_holds.pop(record.token, None)
                latest_end = max(latest_end, record.at_ns)
                if enter is not None:
                    audit.spans[record.token] = (enter.at_ns, record.at_ns, record.client)
            case "overlap":
                overlapping.add(record.token)
            case "stale":
                audit.tokens_increasing = False
            case "released":
                audit.released[record.token] = record.detail == "held"
            case "lost":
                audit.lost += 1
            case _:
                audit.failures.append(f"{record.client}: {record.detail}")
    audit.overlaps = len(overlapping)
    return audit
