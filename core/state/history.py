"""A ring buffer of recent events, for readers that resume from a revision.

The history is saved with the state and sent along with snapshots, but is not itself replicated state. The log gives
every node the same events at the same revisions, but nodes may differ in how many they retain.
"""

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from itertools import islice

from .. import limits
from ..wire.commands import ReadEvents
from ..wire.events import Event
from ..wire.results import EventPage
from .size import FRAME_BYTES


class History:
    """A contiguous run of events that ends at the current revision. Older events are reported as missed."""

    __slots__ = ("_events",)

    def __init__(self) -> None:
        self._events: deque[Event] = deque(maxlen=limits.EVENTS_RETAINED)

    def __len__(self) -> int:
        return len(self._events)

    def add(self, events: Iterable[Event]) -> None:
        self._events.extend(events)

    def restore(self, events: Sequence[Event], revision: int) -> None:
        """Replace the history with the longest contiguous suffix of `events` that ends at `revision`."""
        self._events.clear()
        # Slice first, because `appendleft` on a full deque would evict the newest event.
        for event in reversed(events[-limits.EVENTS_RETAINED :]):
            if event.revision != revision - len(self._events):
                break
            self._events.appendleft(event)

    def after(self, revision: int) -> list[Event]:
        """Return the retained events that are newer than `revision`."""
        if not self._events or self._events[-1].revision <= revision:
            return []
        count = min(self._events[-1].revision - revision, len(self._events))
        events = list(islice(reversed(self._events), count))
        events.reverse()
        return events

    def page(
        self,
        query: ReadEvents,
        latest: int,
        in_batch: int = 0,
        can_see: Callable[[str, tuple[str, ...]], bool] = lambda *_: True,
    ) -> EventPage:
        """Return the next page of events that match the query and are visible to the reader.

        `latest` is the current revision. The last `in_batch` revisions belong to the batch being applied, so their
        events are not in the history yet.
        """
        first = self._events[0].revision if self._events else latest - in_batch + 1
        missed_upto = first - 1 if query.after + 1 < first else 0
        start = min(max(0, query.after + 1 - first), len(self._events))  # the client may request any revision
        events: list[Event] = []
        cursor, size = max(query.after, missed_upto), 0
        for event in islice(self._events, start, start + limits.LIST_SEARCH_MAX):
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
