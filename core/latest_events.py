"""Finds the latest events of a name, although nodes read their history only forwards.

The search steps back through the revisions one window at a time. The windows start small, for a busy name, and grow to
what a node scans for one page, for a quiet name on a busy cluster.
"""

from collections.abc import Generator
from dataclasses import replace
from typing import Final

from . import limits
from .bookkeeping import Listing
from .value import frozen
from .wire.codec import INT_MAX
from .wire.commands import ReadEvents
from .wire.events import Event
from .wire.results import EventPage

WINDOWS_MAX: Final = 12
"""Bounds the work of one search, to about a tenth of a full archive. The caller continues from `LatestEvents.rest`."""


@frozen
class LatestEvents:
    """Events up to `revision`, newest first.

    Earlier ones can be found by searching up to `rest`, unless that is 0. `has_gaps` means that the search came across
    revisions that are no longer retained.
    """

    events: tuple[Event, ...]
    revision: int
    rest: int
    has_gaps: bool


def find_latest_events(
    namespace: str, path: tuple[str, ...], count: int, upto: int = INT_MAX, *, below: bool = False
) -> Generator[ReadEvents, EventPage, LatestEvents]:
    """Find up to `count` events of a path or, if it is empty, of a whole namespace. Renewals are left out.

    With `below`, the events of the paths under it count too.
    """
    query, listing = ReadEvents(namespace, path, below or not path, 0, limits.EVENT_PAGE_MAX), Listing(path)
    latest = yield replace(query, after=INT_MAX, limit=1)
    revision = end = min(upto, latest.cursor)
    floor = max(latest.start, (yield replace(query, limit=1)).missed_upto)
    found: list[Event] = []
    size, windows, has_gaps = count, 0, False
    while end > floor and len(found) < count and windows < WINDOWS_MAX:
        start = cursor = max(floor, end - size)
        events: list[Event] = []
        missed_upto = 0
        while cursor < end:
            page = yield replace(query, after=cursor, limit=min(end - cursor, query.limit))
            events += [
                event
                for event in page.events
                if event.revision <= end and event.kind != "renewed" and listing.shows_event(event)
            ]
            del events[:-count]
            missed_upto = max(missed_upto, page.missed_upto)
            if page.cursor <= cursor:  # the cluster has been replaced
                break
            cursor = page.cursor
        found += reversed(events)
        has_gaps |= missed_upto > start
        if missed_upto >= end:  # a gap costs nothing to read, and may be of any length
            size *= 2
        else:
            size, windows = min(2 * size, limits.LIST_SEARCH_MAX), windows + 1
        end = start
    if len(found) >= count:
        end = found[count - 1].revision - 1
    is_done = end <= floor
    return LatestEvents(
        tuple(found[:count]), revision, 0 if is_done else end, has_gaps or (is_done and floor > latest.start)
    )
