"""Tells which names a shared renewal concerns, without decoding its leases each time that they are renewed.

A name is represented by its checksum. If two names share one, a reader only looks at a run in vain.
"""

import struct
import zlib
from bisect import bisect_left
from collections import OrderedDict
from collections.abc import Collection
from typing import Final

from ...wire.events import RenewalRun

BYTES_MAX: Final = 32 * 1024 * 1024
"""The memory for remembered runs, which is enough for about 700,000 typical leases."""

RUN_OVERHEAD_BYTES: Final = 500

LOOKUPS_PER_SEARCH: Final = 10
"""A binary search costs as much as this many lookups in a dict."""


class RenewedNames:
    """The checksums of the names in recent runs. They do not depend on which names are watched."""

    def __init__(self) -> None:
        self._checksums: OrderedDict[bytes, memoryview] = OrderedDict()  # sorted; the least recently renewed run first
        self._bytes = 0

    def select(self, run: RenewalRun, wanted: Collection[int]) -> list[int]:
        """Return those of the wanted checksums that the run concerns. The work is at most proportional to the run."""
        known = self._get_checksums(run)
        if LOOKUPS_PER_SEARCH * len(wanted) > len(known):
            return list(filter(wanted.__contains__, known))
        return [each for each in wanted if known[bisect_left(known, each, hi=len(known) - 1)] == each]

    def _get_checksums(self, run: RenewalRun) -> memoryview:
        if (known := self._checksums.get(run.leases)) is not None:
            self._checksums.move_to_end(run.leases)
            return known
        found: dict[int, None] = {}
        for namespace, path in run.list_names():
            below = zlib.crc32(namespace.encode())
            found[below] = None
            for segment in path:
                below = _extend(below, segment)
                found[below] = None
            found[_extend(below, "")] = None
        known = self._checksums[run.leases] = memoryview(struct.pack(f"{len(found)}I", *sorted(found))).cast("I")
        self._bytes += _measure(run.leases, known)
        while self._bytes > BYTES_MAX:
            self._bytes -= _measure(*self._checksums.popitem(last=False))
        return known


def compute_checksum(namespace: str, path: tuple[str, ...], *, below: bool) -> int:
    """Return the checksum that stands for a name or, with `below`, for it and all names below it."""
    checksum = zlib.crc32(namespace.encode())
    for segment in path if below else (*path, ""):
        checksum = _extend(checksum, segment)
    return checksum


def _extend(checksum: int, segment: str) -> int:
    return zlib.crc32(segment.encode(), checksum + 1)  # adding 1 separates the segments


def _measure(leases: bytes, checksums: memoryview) -> int:
    return RUN_OVERHEAD_BYTES + len(leases) + checksums.nbytes
