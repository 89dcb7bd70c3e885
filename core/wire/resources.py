"""Resources: paths within a namespace, the modes in which they are claimed, and when one covers another."""

import enum
from collections.abc import Sequence
from typing import Annotated, Final

from .. import limits
from ..value import value
from .codec import INT_MAX, MaxBytes, MaxItems, wire

Name = Annotated[str, MaxBytes(limits.NAME_BYTES_MAX)]
Path = Annotated[tuple[Name, ...], MaxItems(limits.PATH_SEGMENTS_MAX)]

ALL_UNITS: Final = INT_MAX
"""The unit limit for a resource that is not a semaphore, which is effectively unlimited."""

ALL_FREE: Final = INT_MAX - 1
"""A `count` value that requests all units that are currently free, with a minimum of one."""

POOL_QUEUE_PREFIX: Final = ".lock_any-"
POOL_QUEUE_DIGITS: Final = 16
"""In 0.8.0, the waiters of `lock_any` queue for a name whose last segment is this prefix and a hash of the pool."""

MARKER_SUFFIX: Final = ".started"
"""Appended to a job's name, this names its marker: the mark or lease that records when the job last started."""

MARKER_DATA_PREFIX: Final = b"started_ms="
"""How the data of a marker begins. It goes on with the time of the start."""


class Mode(enum.IntEnum):
    """How a claim uses a resource."""

    WRITE = 0
    """Exclusive: takes all units of the path."""
    READ = 1
    """Shared with other readers: takes one unit."""
    COUNT = 2
    """Takes `count` units from a semaphore."""
    OBSERVE = 3
    """Takes nothing and blocks no other claim; only waits until the current grants have ended."""


WRITE, READ, COUNT, OBSERVE = Mode
"""Aliases for the hot path: a global is quicker to look up than an enum member."""


@wire(43)
@value
class Resource:
    """A path in the claim's namespace, and the mode in which it is claimed. A plain name is a one-segment path.

    Two paths overlap if they are equal or one is a prefix of the other. The empty path is the whole namespace, as in
    Locktopus. `count` and `limit` apply only to mode COUNT. With a `limit`, the semaphore is ephemeral and exists while
    it has claims; without one, it must have been created first, as in YDB.
    """

    path: Path
    mode: int = Mode.WRITE
    count: int = 0
    limit: int = 0

    @property
    def units(self) -> int:
        """The number of units that this resource takes when shared. An exclusive claim never shares."""
        return self.count if self.mode == COUNT else 1


def is_pool_queue(path: tuple[str, ...]) -> bool:
    last = path[-1] if path else ""
    return len(last) == len(POOL_QUEUE_PREFIX) + POOL_QUEUE_DIGITS and last.startswith(POOL_QUEUE_PREFIX)


def overlaps(left: tuple[str, ...], right: tuple[str, ...]) -> bool:
    """Return whether two paths are equal or one is an ancestor of the other."""
    return left[: len(right)] == right[: len(left)]


def find_relative(others: Sequence[Resource], wanted: Sequence[Resource]) -> Resource | None:
    """Return one of `others` that excludes a wanted resource from above or below, whatever units are free."""
    for resource in wanted:
        for other in others:
            is_nested = other.path != resource.path and overlaps(other.path, resource.path)
            if is_nested and other.mode != OBSERVE and not other.mode == resource.mode == READ:
                return other
    return None


def covers(resource: Resource, other: Resource) -> bool:
    """Return whether a claim on `resource` makes one on `other` redundant. Locktopus calls this shadowing."""
    if other.path[: len(resource.path)] != resource.path:
        return False
    return resource.mode == Mode.WRITE or (resource.mode == other.mode == Mode.READ)


def drop_covered(resources: tuple[Resource, ...]) -> tuple[Resource, ...]:
    """Drop the resources that another one covers, preserving order."""
    if len(resources) == 1:
        return resources
    remaining: list[Resource] = []
    for index, resource in enumerate(resources):
        covered_earlier = any(covers(other, resource) for other in resources[:index])
        # If two resources cover each other, keep the first.
        covered_later = any(covers(other, resource) and not covers(resource, other) for other in resources[index + 1 :])
        if not covered_earlier and not covered_later:
            remaining.append(resource)
    return tuple(remaining)


def format_quoted_path(path: tuple[str, ...]) -> str:
    """Format a path for display, in quotes."""
    return repr("/".join(path))
