"""Constants and per-process settings shared by the processes of a chaos run."""

from dataclasses import dataclass
from pathlib import Path
from typing import Final

LOCK_COUNT: Final = 3
REGISTER_COUNT: Final = 2
SEMAPHORE_LIMIT: Final = 3
PROBE_SUFFIX: Final = "-probe"
CLIENT_PREFIX: Final = "client-"
OBSERVER_PREFIX: Final = "observer-"
PAUSE_CLIENT: Final = "pause a client"
"""The name of the only fault that targets a client."""
TTL_S: Final = 3.0
"""Short enough for leases to expire while their holder is paused, but longer than a leader election."""


@dataclass(frozen=True, slots=True)
class ProcessConfig:
    """The settings of a client or observer, passed on its command line as JSON."""

    name: str
    endpoints: list[str]
    namespace: str
    prefix: str
    seed: int
    directory: str
    parent_pid: int
    start_revision: int = 0

    @property
    def history_path(self) -> Path:
        return Path(self.directory, f"{self.name}.jsonl")

    def path(self, *parts: str) -> tuple[str, ...]:
        """Return a lease path under the run's prefix."""
        return (self.prefix, *parts)

    def probe_path(self, name: str) -> tuple[str, ...]:
        """Return an uncontended lease path for `name`, outside the prefix that the observers watch."""
        return (self.prefix + PROBE_SUFFIX, name)


def is_probe(path: tuple[str, ...]) -> bool:
    return path[0].endswith(PROBE_SUFFIX)
