"""An acceptor that votes only after its peers have confirmed that its journal was not rolled back.

If a disk was restored from an older copy, the node has lost promises and votes, and could help to choose a second value
in a slot. It cannot notice this by itself. So a node that starts asks its peers how far its journal was, and holds back
requests to promise or accept until
- every peer has answered, or
- a majority has answered, and the other peers are unreachable or had a second to answer.

It does the same when it is admitted, or when other members are: they may have joined before its disk was restored.

A peer answers even if it may not vote yet, so nodes that start together do not wait for each other. A peer that was
unreachable is asked as soon as it is there. If it remembers more than the journal has, the node stops, even if it has
voted meanwhile.

This starts once the replicated state has a version that no older release can read, since an older release cannot open a
journal that counts its commits.
"""

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

from .. import limits
from ..ballot import Ballot, quorum
from ..effects import Address, Effects, Role
from ..errors import LessorError
from ..wire import versions
from ..wire.messages import (
    Accept,
    Compare,
    Comparison,
    JournalMark,
    Membership,
    Prepare,
    Progress,
    Remembered,
    Tick,
    WriteHeard,
    WriteLives,
)
from .acceptor import Acceptor

# Journal marks: how a node notices that its disk was restored from an older copy.
#
# A journal counts its commits, and stores its lives: each time that the node started, and at which commit. Every packet
# of a voting node says how far its journal is on disk (P2), and its peers remember this. A journal that has less than a
# peer remembers was rolled back, and has lost promises or votes. If a copy is started twice, the two lives differ by a
# random number.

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


class JournalRolledBack(LessorError):
    """The journal of `node` lacks commits that `peer` has heard of: the disk was restored from an older copy."""

    def __init__(self, node: int, peer: int) -> None:
        """Name the peer that remembers more."""
        super().__init__(f"node {peer} remembers more of the journal of node {node} than is in it")
        self.node = node
        self.peer = peer


def restore_heard(
    peers: PeerJournals, stored: Heard, now: Membership, promised: Ballot, incarnation_of: Callable[[int], int]
) -> None:
    """Let `peers` remember what the journal has stored.

    A mark without an incarnation is of the node that was a member in the epoch of the journal's promise.
    """
    replaced = [voter.node for voter in now.voters if voter.since > promised.epoch]
    for (node, incarnation), mark in stored:
        if incarnation or node not in replaced:
            peers.hear((node, incarnation or incarnation_of(node)), mark)


