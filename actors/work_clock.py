"""Measures how long a node's roles work, as opposed to waiting for messages or for their disk."""

from threading import get_ident

from ..platforms import clock


class WorkClock:
    """Unlike CPU time, this includes waiting for a CPU, so it shows that a node with a CPU limit has no time to spare.

    Slow turns run on several threads at once, and each counts in full.
    """

    def __init__(self) -> None:
        self._total_ns = 0
        self._started_ns: dict[int, int] = {}  # by thread

    def start(self) -> None:
        """Count the calling thread's time from now on."""
        self._started_ns[get_ident()] = clock.awake_ns()

    def stop(self) -> bool:
        """Return whether the calling thread's time was being counted."""
        if (started_ns := self._started_ns.pop(get_ident(), None)) is None:
            return False
        worked_ns = clock.awake_ns() - started_ns  # first, so that no other thread can run during the addition
        self._total_ns += worked_ns
        return True

    def read_ms(self) -> int:
        """Return the total, including the turns in progress: under overload, those are the long ones."""
        started_ns = tuple(self._started_ns.values())
        return (self._total_ns + len(started_ns) * clock.awake_ns() - sum(started_ns)) // 1_000_000
