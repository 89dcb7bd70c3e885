"""Resources: paths in a namespace, what a claim wants of them, and which resource covers another one."""

import enum
from typing import Annotated, Final

from .. import limits
from ..value import value
from .codec import INT_MAX, MaxBytes, MaxItems, wire

Name = Annotated[str, MaxBytes(limits.NAME_BYTES_MAX)]
Path = Annotated[tuple[Name, ...], MaxItems(limits.PATH_SEGMENTS_MAX)]

ALL_UNITS: Final = INT_MAX
"""The number of units of a resource that is no semaphore: unlimited."""


ALL_FREE: Final = INT_MAX - 1
"""As the count of a claim: all units that are free now, at least one."""


class Mode(enum.IntEnum):
    """What a claim wants of a resource."""

    WRITE = 0
    """Exclusive use: all units of the path."""
    READ = 1
    """Use shared with other readers: one unit."""
    COUNT = 2
    """A number of units of a semaphore."""
    OBSERVE = 3
    """Nothing: the claim only waits until the grants of the moment have ended. It blocks no other claim."""


WRITE, READ, COUNT, OBSERVE = Mode
"""For code that runs for every command: in Python 3.11, looking up a member of an enum costs as much as a call."""


@wire(43)
@value
class Resource:
    """A path in the claim's namespace, and what the claim wants of it. A plain name is a path of one segment.

    Two paths overlap if they are equal or one is a prefix of the other. The empty path is the whole namespace
    (Locktopus). Only mode COUNT uses `count` and `limit`. With a `limit`, the semaphore exists as long as claims on it;
    without, it must have been created (YDB).
    """

    path: Path
    mode: int = Mode.WRITE
    count: int = 0
    limit: int = 0

    @property
    def units(self) -> int:
        """How many units it takes of those shared on this path. An exclusive claim shares with none."""
        return self.count if self.mode == COUNT else 1


def covers(one: Resource, other: Resource) -> bool:
    """Return whether a claim on `one` makes a claim on `other` unnecessary (Locktopus calls this shadowing)."""
    if other.path[: len(one.path)] != one.path:
        return False
    return one.mode == Mode.WRITE or (one.mode == other.mode == Mode.READ)


def reduced(resources: tuple[Resource, ...]) -> tuple[Resource, ...]:
    """Return the resources, in order, without those that another one covers."""
    if len(resources) == 1:
        return resources
    kept: list[Resource] = []
    for place, resource in enumerate(resources):
        before = any(covers(other, resource) for other in resources[:place])
        # if two cover each other, keep the first
        after = any(covers(other, resource) and not covers(resource, other) for other in resources[place + 1 :])
        if not before and not after:
            kept.append(resource)
    return tuple(kept)


def shown(path: tuple[str, ...]) -> str:
    """Return a path for people, in quotes."""
    return repr("/".join(path))
