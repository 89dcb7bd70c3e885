"""What the programs of a wide world share beside the service: habits, tokens, and the files of their sessions."""

import random
from dataclasses import dataclass, field
from typing import Any, Final

from lessor.client.sansio.session import SessionTicket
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
"""One that must be created, and one that exists only with its claims."""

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
    "look": (1, 3),
    "close": (0, 0, 0, 1),
}
ACTIONS: Final = tuple(WEIGHTS)


@dataclass(frozen=True)
class Habits:
    """The habits of the programs in a world: a few actions often, many never."""

    actions: tuple[str, ...]
    counts: float  # the share of resources that are units of a semaphore
    reads: float
    reattach: float  # the share of processes that continue the previous one's session

    @classmethod
    def draw(cls, rng: random.Random) -> "Habits":
        """Draw the habits of a world."""
        weights = {name: rng.choice(choices) for name, choices in WEIGHTS.items()}
        actions = tuple([name for name, weight in weights.items() for _ in range(weight)])
        return cls(actions, rng.choice((0, 0.2, 0.6)), rng.choice((0, 0.4, 0.7)), rng.choice((0, 0.7, 1)))


@dataclass(frozen=True, slots=True)
class Ticket:
    """A lease as any program may name it."""

    namespace: str
    resources: tuple[Resource, ...]
    token: int
    claim: int
    holder: str


@dataclass(slots=True)
class Board:
    """Knowledge shared by all programs of the world."""

    habits: Habits
    tickets: list[Ticket] = field(default_factory=list)
    files: dict[int, SessionTicket] = field(default_factory=dict)
    """What each process writes down about its session for its successor."""
    robbed: dict[int, SessionTicket] = field(default_factory=dict)
    """What the previous owners of a session had written down before it was taken over."""
    adopted: dict[int, None] = field(default_factory=dict)
    """Tokens of leases that were or may have been taken over; their previous holders may not know it."""
    pinned: list[tuple[str, tuple[str, ...], str]] = field(default_factory=list)
    flows: dict[str, int] = field(default_factory=dict)
    """The flow of control of each claim, by holder."""
    flows_begun: int = 0
    seen: Any = None
    """What the checkers know about the records; see checkers/wide_view.py."""
