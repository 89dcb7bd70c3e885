"""Past events, for readers that resume from a revision.

The latest events are in memory. They are saved with the state and sent along with snapshots. Older ones, except
renewals, are in an archive on the node's disk, which the actor reads on request. Neither is replicated state: the log
gives every node the same events at the same revisions, but nodes may differ in how many they retain.
"""

from bisect import bisect_right
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import islice
from operator import attrgetter
from typing import NamedTuple

from ... import limits
from ...wire.commands import ReadEvents
from ...wire.events import Event, EventOrRun, RenewalRun, count_events, decode_events
from ...wire.results import EventPage
from ..containers.work import DECODING_COST, EXPANSION_COST, PATH_COST, ROW_COST, Meter, Sliced
from ..quotas.size import FRAME_BYTES
from ..records import StateHeader
from .recent_reads import RecentReads, Span
from .watched_names import WatchedNames


def revision_before(item: EventOrRun) -> int:
    """Return the revision that precedes an event, or the first event of a run."""
    return item.revision - count_events(item)


class ArchivedBatch(NamedTuple):
    """All events but renewals from revision `after + 1` to `last`, as encoded by `encode_events`."""

    after: int
    last: int
    events: bytes


@dataclass(slots=True)
class ArchiveRead:
    """A request for the first few batches that end after a revision. A gap between batches means lost events."""

    after: int
    batches: Sequence[ArchivedBatch] = ()
    """The actor sets this before the next tick."""


class PageBuilder:
    """Collects the events that match a query and are visible to the reader. `cursor` is the last revision examined."""

    def __init__(
        self, query: ReadEvents, can_see: Callable[[str, tuple[str, ...]], bool], meter: Meter, header: StateHeader
    ) -> None:
        self.meter = meter
        self._start = header.start_revision
        # Revision 0 stands for the beginning, whatever its number. Only a restored cluster had a history before that.
        self._is_from_beginning = not query.after and not header.is_restored
        self.cursor = self._after = self._start if self._is_from_beginning else query.after
        self.query = query
        self._can_see = can_see
        self._names = [name.encode() for name in (query.namespace, *query.path)] if query.namespace else []
        self._matches: list[Event] = []
        self._events: list[Event] = []  # the matches that the reader may see
        self._size = self._missed_upto = 0
        self._is_closed = False

    def is_full(self) -> bool:
        is_large = len(self._events) >= self.query.limit or self._size >= limits.PAGE_BYTES_FOR_CLIENTS
        return is_large or self._is_closed

    @property
    def revisions_left(self) -> int:
        """How far the page must still reach. Clients take an empty page that covers less as the end of the history."""
        return max(self._after, self._missed_upto) + limits.LIST_SEARCH_MAX - self.cursor

    @property
    def span(self) -> Span:
        """What has been examined since the last gap."""
        after = max(self._after, self._missed_upto)
        return Span(after, self.cursor, [event for event in self._matches if event.revision > after])

    def may_match(self, encoded: bytes) -> bool:
        """Return False if these encoded events lack one of the query's names, so that they need not be decoded."""
        return all(name in encoded for name in self._names)

    def skip_gap(self, last: int) -> None:
        """Report the events up to `last` as missed. A gap precedes a page's events, so it may have to end the page."""
        if last <= self.cursor or self.is_full():
            return
        if self._events:
            self._is_closed = True
        else:
            self.cursor = self._missed_upto = last

    def scan(self, events: Iterable[Event], last: int) -> None:
        """Advance to revision `last`, or until the page is full."""
        if self.is_full():
            return
        query = self.query
        for event in events:  # a reader may see every event, so one that does not match must cost little
            if event.revision > last:
                break
            if event.revision <= self.cursor:
                continue
            self.meter.work += 1
            self.cursor = event.revision
            if event.concerns(query.namespace, query.path, below=query.below):
                self._matches.append(event)
                self._add_if_visible(event)
                if self.is_full():
                    return
        self.cursor = max(self.cursor, last)

    def _add_if_visible(self, event: Event) -> None:
        paths = (event.path, *event.others)
        if any(self._can_see(event.namespace, path) for path in paths):
            self._events.append(event)
            self._size += sum(len(segment.encode()) for path in paths for segment in path) + len(event.why.encode())
            self._size += FRAME_BYTES * len(event.others)  # many short paths are slow to encode
            self.meter.work += ROW_COST + PATH_COST * len(event.others)

    def build(self, latest: int) -> EventPage:
        start = 0 if self._is_from_beginning and not self._missed_upto else self._start  # or readers would see a reset
        return EventPage(tuple(self._events), min(self.cursor, latest), self._missed_upto, start)


