"""Detects that a node's disk was rolled back to an older copy, before the node votes again.

Such a node has lost promises and votes, and could help to choose a second value in a slot. It cannot detect this by
itself, so its peers act as witnesses. A journal counts its commits, and records each boot of its node with the count at
that time. Every packet of a voting node carries the journal's durable position (P2), which its peers remember. A
journal that is behind such a position was rolled back. Boot numbers are partly random, so two boots from one copy
differ.

A starting node asks its peers for the positions, and defers requests to promise or accept until
- every peer has responded, or
- a majority has responded, and the other peers are unreachable or have had a second to respond.

It does the same when it or another member is admitted: a new member may have joined before the disk was restored.

A peer responds even if it may not vote yet, so nodes that start together do not wait for each other. An unreachable
peer is asked as soon as it is back. If it remembers a later position, the node stops, even if it has voted since.

The check is enabled once the replicated state has a version that the first release cannot read, because that release
cannot open a journal that counts its commits.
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

Peer = tuple[int, int]
"""A node ID and the incarnation of its data directory."""

Heard = tuple[tuple[Peer, JournalMark], ...]

RANDOM_RANGE: Final = 2**32
"""A boot number is the count of boots times this, plus a random number below this."""

UNKNOWN_MARK: Final = JournalMark(0, 0)
"""The position of a journal that does not count its commits yet, as in older releases."""


def next_life(lives: Sequence[JournalMark], random: float) -> int:
    """Return the number of the next boot. `random` is in [0, 1)."""
    return (_boot_count(lives[-1].life) + 1 if lives else 1) * RANDOM_RANGE + int(random * RANDOM_RANGE)


def was_rolled_back(lives: Sequence[JournalMark], observed: Iterable[JournalMark]) -> bool:
    """Return whether a journal lacks commits that peers have observed.

    `boots` are the latest boots in the journal, each with the position at which it began. Earlier ones are not checked.
    """
    started_at = {boot.life: boot.position for boot in lives}
    for observation in observed:
        if observation.life not in started_at:
            if _boot_count(observation.life) >= _boot_count(lives[0].life):
                return True
        elif any(life > observation.life and position < observation.position for life, position in started_at.items()):
            return True
    return False


def _boot_count(life: int) -> int:
    return life // RANDOM_RANGE


class PeerJournals:
    """The journal positions that a node has observed in its peers' packets.

    They are keyed by node and incarnation, so a late packet of a replaced node is never held against its successor.
    """

    def __init__(self) -> None:
        self._positions: dict[Peer, dict[int, int]] = {}
        self._latest_boot: dict[Peer, int] = {}  # the highest known boot count

    def hear(self, peer: Peer, observation: JournalMark) -> bool:
        """Record a journal position of `peer`. Return False if it is from an earlier boot."""
        life, position = observation.life, observation.position  # this runs for every packet
        if not life:
            return True
        if self.is_over(peer, life):
            return False
        lives = self._positions.setdefault(peer, {})
        previous = lives.get(life, 0)
        if position > previous:
            lives[life] = position
        if not previous:
            self._latest_boot[peer] = _boot_count(life)
            if len(lives) > limits.JOURNAL_MARKS_KEPT:
                del lives[min(lives)]
        return True

    def forget(self, peer: Peer) -> None:
        """Forget the journal of a former member."""
        self._positions.pop(peer, None)
        self._latest_boot.pop(peer, None)

    def is_over(self, peer: Peer, life: int) -> bool:
        """Return whether `peer` is known to have booted again since."""
        return 0 < life // RANDOM_RANGE < self._latest_boot.get(peer, 0)

    def answer(self, peer: Peer, life: int) -> tuple[JournalMark, ...]:
        """Return the positions of a peer that has booted, and ignore its earlier boots from now on.

        Otherwise a vote from an earlier boot could arrive late and be counted, although the node has lost it.
        """
        self._latest_boot[peer] = max(_boot_count(life), self._latest_boot.get(peer, 0))
        return self.of(peer)

    def of(self, peer: Peer) -> tuple[JournalMark, ...]:
        """Return the highest position observed in each of the peer's latest boots."""
        return tuple([JournalMark(*observation) for observation in sorted(self._positions.get(peer, {}).items())])

    def all(self) -> Heard:
        """Return the positions of all peers."""
        return tuple([(peer, observation) for peer in sorted(self._positions) for observation in self.of(peer)])


