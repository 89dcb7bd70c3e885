"""Measures how long a node's roles work, as opposed to waiting for messages or for their disk."""

from ..transport import clock


class WorkClock:
    """Unlike CPU time, this includes waiting for a CPU, so it shows that a node with a CPU limit has no time to spare.

    Slow turns run on several threads at once, and each counts in full.
    """

    def __init__(self) -> None:
        self._total_ns = 0
        self._started_ns: dict[str, int] = {}  # by role

    def start(self, role: str) -> None:
        self._started_ns[role] = clock.awake_ns()

    def stop(self, role: str) -> None:
        if (started_ns := self._started_ns.pop(role, None)) is not None:
            worked_ns = clock.awake_ns() - started_ns  # first, so that no other thread can run during the addition
            self._total_ns += worked_ns

    def read_ms(self) -> int:
        """Return the total, including the turns in progress: under overload, those are the long ones."""
        started_ns = tuple(self._started_ns.values())
        return (self._total_ns + len(started_ns) * clock.awake_ns() - sum(started_ns)) // 1_000_000
