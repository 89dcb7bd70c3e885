"""The state of a process, which may end at any moment."""

from pathlib import Path


def state_of(pid: int) -> str:
    """Return the letter by which `ps` shows the state of a process, X if it does not exist."""
    try:
        stat = Path(f"/proc/{pid}/stat").read_text()
    except (FileNotFoundError, ProcessLookupError):  # the second if it is reaped while its file is open
        return "X"
    return stat.rpartition(")")[2].split()[0]


def gone(pid: int) -> bool:
    """Return whether a process has ended, or only waits to be reaped."""
    return state_of(pid) in "ZX"
