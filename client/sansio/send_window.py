"""Numbers requests, and limits how many and how much data are in flight. The others wait in order."""

from collections import OrderedDict, deque
from itertools import chain, takewhile

from ...core import limits
from ...core.pacing import Window
from ...core.wire.commands import (
    REQUEST_NUMBERS_PER_ATTACH,
    Claim,
    ClaimAny,
    ClaimPermits,
    Operation,
    ReadResult,
    Transact,
)
from ...core.wire.traits import TRAITS, Kind
from .calls import BUSY, Call
from .timers import Timers

WINDOW = limits.REPLIES_PER_SESSION_MAX // 4
"""The maximum number of requests in flight; the rest are queued. The service caches four times as many responses per
session. Urgent requests, which keep leases and sessions alive, may use twice the window, and releases half as much
again.

While one write is unfinished, the service must cache the responses to all later ones. New writes therefore wait once
that cache is half full, and releases at three quarters, which leaves the rest to renewals."""

BURST_START, BURST_MEMORY_MS = 128, 1_000
"""A burst of new work starts with this many requests, and adds one per response, which doubles it per round trip. The
client's renewals cannot overtake what it has sent, and a slow leader takes seconds to read the full windows of a few
clients. A burst that follows another within this time continues at that one's size."""

DATA_WINDOW_BYTES_MIN, DATA_WINDOW_BYTES_MAX = limits.DATA_BYTES_MAX, WINDOW * limits.DATA_BYTES_MAX
"""The range of the data that may be in flight. It adapts to the link, since a renewal cannot overtake what was sent."""

REQUESTS_PER_PACKET = 256

DATA_BYTES_PER_PACKET = limits.PACKET_BYTES_MAX // 2
"""A packet is full once its requests carry this much data. This leaves room for the last request and all names."""

SLOW_GROWTH, SLOW_GROWTH_FROM = 0.125, 16
"""A limit that the leader has lowered grows by one with each response, which doubles it per round trip. From this size
until it is twice what the leader accepted, it grows more slowly, or a busy leader would refuse every other request."""

RETRIED_CLAIMS_MAX = 4
"""Up to this many refused claims are retried rather than given up. Withdrawing them would use up a request quota."""

HOPELESS_MS = 1_000
"""A claim with less time left than this is unlikely to get an overloaded leader's response before its deadline."""

_BYTES_PER_RESOURCE, _BYTES_PER_SEGMENT = 10, 3
"""The most that the encoding adds to the text of a pool's names."""

_URGENT, _UPKEEP, _NEW_WORK = range(3)
_PRIORITIES = {
    kind: _URGENT if traits.urgent else _UPKEEP if traits.upkeep else _NEW_WORK for kind, traits in TRAITS.items()
}
_WRITES = frozenset(kind for kind, traits in TRAITS.items() if traits.kind is Kind.WRITE)


