"""Paces a client that has lost its leader: it sends one probe at a time, and holds back other requests (P10)."""

from collections.abc import Callable, Collection, Iterable
from typing import Final

from ...core import limits
from ...core.wire.commands import Ping, Renew, RenewMany
from ...core.wire.traits import QUERIES
from .calls import NO_RESPONSE, Call
from .timers import Timers

BACKOFF_MS: Final = 15
"""The initial backoff for a request that no node accepted; it doubles up to `BACKOFF_MS_MAX`."""

BACKOFF_MS_MAX: Final = 80
"""An election takes tens to hundreds of milliseconds, so a longer backoff would prolong the outage."""

OUTAGE_RETRY_DIVISOR, OUTAGE_RETRY_MS_MAX = 40, 250
"""Once an outage has outlasted an election, the backoff grows to this fraction of its length, up to this limit."""

OUTAGE_SHARE: Final = 0.9
"""A search starts a little after the call that causes it. The call after that one must not wait all over again."""

QUICK_PROBE_MS: Final = 250
"""How long a call that was asked not to wait looks for a leader during an outage."""


class LeaderSearch:
    """A search lasts from the first sign that the target is not the leader until some node acts as one."""

    def __init__(self, timers: Timers, *, random: Callable[[], float], outage_ms: int) -> None:
        """A search that has failed for `outage_ms` counts as an outage."""
        self.is_active = False
        self.reason = NO_RESPONSE
        self.probe_at_ms: int | None = None  # None while a probe awaits its response
        self.probe_number = 0
        self.blank_number = 0  # for the probes that carry no call, so that a slow leader sees them as one request
        self._timers = timers
        self._random = random
        self._outage_ms = outage_ms
        self._since_ms = self._probed_at_ms = 0
        self._attempts = 0

    def schedule_probe(self, *, immediately: bool) -> None:
        """Start or continue the search."""
        now_ms = self._timers.now_ms
        if not self.is_active:
            self.is_active, self.reason, self.probe_at_ms = True, NO_RESPONSE, None
            self._since_ms, self._probed_at_ms, self._attempts, self.blank_number = now_ms, now_ms, 0, 0
        if immediately:
            self.probe_at_ms = now_ms
        elif self.probe_at_ms is None:
            floor_ms = min(OUTAGE_RETRY_MS_MAX, (now_ms - self._since_ms) // OUTAGE_RETRY_DIVISOR)
            self.probe_at_ms = now_ms + draw_backoff_ms(self._attempts, self._random(), floor_ms)
        self._timers.wake_by(self.probe_at_ms)

    def record_probe(self, number: int) -> None:
        if self._has_lapsed():
            self._since_ms, self._attempts = self._timers.now_ms, 0
        self.probe_number, self.probe_at_ms, self._probed_at_ms = number, None, self._timers.now_ms
        self._attempts += 1

    def record_refusal(self) -> None:
        """Note that the nodes reject the key. That is no outage: a call that was cut short would miss their verdict."""
        self._since_ms = self._timers.now_ms

    def finish(self) -> None:
        self.is_active, self.probe_number = False, 0

    def cut_short(self, call: Call) -> None:
        """During an outage, give a call that was asked not to wait only the time for a quick probe."""
        now_ms = self._timers.now_ms
        if self.is_active and now_ms - self._since_ms >= self._outage_ms * OUTAGE_SHARE and not self._has_lapsed():
            call.quick_deadline_ms = now_ms + QUICK_PROBE_MS
            self._timers.wake_by(call.quick_deadline_ms)
            if self.probe_at_ms is not None:
                self.probe_at_ms = min(self.probe_at_ms, max(now_ms, self._probed_at_ms + BACKOFF_MS_MAX))
                self._timers.wake_by(self.probe_at_ms)

    def get_deadline_ms(self, call: Call, deadline_ms: int | None) -> int | None:
        """Return when to give up a call. One that was cut short gets its whole time back once there is a leader."""
        is_short = self.is_active and call.quick_deadline_ms and call.started_ms > self._since_ms
        return min(deadline_ms, call.quick_deadline_ms) if is_short and deadline_ms is not None else deadline_ms

    def _has_lapsed(self) -> bool:
        """Return whether the client has had nothing to send for so long that it knows nothing about the service."""
        return not self._attempts or self._timers.now_ms - self._probed_at_ms > max(
            self._outage_ms, limits.RETRY_MS_MAX
        )


def select_renewals(calls: Iterable[Call]) -> list[Call]:
    """Return the renewals, which are not held back: each has a deadline that a round trip could cost it."""
    return [call for call in calls if isinstance(call.operation, Renew | RenewMany)]


def choose_probe(calls: Collection[Call]) -> list[Call]:
    """Return the calls to probe with, which saves them a round trip, or none if a blank probe is better."""
    if renewals := select_renewals(calls):
        return renewals
    call = min(calls, key=lambda call: type(call.operation) is Ping)  # the oldest (P7), but a leader delays pings
    may_be_large = call.data_bytes > limits.SMALL_MESSAGE_BYTES or (
        call.awaited_from and isinstance(call.operation, QUERIES)
    )
    return [] if may_be_large else [call]  # a copy or its response may still be crossing a slow link


def draw_backoff_ms(retries: int, random: float, floor_ms: int = 0) -> int:
    return int(max(floor_ms, min(BACKOFF_MS_MAX, BACKOFF_MS << min(retries, 8))) * (0.75 + 0.5 * random))
