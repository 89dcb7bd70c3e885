"""State that full-model applications share out of band: the workload, tokens, and session files."""

import random
from dataclasses import dataclass, field
from typing import Any, Final

from lessor.client.sansio.session import SessionTicket
from lessor.core import limits
from lessor.core.wire.resources import Resource

NAMESPACES: Final = ("default", "default", "n")
PATHS: Final[tuple[tuple[str, ...], ...]] = (
    (),
    ("x",),
    ("x",),
    ("x", "1"),
    ("x", "2"),
    ("y",),
    ("y",),
    ("y", "1"),
    ("s",),
)
SEMAPHORES: Final[tuple[tuple[str, ...], ...]] = (("s",), ("e",))
"""An explicitly created semaphore and an ephemeral one."""

POOLS: Final[tuple[tuple[tuple[str, ...], ...], ...]] = (
    (("x", "1"), ("x", "2")),
    (("x", "1"), ("x", "2")),
    (("x", "2"), ("y", "1")),
    (("x", "1"), ("x", "2"), ("y",)),
    (("x",), ("y",)),
    (("s",), ("y", "1"), ("y", "2")),
    (*(("x", f"{index:02}") for index in range(limits.POOL_NAMES_SHOWN)), ("y", "1")),
)
"""They overlap with each other and with `PATHS`. The last has a name that the events of its waiters leave out."""

WEIGHTS: Final[dict[str, tuple[int, ...]]] = {
    "acquire": (8, 16),
    "chain": (0, 3, 8),
    "observe": (0, 1, 3),
    "amend": (0, 3, 8),
    "renew": (0, 2),
    "cancel": (0, 2),
    "ticket": (0, 1, 3),
    "break": (0, 0, 1, 3),
    "adopt": (0, 1, 4),
    "steal": (0, 0, 1),
    "wrong_key": (0, 0, 1),
    "pin": (0, 2, 5),
    "register": (0, 2, 6),
    "transact": (0, 1, 4),
    "semaphore": (1, 3),
    "namespace": (0, 0, 1, 3),
    "query": (1, 3),
    "close": (0, 0, 0, 1),
}
ACTIONS: Final = tuple(WEIGHTS)


@dataclass(frozen=True)
class Workload:
    """The mix of actions in a world: a few are frequent, and many never happen."""

    actions: tuple[str, ...]
    counts: float  # the share of resources that are units of a semaphore
    reads: float
    reattach: float  # the share of processes that continue the previous one's session

    @classmethod
    def draw(cls, rng: random.Random) -> "Workload":
        weights = {name: rng.choice(choices) for name, choices in WEIGHTS.items()}
        actions = tuple([name for name, weight in weights.items() for _ in range(weight)])
        return cls(actions, rng.choice((0, 0.2, 0.6)), rng.choice((0, 0.4, 0.7)), rng.choice((0, 0.7, 1)))


@dataclass(frozen=True, slots=True)
class Ticket:
    """A reference to a lease that any application may use."""

    namespace: str
    resources: tuple[Resource, ...]
    token: int
    claim: int
    holder: str


@dataclass(slots=True)
class SharedState:
    """State shared by all applications in a world."""

    workload: Workload
    tickets: list[Ticket] = field(default_factory=list)
    session_files: dict[int, SessionTicket] = field(default_factory=dict)
    """The session tickets that processes save for their successors."""
    superseded: dict[int, SessionTicket] = field(default_factory=dict)
    """The ticket of each session's previous owner, from before the takeover."""
    adopted: dict[int, None] = field(default_factory=dict)
    """Tokens of leases that were or may have been taken over; their previous holders may not know it."""
    pinned: list[tuple[str, tuple[str, ...], str]] = field(default_factory=list)
    tasks: dict[str, int] = field(default_factory=dict)
    """The serial number of each claim's task, by holder."""
    tasks_started: int = 0
    cached_views: Any = None
    """The cache of `slot_views`."""
