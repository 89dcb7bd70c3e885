"""The history of a chaos run: timestamped records of every operation, event and fault.

Each process writes its own file of JSON lines. The field names below and the strings in `RECORD_KINDS` appear in those
files, so changing them changes the format. Timestamps are in seconds, on a clock shared by all local processes.
"""

import json
import os
import sys
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any, Final

from ...platforms.clock import continuous_ns
from ...platforms.prctl import exit_with_parent
from .config import ProcessConfig

OK: Final = "ok"
REFUSED: Final = "refused"
"""The request definitely had no effect."""
UNKNOWN: Final = "unknown"
"""The request may or may not have taken effect."""

READ: Final = "read"
WRITE: Final = "write"
UNITS: Final = "units"


@dataclass(frozen=True, slots=True)
class ClaimedResource:
    """One resource of a claim. `count` and `limit` apply only to semaphores."""

    path: tuple[str, ...]
    mode: str = WRITE
    count: int = 0
    limit: int = 0


@dataclass(frozen=True, slots=True)
class Record:
    """One line of a history. Each subclass needs an entry in `RECORD_KINDS`."""


@dataclass(frozen=True, slots=True)
class Acquire(Record):
    """An acquire request for the resources in `wanted`. `token` is 0 if the lease was not granted."""

    client: str
    wanted: tuple[ClaimedResource, ...]
    ttl: float
    called: float
    returned: float
    outcome: str
    token: int = 0
    error: str = ""


@dataclass(frozen=True, slots=True)
class Renew(Record):
    """A request to renew a lease for `ttl` seconds."""

    client: str
    token: int
    ttl: float
    called: float
    returned: float
    outcome: str


@dataclass(frozen=True, slots=True)
class Release(Record):
    """A release request. `held` records whether the service still considered the lease held."""

    client: str
    token: int
    called: float
    returned: float
    outcome: str
    held: bool = True


@dataclass(frozen=True, slots=True)
class HeldInterval(Record):
    """An interval in which a client considered a lease held.

    A lost lease is never regained, so a lease that was held at both ends was held throughout.
    """

    client: str
    token: int
    since: float
    until: float


@dataclass(frozen=True, slots=True)
class LeaseLoss(Record):
    """The loss of a lease. `noticed` is an upper bound on the time at which the client library reported it."""

    client: str
    token: int
    loss: str
    noticed: float


@dataclass(frozen=True, slots=True)
class StoreWrite(Record):
    """An attempt to write a unique `value` to the fenced store."""

    client: str
    name: str
    token: int
    value: str
    called: float
    returned: float
    outcome: str


@dataclass(frozen=True, slots=True)
class StoreRow(Record):
    """A write that the fenced store accepted. `place` is its position in commit order."""

    place: int
    name: str
    token: int
    value: str


@dataclass(frozen=True, slots=True)
class RegisterWrite(Record):
    """An attempt to write unique `data` to a fenced register. `version` comes from the response."""

    client: str
    name: str
    token: int
    data: str
    called: float
    returned: float
    outcome: str
    version: int = 0


@dataclass(frozen=True, slots=True)
class RegisterRead(Record):
    """A successful read of a fenced register. Version 0 means that the register was empty."""

    client: str
    name: str
    called: float
    returned: float
    version: int
    data: str


@dataclass(frozen=True, slots=True)
class OnceCall(Record):
    """A call of a function under `once`. `ran_at` is when its work started, or 0 if it did not run."""

    client: str
    path: tuple[str, ...]
    ttl: float
    keep: float
    called: float
    returned: float
    outcome: str
    ran_at: float = 0.0
    succeeded: bool = False


@dataclass(frozen=True, slots=True)
class Permit(Record):
    """A request for `cost` units of a rate limit, which allows `limit` units in `per` seconds."""

    client: str
    path: tuple[str, ...]
    cost: int
    limit: int
    per: float
    called: float
    returned: float
    outcome: str


@dataclass(frozen=True, slots=True)
class HandlerBegan(Record):
    """The start of a shard's handler."""

    client: str
    shard: str
    token: int
    at: float


@dataclass(frozen=True, slots=True)
class HandlerEnded(Record):
    """A whole run of a shard's handler. Its latest pause lasted from `paused` to `resumed`, which are 0 without one.

    `was_released` records whether the client had already released the shard's lease.
    """

    client: str
    shard: str
    token: int
    began: float
    ended: float
    paused: float = 0.0
    resumed: float = 0.0
    was_released: bool = False


@dataclass(frozen=True, slots=True)
class ShardCensus(Record):
    """The end of the wait for all shards to run after the faults. `idle` lists those that still had no handler."""

    at: float
    idle: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class FeedEvent(Record):
    """A feed event, as received by one observer."""

    observer: str
    revision: int
    event: str
    path: tuple[str, ...]
    token: int
    claim: int
    holder: str


