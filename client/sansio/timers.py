"""The client's current time and next wake-up, which all parts of the protocol share, and the callbacks that it owes."""

import heapq
from collections.abc import Callable


class Timers:
    """`Protocol` sets the time, and recomputes the wake-up in each tick. The other parts only bring it forward."""

    __slots__ = ("now_ms", "wake_ms")

    def __init__(self) -> None:
        self.now_ms = 0
        self.wake_ms: int | None = None

    def wake_by(self, at_ms: int | None) -> None:
        """Ensure that `wake_ms` is no later than `at_ms`."""
        if at_ms is not None and (self.wake_ms is None or at_ms < self.wake_ms):
            self.wake_ms = at_ms


class Schedule:
    """Callbacks, each with one time. Every cached lock in use has one, so a tick must not visit them all."""

    def __init__(self) -> None:
        self._last_number = 0
        self._numbers: dict[Callable[[], None], int] = {}
        self._entries: dict[int, tuple[int, Callable[[], None]]] = {}  # the time and callback of each number
        self._heap: list[tuple[int, int]] = []  # times and numbers; an entry is stale if its time has been replaced

    def __len__(self) -> int:
        return len(self._entries)

    def set(self, callback: Callable[[], None], at_ms: int) -> None:
        self._last_number += 1
        number = self._numbers.setdefault(callback, self._last_number)
        self._entries[number] = at_ms, callback
        heapq.heappush(self._heap, (at_ms, number))
        if len(self._heap) > 2 * len(self._entries):
            self._rebuild_heap()

    def clear(self) -> None:
        self._numbers, self._entries, self._heap = {}, {}, []

    def next_due_ms(self) -> int | None:
        while self._heap:
            at_ms, number = self._heap[0]
            if number in self._entries and self._entries[number][0] == at_ms:
                return at_ms
            heapq.heappop(self._heap)
        return None

    def run_due(self, now_ms: int) -> None:
        """Call those that are due, in the order in which they were added. What they add waits for the next call."""
        due = set()
        try:
            while (at_ms := self.next_due_ms()) is not None and at_ms <= now_ms:
                due.add(heapq.heappop(self._heap)[1])
            for number in sorted(due):
                if (entry := self._entries.pop(number, None)) is not None:  # an earlier one may have closed the client
                    del self._numbers[entry[1]]
                    entry[1]()
        except BaseException:  # an event loop goes on after Ctrl-C, and must then call the others
            self._rebuild_heap()
            raise

    def _rebuild_heap(self) -> None:
        self._heap = sorted([(at_ms, number) for number, (at_ms, _) in self._entries.items()])
