"""The state machine of a watch: it decides when to poll, and yields each event once and in order.

Events are always read from the service, which returns them in order and reports any that it has already discarded. The
event feed only hints that there is something to read, so a lost feed message delays an event but never drops it.
"""

from collections import deque
from collections.abc import Callable, Sequence
from typing import Final

from ...core import limits
from ...core.text import format_name
from ...core.value import value
from ...core.wire.events import Event
from ...core.wire.validation import check_flag, check_operation
from .. import operations
from ..normalization import normalize
from ..operations import Events, PreparedRequest
from ..resources import Name, to_path
from .cluster import NO_HISTORY, History


@value
class Missed:
    """A gap in a watch: the service no longer retains the events from revision `first` to `last`.

    Attributes:
        reset: whether the cluster was restored or replaced instead, so that nothing learned from earlier events still
            holds. The range is then empty, and the watch continues with the new cluster's events after `last`.
    """

    first: int
    last: int
    reset: bool = False

    @property
    def count(self) -> int:
        """The number of missed events."""
        return self.last - self.first + 1


WatchEvent = Event | Missed
"""An item that a watch yields."""

POLL_INTERVAL_MAX_S: Final = 5.0
"""The longest interval between polls. Silence on the feed does not mean that nothing has happened: its node may be cut
off from the others."""

POLL_INTERVAL_NO_FEED_S: Final = 0.5
"""The longest interval while no feed is connected, as when a container publishes only the client port. It bounds the
delay of an event, but each poll is a request that goes through the log."""

POLL_INTERVAL_MIN_S: Final = 0.1
"""The initial poll interval, which grows fourfold each time. It is short because a subscription may take effect just
too late for the first event."""

POLL_GRID_S: Final = 0.5
"""Watches poll at multiples of this, or of half their interval, so that requests share packets and log entries."""

RETRY_S: Final = 0.5
"""How long to wait before retrying a failed request."""

MIN_REQUEST_TIMEOUT_S: Final = 0.5
"""The minimum timeout for a request, however short the caller's timeout is. Without it, repeated calls with a timeout
of 0 would never return an event."""

UNREAD_HINTS_MAX: Final = 100
"""After this many hints between two requests, the feed stops decoding events for a watch that has a poll due."""


