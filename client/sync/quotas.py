# Generated from client/aio/quotas.py by tools/make_blocking.py: edit that file, then run `make format`.
"""Takes the permits of a call that has a quota among its limits. See `core.wire.quota_periods` for their names.

A request names one period, so it never waits beyond the end of that. A call that waits for the next period is in no
queue, because the service does not know the date.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from ...core import limits
from ...core.text import format_name
from ...core.wire.commands import FOREVER
from ...core.wire.quota_periods import find_margin_ms
from ...core.wire.resources import Resource
from ...core.wire.validation import check_path
from ..clock import now_ms, read_wall_ms
from ..errors import AcquireTimeout, KeyRefused, Unavailable, make_limit_refusal
from ..sansio.acquire import RESPONSE_GRACE_MS
from ..shared.marks.calendars import Calendar
from ..shared.marks.periods import LATE_MS_MAX
from .lease_client import LeaseClient
from .permit import Permit
from .permit_requests import PermitRequest

DATE_CHECK_INTERVAL_MS: Final = 250
"""How often a call that waits for the next period reads the date, which can jump."""

RETRY_INTERVAL_MS: Final = 60_000
"""How often such a call asks the service, in case units were given back, or an operator has reset the quota."""

QUEUE_SLACK_MS: Final = 1_000
"""For how long after its expected turn a call stays in a queue. It then asks again, since its quota may have filled."""


def take_by_calendar(
    client: LeaseClient, resources: tuple[Resource, ...], windows: Sequence[int | Calendar], wait_ms: int
) -> tuple[Permit, ...]:
    """Only a sliding limit is worth a place in a queue, so a call first finds out which limit is full."""
    deadline_ms, queue_ms = FOREVER if wait_ms == FOREVER else now_ms() + wait_ms, 0
    while True:
        attempt = _Attempt(client, resources, windows)
        try:
            if permits := attempt.send(deadline_ms if wait_ms else None, queue_ms):
                return permits
            queue_ms = 0
        except (AcquireTimeout, Unavailable) as error:
            if isinstance(error, AcquireTimeout) and error.limit_name is not None:
                queue_ms = attempt.handle_refusal(error, deadline_ms)
            elif now_ms() >= deadline_ms or isinstance(error, KeyRefused):
                raise
            else:  # an outage, which a claim that does not wait may report early
                client._connection.sleep(min(deadline_ms - now_ms(), DATE_CHECK_INTERVAL_MS) / 1000)


class _Attempt:
    """One request, for the periods of the moment at which it was made."""

    def __init__(self, client: LeaseClient, resources: tuple[Resource, ...], windows: Sequence[int | Calendar]) -> None:
        self._client, self._resources, self._windows_ms, self._limits = client, [], [], []
        self._ends_ms: dict[tuple[str, ...], int] = {}  # on the wall clock, by the name of the period
        wall_ms = read_wall_ms()
        for resource, window in zip(resources, windows, strict=True):
            if isinstance(window, Calendar):
                period = window.find_period(wall_ms)
                check_path(path := (*resource.path, period.segment))
                per_ms, left_ms, self._ends_ms[path] = find_margin_ms(path), period.end_ms - wall_ms, period.end_ms
            else:
                path, per_ms, left_ms = resource.path, window, 0
            self._resources.append(replace(resource, path=path))
            self._windows_ms.append(left_ms + per_ms)
            self._limits.append((client.namespace, path, resource.limit, per_ms))

    def send(self, deadline_ms: int | None, queue_ms: int) -> tuple[Permit, ...]:
        """Return no permits if the call has waited in a queue while the date jumped past one of its periods."""
        end_ms = min(self._ends_ms.values())
        left_ms = max(0, min((deadline_ms or 0) - now_ms(), end_ms - read_wall_ms(), limits.WAIT_MS_MAX))
        give_up_ms = None if deadline_ms is None or queue_ms else now_ms() + max(left_ms, RESPONSE_GRACE_MS)
        request = PermitRequest(self._client, (*self._resources,), (*self._windows_ms,), self._limits, give_up_ms)
        ends_ms = [self._ends_ms.get(each.path, 0) for each in self._resources]
        permits = request.send(min(left_ms, queue_ms))
        if queue_ms and read_wall_ms() >= end_ms + LATE_MS_MAX:
            request.withdraw()
            return ()
        for permit, each_ms in zip(permits, ends_ms, strict=True):
            permit._period_end_ms = each_ms
        return permits

    def handle_refusal(self, error: AcquireTimeout, deadline_ms: int) -> int:
        """Raise if the call cannot be served in time. Otherwise wait, or return for how long the call should queue."""
        assert error.limit_name is not None
        assert error.retry_after is not None
        retry_after_ms = round(1000 * error.retry_after)
        if (end_ms := self._ends_ms.get(path := error.limit_name)) is not None:
            error.limit_name = path[:-1]
            # A period that has room is still closed behind a waiter, and in the pause after a restore.
            if retry_after_ms >= end_ms - read_wall_ms():
                self._wait_for_end(next(each for each in self._resources if each.path == path), deadline_ms)
                return 0
        if now_ms() >= deadline_ms:
            raise error
        return retry_after_ms + retry_after_ms // 10 + QUEUE_SLACK_MS

    def _wait_for_end(self, full: Resource, deadline_ms: int) -> None:
        connection, retry_ms = self._client._connection, now_ms() + RETRY_INTERVAL_MS
        while (left_ms := self._ends_ms[full.path] - read_wall_ms()) > 0 and now_ms() < retry_ms:
            if now_ms() + left_ms > deadline_ms:
                raise make_limit_refusal(
                    f"{format_name(full.path[:-1])} has reached its limit of {full.limit} for this period, counting "
                    f"this call; it resets in {left_ms / 1000:.12g} s",
                    full.path[:-1],
                    left_ms,
                ) from None
            connection.sleep(min(left_ms, DATE_CHECK_INTERVAL_MS) / 1000)
            connection.check_open()
