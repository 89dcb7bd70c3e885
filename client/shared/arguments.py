"""Validates the names and numbers that a recipe is given, and derives its paths."""

from ...core.errors import BadRequest
from ...core.wire.validation import check_path
from ..durations import Duration, ttl_to_milliseconds
from ..normalization import normalize
from ..resources import Name, to_path


def check_name_and_ttl(name: Name, ttl: Duration | None) -> None:
    """Validate a recipe's arguments on construction, raising BadRequest if either is invalid."""
    check_path(to_path(name))
    if ttl is not None:
        ttl_to_milliseconds(ttl)


def subpath(name: Name, *parts: str) -> tuple[str, ...]:
    return (*to_path(name), *parts)


def check_count(name: str, number: object) -> int:
    if not isinstance(number, int) or isinstance(number, bool) or number < 1:
        raise BadRequest(f"{name} must be a positive integer, got {number!r}")
    return normalize(number)
