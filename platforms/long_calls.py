"""Pauses the application's threads for a moment, once a long C call has kept the GIL from one of ours.

Our thread gives up the GIL for each I/O, and the short switch interval preempts it too. In a series of long calls, each
of these costs it a whole call, so that one renewal could take longer than a TTL. So a thread that finds itself late has
the others wait, at their next function call or loop iteration, until it has caught up.

Nothing here takes a lock, because the waiting threads may hold any, and may be interrupted or fork.
"""

import math
import sys
import time
from itertools import starmap
from operator import call
from typing import Final

from . import native
from .internal_threads import is_internal_thread

STALL_S: Final = 0.2
"""A delay that neither the short interval nor a garbage collection is likely to cause."""

PAUSE_SHARE, PAUSE_S_MAX = 0.1, 0.5
"""The longest pause, relative to the stall and in seconds. It lasts so long in an outage, or if we need a lock that a
waiting thread holds."""

_TOOL: Final = "lessor"
_EVENTS: Final = (sys.monitoring.events.CALL, sys.monitoring.events.JUMP)

_pauses: dict[LongCalls, float] = {}  # with the time at which each ends at the latest


class LongCalls:
    """Notices when one thread is late, and pauses the application's threads for it."""

    def __init__(self) -> None:
        self.is_pausing = False
        self._due_at = math.inf
        self._is_enabled = False

    def expect_wait(self, timeout_ms: int | None, *, is_urgent: bool) -> None:
        """Call this before each poll, with its timeout, and with whether a delay could do harm."""
        self._due_at = math.inf if timeout_ms is None else time.monotonic() + timeout_ms / 1000
        self._is_enabled = is_urgent

    def check(self) -> float:
        """Call this first after each poll, and after other I/O. Return the stall that has begun a pause, or 0.

        It does as little as it can before the pause begins, because this thread is preempted within 0.1 ms.
        """
        if (stall_s := (now := time.monotonic()) - self._due_at) < 0:
            self._due_at = now
        if stall_s < STALL_S or not self._is_enabled:
            return 0.0
        _pauses[self] = now + min(PAUSE_SHARE * stall_s, PAUSE_S_MAX)
        _intercept()
        self._due_at, self.is_pausing = now, True
        return stall_s

    def end_pause(self) -> None:
        if self.is_pausing:
            self.is_pausing = False
            _pauses.pop(self, None)
            _stop_intercepting()


def _is_paused() -> bool:
    return time.monotonic() < max(_pauses.copy().values(), default=0.0)


def _wait(*_: object) -> None:
    if not is_internal_thread():
        while _is_paused():
            native.sleep(0.001)
        _stop_intercepting()  # our thread may be asleep, or may not exist in a forked child


_SETUPS: Final = {
    tool_id: [
        (sys.monitoring.use_tool_id, tool_id, _TOOL),
        *[(sys.monitoring.register_callback, tool_id, event, _wait) for event in _EVENTS],
        (sys.monitoring.set_events, tool_id, sum(_EVENTS)),
    ]
    for tool_id in (4, 3)  # the IDs that `sys.monitoring` reserves for nobody
}


def _intercept() -> None:
    for tool_id, setup in _SETUPS.items():
        try:
            list(starmap(call, setup))  # a single C call, in which this thread cannot be preempted
        except ValueError:
            if sys.monitoring.get_tool(tool_id) not in (_TOOL, None):
                continue
        return


def _stop_intercepting() -> None:
    """Free the ID, after which code runs at full speed again."""
    for tool_id in _SETUPS:
        if sys.monitoring.get_tool(tool_id) == _TOOL and not _is_paused():
            sys.monitoring.free_tool_id(tool_id)
    if _is_paused():  # by another thread, which may have found the ID still in use
        _intercept()
