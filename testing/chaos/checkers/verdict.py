"""The result of a checker: how much it has checked, and each broken promise."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass

from ..history import READ, UNITS, Acquire, Claimed, Record


@dataclass(frozen=True, slots=True)
class Violation:
    """A broken promise, with its time in the history (0: at the end)."""

    at: float
    what: str


@dataclass(frozen=True, slots=True)
class Verdict:
    """The result of one checker. A checker that had nothing to check has shown nothing."""

    rule: str
    checked: int
    violations: tuple[Violation, ...]

    @property
    def kept(self) -> bool:
        """Whether no violation was found."""
        return not self.violations


Checker = Callable[[list[Record]], Verdict]


def conflict(one: Iterable[Claimed], other: Iterable[Claimed]) -> tuple[Claimed, Claimed] | None:
    """Return two resources that must not be held at the same time, None if there are none.

    Units of one semaphore are not among them: they are counted.

    >>> conflict([Claimed(("a",))], [Claimed(("a", "b"), READ)]) is None
    False
    >>> conflict([Claimed(("a",), READ)], [Claimed(("a", "b"), READ)]) is None
    True
    """
    others = list(other)
    for mine in one:
        for theirs in others:
            length = min(len(mine.path), len(theirs.path))
            shared = mine.mode == theirs.mode and (
                mine.mode == READ or (mine.mode == UNITS and mine.path == theirs.path)
            )
            if mine.path[:length] == theirs.path[:length] and not shared:
                return mine, theirs
    return None


def by_token(acquires: Iterable[Acquire]) -> dict[int, Acquire]:
    """Return the acquisitions that succeeded, by their tokens."""
    return {acquire.token: acquire for acquire in acquires if acquire.token}


def shown(path: tuple[str, ...]) -> str:
    """Return a path for people, without the prefix of the run.

    >>> shown(("chaos-1", "lock", "0"))
    'lock/0'
    """
    return "/".join(path[1:]) or "/".join(path)
