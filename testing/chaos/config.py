"""Constants and per-process settings shared by the processes of a chaos run."""

from dataclasses import dataclass
from pathlib import Path
from typing import Final

LOCK_COUNT: Final = 3
REGISTER_COUNT: Final = 2
DEVICE_COUNT: Final = 3
SEMAPHORE_LIMIT: Final = 3
SHARDS: Final = tuple("abcdef")
PROBE_SUFFIX: Final = "-probe"
SPREAD_SUFFIX: Final = "-spread"
HANDLERS_SUFFIX: Final = "-handlers.jsonl"
CLIENT_PREFIX: Final = "client-"
OBSERVER_PREFIX: Final = "observer-"
WAITER_PREFIX: Final = "waiter-"
HOLDER_PREFIX: Final = "holder-"
KILLED_PREFIXES: Final = (WAITER_PREFIX, HOLDER_PREFIX)
CRASH_HOLDER: Final = "crash a holder"
CRASH_WAITER: Final = "crash a waiter"
PAUSE_CLIENT: Final = "pause a client"
TTL_S: Final = 3.0
"""Short enough for leases to expire while their holder is paused, but longer than a leader election."""
HOLDER_SESSION_S: Final = 2.0
HOLDER_TTL_S: Final = 2 * TTL_S
"""Outlasts the pause before a holder is killed. Where nobody can report that, the clients can still outwait it."""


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
    session_dir: str = ""

    @property
    def history_path(self) -> Path:
        return Path(self.directory, f"{self.name}.jsonl")

    @property
    def handlers_path(self) -> Path:
        """The history of a client's shards. It is separate, because it is also read during the run."""
        return Path(self.directory, self.name + HANDLERS_SUFFIX)

    @property
    def spread_path(self) -> tuple[str, ...]:
        """The spread's name. Its requests are not recorded, so it is outside the prefix that the observers watch."""
        return (self.prefix + SPREAD_SUFFIX,)

    @property
    def device_paths(self) -> list[tuple[str, ...]]:
        """The pool for `lock_any`."""
        return [self.path("device", str(number)) for number in range(DEVICE_COUNT)]

    @property
    def waiter_paths(self) -> list[tuple[str, ...]]:
        """What a waiter claims before it is killed. Each name is there twice, so at least one claim has to wait."""
        return [self.path("lock", "1"), self.path("leader"), self.device_paths[0]] * 2

    @property
    def holder_path(self) -> tuple[str, ...]:
        """What a holder has locked when it is killed."""
        return self.path("lock", "2")

    def path(self, *parts: str) -> tuple[str, ...]:
        """Return a lease path under the run's prefix."""
        return (self.prefix, *parts)

    def probe_path(self, name: str) -> tuple[str, ...]:
        """Return an uncontended lease path for `name`, outside the prefix that the observers watch."""
        return (self.prefix + PROBE_SUFFIX, name)


def to_pool(path: tuple[str, ...]) -> tuple[str, ...]:
    """Return the same path for all the names of the pool, and any other path unchanged."""
    return path[:2] if path[1:2] == ("device",) else path


def is_probe(path: tuple[str, ...]) -> bool:
    return path[0].endswith(PROBE_SUFFIX)
