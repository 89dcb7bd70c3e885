"""The decisions of a cached lock: whose turn it is, whether the lease can serve another block, and when to release it.

Invariants:
- Blocks run one at a time, in the order in which they joined. Only the first turn may use or replace the lease.
- A block starts only while more than a third of the lease's TTL remains (P3, P8).
- Apart from its first block, a lease serves none after its tenure, whether or not any notice arrives (P7).
- The lease is never released under a block.

`review` runs where the protocol runs. The other methods run in user threads, where a signal handler can raise at any
point, so they take no lock: each step is atomic, and `leave` can be repeated. `review` retires the lease and then
checks for turns, whereas a block joins and then checks for retirement, so at least one of them sees the other.
"""

from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from itertools import chain
from typing import Final

from ....core import limits
from ....core.wire.resources import Resource
from ..protocol import Protocol
from ..records import LeaseRecord

REVIEW_INTERVAL_MS_MIN: Final = 20
"""The shortest interval between checks on a lease that is in use."""


class Turn:
    """One block's position in the local queue. `wake` is called, perhaps repeatedly, once it is first."""

    __slots__ = ("wake",)

    def __init__(self) -> None:
        self.wake: Callable[[], object] | None = None


@dataclass(slots=True, eq=False)
class _Entry[L]:
    lease: L
    record: LeaseRecord
    resources: tuple[Resource, ...]  # as granted; a block may downgrade the lease
    since_ms: int
    used_ms: int
    retired: bool = False  # it serves no further block


class LeaseCache[L]:
    """Shares one lease at a time among consecutive blocks. `L` is the object that the blocks receive."""

    def __init__(
        self, protocol: Protocol, *, idle_ms: int, tenure_ms: int, run_soon: Callable[[Callable[[], object]], None]
    ) -> None:
        """`run_soon` runs a step where the protocol runs, without waiting for it."""
        self.protocol = protocol
        self._idle_ms = idle_ms
        self._tenure_ms = tenure_ms
        self._run_soon = run_soon
        self._turns: OrderedDict[Turn, None] = OrderedDict()
        self._entry: _Entry[L] | None = None

    @property
    def first(self) -> Turn | None:
        """The turn that may run its block, if there is any."""
        # `chain` creates the iterator inside `next`, where no other thread can invalidate it.
        return next(chain(self._turns), None)

    def join(self, turn: Turn) -> None:
        self._turns[turn] = None

    def leave(self, turn: Turn, now_ms: int, *, failed: bool = False) -> None:
        """End a turn, or withdraw it.

        A turn that `failed` while it was first retires the lease. The lease may be half released or acquired, or the
        block may have left writes in flight, which only a new token can fence off (P5).
        """
        entry = self._entry
        if entry is not None and self.first is turn:
            entry.used_ms = now_ms
            entry.record.set_in_use(False)
            if failed:
                entry.retired = True
        self._turns.pop(turn, None)
        if (first := self.first) is not None:
            if first.wake is not None:
                first.wake()
        elif (entry := self._entry) is not None and (entry.retired or now_ms >= self._idle_until_ms(entry)):
            self._run_soon(self.review)

    # --- for the first turn only -------------------------------------------------------------------------------------

    def reuse(self, now_ms: int) -> L | None:
        """Return the cached lease if it can serve another block. Otherwise call `discard`, and acquire a new one."""
        entry = self._entry
        if entry is None or entry.retired or now_ms >= self._tenure_end_ms(entry) or not self._is_safe(entry, now_ms):
            return None
        return entry.lease

    def discard(self) -> None:
        """Release the cached lease, if there is one."""
        if (entry := self._entry) is not None:
            entry.retired = True
            self._run_soon(partial(self.protocol.release_in_background, entry.record))
            self._entry = None

    def keep(self, lease: L, record: LeaseRecord, now_ms: int) -> None:
        """Cache a lease that has just been granted."""
        self._entry = _Entry(lease, record, record.resources, now_ms, now_ms)
        record.set_in_use(False)  # until its first block starts
        self._run_soon(partial(self._watch, record))

    # --- where the protocol runs -------------------------------------------------------------------------------------

    def _watch(self, record: LeaseRecord) -> None:
        # No polling is needed, because the tenure bounds the effect of a lost notice. The hook also keeps the cache
        # alive for as long as the lease is held.
        record.contention_hooks += (partial(self.protocol.call_at, self.review, 0),)
        self.review()

    def review(self) -> None:
        """Release the lease if it is unused and should not be kept. Otherwise schedule the next review."""
        entry, now_ms = self._entry, self.protocol.now_ms
        if entry is None:
            return
        if not self._turns and now_ms >= self._idle_until_ms(entry):
            entry.retired = True
        if entry.retired and not self._turns:
            self.protocol.release_in_background(entry.record)
        if entry.record.has_ended:
            entry.record.contention_hooks = ()  # the cycle would keep the client alive
        elif now_ms < (idle_until_ms := self._idle_until_ms(entry)):
            self.protocol.call_at(self.review, idle_until_ms)
        elif now_ms < (tenure_end_ms := self._tenure_end_ms(entry)):  # after that, `leave` asks for a review
            interval_ms = max(self._idle_ms, REVIEW_INTERVAL_MS_MIN)
            self.protocol.call_at(self.review, min(now_ms + interval_ms, tenure_end_ms))

    # --- rules -------------------------------------------------------------------------------------------------------

    def _is_safe(self, entry: _Entry[L], now_ms: int) -> bool:
        record = entry.record
        return record.resources is entry.resources and not self.protocol.is_nearly_over(record, now_ms)

    def _tenure_end_ms(self, entry: _Entry[L]) -> int:
        if entry.record.contended:
            return entry.since_ms + min(self._tenure_ms, limits.CONTENDED_TENURE_MS_MAX)
        return entry.since_ms + self._tenure_ms

    def _idle_until_ms(self, entry: _Entry[L]) -> int:
        """Return when the lease is released unless another block joins."""
        if entry.record.contended:
            return 0
        return min(entry.used_ms + self._idle_ms, entry.since_ms + self._tenure_ms)
