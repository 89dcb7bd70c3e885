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
from collections.abc import Callable, Sequence
from typing import Any

from . import limits
from .acceptor import Acceptor
from .ballot import Ballot, quorum
from .effects import Address, Effects, Role
from .errors import LessorError
from .journal_marks import Heard, PeerJournals, was_rolled_back
from .wire import versions
from .wire.messages import (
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