@dataclass(frozen=True, slots=True)
class ReportedDeath(Record):
    """A lease that ended with the cause `holder_died`, according to an observer."""

    holder: str
    token: int


@dataclass(frozen=True, slots=True)
class FeedGap(Record):
    """A range of revisions, from `first` to `last`, that an observer missed."""

    observer: str
    first: int
    last: int


@dataclass(frozen=True, slots=True)
class FeedEnd(Record):
    """The revision that every observer had to reach before it stopped."""

    revision: int


@dataclass(frozen=True, slots=True)
class Fault(Record):
    """An injected fault. `what` is its name, and `node` identifies the affected nodes or client."""

    what: str
    node: str
    began: float
    ended: float


@dataclass(frozen=True, slots=True)
class FaultsHealed(Record):
    """The time at which all faults had been healed and the service was granting leases again."""

    at: float


@dataclass(frozen=True, slots=True)
class ProcessExit(Record):
    """The exit of a process. `missing` describes any failures, such as requests that never completed."""

    process: str
    missing: str = ""


@dataclass(frozen=True, slots=True)
class NodeState(Record):
    """A digest of a node's final state."""

    node: str
    digest: str


RECORD_KINDS: Final[dict[type[Record], str]] = {
    Acquire: "Acquire",
    Renew: "Renew",
    Release: "Release",
    HeldInterval: "Believed",
    LeaseLoss: "Lost",
    StoreWrite: "StoreWrite",
    StoreRow: "Stored",
    RegisterWrite: "Put",
    RegisterRead: "Got",
    OnceCall: "Once",
    Permit: "Permit",
    HandlerBegan: "HandlerBegan",
    HandlerEnded: "HandlerEnded",
    ShardCensus: "ShardCensus",
    FeedEvent: "Told",
    ReportedDeath: "Died",
    FeedGap: "Gap",
    FeedEnd: "FeedEnd",
    Fault: "Fault",
    FaultsHealed: "Healed",
    ProcessExit: "Ended",
    NodeState: "NodeState",
}
"""The `kind` that identifies each record type in a history file. Do not change these when renaming a class."""
RECORD_TYPES: Final = {kind: record_type for record_type, kind in RECORD_KINDS.items()}


class Recorder:
    """Writes records to a new history file. Thread-safe."""

    def __init__(self, path: Path) -> None:
        self._path, self._file = path, path.open("w", encoding="utf-8")
        self._lock = threading.Lock()

    def add(self, record: Record) -> None:
        """Append a record and flush it, because the process may be killed at any moment."""
        line = json.dumps({"kind": RECORD_KINDS[type(record)]} | asdict(record), separators=(",", ":"))
        with self._lock, filename_in_errors(self._path):
            self._file.write(line + "\n")
            self._file.flush()

    def close(self) -> None:
        with filename_in_errors(self._path):
            self._file.close()


@contextmanager
def filename_in_errors(path: Path) -> Iterator[None]:
    """Attach `path` to write errors such as a full disk. Python sets the filename only on errors from `open`."""
    try:
        yield
    except OSError as error:
        error.filename = error.filename or str(path)
        raise


def run_main(main: Callable[[ProcessConfig], None]) -> None:
    """Run a child process, which exits with its parent. The exit code is EX_IOERR if it could not write its history."""
    config = ProcessConfig(**json.loads(sys.argv[1]))
    exit_with_parent(config.parent_pid)
    try:
        main(config)
    except OSError as error:
        if error.filename is None:
            raise
        sys.exit(os.EX_IOERR)


def now() -> float:
    """Return the time in seconds on the clock that clients use for lease deadlines."""
    return continuous_ns() / 1e9


def read_history(paths: Iterable[Path]) -> list[Record]:
    """Return the records in these files, ignoring a truncated last line."""
    return [record for path in paths for record in _read_file(path)]


def select[T](history: Iterable[Record], record_type: type[T]) -> list[T]:
    """Return the records of one type.

    >>> select([FeedGap("a", 1, 2), ProcessExit("b")], ProcessExit)
    [ProcessExit(process='b', missing='')]
    """
    return [record for record in history if isinstance(record, record_type)]


def _read_file(path: Path) -> Iterator[Record]:
    with path.open(encoding="utf-8") as file:
        for line in file:
            if line.endswith("\n"):
                fields = json.loads(line)
                yield _decode_record(fields.pop("kind"), fields)


def _decode_record(kind: str, fields: dict[str, Any]) -> Record:
    for name in ("path", "idle"):
        if name in fields:
            fields[name] = tuple(fields[name])
    if "wanted" in fields:
        fields["wanted"] = tuple(ClaimedResource(**item | {"path": tuple(item["path"])}) for item in fields["wanted"])
    return RECORD_TYPES[kind](**fields)
