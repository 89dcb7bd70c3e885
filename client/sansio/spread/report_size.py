"""Shortens what a replica reports, because the planner reads the data of all members in one response."""

from dataclasses import replace
from typing import Final

from ....core import limits
from .formats import ID_BYTES, REPLICAS_MAX, SHARDS_MAX, Failures, MemberData, Paths, Phase, digest_list

MEMBER_BYTES_MAX: Final = 255

ELLIPSIS: Final = "…"
ELLIPSIS_BYTES: Final = len(ELLIPSIS.encode())


def shorten(report: Failures, paths: Paths) -> Failures:
    """Cut the longer of the two names first. If there is no room at all, only an ellipsis is left of each."""
    room = _get_room(paths)
    largest = MemberData(bytes(ID_BYTES), Phase.READY, SHARDS_MAX, digest_list(()), 1)
    short, size = report, max(room, ELLIPSIS_BYTES)
    while size >= ELLIPSIS_BYTES and len(replace(largest, failures=short).encode()) > room:
        short = replace(report, error=_cut_text(report.error, size), shard=_cut_path(report.shard, size))
        size -= 1
    return short


def _get_room(paths: Paths) -> int:
    """A page counts each member's path as well as its data, so a spread with a very long name has less room."""
    path_bytes = sum(len(segment.encode()) for segment in paths.members)
    return min(MEMBER_BYTES_MAX, limits.PAGE_BYTES // REPLICAS_MAX - path_bytes)


def _cut_text(text: str, size: int) -> str:
    data = text.encode()
    return text if len(data) <= size else data[: size - ELLIPSIS_BYTES].decode(errors="ignore") + ELLIPSIS


def _cut_path(path: tuple[str, ...], size: int) -> tuple[str, ...]:
    """Shorten a path to at most `size` bytes, and end it with an ellipsis if anything was cut.

    Each separator counts as a byte, so that a path of many short segments is bounded too.
    """
    for index, segment in enumerate(path[:-1]):
        left = size - len(segment.encode()) - 1
        if left < ELLIPSIS_BYTES:
            return (*path[:index], _cut_text(segment + ELLIPSIS, size))
        size = left
    return (*path[:-1], _cut_text(path[-1], size)) if path else ()
