"""Decides how much new work a leader takes on, so that renewals, expiry and consensus never queue for long (P13)."""

from collections import Counter
from collections.abc import Mapping
from typing import Protocol

from . import limits
from .effects import ClientConnection
from .rate_limit import can_overdraw
from .wire.commands import Claim, Operation
from .wire.traits import TRAITS


class _Pending(Protocol):
    @property
    def connection(self) -> ClientConnection: ...

    @property
    def session(self) -> int: ...


class LoadShedder:
    """Limits the requests in flight to a window that the leader can work off in time, and claims to the pace of expiry.

    Only the time that the node spends working counts. Waiting for a disk or a peer is not load, since refusing requests
    would not shorten it. One command is timed at a time, so an unloaded leader keeps no record per request.
    """

    def __init__(self, pending: Mapping[int, _Pending]) -> None:
        self.window = limits.SHED_WINDOW_IDLE
        self.busiest: tuple[str, ...] = ()
        """The clients with the most requests in flight at the last refusal, if that was recent."""
        self._pending = pending
        self._counts: Counter[bytes] | None = None  # of pending requests by client, computed on demand
        self._sample: tuple[int, int, int] | None = None  # tag, `busy_ms` at its submission, requests in flight then
        self._backlog_since_ms: int | None = None
        self._claims_left = 0  # how many more claims to admit during a backlog
        self._applied_tag = self._now_ms = self._refused_ms = 0

    @property
    def backlog_ms(self) -> int:
        """How long the state has had a backlog without a break."""
        since_ms = self._backlog_since_ms  # other threads read this
        return 0 if since_ms is None else self._now_ms - since_ms

    def record_applied(self, tag: int) -> None:
        self._applied_tag, self._counts = max(tag, self._applied_tag), None

    def record_slots(self, count: int, *, has_backlog: bool) -> None:
        """Record that slots were applied. During a backlog, each earns fewer new claims than it can end."""
        if not has_backlog:
            self._backlog_since_ms = None
            return
        if self._backlog_since_ms is None:
            self._backlog_since_ms = self._now_ms
        self._claims_left = count * max(1, limits.ENTRY_WORK_MAX // limits.WORK_PER_CLAIM)

    def tick(self, now_ms: int, busy_ms: int, submitted_tag: int) -> None:
        """Adapt the window. `submitted_tag` is that of the last command submitted by this tick, or 0."""
        self._now_ms = now_ms
        if self.busiest and now_ms - self._refused_ms >= limits.SHED_MEMORY_MS:
            self.busiest = ()
        if self._sample:
            tag, since_ms, depth = self._sample
            worked_ms, is_applied = busy_ms - since_ms, tag <= self._applied_tag
            affordable = depth * limits.SHED_WAIT_MS // max(1, worked_ms)
            if worked_ms > limits.SHED_WAIT_MS:
                self.window = min(self.window, max(limits.SHED_WINDOW_MIN, affordable))
            elif is_applied and self.window < limits.SHED_WINDOW_IDLE:
                # A few requests say little about the leader's speed, so they only count once the overload is over.
                grown = max(self.window, affordable) if self.busiest else limits.SHED_WINDOW_IDLE
                self.window = min(grown, limits.SHED_WINDOW_IDLE)
            if is_applied:
                self._sample = None
        if submitted_tag and not self._sample:
            self._sample = submitted_tag, busy_ms, len(self._pending)

    def has_room(self, client: bytes, operation: Operation) -> bool:
        """Return whether the leader can take a request. Beyond the window, each client gets an equal share."""
        is_paced = self._backlog_since_ms is not None and not self._claims_left and type(operation) is Claim
        if len(self._pending) < self.window and not is_paced:
            return True
        if TRAITS[type(operation)].urgent or can_overdraw(operation):
            return True
        if self._counts is None:
            self._counts = Counter([pending.connection.identity for pending in self._pending.values()])
        has_share = self._counts[client] * len(self._counts) < self.window
        if has_share and not is_paced and len(self._pending) < limits.SHED_WINDOW_MAX:
            return True
        if not self.busiest or self._now_ms - self._refused_ms >= limits.SHED_WAIT_MS:
            self._refused_ms = self._now_ms
            connections = {pending.connection.identity: pending for pending in self._pending.values()}
            top = self._counts.most_common(3)
            self.busiest = tuple(f"{_describe(connections[key])} ({count})" for key, count in top if key in connections)
        return False

    def record_submitted(self, client: bytes, operation: Operation) -> None:
        if self._counts is not None:
            self._counts[client] += 1
        if self._claims_left and type(operation) is Claim:
            self._claims_left -= 1


def _describe(request: _Pending) -> str:
    client = request.connection
    name = f"session {request.session}" if request.session else f"connection {client.identity.hex()[-16:]}"
    return f"{name} of {client.key_name} at {client.address}" if client.key_name else name
