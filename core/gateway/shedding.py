"""Decides how much new work a leader takes on, so that renewals, expiry and consensus never queue for long (P13)."""

from collections import Counter
from collections.abc import Mapping
from itertools import islice
from typing import Protocol

from .. import limits
from ..effects import ClientConnection
from ..wire.commands import Operation
from ..wire.traits import TRAITS
from .rate_limit import can_overdraw


class _Pending(Protocol):
    @property
    def connection(self) -> ClientConnection: ...

    @property
    def session(self) -> int: ...


class LoadShedder:
    """Limits the requests in flight to a window that the leader can work off in time.

    Only the time that the node spends working counts. Waiting for a disk or a peer is not load, since refusing requests
    would not shorten it. One command is timed at a time, so an unloaded leader keeps no record per request.
    """

    def __init__(self, pending: Mapping[int, _Pending]) -> None:
        self.window = limits.SHED_WINDOW_IDLE
        self.ceiling = limits.SHED_WINDOW_IDLE
        """A limit on the window that does not depend on how fast the leader works; see `ClaimPacer.window`."""
        self.busiest: tuple[str, ...] = ()
        """The clients with the most requests in flight at the last refusal, if that was recent."""
        self._pending = pending
        self._counts: Counter[bytes] | None = None  # of pending requests by client, computed on demand
        self._sample: tuple[int, int, int, int] | None = None  # tag; then the time, `busy_ms` and requests in flight
        self._applied_tag = self._now_ms = self._refused_ms = 0

    def record_applied(self, tag: int) -> None:
        self._applied_tag, self._counts = max(tag, self._applied_tag), None

    def tick(self, now_ms: int, busy_ms: int, submitted_tag: int) -> None:
        """Adapt the window. `submitted_tag` is that of the last command submitted by this tick, or 0."""
        self._now_ms = now_ms
        if self.busiest and now_ms - self._refused_ms >= limits.SHED_MEMORY_MS:
            self.busiest = ()
        if self._sample:
            tag, since_ms, busy_since_ms, depth = self._sample
            waited_ms, is_applied = now_ms - since_ms, tag <= self._applied_tag
            worked_ms = min(busy_ms - busy_since_ms, waited_ms)  # slow turns overlap
            allowed_ms = max(limits.SHED_WAIT_MS, waited_ms * limits.SHED_BUSY_PERCENT // 100)
            affordable = depth * allowed_ms // max(1, worked_ms)
            if worked_ms > allowed_ms:
                self.window = min(self.window, max(limits.SHED_WINDOW_MIN, affordable))
            elif is_applied and self.window < limits.SHED_WINDOW_IDLE:
                # A few requests say little about the leader's speed, so they only count once the overload is over.
                grown = max(self.window, min(affordable, 2 * self.window)) if self.busiest else limits.SHED_WINDOW_IDLE
                self.window = min(grown, limits.SHED_WINDOW_IDLE)
            if is_applied:
                self._sample = None
        if submitted_tag > self._applied_tag and not self._sample:
            self._sample = submitted_tag, now_ms, busy_ms, len(self._pending)

    def has_room(self, client: bytes, operation: Operation) -> bool:
        """Return whether the leader can take a request. Beyond the window, each client gets an equal share."""
        window = min(self.window, self.ceiling)
        if len(self._pending) < window or TRAITS[type(operation)].urgent or can_overdraw(operation):
            return True
        if self._counts is None:
            self._counts = Counter([pending.connection.identity for pending in self._pending.values()])
        if self._counts[client] * len(self._counts) < window and len(self._pending) < limits.SHED_WINDOW_MAX:
            self._counts[client] += 1
            return True
        if not self.busiest or self._now_ms - self._refused_ms >= limits.SHED_MEMORY_MS // 10:
            self._refused_ms = self._now_ms
            connections = {pending.connection.identity: pending for pending in self._pending.values()}
            top = self._counts.most_common(3)
            self.busiest = tuple(f"{_describe(connections[key])} ({count})" for key, count in top if key in connections)
        return False


def _describe(request: _Pending) -> str:
    client = request.connection
    name = f"session {request.session}" if request.session else f"connection {client.identity.hex()[-16:]}"
    return f"{name} of {client.key_name} at {client.address}" if client.key_name else name


class ClaimPacer:
    """Holds new claims back while the state has a backlog, so that each slot adds fewer than it can end.

    They wait in order, and count as in flight. Other requests overtake them, so a backlog delays no renewal.
    """

    def __init__(self) -> None:
        self.is_active = False
        self.backlog_ms = 0
        """How long the backlog has lasted."""
        self.window = limits.SHED_WINDOW_IDLE
        """The requests in flight that take as many slots at this pace as a full window does at full speed."""
        self.held: dict[int, bytes] = {}  # commands by tag, in order
        self._since_ms: int | None = None

    def tick(self, now_ms: int) -> None:
        """Time a backlog. Call this only while there is one."""
        if self._since_ms is None:
            self._since_ms = now_ms
        self.backlog_ms = now_ms - self._since_ms

    def release(self, slots: int, *, has_backlog: bool) -> list[bytes]:
        """Record that slots were applied, and return the claims to submit now."""
        self.is_active, count = has_backlog, len(self.held)
        if has_backlog:
            per_slot = max(1, limits.ENTRY_WORK_MAX // limits.WORK_PER_CLAIM)
            count = min(count, slots * per_slot)
            self.window = max(1, limits.SHED_WINDOW_IDLE * per_slot // limits.BATCH_COMMANDS_MAX)
        else:
            self.window, self.backlog_ms, self._since_ms = limits.SHED_WINDOW_IDLE, 0, None
        return [self.held.pop(tag) for tag in list(islice(self.held, count))]
