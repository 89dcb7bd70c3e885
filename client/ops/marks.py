"""Describes marks alike for the CLI and the HTTP API. Times are in seconds."""

from dataclasses import replace
from operator import attrgetter
from typing import Any

from ...core.wire.quota_periods import find_margin_ms
from ...core.wire.results import MarkInfo, MarkPage
from .serialization import location_fields


def find_whole_mark(page: MarkPage) -> MarkInfo | None:
    """Return the mark that is not a permit, from the page of a single name."""
    return next((mark for mark in page.marks if not mark.units), None)


def serialize_mark(mark: MarkInfo, clock_ms: int) -> dict[str, Any]:
    return {
        **location_fields(mark.namespace, mark.path),
        "holder": mark.holder,
        "token": mark.token,
        "units": mark.units or None,
        "set_ago": max(0, clock_ms - mark.since_ms) / 1000,
        "ends_in": max(0, mark.ends_at_ms - clock_ms) / 1000,
    }


def serialize_name_marks(page: MarkPage, path: tuple[str, ...], clock_ms: int) -> dict[str, Any]:
    """Return a name's `mark` and the window of its `rate_limit`, which may be None, and the periods of its `quotas`."""
    mark, permit = find_whole_mark(page), next((row for row in page.marks if row.units and row.path == path), None)
    periods = sorted([row for row in page.marks if row.path != path], key=attrgetter("ends_at_ms"))
    if permit and (margin_ms := find_margin_ms(path)):  # the name is itself that of a period
        periods, permit = [replace(permit, units=page.units, ends_at_ms=permit.ends_at_ms - margin_ms)], None
    quotas = [
        {"period": row.path[-1].partition("@")[2], "units": row.units, "resets_in": (row.ends_at_ms - clock_ms) / 1000}
        for row in periods
        if row.ends_at_ms > clock_ms
    ]
    window = {
        "units": page.units,
        "waiting": page.waiting,
        "per": permit and (permit.ends_at_ms - permit.since_ms) / 1000,
        "next_free_in": permit and max(0, permit.ends_at_ms - clock_ms) / 1000,
    }
    return {
        "mark": mark and serialize_mark(mark, clock_ms),
        "rate_limit": window if permit or page.waiting else None,
        "quotas": quotas,
    }