class History:
    """Consecutive events that end at the current revision.

    A run counts as the events that it stands for, so the oldest run may be retained only in part.
    """

    __slots__ = ("_items", "_recent_reads", "_watched", "archive_reads", "archived_upto")

    def __init__(self) -> None:
        self._items: deque[EventOrRun] = deque()
        self._recent_reads = RecentReads()
        self._watched = WatchedNames()
        self.archived_upto: int | None = None
        """The last revision written to the archive, if there is one. Later events stay here, however many there are."""
        self.archive_reads: list[ArchiveRead] = []
        """The requests that the actor has yet to serve."""

    def __len__(self) -> int:
        if not self._items:
            return 0
        oldest, latest = self._items[0], self._items[-1].revision
        return latest - max(revision_before(oldest), self._evictable_upto(latest))

    def _evictable_upto(self, latest: int) -> int:
        revision = latest - limits.EVENTS_RETAINED
        return revision if self.archived_upto is None or revision < self.archived_upto else self.archived_upto

    def add(self, items: Sequence[EventOrRun]) -> None:
        if items:
            self._items.extend(items)
            if self._watched.notes:
                self._watched.add(items)
            evicted_upto = self._evictable_upto(items[-1].revision)
            while self._items[0].revision <= evicted_upto:
                self._items.popleft()

    def restore(self, items: Sequence[EventOrRun], revision: int) -> None:
        """Replace the history with the longest contiguous suffix of `items` that ends at `revision`."""
        self._items.clear()
        self._recent_reads = RecentReads()
        self._watched = WatchedNames()
        evicted_upto = revision - limits.EVENTS_RETAINED
        for item in reversed(items):
            if item.revision != revision or revision <= evicted_upto:
                break
            self._items.appendleft(item)
            revision -= count_events(item)

    def inherit(self, earlier: History, revision: int) -> None:
        """Prepend the events that the node had before it installed a snapshot, if there is no gap in between."""
        start = revision_before(self._items[0]) if self._items else revision
        own = [item for item in earlier.after(0) if item.revision <= start]
        if own and own[-1].revision == start:
            self.restore([*own, *self._items], revision)

    def after(self, revision: int) -> list[EventOrRun]:
        """Return the events and runs in memory that end after `revision`."""
        items = list(islice(reversed(self._items), len(self._items) - self._find_after(revision)))
        items.reverse()
        return items

    def _find_after(self, revision: int) -> int:
        return bisect_right(self._items, revision, key=attrgetter("revision"))

    def _evicted_upto(self, if_empty: int) -> int:
        return self._items[-1].revision - len(self) if self._items else if_empty

    def read_recent(self, page: PageBuilder) -> None:
        """Begin the page with what earlier reads of the same name have found, and with the events noted since."""
        self._read_noted(page)
        if (span := self._recent_reads.find(page.query, page.cursor)) is not None:
            page.scan(span.events, min(span.last, page.cursor + page.revisions_left))
            self._read_noted(page)

    def _read_noted(self, page: PageBuilder) -> None:
        """Look only at the events that concern a watched name, for as long as they are in memory."""
        if not self._items or (revisions := self._watched.find(page.query, page.cursor)) is None:
            return
        for revision in revisions:
            if revision <= self._evicted_upto(revision) or page.is_full():
                page.scan((), revision - 1)
                return
            item = self._items[self._find_after(revision - 1)]
            if isinstance(item, RenewalRun):
                page.meter.work += EXPANSION_COST * item.count
            page.scan(item.expand(page.cursor) if isinstance(item, RenewalRun) else [item], revision)
        page.scan((), self._items[-1].revision)

    def read_archive(self, page: PageBuilder) -> Sliced[None]:
        """Fill the page with events that are no longer in memory. More of them may be evicted at each yield."""
        if self.archived_upto is None:
            return
        while page.cursor < self._evicted_upto(self.archived_upto) and page.revisions_left > 0 and not page.is_full():
            self.archive_reads.append(read := ArchiveRead(page.cursor))
            page.meter.work += limits.QUERY_WORK_PER_TURN  # pays for the read, and ends the turn so that it can happen
            yield
            for batch in read.batches:
                # Stop where memory begins, because only memory has the renewals.
                evicted_upto = self._evicted_upto(self.archived_upto)
                self._scan_batch(page, batch, min(batch.last, evicted_upto))
                if page.is_full() or batch.last >= evicted_upto:
                    break
                if page.meter.work >= limits.QUERY_WORK_PER_TURN:
                    yield
            if page.cursor == read.after:  # nothing could be read
                page.skip_gap(self._evicted_upto(self.archived_upto))

    @staticmethod
    def _scan_batch(page: PageBuilder, batch: ArchivedBatch, last: int) -> None:
        page.skip_gap(min(batch.after, last))
        if page.is_full():
            return
        events = decode_events(batch.events) if page.may_match(batch.events) else []
        if events is None:
            page.skip_gap(last)
        else:
            page.meter.work += DECODING_COST * len(events)
            page.scan((event for event in events if isinstance(event, Event)), last)

    def page(self, page: PageBuilder, latest: int, in_batch: int = 0) -> EventPage:
        """Complete the page from memory.

        `latest` is the current revision. The last `in_batch` revisions belong to the batch being applied, so their
        events are not in the history yet.
        """
        if page.revisions_left > 0:
            page.skip_gap(self._evicted_upto(latest - in_batch))
        last = page.cursor + page.revisions_left
        if self._items and page.cursor < self._items[-1].revision:
            page.scan(self._iter_events(page, last), min(self._items[-1].revision, last))
        query = page.query
        if query.path or (query.namespace and query.after <= latest):  # not if it only asks for a namespace's revision
            self._watched.watch(query, self._items[-1].revision if self._items else latest - in_batch)
        self._recent_reads.add(page.query, page.span)
        return page.build(latest)

    def _iter_events(self, page: PageBuilder, last: int) -> Iterator[Event]:
        """Yield the events after the page's cursor. Skip the runs that cannot match, and stop at one beyond `last`."""
        for item in islice(self._items, self._find_after(page.cursor), None):
            if not isinstance(item, RenewalRun):
                yield item
            elif max(page.cursor, revision_before(item)) >= last:
                return
            elif page.may_match(item.leases):
                page.meter.work += EXPANSION_COST * item.count
                yield from item.expand(page.cursor)
