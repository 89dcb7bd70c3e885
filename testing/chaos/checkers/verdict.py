"""The result type of the checkers, and the helpers that they share."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass

from ..history import READ, UNITS, Acquire, ClaimedResource, Record


@dataclass(frozen=True, slots=True)
class Violation:
    """A violated guarantee. `at` is the time of the violation, or 0 if no specific time applies."""

    at: float
    message: str


@dataclass(frozen=True, slots=True)
class Verdict:
    """The result of one checker. `checked` counts the items examined; if it is 0, the verdict proves nothing."""

    # The name of the check, such as "tokens grow". These names are released values of `rule` in the JSON output, so
    # they must not be reworded.
    rule: str
    checked: int
    violations: tuple[Violation, ...]

    @property
    def passed(self) -> bool:
        return not self.violations


Checker = Callable[[list[Record]], Verdict]


def find_conflict(first: Iterable[ClaimedResource], second: Iterable[ClaimedResource]) -> ClaimedResource | None:
    """Return a resource in the first claim that conflicts with the second claim, or None.

    Units of the same semaphore never conflict here. Use `count_units` to check them against the limit.

    >>> find_conflict([ClaimedResource(("a",))], [ClaimedResource(("a", "b"), READ)]).path
    ('a',)
    >>> find_conflict([ClaimedResource(("a",), READ)], [ClaimedResource(("a", "b"), READ)]) is None
    True
    """
    others = list(second)
    for resource in first:
        for other in others:
            length = min(len(resource.path), len(other.path))
            is_shared = resource.mode == other.mode and (
                resource.mode == READ or (resource.mode == UNITS and resource.path == other.path)
            )
            if resource.path[:length] == other.path[:length] and not is_shared:
                return resource
    return None


def count_units(path: tuple[str, ...], claims: Iterable[tuple[ClaimedResource, ...]]) -> int:
    resources = (resource for claim in claims for resource in claim)
    return sum(resource.count for resource in resources if resource.mode == UNITS and resource.path == path)


def index_by_token(acquires: Iterable[Acquire]) -> dict[int, Acquire]:
    """Return the successful acquisitions, keyed by token."""
    return {acquire.token: acquire for acquire in acquires if acquire.token}


def format_path(path: tuple[str, ...]) -> str:
    """Format a path without the run's prefix.

    >>> format_path(("chaos-1", "lock", "0"))
    'lock/0'
    """
    return "/".join(path[1:]) or "/".join(path)
