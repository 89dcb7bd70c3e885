"""A ring buffer of recent events, for readers that resume from a revision.

The history is saved with the state and sent along with snapshots, but is not itself replicated state. The log gives
every node the same events at the same revisions, but nodes may differ in how many they retain.
"""

from bisect import bisect_right
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from operator import attrgetter

from .. import limits
from ..wire.commands import ReadEvents
from ..wire.events import Event, EventOrRun, RenewalRun, count_events
from ..wire.results import EventPage
from .size import FRAME_BYTES
from .work import EXPANSION_COST, Meter


class History:
    """Consecutive events that end at the current revision. Older events are reported as missed.

    A run counts as the events that it stands for, so the oldest run may be retained only in part.
    """

    __slots__ = ("_items",)

    def __init__(self) -> None:
        self._items: deque[EventOrRun] = deque()

    def __len__(self) -> int:
        if not self._items:
            return 0
        oldest = self._items[0]
        return min(self._items[-1].revision - oldest.revision + count_events(oldest), limits.EVENTS_RETAINED)

    def add(self, items: Sequence[EventOrRun]) -> None:
        if items:
            self._items.extend(items)
            evicted_upto = items[-1].revision - limits.EVENTS_RETAINED
            while self._items[0].revision <= evicted_upto:
                self._items.popleft()

    def restore(self, items: Sequence[EventOrRun], revision: int) -> None:
        """Replace the history with the longest contiguous suffix of `items` that ends at `revision`."""
        self._items.clear()
        evicted_upto = revision - limits.EVENTS_RETAINED
        for item in reversed(items):
            if item.revision != revision or revision <= evicted_upto:
                break
            self._items.appendleft(item)
            revision -= count_events(item)

    def after(self, revision: int) -> list[EventOrRun]:
        """Return the retained events and runs that end after `revision`."""
        items = list(islice(reversed(self._items), len(self._items) - self._find_after(revision)))
        items.reverse()
        return items

    def _find_after(self, revision: int) -> int:
        return bisect_right(self._items, revision, key=attrgetter("revision"))

    def _read_after(self, revision: int, meter: Meter) -> Iterator[Event]:
        for item in islice(self._items, self._find_after(revision), None):
            if isinstance(item, RenewalRun):
                meter.work += EXPANSION_COST * item.count
                yield from item.expand(revision)
            else:
                yield item

    def page(
        self,
        query: ReadEvents,
        latest: int,
        in_batch: int = 0,
        can_see: Callable[[str, tuple[str, ...]], bool] = lambda *_: True,
        meter: Meter | None = None,
    ) -> EventPage:
        """Return the next page of events that match the query and are visible to the reader.

        `latest` is the current revision. The last `in_batch` revisions belong to the batch being applied, so their
        events are not in the history yet. Expanding runs is charged to `meter`.
        """
        first = self._items[-1].revision - len(self) + 1 if self._items else latest - in_batch + 1
        missed_upto = first - 1 if query.after + 1 < first else 0
        events: list[Event] = []
        cursor, size = max(query.after, missed_upto), 0
        for event in islice(self._read_after(cursor, meter or Meter()), limits.LIST_SEARCH_MAX):
            if len(events) >= query.limit or size >= limits.PAGE_BYTES_FOR_CLIENTS:
                break
            if event.concerns(query.namespace, query.path, below=query.below) and any(
                can_see(event.namespace, path) for path in (event.path, *event.others)
            ):
                events.append(event)
                paths = (event.path, *event.others)
                size += sum(len(segment.encode()) for path in paths for segment in path) + len(event.why.encode())
                size += FRAME_BYTES * len(event.others)  # many short paths are slow to encode
            cursor = event.revision
        return EventPage(tuple(events), min(cursor, latest), missed_upto)
