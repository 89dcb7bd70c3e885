"""The options of a scheduled job."""

from typing import Final

from ....core.errors import BadRequest
from ....core.wire.resources import MARKER_SUFFIX
from ...durations import Duration
from ...resources import Name, to_path


class _ImplicitTimeout(int):
    __slots__ = ()


IMPLICIT_TIMEOUT: Final[Duration] = _ImplicitTimeout(0)
"""The default `timeout` of a job. It equals 0, but `until_success` can tell it from an explicit 0."""


def cooldown_path(name: Name) -> tuple[str, ...]:
    """Return the path that is held to keep a job from restarting too soon.

    It is a sibling of the job's path, so it overlaps neither that path nor anything below it.
    """
    path = to_path(name)
    if not path:
        raise BadRequest("a job name must not be empty")
    return (*path[:-1], path[-1] + MARKER_SUFFIX)
