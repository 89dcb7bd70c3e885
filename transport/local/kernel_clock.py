"""The time since boot, on which all the processes of a local directory agree, whatever their time namespaces."""

import sys
from pathlib import Path
from typing import Final

from ...platforms.clock import continuous_ns

_TIME_OFFSETS: Final = Path("/proc/self/timens_offsets")


class KernelClock:
    def __init__(self, offset_ns: int) -> None:
        self.offset_ns = offset_ns
        """How far this process's time namespace is ahead of the kernel."""

    def now_ns(self) -> int:
        return continuous_ns() - self.offset_ns

    def now_ms(self) -> int:
        return self.now_ns() // 1_000_000


def find_kernel_clock() -> KernelClock | None:
    """Return None if there is no way to tell this process's offset."""
    offset_ns = _read_clock_offset_ns()
    return None if offset_ns is None else KernelClock(offset_ns)


def _read_clock_offset_ns() -> int | None:
    """Return how far this process's time namespace is ahead of the kernel, or None if there is no way to tell."""
    if sys.platform != "linux":
        return 0
    try:
        # As bytes, because a client's thread must not import a codec.
        lines = [line.split() for line in _TIME_OFFSETS.read_bytes().splitlines()]
    except OSError:
        return 0 if _TIME_OFFSETS.parent.exists() and not _TIME_OFFSETS.exists() else None  # a kernel without them
    return next((int(line[1]) * 10**9 + int(line[2]) for line in lines if line[0] in (b"boottime", b"7")), None)
