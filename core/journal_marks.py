"""Journal marks: how a node notices that its disk was restored from an older copy.

A journal counts its commits, and stores its lives: each time that the node started, and at which commit. Every packet
of a voting node says how far its journal is on disk (P2), and its peers remember this. A journal that has less than a
peer remembers was rolled back, and has lost promises or votes. If a copy is started twice, the two lives differ by a
random number.
"""

from collections.abc import Iterable, Sequence
from typing import Final

from . import limits
from .wire.messages import JournalMark

Peer = tuple[int, int]
"""The number of a node, and the incarnation of its data directory."""

Heard = tuple[tuple[Peer, JournalMark], ...]

RANDOM_RANGE: Final = 2**32
"""A life is numbered by its count times this, plus a random number below this."""

UNKNOWN_MARK: Final = JournalMark(0, 0)
"""The mark of a journal that does not count its commits yet, and of releases that do not know of marks."""


def next_life(lives: Sequence[JournalMark], random: float) -> int:
    """Return the number of the next life. `random` is in [0, 1)."""
    return (_number(lives[-1].life) + 1 if lives else 1) * RANDOM_RANGE + int(random * RANDOM_RANGE)


def was_rolled_back(lives: Sequence[JournalMark], heard: Iterable[JournalMark]) -> bool:
    """Return whether a journal lacks commits that peers have heard of.

    `lives` are those in the journal, each with the position at which it began. Nothing is known of lives before them.
    """
    began = {one.life: one.position for one in lives}
    for mark in heard:
        if mark.life not in began:
            if _number(mark.life) >= _number(lives[0].life):
                return True
        elif any(life > mark.life and position < mark.position for life, position in began.items()):
            return True
    return False


def _number(life: int) -> int:
    return life // RANDOM_RANGE


class PeerJournals:
    """What a node has heard of its peers' journals.

    A journal belongs to a node and an incarnation. So nothing that was heard of a replaced node, however late, is held
    against its successor.
    """

    def __init__(self) -> None:
        """Start without knowledge."""
        self._heard: dict[Peer, dict[int, int]] = {}
        self._latest: dict[Peer, int] = {}  # the count of its latest known life

    def hear(self, peer: Peer, mark: JournalMark) -> bool:
        """Remember how far the journal of `peer` was. Return False if this is from a life that has ended."""
        life, position = mark.life, mark.position  # this runs for every packet
        if not life:
            return True
        if self.is_over(peer, life):
            return False
        lives = self._heard.setdefault(peer, {})
        known = lives.get(life, 0)
        if position > known:
            lives[life] = position
        if not known:
            self._latest[peer] = _number(life)
            if len(lives) > limits.JOURNAL_MARKS_KEPT:
                del lives[min(lives)]
        return True

    def forget(self, peer: Peer) -> None:
        """Forget the journal of a former member."""
        self._heard.pop(peer, None)
        self._latest.pop(peer, None)

    def is_over(self, peer: Peer, life: int) -> bool:
        """Return whether `peer` is known to have begun a later life."""
        return 0 < life // RANDOM_RANGE < self._latest.get(peer, 0)

    def answer(self, peer: Peer, life: int) -> tuple[JournalMark, ...]:
        """Return what is remembered for `peer`, which has begun a new life, and ignore its former lives from now on.

        Otherwise a vote from a former life could arrive late and be counted, although the node has lost it.
        """
        self._latest[peer] = max(_number(life), self._latest.get(peer, 0))
        return self.of(peer)

    def of(self, peer: Peer) -> tuple[JournalMark, ...]:
        """Return how far the journal of `peer` was in its last lives."""
        return tuple([JournalMark(*mark) for mark in sorted(self._heard.get(peer, {}).items())])

    def all(self) -> Heard:
        """Return everything that was heard."""
        return tuple([(peer, mark) for peer in sorted(self._heard) for mark in self.of(peer)])
