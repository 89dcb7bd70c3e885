"""The history of a run: all requests, answers and states of the clients, with times. One JSON object a line.

All times are seconds of one clock of the machine, which its processes share. Each process writes its own file.
"""

import json
import sys
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any, Final, NoReturn, TypeVar

from ...cli.exit_codes import NOT_WRITTEN
from ...transport.clock import passed_ns

OK: Final = "ok"
REFUSED: Final = "refused"
"""It definitely had no effect."""
UNKNOWN: Final = "unknown"
"""It may have had an effect."""

READ: Final = "read"
WRITE: Final = "write"
UNITS: Final = "units"


@dataclass(frozen=True, slots=True)
class Claimed:
    """One resource of a claim; `count` and `limit` are those of a semaphore."""

    path: tuple[str, ...]
    mode: str = WRITE
    count: int = 0
    limit: int = 0


@dataclass(frozen=True, slots=True)
class Acquire:
    """A client asked for a lease. `token` is 0 if it was not granted."""

    client: str
    wanted: tuple[Claimed, ...]
    ttl: float
    called: float
    returned: float
    outcome: str
    token: int = 0
    error: str = ""


@dataclass(frozen=True, slots=True)
class Renew:
    """A client renewed a lease for `ttl` seconds."""

    client: str
    token: int
    ttl: float
    called: float
    returned: float
    outcome: str


@dataclass(frozen=True, slots=True)
class Release:
    """A client released a lease; `held` is the answer of the service."""

    client: str
    token: int
    called: float
    returned: float
    outcome: str
    held: bool = True


@dataclass(frozen=True, slots=True)
class Believed:
    """The client library reported the lease as held at both times, and so for all the time between."""

    client: str
    token: int
    since: float
    until: float


@dataclass(frozen=True, slots=True)
class Lost:
    """The client library had reported the lease as lost by `noticed`."""

    client: str
    token: int
    loss: str
    noticed: float


@dataclass(frozen=True, slots=True)
class StoreWrite:
    """A client wrote `value` into the protected store under a token; `value` is unique."""

    client: str
    name: str
    token: int
    value: str
    called: float
    returned: float
    outcome: str


@dataclass(frozen=True, slots=True)
class Stored:
    """A write that the protected store has accepted, in the order of `place`."""

    place: int
    name: str
    token: int
    value: str


@dataclass(frozen=True, slots=True)
class Put:
    """A client wrote a fenced register of the service; `data` is unique, `version` that of the answer."""

    client: str
    name: str
    token: int
    data: str
    called: float
    returned: float
    outcome: str
    version: int = 0


@dataclass(frozen=True, slots=True)
class Got:
    """A client read a fenced register of the service; version 0: it was empty."""

    client: str
    name: str
    called: float
    returned: float
    version: int
    data: str


@dataclass(frozen=True, slots=True)
class Told:
    """An observer received an event."""

    observer: str
    revision: int
    event: str
    path: tuple[str, ...]
    token: int
    claim: int
    holder: str


@dataclass(frozen=True, slots=True)
class Gap:
    """An observer missed the events from `first` to `last`."""

    observer: str
    first: int
    last: int


@dataclass(frozen=True, slots=True)
class Fault:
    """A fault. `node` names the node or client."""

    what: str
    node: str
    began: float
    ended: float


@dataclass(frozen=True, slots=True)
class Healed:
    """All faults have ended, and the service grants again."""

    at: float


@dataclass(frozen=True, slots=True)
class Ended:
    """A process ended in order; `missing` names requests without an answer."""

    process: str
    missing: str = ""


@dataclass(frozen=True, slots=True)
class NodeState:
    """The digest of a node's state at the end, after all faults have ended."""

    node: str
    digest: str


Record = (
    Acquire
    | Renew
    | Release
    | Believed
    | Lost
    | StoreWrite
    | Stored
    | Put
    | Got
    | Told
    | Gap
    | Fault
    | Healed
    | Ended
    | NodeState
)
KINDS: Final[dict[str, type[Any]]] = {kind.__name__: kind for kind in Record.__args__}

T = TypeVar("T")


class Recorder:
    """Appends records to a file, from any thread."""

    def __init__(self, path: Path) -> None:
        """Create the file."""
        self._path, self._file = path, path.open("w", encoding="utf-8")
        self._lock = threading.Lock()

    def add(self, record: Record) -> None:
        """Append a record at once, because the process can be killed at any moment."""
        line = json.dumps({"kind": type(record).__name__} | asdict(record), separators=(",", ":"))
        with self._lock, naming(self._path):
            self._file.write(line + "\n")
            self._file.flush()

    def close(self) -> None:
        """Close the file."""
        with naming(self._path):
            self._file.close()


@contextmanager
def naming(path: Path) -> Iterator[None]:
    """Name the file in an error of writing it, as a full disk: Python does so only when it opens the file."""
    try:
        yield
    except OSError as error:
        error.filename = error.filename or str(path)
        raise


def end_with(main: Callable[[list[str]], int]) -> NoReturn:
    """Run the main function of a process, and end it; the exit code tells if its history could not be written."""
    try:
        code = main(sys.argv[1:])
    except OSError as error:
        if error.filename is None:
            raise
        code = NOT_WRITTEN
    sys.exit(code)


def now() -> float:
    """Return the time in seconds, by the clock that clients measure their leases with."""
    return passed_ns() / 1e9


def read(paths: Iterable[Path]) -> list[Record]:
    """Return the records in these files, without an incomplete last line."""
    return [record for path in paths for record in _read(path)]


def of_kind(history: Iterable[Record], kind: type[T]) -> list[T]:
    """Return the records of one kind.

    >>> of_kind([Gap("a", 1, 2), Ended("b")], Ended)
    [Ended(process='b', missing='')]
    """
    return [record for record in history if isinstance(record, kind)]


def _read(path: Path) -> Iterator[Record]:
    with path.open(encoding="utf-8") as file:
        for line in file:
            if line.endswith("\n"):
                fields = json.loads(line)
                yield _record(fields.pop("kind"), fields)


def _record(kind: str, fields: dict[str, Any]) -> Record:
    if "path" in fields:
        fields["path"] = tuple(fields["path"])
    if "wanted" in fields:
        fields["wanted"] = tuple(Claimed(**one | {"path": tuple(one["path"])}) for one in fields["wanted"])
    record: Record = KINDS[kind](**fields)
    return record