class JournalRolledBack(LessorError):
    """The journal of `node` lacks commits that `peer` has observed: the disk was restored from an older copy."""

    def __init__(self, node: int, peer: int) -> None:
        super().__init__(f"node {peer} remembers more of the journal of node {node} than is in it")
        self.node = node
        self.peer = peer


def restore_heard(
    peers: PeerJournals, stored: Heard, membership: Membership, promised: Ballot, incarnation_of: Callable[[int], int]
) -> None:
    """Load the positions stored in the journal into `peers`.

    A position without an incarnation belongs to the node that was a member in the epoch of the journal's promise.
    """
    replaced = [voter.node for voter in membership.voters if voter.since > promised.epoch]
    for (node, incarnation), observation in stored:
        if incarnation or node not in replaced:
            peers.hear((node, incarnation or incarnation_of(node)), observation)


class ComparingAcceptor(Acceptor):
    """An acceptor that votes only after comparing its journal with what its peers have observed."""

    def __init__(
        self,
        *args: Any,
        life: int,
        lives: tuple[JournalMark, ...],
        position: int,
        peers: PeerJournals,
        version: int,
        **kwargs: Any,
    ) -> None:
        """Start from the journal's contents; see `Acceptor`.

        `boot` is the number of this boot, `boots` are the earlier ones in the journal, and `position` is its commit
        count. All roles of the node share `peers`.
        """
        super().__init__(*args, **kwargs)
        self.life = life
        self.lives = lives
        self.position = position
        self.peer_journals = peers
        self.version = version
        self.comparing = False
        self.connected: Sequence[int] = ()
        """The connected peers. The shell sets this before each batch while the comparison lasts."""
        self._recovered = False  # until then, membership changes come from the saved state
        self._counts_commits = False
        self._unanswered = tuple([member for member in self.members if member != self.node])
        self._deferred: deque[Prepare | Accept] = deque(maxlen=limits.HELD_BACK_MAX)
        self._now_ms = 0
        self._request_at_ms = 0
        self._majority_at_ms: int | None = None  # when a majority had responded
        self._written: Heard = ()
        self._write_positions_at_ms = 0
        self._wrote = False

    def recover(self) -> Effects:
        """Record this boot and start the comparison, in addition to `Acceptor.recover`."""
        effects = super().recover()
        self._recovered = True
        if self.lives or self.version > versions.FIRST:
            self._record_boot(effects)
            self.comparing = bool(self._unanswered)
        return effects

    def step(self, message: Any) -> Effects:
        """Handle one message."""
        match message:
            case Accept() | Prepare():
                if self.comparing:
                    self._deferred.append(message)
                    return Effects()
                effects = super().step(message)
            case Tick():
                effects = Effects()
                self._now_ms = message.now_ms
                self._tick(effects)
            case Remembered() if not self.votes_here:
                return Effects()  # it has no votes to lose, and cannot yet tell current members from former ones
            case Comparison(node, incarnation, life):
                effects = Effects()
                observations = self.peer_journals.answer((node, incarnation), life) if self.votes_here else ()
                remembered = Remembered(self.node, life, observations)
                effects.send(Address(node, Role.ACCEPTOR), remembered)
            case Remembered():
                effects = Effects()
                self._on_remembered(message, effects)
            case _:
                effects = super().step(message)
                if isinstance(message, Progress):
                    self.version = max(self.version, message.version)
                    if self.version > versions.FIRST and not self._counts_commits:
                        self._record_boot(effects)
        self._wrote = self._wrote or bool(effects.writes)
        return effects

    @property
    def wake_at_ms(self) -> int | None:
        """When this core needs its next tick, on the node's monotonic clock, unless a message arrives first."""
        if not self._counts_commits or not self._unanswered:
            return None
        return self._request_at_ms

    @property
    def is_remembered(self) -> bool:
        """Whether packets may carry the journal's position: only those of a voter whose comparison has finished.

        Otherwise a node that stops because it runs on an older copy could not restart with its newest disk.
        """
        return self.votes_here and not self.comparing

    def _change_members(self, membership: Membership, effects: Effects) -> None:
        """Compare the journal with what the new members have observed as well.

        They may have joined before this node's disk was restored, even if the older copy does not know them.
        """
        joined = [voter.node for voter in membership.voters if voter.since > self.promised.epoch]
        if self.node in joined:  # until now it had no peers to compare with
            joined = [voter.node for voter in membership.voters]
        peers = [peer for peer in membership.nodes if peer != self.node] if membership.votes else []
        new = [peer for peer in peers if peer in joined or peer not in self.members]
        self._unanswered = tuple([peer for peer in peers if peer in new or peer in self._unanswered])
        if new and self._recovered:
            self.comparing = True
            self._majority_at_ms = None
        for former in self.voters:
            if former.incarnation and all(voter.incarnation != former.incarnation for voter in membership.voters):
                self.peer_journals.forget((former.node, former.incarnation))
        super()._change_members(membership, effects)
        if joined:
            effects.write(WriteHeard(self._member_positions()))
        if self.comparing and not self._counts_commits:
            self._record_boot(effects)
        elif self.comparing and not self._unanswered:
            self._start_voting(effects)

    def _member_positions(self) -> Heard:
        """Return the members' positions for storage. Older releases can read them only without incarnations."""
        recorded = {voter.node: voter.incarnation for voter in self.voters}
        with_incarnations = self.version >= versions.INCARNATIONS
        return tuple(
            ((node, incarnation if with_incarnations else 0), observation)
            for (node, incarnation), observation in self.peer_journals.all()
            if node in self.members and recorded.get(node, 0) in (0, incarnation)
        )

    def _record_boot(self, effects: Effects) -> None:
        self._counts_commits = True
        self.lives = (*self.lives, JournalMark(self.life, self.position))[-limits.JOURNAL_LIVES_KEPT :]
        effects.write(WriteLives(self.lives))

    def _on_remembered(self, remembered: Remembered, effects: Effects) -> None:
        if remembered.life != self.life or remembered.node not in self._unanswered:
            return
        if was_rolled_back(self.lives, remembered.marks):
            raise JournalRolledBack(self.node, remembered.node)
        self._unanswered = tuple([peer for peer in self._unanswered if peer != remembered.node])
        if self.comparing and not self._unanswered:
            self._start_voting(effects)

    def _tick(self, effects: Effects) -> None:
        if self._counts_commits and self._unanswered:
            self._request_positions(effects)
        if self._counts_commits and self._wrote and self._now_ms >= self._write_positions_at_ms:
            self._write_positions_at_ms = self._now_ms + limits.JOURNAL_HEARD_EVERY_MS
            observed = self._member_positions()
            if observed != self._written:
                self._written = observed
                effects.write(WriteHeard(observed))
        self._wrote = False

    def _request_positions(self, effects: Effects) -> None:
        if self.comparing and len(self.members) - len(self._unanswered) >= quorum(len(self.members)):
            if self._majority_at_ms is None:
                self._majority_at_ms = self._now_ms
            any_connected = any(peer in self.connected for peer in self._unanswered)
            timeout_ms = limits.COMPARE_CONNECTED_MS if any_connected else limits.COMPARE_MS
            if self._now_ms - self._majority_at_ms >= timeout_ms:
                self._start_voting(effects)
        if self._now_ms >= self._request_at_ms:
            retry_ms = limits.ELECTION_RESEND_MS if self.comparing else limits.COMPARE_AGAIN_MS
            self._request_at_ms = self._now_ms + retry_ms
            for peer in self._unanswered:
                effects.send(Address(peer, Role.ACCEPTOR), Compare(self.node, self.life))

    def _start_voting(self, effects: Effects) -> None:
        """Finish the comparison, and handle the deferred requests."""
        self.comparing = False
        while self._deferred:
            deferred = super().step(self._deferred.popleft())
            effects.writes += deferred.writes
            effects.sends += deferred.sends
