"""Identifies one boot of one kernel."""

from contextlib import suppress
from pathlib import Path
from typing import Final

_BOOT_ID: Final = Path("/proc/sys/kernel/random/boot_id")


def read_boot_id() -> str:
    """Return the kernel's boot ID, or "". LXC and systemd-nspawn mount one of their own, which proves no reboot."""
    with suppress(OSError):
        if _BOOT_ID.stat().st_dev == Path("/proc/self/stat").stat().st_dev:
            return _BOOT_ID.read_bytes().decode().strip()  # a codec would be imported on the scanner's thread
    return ""
