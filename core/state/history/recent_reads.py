"""Remembers what the latest reads of the history have found, so that the watchers of one name share a scan.

Otherwise each of them would examine every event of the cluster. A hundred watchers of a quiet name would then use up
the time for queries whenever other names are busy.
"""

from typing import Final, NamedTuple, TypeAlias

from ...wire.commands import ReadEvents
from ...wire.events import Event

NAMES_MAX: Final = 256
EVENTS_PER_NAME_MAX: Final = 8

_Name: TypeAlias = tuple[str, tuple[str, ...], bool]


class Span(NamedTuple):
    """The events that concern a name from revision `after + 1` to `last`, including those that a reader may not see."""

    after: int
    last: int
    events: list[Event]


class RecentReads:
    """One span for each of the names that were read last."""

    def __init__(self) -> None:
        self._spans: dict[_Name, Span] = {}  # the least recently read first

    def find(self, query: ReadEvents, cursor: int) -> Span | None:
        """Return the span that continues after `cursor`, if there is one."""
        span = self._spans.get(_get_name(query))
        return span if span is not None and span.after <= cursor < span.last else None

    def add(self, query: ReadEvents, span: Span) -> None:
        """Join a span to the name's earlier one, or replace that if there is a gap between them."""
        after, last, events = span
        if after >= last:
            return
        earlier = self._spans.pop(name := _get_name(query), None)
        if earlier is not None and earlier.after <= last and after <= earlier.last:
            before = [event for event in earlier.events if event.revision <= after]
            events = before + events + [event for event in earlier.events if event.revision > last]
            after, last = min(after, earlier.after), max(last, earlier.last)
        if len(events) > EVENTS_PER_NAME_MAX:
            after = events[-EVENTS_PER_NAME_MAX - 1].revision
        self._spans[name] = Span(after, last, events[-EVENTS_PER_NAME_MAX:])
        if len(self._spans) > NAMES_MAX:
            del self._spans[next(iter(self._spans))]


def _get_name(query: ReadEvents) -> _Name:
    return query.namespace, query.path, query.below
