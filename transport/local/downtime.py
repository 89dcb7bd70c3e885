"""Measures how long a local directory has been without a node, as far as the kernel can prove it.

The node notes the time since boot before every log entry, so no lease was granted or renewed after that time. The note
needs no sync: a crash of the process loses nothing, and a lost note only loses time.
It names the entry's slot, and counts only if the journal ends there: a copy, or another kind of node, may have more.
"""

import os
from pathlib import Path
from typing import Final

from ...platforms.boot_id import read_boot_id
from ...platforms.files import O_BINARY, O_NOFOLLOW
from .kernel_clock import find_kernel_clock

_NOTE_BYTES: Final = 96


def measure_downtime_ns(note: bytes, last_slot: int, boot: str, now_ns: int) -> int:
    """Return a lower bound on the time since the entry in `last_slot` was written. `boot` is "" if it is unknown."""
    try:
        slot, time, noted_boot = note.decode("ascii").split(" ", 2)
        noted_slot, noted_ns, noted_boot = int(slot), int(time), noted_boot.strip()
    except ValueError:
        return 0
    if len(note) != _NOTE_BYTES or noted_slot != last_slot:
        return 0
    has_rebooted = boot != noted_boot if boot and noted_boot else now_ns < noted_ns
    return now_ns if has_rebooted else max(0, now_ns - noted_ns)  # after an unnoticed reboot, less than the uptime


def format_note(slot: int, boot: str, now_ns: int) -> bytes:
    return f"{slot} {now_ns} {boot}".ljust(_NOTE_BYTES - 1).encode() + b"\n"


class DowntimeClock:
    """The note of one directory. Only its node may open it."""

    def __init__(self, path: Path) -> None:
        self._boot, self._clock = read_boot_id(), find_kernel_clock()
        self._fd = os.open(path, os.O_RDWR | os.O_CREAT | O_BINARY | O_NOFOLLOW, 0o600)
        self._previous_note = os.read(self._fd, _NOTE_BYTES)

    def measure_ms(self, last_slot: int) -> int:
        """Return the time since the last entry that earlier nodes wrote. Call this before serving any client."""
        if self._clock is None:
            return 0
        now_ns = self._clock.now_ns()
        return measure_downtime_ns(self._previous_note, last_slot, self._boot, now_ns) // 1_000_000

    def record(self, slot: int) -> None:
        """Note that the entries up to `slot` are about to be written."""
        if self._clock is not None:
            os.lseek(self._fd, 0, os.SEEK_SET)
            # Only a new file can be written in part, and a note that is too short does not count.
            os.write(self._fd, format_note(slot, self._boot, self._clock.now_ns()))
