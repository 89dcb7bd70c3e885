"""Remembers when the engine had work but did not run, so that the service is not blamed for that time."""

from collections import deque
from collections.abc import Callable
from typing import Final, NamedTuple

from .timers import Timers

STALL_MS: Final = 200
"""An engine that runs this much too late has stalled."""

BUSY_DIVISOR: Final = 10
"""A process that got a tenth of a core during a stall was running, even if on a crowded machine."""


class Stall(NamedTuple):
    began_ms: int
    ended_ms: int
    was_busy: bool  # another thread ran meanwhile, so it must have kept the GIL

    def measure_ms(self, from_ms: int, until_ms: int) -> int:
        """Return how much of this interval the stall covers."""
        return max(0, min(self.ended_ms, until_ms) - max(self.began_ms, from_ms))


class Stalls:
    def __init__(self, timers: Timers) -> None:
        self.read_cpu_ms: Callable[[], int] = lambda: 0  # the process's CPU time, which the engine supplies
        self.past: deque[Stall] = deque(maxlen=200)
        self._timers = timers
        self._last_turn = 0, 0  # its time, and the CPU time by then

    def note_turn(self, due_ms: int, now_ms: int) -> None:
        self.past += self._find(due_ms, now_ms)
        self._last_turn = now_ms, self.read_cpu_ms()

    def list_all(self, now_ms: int) -> list[Stall]:
        """Return the recent stalls, including one that the engine has yet to notice. Any thread may call this."""
        current = self._find(self._timers.wake_ms or now_ms, now_ms)  # first, because it may be recorded meanwhile
        past = list(self.past)
        return past + [stall for stall in current if not past or stall.began_ms >= past[-1].ended_ms]

    def _find(self, due_ms: int, now_ms: int) -> list[Stall]:
        turn_ms, cpu_ms = self._last_turn
        if now_ms - (began_ms := max(due_ms, turn_ms)) < STALL_MS:
            return []
        used_ms = self.read_cpu_ms() - cpu_ms - (began_ms - turn_ms)  # not what it may have used before the stall
        return [Stall(began_ms, now_ms, BUSY_DIVISOR * used_ms > now_ms - began_ms)]
