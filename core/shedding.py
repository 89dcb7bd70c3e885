"""Decides which new work an overloaded leader refuses, so that upkeep and consensus never queue for long."""

from collections import Counter, OrderedDict
from collections.abc import Mapping
from typing import Protocol

from . import limits
from .effects import ClientConnection
from .rate_limit import can_overdraw
from .wire.commands import Claim, Operation, Withdraw
from .wire.requests import Request
from .wire.traits import TRAITS


class _Pending(Protocol):
    @property
    def connection(self) -> ClientConnection: ...

    @property
    def session(self) -> int: ...


class LoadShedder:
    """Limits the requests in flight to a window that drains in time. Beyond it, each client gets an equal share.

    It times one command at a time, so an unloaded leader keeps no record per request.
    """

    def __init__(self, pending: Mapping[int, _Pending]) -> None:
        self.window = limits.SHED_WINDOW_IDLE
        self.busiest: tuple[str, ...] = ()
        """The clients with the most requests in flight at the last refusal, if that was recent."""
        self._pending = pending
        self._places = _Places()
        self._counts: Counter[bytes] | None = None  # of pending requests by client, computed on demand
        self._sample: tuple[int, int, int] | None = None  # tag, time of submission, requests in flight then
        self._applied_tag = self._unloaded_ms = self._now_ms = self._refused_ms = 0

    def record_applied(self, tag: int) -> None:
        self._applied_tag, self._counts = max(tag, self._applied_tag), None

    def tick(self, now_ms: int, submitted_tag: int) -> None:
        """Adapt the window. `submitted_tag` is that of the last command submitted by this tick, or 0."""
        self._now_ms = now_ms
        if self._sample:
            tag, since_ms, depth = self._sample
            waited_ms, is_applied = now_ms - since_ms, tag <= self._applied_tag
            target_ms = max(limits.SHED_WAIT_MS, 3 * self._unloaded_ms)
            drained = depth * target_ms // max(1, waited_ms)
            if is_applied and depth <= limits.SHED_WINDOW_MIN // 4:  # too few to show how fast the leader is
                self._record_unloaded(waited_ms)
                if len(self._pending) < limits.SHED_WINDOW_MIN and not self.busiest:
                    self.window = limits.SHED_WINDOW_IDLE
            elif is_applied:
                if waited_ms < self._unloaded_ms or (
                    self.window == limits.SHED_WINDOW_MIN and depth <= 2 * self.window
                ):
                    self._record_unloaded(waited_ms)
                self.window = max(limits.SHED_WINDOW_MIN, min(drained, 2 * self.window, limits.SHED_WINDOW_MAX))
            elif waited_ms > target_ms:
                self.window = max(limits.SHED_WINDOW_MIN, min(drained, self.window))
            if is_applied:
                self._sample = None
        if submitted_tag and not self._sample:
            self._sample = submitted_tag, now_ms, len(self._pending)
        if self._places.claims:
            self._places.expire(now_ms)
        if self.busiest and now_ms - self._refused_ms >= limits.SHED_MEMORY_MS:
            self.busiest = ()

    def _record_unloaded(self, waited_ms: int) -> None:
        """Record a wait that shedding would not shorten. One slow commit must not raise the estimate much."""
        self._unloaded_ms = min(waited_ms, (15 * (self._unloaded_ms or waited_ms) + waited_ms + 15) // 16)

    def keep_place(self, client: bytes, request: Request) -> None:
        """Record that an admitted request was refused after all."""
        self._places.add(client, request, self._now_ms)

    def admit(self, client: bytes, request: Request) -> bool:
        """Return whether to submit a request."""
        if len(self._pending) < self.window and not self._places.claims:
            return True
        operation = request.operation
        if type(operation) is Withdraw:
            for number in operation.numbers:
                self._places.remove(client, number)
        if TRAITS[type(operation)].urgent or can_overdraw(operation):
            return True
        if self._places.would_overtake(client, request) or not self._take_share(client):
            self._places.add(client, request, self._now_ms)
            return False
        self._places.remove(client, request.number)
        return True

    def _take_share(self, client: bytes) -> bool:
        if len(self._pending) < self.window:
            return True
        if self._counts is None:
            self._counts = Counter([pending.connection.identity for pending in self._pending.values()])
        if self._counts[client] * len(self._counts) < self.window and len(self._pending) < limits.SHED_WINDOW_MAX:
            self._counts[client] += 1
            return True
        if not self.busiest or self._now_ms - self._refused_ms >= limits.SHED_WAIT_MS:
            self._refused_ms = self._now_ms
            connections = {pending.connection.identity: pending for pending in self._pending.values()}
            top = self._counts.most_common(3)
            self.busiest = tuple(f"{_describe(connections[key])} ({count})" for key, count in top if key in connections)
        return False


def _describe(request: _Pending) -> str:
    client = request.connection
    name = f"session {request.session}" if request.session else f"connection {client.identity.hex()[-16:]}"
    return f"{name} of {client.key_name} at {client.address}" if client.key_name else name


class _Places:
    """Remembers refused claims, so that a client's later ones do not overtake them (P7).

    Only claims that may overlap wait for each other, because older clients retry in no particular order.
    """

    def __init__(self) -> None:
        self.claims: OrderedDict[tuple[bytes, int], tuple[int, list[str]]] = OrderedDict()  # -> (refused at, roots)
        self._lines: dict[bytes, dict[str, dict[int, None]]] = {}  # client -> root -> request numbers
        self._count = 0

    def would_overtake(self, client: bytes, request: Request) -> bool:
        if not (lines := self._lines.get(client)) or not (roots := _list_roots(request.operation)):
            return False
        overlapping = lines if "" in roots else ("", *roots)  # the empty path is a prefix of every other
        return any(
            request.acked_below <= number < request.number for root in overlapping for number in lines.get(root, ())
        )

    def add(self, client: bytes, request: Request, now_ms: int) -> None:
        self.remove(client, request.number)
        if (roots := _list_roots(request.operation)) and self._count + len(roots) <= limits.SHED_PLACES_MAX:
            self.claims[client, request.number] = now_ms, roots
            self._count += len(roots)
            for root in roots:
                self._lines.setdefault(client, {}).setdefault(root, {})[request.number] = None

    def remove(self, client: bytes, number: int) -> None:
        _, roots = self.claims.pop((client, number), (0, []))
        self._count -= len(roots)
        for root in roots:
            lines = self._lines[client]
            del lines[root][number]
            if not lines[root]:
                del lines[root]
            if not lines:
                del self._lines[client]

    def expire(self, now_ms: int) -> None:
        while self.claims and now_ms - self.claims[key := next(iter(self.claims))][0] >= limits.SHED_MEMORY_MS:
            self.remove(*key)


def _list_roots(operation: Operation) -> list[str]:
    """Return the first segments of the claimed paths."""
    resources = operation.resources if type(operation) is Claim else ()
    return list({"".join(resource.path[:1]): None for resource in resources})
