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
from .lease_client import LeaseClient
from .permit import Permit
from .permit_requests import PermitRequest

DATE_CHECK_INTERVAL_MS: Final = 250
"""How often a call that waits for the next period reads the date, which can jump."""

RETRY_INTERVAL_MS: Final = 60_000
"""How often such a call asks the service, in case units were given back, or an operator has reset the quota."""


def take_by_calendar(
    client: LeaseClient, resources: tuple[Resource, ...], windows: Sequence[int | Calendar], wait_ms: int
) -> tuple[Permit, ...]:
    deadline_ms, may_queue = FOREVER if wait_ms == FOREVER else now_ms() + wait_ms, False
    while True:
        attempt = _Attempt(client, resources, windows)
        try:
            return attempt.send(deadline_ms if wait_ms else None, may_queue=may_queue)
        except (AcquireTimeout, Unavailable) as error:
            if isinstance(error, AcquireTimeout) and error.limit_name is not None:
                may_queue = attempt.handle_refusal(error, deadline_ms)
            elif now_ms() >= deadline_ms or isinstance(error, KeyRefused) or not attempt.has_run_out():
                raise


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
        self._stale_at_ms = now_ms() + min(min(self._ends_ms.values()) - wall_ms, limits.WAIT_MS_MAX)

    def has_run_out(self) -> bool:
        return now_ms() >= self._stale_at_ms

    def send(self, deadline_ms: int | None, *, may_queue: bool) -> tuple[Permit, ...]:
        """Only a sliding limit is worth a place in the queue, so a call first finds out which limit is full."""
        left_ms = 0 if deadline_ms is None else max(0, min(deadline_ms, self._stale_at_ms) - now_ms())
        give_up_ms = None if deadline_ms is None or may_queue else now_ms() + max(left_ms, RESPONSE_GRACE_MS)
        request = PermitRequest(self._client, (*self._resources,), (*self._windows_ms,), self._limits, give_up_ms)
        ends_ms = [self._ends_ms.get(each.path, 0) for each in self._resources]
        permits = request.send(left_ms if may_queue else 0)
        for permit, end_ms in zip(permits, ends_ms, strict=True):
            permit._period_end_ms = end_ms
        return permits

    def handle_refusal(self, error: AcquireTimeout, deadline_ms: int) -> bool:
        """Raise if the call cannot be served in time. Otherwise return whether it should queue, or has waited."""
        assert error.limit_name is not None
        assert error.retry_after is not None
        if (end_ms := self._ends_ms.get(path := error.limit_name)) is not None:
            error.limit_name = path[:-1]
            # A period that has room is still closed behind a waiter, and in the pause after a restore.
            if 1000 * error.retry_after >= end_ms - read_wall_ms():
                self._wait_for_end(next(each for each in self._resources if each.path == path), deadline_ms)
                return False
        if now_ms() >= deadline_ms:
            raise error
        return True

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
