"""Remembers what the latest reads of the history have found, so that the watchers of one name share a scan.

Otherwise each of them would examine every event that came before the name was watched, as after a change of leader.
"""

from typing import Final, NamedTuple

from ...wire.commands import ReadEvents
from ...wire.events import Event
from .watched_names import Name, get_name

NAMES_MAX: Final = 256
EVENTS_PER_NAME_MAX: Final = 8


class Span(NamedTuple):
    """The events that concern a name from revision `after + 1` to `last`, including those that a reader may not see."""

    after: int
    last: int
    events: list[Event]


class RecentReads:
    """One span for each of the names that were read last."""

    def __init__(self) -> None:
        self._spans: dict[Name, Span] = {}  # the least recently read first

    def find(self, query: ReadEvents, cursor: int) -> Span | None:
        """Return the span that continues after `cursor`, if there is one."""
        span = self._spans.get(get_name(query))
        return span if span is not None and span.after <= cursor < span.last else None

    def add(self, query: ReadEvents, span: Span) -> None:
        """Join a span to the name's earlier one, or replace that if there is a gap between them."""
        after, last, events = span
        if after >= last:
            return
        earlier = self._spans.pop(name := get_name(query), None)
        if earlier is not None and earlier.after <= last and after <= earlier.last:
            before = [event for event in earlier.events if event.revision <= after]
            events = before + events + [event for event in earlier.events if event.revision > last]
            after, last = min(after, earlier.after), max(last, earlier.last)
        if len(events) > EVENTS_PER_NAME_MAX:
            after = events[-EVENTS_PER_NAME_MAX - 1].revision
        self._spans[name] = Span(after, last, events[-EVENTS_PER_NAME_MAX:])
        if len(self._spans) > NAMES_MAX:
            del self._spans[next(iter(self._spans))]
