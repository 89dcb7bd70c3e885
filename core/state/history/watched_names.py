"""Notes which new events concern the names that have been read lately, so that a watch can skip all others.

Each event is looked at once, however many names are watched. A run of renewals is noted as a whole, by its last
revision. The notes outlast the events in memory, so the watch of a quiet name never has to search the archive.
"""

from collections import OrderedDict
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from ...wire.commands import ReadEvents
from ...wire.events import EventOrRun, RenewalRun
from .renewed_names import RenewedNames, compute_checksum

BYTES_MAX: Final = 32 * 1024 * 1024
"""The memory for notes, which is enough for about 45,000 typical names."""

NAME_OVERHEAD_BYTES: Final = 600
SEGMENT_OVERHEAD_BYTES: Final = 60

REVISIONS_PER_NAME_MAX: Final = 8

UNREAD_REVISIONS_MAX: Final = 200_000
"""A name is forgotten if it is not read for this many revisions. A watch reads its name every five seconds."""

type Name = tuple[str, tuple[str, ...], bool]


@dataclass(slots=True)
class _Notes:
    after: int
    """The notes are complete for all later revisions."""
    read_at: int
    checksum: int
    revisions: tuple[int, ...] = ()


class WatchedNames:
    """The names that have been read lately, each with the revisions of its latest events."""

    def __init__(self) -> None:
        self.notes: OrderedDict[Name, _Notes] = OrderedDict()  # the least recently read first
        self._by_checksum: dict[int, _Notes] = {}
        self._renewed = RenewedNames()
        self._bytes = 0
        self._depths: dict[int, None] = {}  # of the names that are watched with all below them

    def watch(self, query: ReadEvents, latest: int) -> None:
        """Note the events after revision `latest` that concern the query's name."""
        if (name := get_name(query)) not in self.notes:
            checksum = compute_checksum(query.namespace, query.path, below=query.below)
            if checksum in self._by_checksum:  # rare enough to leave this name's readers to scan the history
                return
            self.notes[name] = self._by_checksum[checksum] = _Notes(latest, latest, checksum)
            self._bytes += _measure(name)
        self.notes[name].read_at = latest
        self.notes.move_to_end(name)
        if query.below:
            self._depths[len(query.path)] = None
        while self._bytes > BYTES_MAX:
            self._forget_oldest()

    def find(self, query: ReadEvents, cursor: int) -> list[int] | None:
        """Return the revisions after `cursor` that may concern the query's name, or None if they are not all known."""
        notes = self.notes.get(get_name(query))
        if notes is None or cursor < notes.after:
            return None
        return [revision for revision in notes.revisions if revision > cursor]

    def add(self, items: Sequence[EventOrRun]) -> None:
        """Look at new events. While any name is watched, none may be left out."""
        watched = self.notes
        for item in items:
            if isinstance(item, RenewalRun):
                for checksum in self._renewed.select(item, self._by_checksum):
                    _note(self._by_checksum[checksum], item.revision)
                continue
            for path in (item.path, *item.others):
                if (notes := watched.get((item.namespace, path, False))) is not None:
                    _note(notes, item.revision)
                for depth in self._depths:
                    if (notes := watched.get((item.namespace, path[:depth], True))) is not None:
                        _note(notes, item.revision)
        while watched and next(iter(watched.values())).read_at < items[-1].revision - UNREAD_REVISIONS_MAX:
            self._forget_oldest()
        if not watched:
            self._depths.clear()
            self._renewed = RenewedNames()

    def _forget_oldest(self) -> None:
        name, notes = self.notes.popitem(last=False)
        del self._by_checksum[notes.checksum]
        self._bytes -= _measure(name)


def _note(notes: _Notes, revision: int) -> None:
    if notes.revisions[-1:] != (revision,):
        notes.revisions += (revision,)
        if len(notes.revisions) > REVISIONS_PER_NAME_MAX:
            notes.after, notes.revisions = notes.revisions[0], notes.revisions[1:]


def get_name(query: ReadEvents) -> Name:
    return query.namespace, query.path, query.below


def _measure(name: Name) -> int:
    segments = (name[0], *name[1])
    return NAME_OVERHEAD_BYTES + sum([SEGMENT_OVERHEAD_BYTES + len(segment.encode()) for segment in segments])
