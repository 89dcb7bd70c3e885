"""The state of a watch, without any I/O: what to ask and when, and what to report, each event once and in order.

Events are read from the service, which returns them in order and says which ones it no longer keeps. The event feed
only tells that there is something to read, so a message that it loses costs time, never an event.
"""

from collections import deque
from collections.abc import Sequence
from typing import Final

from ...core import limits
from ...core.value import value
from ...core.wire.events import Event
from ...core.wire.validation import check, check_flag
from .. import operations
from ..operations import Events, PreparedRequest
from ..plain import plain
from ..resources import Name, path_of


@value
class Missed:
    """The service does not keep the events from revision `first` to `last` any more, so they cannot be told."""

    first: int
    last: int

    @property
    def count(self) -> int:
        """How many they are."""
        return self.last - self.first + 1


WatchEvent = Event | Missed
"""An item that a watch yields."""

LOOK_AGAIN_S: Final = 5.0
"""How often the service is asked while the feed is silent: the feed port of the only living node may not be
reachable."""

LOOK_FIRST_S: Final = 0.1
"""The first wait without an event. It doubles each time, since the feed may have been connected just after the first
event."""

RETRY_S: Final = 0.5
"""How long to wait after a request without an answer."""

READ_S: Final = 0.5
"""The least time for an answer, however short the caller's timeout is. Otherwise repeated calls with a timeout of 0
would never return an event."""


class WatchState:
    """The state of a watch. Everything that happened up to `revision` was returned to the user."""

    def __init__(self, namespace: str, name: Name | None, since: int | None, *, below: bool) -> None:
        """Begin after revision `since`; None: now."""
        since = plain(since)
        self.namespace = "" if name is None else namespace
        self.path = () if name is None else path_of(name)
        check_flag("below", below)
        self.below = below or name is None
        self._name = name
        self._read = since  # up to where it was read; None before it is known what now is
        self._untold: deque[WatchEvent] = deque()
        self._hinted = 0
        self._catching_up = True
        self._look_after = LOOK_FIRST_S
        self.revision = since or 0
        check(self._request_since(0 if since is None else since).operation)  # refused before anything is begun

    def __str__(self) -> str:
        name = "everything" if self._name is None else repr("/".join(self.path))
        return f"{name} and below" if self.below and self._name is not None else name

    @property
    def due(self) -> bool:
        """Whether there is something to ask, as far as is known."""
        return self._catching_up or self._read is None or self._hinted > self._read

    @property
    def begun(self) -> bool:
        """Whether it is known from where on it tells."""
        return self._read is not None

    def next_request(self) -> PreparedRequest[Events]:
        return operations.latest_revision() if self._read is None else self._request_since(self._read)

    def _request_since(self, revision: int) -> PreparedRequest[Events]:
        return operations.events_since(self.namespace, self._name, revision, below=self.below)

    def take(self, page: Events) -> None:
        """Take in an answer."""
        if self._read is None:
            self._read = self.revision = page.revision
            self._catching_up = self._hinted > page.revision
            return
        if page.revision < self._read:
            # the revisions start again: this cluster was made anew, or restored from a backup
            self._read, self._hinted, self._catching_up = 0, 0, True
            return
        if page.missed > self._read:
            self._untold.append(Missed(self._read + 1, page.missed))
        self._untold += page.events
        full = len(page.events) >= limits.EVENT_PAGE_MAX or page.revision - self._read >= limits.LIST_SEARCH_MAX
        self._catching_up = full or (self._catching_up and bool(page.events))
        self._read = page.revision

    def hint(self, events: Sequence[Event]) -> None:
        """Learn from the feed that something has happened."""
        concerning = [each for each in events if each.concerns(self.namespace, self.path, below=self.below)]
        self._hinted = max([self._hinted, *[event.revision for event in concerning]])

    def look(self) -> None:
        """Have the service asked, although no event is known."""
        self._catching_up = True

    def look_after(self) -> float:
        """Return after how many seconds of silence to ask the service; the time grows with each call."""
        after = self._look_after
        self._look_after = min(2 * after, LOOK_AGAIN_S)
        return after

    def next(self) -> WatchEvent | None:
        """Return what to report next; None if there is nothing."""
        if not self._untold:
            self.revision = self.revision if self._read is None else self._read
            return None
        told = self._untold.popleft()
        self.revision = told.last if isinstance(told, Missed) else told.revision
        return told