class SendWindow:
    """Renewals go before releases, and releases before new work.

    A burst of new work speeds up with the responses, and slows down only when the leader says so: a late response
    may just as well mean a slow disk or link.
    """

    def __init__(self, timers: Timers) -> None:
        self.in_flight: dict[int, Call] = {}  # in order of their numbers
        self.due: deque[Call] = deque()  # to be sent now; some may have finished since
        self.unacknowledged: set[int] = set()  # requests that have left the window, but whose replies are still needed
        self.data_in_flight = 0
        self.data_window = Window(DATA_WINDOW_BYTES_MIN, DATA_WINDOW_BYTES_MAX)
        self._timers = timers
        self._last_number = 0
        self._cached: deque[int] = deque()  # the numbers of the writes whose replies the service has to keep
        self._queues: tuple[OrderedDict[Call, None], ...] = OrderedDict(), OrderedDict(), OrderedDict()  # by priority
        self._deferred: dict[int, Call] = {}  # new work that has a number, but must wait for its turn again
        self._work_count = 0  # of the new work in flight, including the deferred
        self._work_limit: float = WINDOW  # how much of it may be sent
        self._burst_limit = BURST_START  # the same, by the responses so far
        self._burst_ends_ms = 0
        self._slow_until = 0
        self._paused_until_ms = 0

    def add(self, call: Call) -> None:
        """Number a call and make it due, or queue it."""
        call.data_bytes = _count_data_bytes(call.operation)
        priority = _PRIORITIES[type(call.operation)]
        if not self._queues[priority] and self._has_room(call, priority):
            self._admit(call, priority)
            return
        if len(self.in_flight) >= self._burst_limit or len(self._cached) >= 2 * WINDOW:
            call.delay_reason = "too many requests are in flight from this client; start fewer calls at once"
        else:
            call.delay_reason = BUSY if self._work_limit < WINDOW else "earlier data is still being sent"
        self._queues[priority][call] = None

    def remove(self, call: Call) -> bool:
        """Take a call out of the window or its queue. Return False if it was in neither."""
        priority = _PRIORITIES[type(call.operation)]
        if not call.number:
            return self._queues[priority].pop(call, True) is None
        if self.in_flight.pop(call.number, None) is None:
            return False
        self.data_in_flight -= call.data_bytes
        assert self.data_in_flight >= 0 if self.in_flight else self.data_in_flight == 0
        if priority == _NEW_WORK:
            if (self._work_count >= BURST_START or self._queues[_NEW_WORK]) and not call.abandoned:
                self._burst_limit = min(self._burst_limit + 1, WINDOW)
                self._burst_ends_ms = self._timers.now_ms + BURST_MEMORY_MS
            self._work_count -= 1
            if self._deferred.pop(call.number, None) is None and self._work_limit < WINDOW and not call.abandoned:
                self.grow()
        return True

    def grow(self) -> None:
        is_slow = SLOW_GROWTH_FROM <= self._work_limit < self._slow_until
        self._work_limit = min(self._work_limit + (SLOW_GROWTH if is_slow else 1), WINDOW)

    def resend(self, call: Call) -> None:
        """Make a call in flight due again, as soon as the leader's load allows."""
        if (self._deferred or self._work_limit < WINDOW) and _PRIORITIES[type(call.operation)] == _NEW_WORK:
            self._deferred[call.number], call.awaited_from = call, ""
        else:
            self.due.append(call)

    def slow_down(self, refused: int, for_ms: int) -> None:
        """Pause new work because the leader has refused a request, and then try one more than it has accepted."""
        if self._timers.now_ms >= self._paused_until_ms:
            self._paused_until_ms = self._timers.now_ms + for_ms
            # The leader reads in order, so it has accepted the earlier requests. Later ones may still be unread.
            accepted = sum(
                number < refused and number not in self._deferred and _PRIORITIES[type(call.operation)] == _NEW_WORK
                for number, call in self.in_flight.items()
            )
            self._work_limit = min(accepted + 1, WINDOW)
            self._slow_until = 2 * max(accepted + 1, SLOW_GROWTH_FROM)

    def defer(self, call: Call) -> bool:
        """Make refused new work wait for its turn again. Return False for other requests, which cannot wait."""
        if is_new_work := _PRIORITIES[type(call.operation)] == _NEW_WORK:
            self._deferred[call.number] = call
        return is_new_work

    def list_calls(self) -> list[Call]:
        return [*self.in_flight.values(), *chain(*self._queues)]

    def clear(self) -> None:
        self.in_flight, self.due, self._deferred = {}, deque(), {}
        for queue in self._queues:
            queue.clear()
        self.data_in_flight = self._work_count = 0

    def take_number(self) -> int:
        self._last_number += 1
        return self._last_number

    def acknowledge(self) -> int:
        """Return the number below which the service may discard its replies."""
        cached = self._cached
        while cached and cached[0] not in self.in_flight and cached[0] not in self.unacknowledged:
            cached.popleft()
        return cached[0] if cached else self._last_number

    def use_attachment(self, attach: int) -> None:
        """Continue with numbers that distinguish this attachment of a session from earlier ones."""
        self._last_number = attach * REQUEST_NUMBERS_PER_ATTACH + self._last_number % REQUEST_NUMBERS_PER_ATTACH

    def fill(self, *, has_leader: bool = True) -> None:
        """Make the deferred and queued calls due that there is room for, each in their order (P7)."""
        if self._work_limit < WINDOW:
            if not self._queues[_NEW_WORK] and not self._work_count:
                self._work_limit = WINDOW  # the leader will say if the next burst is too much
            elif has_leader and self._queues[_NEW_WORK]:
                self._give_up_hopeless()
        if self._timers.now_ms < self._paused_until_ms:
            self._timers.wake_by(self._paused_until_ms)
        elif self._deferred and (room := int(self._work_limit) - self._work_count + len(self._deferred)) > 0:
            self.due.extend([self._deferred.pop(number) for number in sorted(self._deferred)[:room]])
        for priority, queue in enumerate(self._queues):
            while queue and self._has_room(call := next(iter(queue)), priority):
                del queue[call]
                self._admit(call, priority)

    def _give_up_hopeless(self) -> None:
        """Fail the claims that have queued for most of their time, if a younger one can take their turn.

        Under overload, the head of the queue is always about to time out, and sending it would waste all capacity.
        """
        queue = self._queues[_NEW_WORK]
        if self._work_count - len(self._deferred) + 1 > self._work_limit:
            return
        newest = next(
            (call for call in reversed(queue) if type(call.operation) in (Claim, ClaimAny, ClaimPermits)), None
        )
        if newest is None or self._is_hopeless(newest):
            return
        refused = self._deferred.values() if len(self._deferred) > RETRIED_CLAIMS_MAX else ()
        for call in [*filter(self._is_hopeless, refused), *takewhile(self._is_hopeless, queue)]:
            if call.give_up is not None:
                call.give_up()

    def _is_hopeless(self, call: Call) -> bool:
        now_ms = self._timers.now_ms
        return call.give_up is not None and call.useful_until_ms - now_ms < min(now_ms - call.started_ms, HOPELESS_MS)

    def take_due(self) -> dict[int, Call]:
        """Remove and return as many due calls as fit into one packet."""
        calls: dict[int, Call] = {}
        due, data_bytes = self.due, 0
        while due and len(calls) < REQUESTS_PER_PACKET and data_bytes < DATA_BYTES_PER_PACKET:
            call = due.popleft()
            if call.number in self.in_flight and call.number not in calls:
                calls[call.number] = call
                data_bytes += call.data_bytes
        return calls

    def _has_room(self, call: Call, priority: int) -> bool:
        cached_max = (3 if priority == _UPKEEP else 2) * WINDOW
        if len(self._cached) >= cached_max and priority != _URGENT and type(call.operation) in _WRITES:
            self.acknowledge()
            if len(self._cached) >= cached_max:
                return False
        fits = (
            not call.data_bytes
            or not self.data_in_flight
            or self.data_in_flight + call.data_bytes <= self.data_window.size
        )
        if priority != _NEW_WORK:
            return fits and len(self.in_flight) < (2 * WINDOW if priority == _URGENT else WINDOW + WINDOW // 2)
        if self._deferred or self._work_count + 1 > self._work_limit or self._timers.now_ms < self._paused_until_ms:
            return False
        if call.data_bytes and self._queues[_UPKEEP]:  # or a large result might never find room
            return False
        return fits and len(self.in_flight) < WINDOW and self._work_count < self._burst_limit

    def _admit(self, call: Call, priority: int) -> None:
        call.number = self.take_number()
        self.in_flight[call.number] = call
        if type(call.operation) in _WRITES:
            self._cached.append(call.number)
        call.data_in_flight = self.data_in_flight = self.data_in_flight + call.data_bytes
        if priority == _NEW_WORK:
            if not self._work_count and self._timers.now_ms >= self._burst_ends_ms:
                self._burst_limit = BURST_START
            self._work_count += 1
        self.due.append(call)


def _count_data_bytes(operation: Operation) -> int:
    if type(operation) is Transact:
        return sum(len(getattr(step, "data", b"")) for step in operation.steps)
    if type(operation) is ClaimAny:  # its names can outweigh any data
        segments = [segment for resource in operation.resources for segment in resource.path]
        framing = _BYTES_PER_RESOURCE * len(operation.resources) + _BYTES_PER_SEGMENT * len(segments)
        return len(operation.data) + len("".join(segments).encode()) + framing
    if type(operation) is ReadResult and operation.bytes_max > limits.SMALL_RESULT_BYTES:
        return operation.bytes_max  # of its response
    return len(getattr(operation, "data", b""))