class WatchState:
    """The state of a watch. Every event up to `revision` has been returned to the user.

    The feed's thread sets `has_feed`, and calls `hint`, `hint_blindly` and `note_lost_hints`. Everything else belongs
    to the reader.
    """

    def __init__(self, namespace: str, name: Name | None, since: int | None, *, below: bool) -> None:
        """Start after revision `since`, or at the current revision if it is None."""
        since = normalize(since)
        self.namespace = "" if name is None else namespace
        self.path = () if name is None else to_path(name)
        check_flag("below", below)
        self.below = below or name is None
        self._name = name
        self._cursor = since  # the last revision read; None until the current one is known
        self._history: History | None = None  # the one that the cursor belongs to; None until it is known
        self._pending: deque[WatchEvent] = deque()
        self.is_wanted: Callable[[Event], bool] = lambda _: True  # whether an event on the feed is worth a poll
        self.backlog_max: int | None = None  # this many unread events are skipped, and reported as missed
        self._skipped_after: int | None = None
        self.has_feed = True  # whether hints are arriving
        self.has_lost_hints = False
        self._hinted_revision = 0  # the latest wanted event on the feed
        self._unwanted_revision = 0
        self._unread_hints = 0
        self._has_blind_hint = False  # only a request that begins later clears it
        self._is_reading = False  # whether a request is under way
        self._is_checking_feed = False  # whether only the timer of an idle watch has called for the poll
        self._catching_up = True
        self._poll_interval_s = POLL_INTERVAL_MIN_S
        self.revision = since or 0
        check_operation(self._request_since(0 if since is None else since).operation)  # reject invalid arguments early

    def __str__(self) -> str:
        name = "everything" if self._name is None else format_name(self.path)
        return f"{name} and below" if self.below and self._name is not None else name

    @property
    def is_poll_due(self) -> bool:
        """Whether the service may have events that have not been read yet."""
        if self._catching_up or self._has_blind_hint:
            return True
        return self._cursor is None or self._hinted_revision > self._cursor

    @property
    def is_unread(self) -> bool:
        """Whether a poll has long been due, so that no event could change what the reader does next."""
        return self._unread_hints >= UNREAD_HINTS_MAX and not self._is_reading and self.is_poll_due

    @property
    def needs_reader(self) -> bool:
        """Whether a waiting reader should wake up."""
        return self.has_lost_hints or self.is_poll_due

    @property
    def has_started(self) -> bool:
        """Whether the starting revision is known."""
        return self._cursor is not None

    def next_request(self) -> PreparedRequest[Events]:
        if self._cursor is None:
            return operations.latest_revision(self.namespace, self._name, below=self.below)
        return self._request_since(self._cursor)

    def _request_since(self, revision: int) -> PreparedRequest[Events]:
        return operations.events_since(self.namespace, self._name, revision, below=self.below, limit=self.backlog_max)

    def begin_request(self, history: History) -> None:
        """Note that a request is about to be sent. The starting revision belongs to the history at the first one."""
        self._history = self._history or history
        self._is_reading, self._unread_hints = True, 0
        if self._has_blind_hint:
            self._catching_up = True  # its revision is unknown, so read to the end
            self._has_blind_hint = False

    def reveals_missing_hint(self, page: Events) -> bool:
        """Return whether a response, not yet handled, has an event that the feed should have announced."""
        if not (self._is_checking_feed and self.has_feed):
            return False
        heard = max(self._hinted_revision, self._unwanted_revision)
        return True in [event.revision > heard and self.is_wanted(event) for event in page.events]

    def handle_page(self, page: Events, history: History = NO_HISTORY) -> None:
        """Handle the response to `next_request`. Without `history`, a new cluster's revisions could pass as ours."""
        is_replaced = self._history is not None and not history.continues(self._history)
        self._history = history
        self._is_reading = self._is_checking_feed = False
        if self._cursor is None:
            if self._skipped_after is not None:
                self._pending.append(Missed(self._skipped_after + 1, page.revision))
            self._cursor = self.revision = page.revision
            self._catching_up = self._hinted_revision > page.revision
            return
        if not self._cursor and page.missed > page.start:
            self._cursor = page.start  # the reader wants all events, and the gap says that it cannot have them
        if is_replaced or not page.start <= self._cursor <= page.revision:  # the cursor is another cluster's
            self._cursor, self._hinted_revision, self._catching_up = page.start, 0, True
            self._unwanted_revision = 0
            # Not a new type, because existing readers take anything but a `Missed` for an event.
            self._pending.append(Missed(page.start + 1, page.start, reset=True))
            return
        if len(page.events) == self.backlog_max:
            self._skipped_after, self._cursor = self._cursor, None
            self._hinted_revision = self._unwanted_revision = 0  # the next response may come from a restored cluster
            return
        if page.missed > self._cursor:
            self._pending.append(Missed(self._cursor + 1, page.missed))
        self._pending += page.events
        is_full = len(page.events) >= limits.EVENT_PAGE_MAX or page.revision - self._cursor >= limits.LIST_SEARCH_MAX
        # Reading until a page is empty would never end while unwanted events keep coming.
        has_reached_feed = self._cursor < self._unwanted_revision <= page.revision
        self._catching_up = is_full or (self._catching_up and bool(page.events) and not has_reached_feed)
        self._cursor = page.revision

    def hint(self, events: Sequence[Event]) -> None:
        """Note the latest wanted revision on the feed, so that the watch reads up to it."""
        self._unread_hints += len(events)
        for event in events:
            if not event.concerns(self.namespace, self.path, below=self.below):
                continue
            # Not `max`, which could write back a revision that the reader has just reset.
            if self.is_wanted(event):
                if event.revision > self._hinted_revision:  # noqa: PLR1730
                    self._hinted_revision = event.revision
            elif event.revision > self._unwanted_revision:
                self._unwanted_revision = event.revision

    def hint_blindly(self) -> None:
        """Note an event that was not decoded. A request that is under way may be too early for it."""
        self._has_blind_hint = True

    def note_lost_hints(self) -> None:
        """Note that the feed may have left out events, or may do so in the next moments."""
        self.has_lost_hints = True

    def restart_polling(self, now: float) -> float:
        """Poll as often as a new watch does, to make up for lost hints. Return the latest time for the next poll."""
        self.has_lost_hints, self._poll_interval_s = False, POLL_INTERVAL_MIN_S
        return self.schedule_poll(now)

    def schedule_poll(self, now: float) -> float:
        """Return the time of the next poll, in seconds on the clock of `now`."""
        interval = self.next_poll_interval()
        at = now + interval
        return at - at % min(interval / 2, POLL_GRID_S)

    def request_poll(self) -> None:
        """Force a poll even though the feed has announced no event."""
        self._is_checking_feed = not self.is_poll_due and self._poll_interval_s >= POLL_INTERVAL_MAX_S
        self._catching_up = True

    def next_poll_interval(self) -> float:
        """Return the seconds until the next poll. The interval grows with each call."""
        interval = self._poll_interval_s
        self._poll_interval_s = min(4 * interval, POLL_INTERVAL_MAX_S)
        return interval if self.has_feed else min(interval, POLL_INTERVAL_NO_FEED_S)

    def pop_event(self) -> WatchEvent | None:
        """Return the next item to report, or None if there is none."""
        if not self._pending:
            self.revision = self.revision if self._cursor is None else self._cursor
            return None
        event = self._pending.popleft()
        self.revision = event.last if isinstance(event, Missed) else event.revision
        return event
