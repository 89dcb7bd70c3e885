"""Pauses the application's threads for a moment, once a long C call has kept the GIL from one of ours.

Our thread gives up the GIL for each I/O, and the short switch interval preempts it too. In a series of long calls, each
of these costs it a whole call, so that one renewal could take longer than a TTL. So a thread that finds itself late has
the others wait, at their next Python function or loop iteration, until it has caught up.

Nothing here takes a lock, because the waiting threads may hold any, and may be interrupted or fork.
"""

import math
import sys
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from itertools import chain, compress, starmap
from operator import call, lt
from typing import Any, Final

from . import native, switch_interval
from .clock import awake_ns
from .internal_threads import is_internal_thread

STALL_NS: Final = 200_000_000
"""A delay that neither the short interval nor a garbage collection is likely to cause. Many of our own threads can,
and a pause would only slow them down further, so the limit grows with `switch_interval.crowding`."""

PAUSE_DIVISOR, PAUSE_NS_MAX = 10, 500_000_000
"""A pause lasts for at most a tenth of its stall, and half a second. It takes that long in an outage, or if we need a
lock that a waiting thread holds."""

WARY_POLLS: Final = 4
"""How many polls after a stall begin a pause even if they are on time. A poll may time out just as a long call ends,
and the next call would then interrupt the turn."""

_TOOL: Final = "lessor"
_TOOL_IDS: Final = (4, 3)  # the ones that `sys.monitoring` reserves for nobody
_EVENTS: Final = (sys.monitoring.events.PY_START, sys.monitoring.events.JUMP)
"""Signal handlers can run at these points anyway. Before a C call, their exceptions would skip a lock's `__exit__`."""

_get_thread_id: Final[Callable[[], int]] = native.get_original("_thread", "get_ident")


@dataclass(slots=True, eq=False)
class _Pause:
    limit_ns: int = PAUSE_NS_MAX
    threads: set[int] | None = None  # those that existed when it began, once known. Any later one was started by us


_pauses: set[_Pause] = set()


class LongCalls:
    """Notices when one thread is late, and pauses the application's threads for it.

    Until the pause has begun, this thread can be preempted after any call, and then waits for another long one. So the
    steps are chained by iterators, which run them all within a single C call.
    """

    def __init__(self, on_stall: Callable[[int], object] = lambda _: None) -> None:
        """`on_stall` is called with the length of each stall in milliseconds, once its pause has begun."""
        self.is_pausing = False
        self._on_stall = on_stall
        self._due_ns = self._pause_end_ns = math.inf
        self._is_urgent = False
        self._wary_polls = 0
        self._pause = _Pause()
        self._steps = [(_pauses.add, self._pause), *_SETUPS[_TOOL_IDS[0]]]

    def poll(self, poll: Callable[[Any], list[Any]], timeout_ms: int | None, *, is_urgent: bool) -> list[Any]:
        """Return `poll(timeout_ms)`, and check the time around it. `is_urgent` says whether a delay could do harm."""
        stall_ns = STALL_NS * switch_interval.crowding
        if (now_ns := awake_ns()) - self._due_ns >= stall_ns and self._is_urgent:
            self.check()
            timeout_ms = 0  # the caller computed it before the stall
        self._is_urgent = is_urgent
        self._due_ns = math.inf if timeout_ms is None else now_ns + 1_000_000 * timeout_ms
        if now_ns >= self._pause_end_ns:
            self.end_pause()
        if not is_urgent:
            return poll(timeout_ms)
        late_ns = self._due_ns + stall_ns
        if self._wary_polls and not self.is_pausing:
            late_ns, self._wary_polls = 0, self._wary_polls - 1
        if_late = compress([self._steps], map(partial(lt, late_ns), iter(awake_ns, None)))
        results: list[list[Any]] = []
        try:
            results += starmap(call, chain([(poll, timeout_ms)], chain.from_iterable(if_late)))
        except ValueError:  # the tool ID is in use
            if not results:
                raise
        if len(results) > 1:
            self._begin_pause()
            self.check()
        else:
            self._due_ns = min(self._due_ns, awake_ns())
        return results[0]

    def check(self) -> None:
        """Call this after anything else that may have given up the GIL."""
        if (stall_ns := (now_ns := awake_ns()) - self._due_ns) < 0:
            self._due_ns = now_ns
        elif stall_ns >= STALL_NS * switch_interval.crowding and self._is_urgent:
            self._pause.limit_ns = min(int(stall_ns // PAUSE_DIVISOR), PAUSE_NS_MAX)
            self._begin_pause()
            self._due_ns, self._wary_polls = now_ns, WARY_POLLS
            self._on_stall(int(stall_ns // 1_000_000))

    def _begin_pause(self) -> None:
        _pauses.add(self._pause)
        _intercept()
        self._pause.threads = set(sys._current_frames())  # noqa: SLF001 - it is documented, and knows every thread
        self.is_pausing, self._pause_end_ns = True, awake_ns() + self._pause.limit_ns

    def end_pause(self) -> None:
        _pauses.discard(self._pause)
        self.is_pausing, self._pause_end_ns, self._pause.threads = False, math.inf, None
        _stop_intercepting()


def _wait(*_: object) -> None:
    if is_internal_thread():
        return
    thread, began_ns = _get_thread_id(), awake_ns()
    for pause in list(_pauses):
        while pause in _pauses and ((threads := pause.threads) is None or thread in threads):
            if awake_ns() - began_ns < pause.limit_ns:
                native.sleep(0.001)
            else:  # its thread may be asleep, or may not exist in a forked child
                _pauses.discard(pause)
    _stop_intercepting()


_SETUPS: Final[dict[int, list[tuple[Any, ...]]]] = {
    tool_id: [
        (sys.monitoring.use_tool_id, tool_id, _TOOL),
        *[(sys.monitoring.register_callback, tool_id, event, _wait) for event in _EVENTS],
        (sys.monitoring.set_events, tool_id, sum(_EVENTS)),
    ]
    for tool_id in _TOOL_IDS
}


def _intercept() -> None:
    """Have every thread call `_wait`."""
    for tool_id in _TOOL_IDS:
        try:
            list(starmap(call, _SETUPS[tool_id]))
        except ValueError:
            if sys.monitoring.get_tool(tool_id) not in (_TOOL, None):
                continue
        return


def _stop_intercepting() -> None:
    """Unless a pause is left, free the ID, after which code runs at full speed again."""
    for tool_id in _TOOL_IDS:
        if not _pauses and sys.monitoring.get_tool(tool_id) == _TOOL:
            sys.monitoring.free_tool_id(tool_id)
            if _pauses:  # one has just begun, and found the ID still in use
                _intercept()
