"""Warns when a path and a path below it exclude each other, although the program seems to expect them not to."""

from typing import Final

from ...core.text import format_name
from ...core.wire.resources import COUNT, Resource, drop_covered, find_relative
from ..logs import log
from ..sansio.causes import NESTING_RULE
from ..warnings import is_first_warning

NESTING_WARNINGS_MAX: Final = 10
"""How many of these warnings a process logs for each feature, such as `try_lock` or pools."""


def warn_about_nesting(feature: str, path: tuple[str, ...], problem: str) -> None:
    """Warn once for each top-level name, since there may be a path for every user, and the nesting may be intended."""
    if is_first_warning(f"nesting_in_{feature}", *path[:1], at_most=NESTING_WARNINGS_MAX):
        advice = "unless that is intended, use paths side by side, such as ('name', 'all') and ('name', 'user', 7)"
        log.warning("%s; %s. This warning is not repeated", problem, advice)


def warn_about_nested_units(resources: tuple[Resource, ...]) -> None:
    """Warn if a request takes units of a semaphore together with its parent or child. Two such requests conflict."""
    if COUNT not in [resource.mode for resource in resources]:
        return
    resources = drop_covered(resources)
    for resource in resources:
        if resource.mode == COUNT and (relative := find_relative(resources, (resource,))):
            names = f"units of {format_name(resource.path)} together with {format_name(relative.path)}"
            problem = f"requests for {names} are granted one at a time, whatever the limits, because {NESTING_RULE}"
            warn_about_nesting("units", max(resource.path, relative.path), problem)
