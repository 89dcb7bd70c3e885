"""Lets a client repeat a rate limit's refusal during a flood, instead of costing the service a log entry for each.

This can only refuse, so it never lets a limit be exceeded (P16 in docs/reference/guarantees.md). It takes no lock,
which a fork or an interrupt could leave held. Threads that race can lose a record, which costs another request.
"""

from collections import deque
from dataclasses import dataclass
from typing import ClassVar, Final

FLOOD_REFUSALS: Final = 10
"""This many refusals of one limit within `REPEAT_MS` are a flood. The service can easily afford fewer."""

REPEAT_MS: Final = 1_000
"""How long a refusal is repeated. That bounds how late a client notices a permit that another one has given back."""

LIMITS_MAX: Final = 4_096
"""How many refused limits are remembered. A client cannot send ten requests a second for each of so many."""

COSTS_MAX: Final = 16
"""How many refusals are remembered for one limit. Each applies only to its own cost and higher ones."""

Limit = tuple[str, tuple[str, ...], int, int]
"""A namespace, a path, a limit and a window."""


@dataclass(slots=True)
class _Refusal:
    cost: int
    asked_ms: int
    retry_after_ms: int
    received_ms: int
    is_refreshing: bool = False

    def is_current(self, now_ms: int) -> bool:
        return now_ms - self.asked_ms < min(REPEAT_MS, self.retry_after_ms)  # the service decided after `asked_ms`


class _Pressure:
    def __init__(self) -> None:
        self.refused_ms: deque[int] = deque(maxlen=FLOOD_REFUSALS)
        self.refusals: list[_Refusal] = []  # highest cost first


class Refusals:
    """The recent refusals of one client. All times are on its own clock."""

    _skips: ClassVar[int] = 0

    def __init__(self) -> None:
        self._by_limit: dict[Limit, _Pressure] = {}
        self._freed_ms: dict[tuple[str, tuple[str, ...]], int] = {}
        self._all_freed_ms = -1
        self._skips_seen = self._skips

    def repeat(self, limit: Limit, cost: int, now_ms: int) -> int:
        """Return the time to wait with which to refuse a call, or 0 if it must ask the service."""
        if (pressure := self._by_limit.get(limit)) is None:
            return 0
        if self._skips_seen != (skips := self._skips):
            self._on_all_freed(now_ms)
            self._skips_seen = skips
        if len(pressure.refused_ms) < FLOOD_REFUSALS or now_ms - pressure.refused_ms[0] >= REPEAT_MS:
            return 0
        freed_ms = self._freed_ms.get(limit[:2], self._all_freed_ms)
        matches = [
            it for it in pressure.refusals if it.cost <= cost and it.asked_ms > freed_ms and it.is_current(now_ms)
        ]
        if not matches:
            return 0
        closest = matches[0]
        if now_ms - closest.asked_ms >= REPEAT_MS // 2 and not closest.is_refreshing:
            closest.is_refreshing = True  # one caller asks early, or all threads would ask once the refusal expires
            return 0
        pressure.refused_ms.append(now_ms)
        return closest.retry_after_ms - max(0, now_ms - closest.received_ms)

    def record(self, limit: Limit, cost: int, retry_after_ms: int, *, asked_ms: int, now_ms: int) -> None:
        """Remember a refusal by the service."""
        if (pressure := self._by_limit.get(limit)) is None:
            if len(self._by_limit) >= LIMITS_MAX:
                self._by_limit.clear()
            pressure = self._by_limit[limit] = _Pressure()
        pressure.refused_ms.append(now_ms)
        others = [other for other in pressure.refusals if other.cost != cost and other.is_current(now_ms)]
        refusals = [_Refusal(cost, asked_ms, retry_after_ms, now_ms), *others]
        pressure.refusals = sorted(refusals, key=lambda refusal: -refusal.cost)[-COSTS_MAX:]

    def on_granted(self, limit: Limit, cost: int) -> None:
        """Forget the refusals that a permit has proved to be out of date."""
        if (pressure := self._by_limit.get(limit)) is not None:
            pressure.refusals = [refusal for refusal in pressure.refusals if refusal.cost > cost]

    def on_freed(self, namespace: str, path: tuple[str, ...], now_ms: int) -> None:
        """Ignore all refusals of a name so far, including those that other threads have yet to record."""
        if len(self._freed_ms) >= LIMITS_MAX:
            self._on_all_freed(now_ms)
        self._freed_ms[namespace, path] = now_ms

    def _on_all_freed(self, now_ms: int) -> None:
        self._all_freed_ms = now_ms
        self._freed_ms.clear()

    @classmethod
    def on_time_skipped(cls) -> None:
        """Have every client in this process ignore its refusals so far, because a test has skipped time."""
        cls._skips += 1
