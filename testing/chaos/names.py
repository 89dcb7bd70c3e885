"""The names that the clients of a run use, below the prefix of the run."""

from dataclasses import dataclass
from typing import Final

LOCKS: Final = 3
REGISTERS: Final = 2
UNITS_OF_POOL: Final = 3
PROBE: Final = "-probe"
CLIENT: Final = "client-"
OBSERVER: Final = "observer-"
"""How the names of clients and observers begin. Numbers follow."""
PAUSE: Final = "pause a client"
"""The only fault that affects a client."""
TTL_S: Final = 3.0
"""Short, so that leases expire while their holders are paused, but longer than a change of leader."""


@dataclass(frozen=True, slots=True)
class Place:
    """The settings of a process, passed to it as JSON."""

    name: str
    endpoints: list[str]
    namespace: str
    prefix: str
    seed: int
    directory: str
    parent: int
    since: int = 0

    def path(self, *parts: str) -> tuple[str, ...]:
        """Return a path below the prefix of the run."""
        return (self.prefix, *parts)

    def probe(self, name: str) -> tuple[str, ...]:
        """Return the path of a lease that only `name` asks for, and that no observer watches."""
        return (self.prefix + PROBE, name)


def is_probe(path: tuple[str, ...]) -> bool:
    """Return whether a path comes from `Place.probe`."""
    return path[0].endswith(PROBE)
