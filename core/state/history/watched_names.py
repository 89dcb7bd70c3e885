"""Notes which new events concern the names that have been read lately, so that a watch can skip all others.

Each event is looked at once, however many names are watched. The notes outlast the events in memory, so the watch of a
quiet name never has to search the archive.
"""

from collections import OrderedDict
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from ...wire.commands import ReadEvents
from ...wire.events import EventOrRun, expand_runs

NAMES_MAX: Final = 50_000
REVISIONS_PER_NAME_MAX: Final = 8

UNREAD_REVISIONS_MAX: Final = 200_000
"""A name is forgotten if it is not read for this many revisions. A watch reads its name every five seconds."""


@dataclass(slots=True)
class _Notes:
    after: int
    """The notes are complete for all later revisions."""
    read_at: int
    revisions: tuple[int, ...] = ()


class WatchedNames:
    """Names are kept as hashes, which bounds their size. A collision only makes a reader look at another event."""

    def __init__(self) -> None:
        self.notes: OrderedDict[int, _Notes] = OrderedDict()  # the least recently read first
        self._depths: set[int] = set()  # of the names that are watched with all below them

    def watch(self, query: ReadEvents, latest: int) -> None:
        """Note the events after revision `latest` that concern the query's name."""
        key = _hash_name(query)
        self.notes.setdefault(key, _Notes(latest, latest)).read_at = latest
        self.notes.move_to_end(key)
        if query.below:
            self._depths.add(len(query.path))
        if len(self.notes) > NAMES_MAX:
            self.notes.popitem(last=False)

    def find(self, query: ReadEvents, cursor: int) -> list[int] | None:
        """Return the revisions after `cursor` that may concern the query's name, or None if they are not all known."""
        notes = self.notes.get(_hash_name(query))
        if notes is None or cursor < notes.after:
            return None
        return [revision for revision in notes.revisions if revision > cursor]

    def add(self, items: Sequence[EventOrRun]) -> None:
        """Look at new events. While any name is watched, none may be left out."""
        watched = self.notes
        for event in expand_runs(items):
            for path in (event.path, *event.others):
                if (key := hash((event.namespace, path, False))) in watched:
                    _note(watched[key], event.revision)
                for depth in self._depths:
                    if (key := hash((event.namespace, path[:depth], True))) in watched:
                        _note(watched[key], event.revision)
        while watched and next(iter(watched.values())).read_at < items[-1].revision - UNREAD_REVISIONS_MAX:
            watched.popitem(last=False)
        if not watched:
            self._depths.clear()


def _note(notes: _Notes, revision: int) -> None:
    if notes.revisions[-1:] != (revision,):
        notes.revisions += (revision,)
        if len(notes.revisions) > REVISIONS_PER_NAME_MAX:
            notes.after, notes.revisions = notes.revisions[0], notes.revisions[1:]


def _hash_name(query: ReadEvents) -> int:
    return hash((query.namespace, query.path, query.below))
