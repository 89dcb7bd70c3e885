"""Inspects processes that may exit at any moment."""

import subprocess
import sys
from pathlib import Path


def process_state(pid: int) -> str:
    """Return the `ps` state code of a process, or X if it does not exist."""
    if sys.platform != "linux":
        ps = subprocess.run(["/bin/ps", "-o", "stat=", "-p", str(pid)], capture_output=True, text=True, check=False)
        return ps.stdout.strip()[:1] or "X"
    try:
        stat = Path(f"/proc/{pid}/stat").read_text()
    except FileNotFoundError, ProcessLookupError:  # the latter if it is reaped while the file is open
        return "X"
    return stat.rpartition(")")[2].split()[0]


def has_process_exited(pid: int) -> bool:
    """Return whether a process has exited, counting zombies."""
    return process_state(pid) in "ZX"
