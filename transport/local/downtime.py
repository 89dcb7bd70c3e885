"""Measures how long a local directory has been without a node, as far as the kernel can prove it.

The node notes the time since boot before every log entry, so no lease was granted or renewed after that time. The note
needs no sync: a crash of the process loses nothing, and after a crash of the machine, an older note is still safe.
"""

import os
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

from ...platforms.files import O_BINARY, O_NOFOLLOW
from ..clock import continuous_ns

_NOTE_BYTES: Final = 64

_BOOT_ID: Final = Path("/proc/sys/kernel/random/boot_id")
_TIME_OFFSETS: Final = Path("/proc/self/timens_offsets")


def measure_downtime_ns(note: bytes, boot: str, now_ns: int) -> int:
    """Return a lower bound on the time since a note was written. `boot` is "" if it is unknown."""
    try:
        noted_time, noted_boot = note.decode("ascii").removesuffix("\n").split(" ", 1)
        noted_ns, noted_boot = int(noted_time), noted_boot.strip()
    except ValueError:
        return 0
    if len(note) != _NOTE_BYTES or noted_ns < 0:
        return 0
    has_rebooted = now_ns < noted_ns or (boot and noted_boot and boot != noted_boot)
    return now_ns if has_rebooted else now_ns - noted_ns  # if a reboot goes unnoticed, this is less than the uptime


def format_note(boot: str, now_ns: int) -> bytes:
    return f"{now_ns} {boot}".ljust(_NOTE_BYTES - 1).encode() + b"\n"


class DowntimeClock:
    """The note of one directory. Only its node may open it."""

    def __init__(self, path: Path) -> None:
        self._boot, self._offset_ns = _read_boot_id(), _read_clock_offset_ns()
        self._fd = os.open(path, os.O_RDWR | os.O_CREAT | O_BINARY | O_NOFOLLOW, 0o600)
        self._previous_note = os.read(self._fd, _NOTE_BYTES + 1)

    def measure_ms(self) -> int:
        """Return the time since the last entry of the previous node. Call this before serving any client."""
        if self._offset_ns is None:
            return 0
        return measure_downtime_ns(self._previous_note, self._boot, continuous_ns() - self._offset_ns) // 1_000_000

    def record(self) -> None:
        """Note that a log entry is about to be written."""
        now_ns = -1 if self._offset_ns is None else continuous_ns() - self._offset_ns
        os.lseek(self._fd, 0, os.SEEK_SET)
        os.write(self._fd, format_note(self._boot, now_ns))


def _read_boot_id() -> str:
    """Return the kernel's boot ID, or "". LXC and systemd-nspawn mount one of their own, which proves no reboot."""
    with suppress(OSError):
        if _BOOT_ID.stat().st_dev == Path("/proc/self/stat").stat().st_dev:
            return _BOOT_ID.read_text(encoding="ascii").strip()
    return ""


def _read_clock_offset_ns() -> int | None:
    """Return how far this process's time namespace is ahead of the kernel, or None if there is no way to tell."""
    if sys.platform != "linux":
        return 0
    try:
        lines = [line.split() for line in _TIME_OFFSETS.read_text(encoding="ascii").splitlines()]
    except OSError:
        return 0 if _TIME_OFFSETS.parent.exists() and not _TIME_OFFSETS.exists() else None  # a kernel without them
    return next((int(line[1]) * 10**9 + int(line[2]) for line in lines if line[0] in ("boottime", "7")), None)
