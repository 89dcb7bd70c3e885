"""Reads the resource usage of a process on Linux: memory, CPU time, open files and disk writes."""

import os
import time
from pathlib import Path

PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")

_CPUCLOCK_SCHED = 2
"""Combined with the inverted PID, this forms the ID of a process's CPU clock, as in clock_getcpuclockid(3)."""


def memory_bytes(process: int | str = "self") -> int:
    """Return the resident set size of a process."""
    return int(_read(process, "statm").split()[1]) * PAGE_BYTES


def peak_memory_bytes(process: int) -> int:
    """Return the largest resident set size that a process has had."""
    return int(_read(process, "status").partition("VmHWM:")[2].split()[0]) * 1024


def cpu_s(process: int | str = "self") -> float:
    """Return the CPU time that a process has used, in seconds with nanosecond resolution."""
    return time.process_time() if process == "self" else time.clock_gettime(~int(process) << 3 | _CPUCLOCK_SCHED)


def open_files(process: int | str = "self") -> int:
    """Return the number of file descriptors of a process."""
    return len(list(Path(f"/proc/{process}/fd").iterdir()))


def written_bytes(process: int | str = "self") -> int:
    """Return how many bytes a process has written to disk, in whole pages. Files in memory (tmpfs) do not count."""
    for line in _read(process, "io").splitlines():
        name, _, count = line.partition(": ")
        if name == "write_bytes":
            return int(count)
    raise RuntimeError("this kernel does not count the writes of a process")


def _read(process: int | str, name: str) -> str:
    return Path(f"/proc/{process}/{name}").read_text(encoding="utf-8", errors="replace")