class ComparingAcceptor(Acceptor):
    """The acceptor that a node runs."""

    def __init__(
        self,
        *kept: Any,
        life: int,
        lives: tuple[JournalMark, ...],
        position: int,
        peers: PeerJournals,
        version: int,
        **more: Any,
    ) -> None:
        """Start from the journal's contents; see `Acceptor`.

        `lives` are the earlier lives in the journal, `position` the number of its commits, and `life` the one that
        begins now. `peers` is what this node has heard of other journals; all its roles share it.
        """
        super().__init__(*kept, **more)
        self.life = life
        self.lives = lives
        self.position = position
        self.peer_journals = peers
        self.version = version
        self.comparing = False
        self.connected: Sequence[int] = ()
        """The peers with a connection. While this node compares, the shell sets this before each batch."""
        self._recovered = False  # until then, changes of members are from the saved state
        self._counts_commits = False  # whether the journal counts its commits yet
        self._unanswered = tuple([member for member in self.members if member != self.node])
        self._held_back: deque[Prepare | Accept] = deque(maxlen=limits.HELD_BACK_MAX)
        self._now_ms = 0
        self._ask_at_ms = 0
        self._majority_at_ms: int | None = None  # when a majority had answered
        self._written: Heard = ()
        self._write_heard_at_ms = 0
        self._wrote = False

    def recover(self) -> Effects:
        """Begin a life, and tell the learner what the journal has beyond the lease state."""
        effects = super().recover()
        self._recovered = True
        if self.lives or self.version > versions.FIRST:
            self._begin_life(effects)
            self.comparing = bool(self._unanswered)
        return effects

    def step(self, message: Any) -> Effects:
        """Handle one message."""
        match message:
            case Accept() | Prepare():
                if self.comparing:
                    self._held_back.append(message)
                    return Effects()
                effects = super().step(message)
            case Tick():
                effects = Effects()
                self._now_ms = message.now_ms
                self._tick(effects)
            case Remembered() if not self.votes_here:
                return Effects()  # it has no votes to forget, and cannot tell members from former ones yet
            case Comparison(node, incarnation, life):
                effects = Effects()
                marks = self.peer_journals.answer((node, incarnation), life) if self.votes_here else ()
                remembered = Remembered(self.node, life, marks)
                effects.send(Address(node, Role.ACCEPTOR), remembered)
            case Remembered():
                effects = Effects()
                self._compare(message, effects)
            case _:
                effects = super().step(message)
                if isinstance(message, Progress):
                    self.version = max(self.version, message.version)
                    if self.version > versions.FIRST and not self._counts_commits:
                        self._begin_life(effects)
        self._wrote = self._wrote or bool(effects.writes)
        return effects

    @property
    def wake_at_ms(self) -> int | None:
        """When this core needs its next tick, on the node's monotonic clock, if no message arrives before."""
        if not self._counts_commits or not self._unanswered:
            return None
        return self._ask_at_ms

    @property
    def is_remembered(self) -> bool:
        """Whether peers may remember how far the journal is: once it was compared, and this node votes.

        Otherwise a node that stops because it runs on an older copy could not return with its newest disk.
        """
        return self.votes_here and not self.comparing

    def _change_members(self, changed: Membership, effects: Effects) -> None:
        """Compare the journal with what new members remember, too.

        They may have joined before this node's disk was restored, even if the older copy does not know them.
        """
        joined = [voter.node for voter in changed.voters if voter.since > self.promised.epoch]
        if self.node in joined:  # until now it listened to everybody
            joined = [voter.node for voter in changed.voters]
        peers = [peer for peer in changed.nodes if peer != self.node] if changed.votes else []
        new = [peer for peer in peers if peer in joined or peer not in self.members]
        self._unanswered = tuple([peer for peer in peers if peer in new or peer in self._unanswered])
        if new and self._recovered:
            self.comparing = True
            self._majority_at_ms = None
        for former in self.voters:
            if former.incarnation and all(voter.incarnation != former.incarnation for voter in changed.voters):
                self.peer_journals.forget((former.node, former.incarnation))
        super()._change_members(changed, effects)
        if joined:
            effects.write(WriteHeard(self._heard_of_members()))
        if self.comparing and not self._counts_commits:
            self._begin_life(effects)
        elif self.comparing and not self._unanswered:
            self._start_voting(effects)

    def _heard_of_members(self) -> Heard:
        """Return what to store of the members' journals. Older releases can read it only without incarnations."""
        recorded = {voter.node: voter.incarnation for voter in self.voters}
        named = self.version >= versions.INCARNATIONS
        return tuple(
            ((node, incarnation if named else 0), mark)
            for (node, incarnation), mark in self.peer_journals.all()
            if node in self.members and recorded.get(node, 0) in (0, incarnation)
        )

    def _begin_life(self, effects: Effects) -> None:
        self._counts_commits = True
        self.lives = (*self.lives, JournalMark(self.life, self.position))[-limits.JOURNAL_LIVES_KEPT :]
        effects.write(WriteLives(self.lives))

    def _compare(self, remembered: Remembered, effects: Effects) -> None:
        if remembered.life != self.life or remembered.node not in self._unanswered:
            return
        if was_rolled_back(self.lives, remembered.marks):
            raise JournalRolledBack(self.node, remembered.node)
        self._unanswered = tuple([peer for peer in self._unanswered if peer != remembered.node])
        if self.comparing and not self._unanswered:
            self._start_voting(effects)

    def _tick(self, effects: Effects) -> None:
        if self._counts_commits and self._unanswered:
            self._ask_peers(effects)
        if self._counts_commits and self._wrote and self._now_ms >= self._write_heard_at_ms:
            self._write_heard_at_ms = self._now_ms + limits.JOURNAL_HEARD_EVERY_MS
            heard = self._heard_of_members()
            if heard != self._written:
                self._written = heard
                effects.write(WriteHeard(heard))
        self._wrote = False

    def _ask_peers(self, effects: Effects) -> None:
        if self.comparing and len(self.members) - len(self._unanswered) >= quorum(len(self.members)):
            if self._majority_at_ms is None:
                self._majority_at_ms = self._now_ms
            silent = any(peer in self.connected for peer in self._unanswered)
            patience_ms = limits.COMPARE_CONNECTED_MS if silent else limits.COMPARE_MS
            if self._now_ms - self._majority_at_ms >= patience_ms:
                self._start_voting(effects)
        if self._now_ms >= self._ask_at_ms:
            again_ms = limits.ELECTION_RESEND_MS if self.comparing else limits.COMPARE_AGAIN_MS
            self._ask_at_ms = self._now_ms + again_ms
            for peer in self._unanswered:
                effects.send(Address(peer, Role.ACCEPTOR), Compare(self.node, self.life))

    def _start_voting(self, effects: Effects) -> None:
        """Handle the messages that were held back, and from now on each one as it arrives."""
        self.comparing = False
        while self._held_back:
            held = super().step(self._held_back.popleft())
            effects.writes += held.writes
            effects.sends += held.sends
