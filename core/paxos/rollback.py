"""Detects that a node's disk was rolled back to an older copy, before the node votes again.

Such a node has lost promises and votes, and could let two values be chosen for one slot. It cannot detect this by
itself, so its peers act as witnesses. A journal counts its commits and records the count each time its node boots.
Every packet from a voting node carries the journal's durable position (P2), which its peers remember. A journal that is
behind such a position was rolled back. Boot IDs are partly random, so two boots from the same copy get different IDs.

A starting node queries its peers for these positions and defers `Prepare` and `Accept` messages until
- every peer has responded, or
- a majority has responded, and the other peers are unreachable or have had a second to respond.

The node repeats this check whenever it or another member is admitted, because the new member may have joined before the
disk was restored.

A peer responds even if it cannot vote yet, so nodes that start together do not wait for each other. An unreachable
peer is queried as soon as it is back. If that peer remembers a later position, the node stops, even if it has voted in
the meantime.

A journal starts to count its commits at the state's first `Upgrade`, before which no client is served.
"""

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

from .. import limits
from ..ballot import Ballot, quorum
from ..effects import Effects
from ..errors import LessorError
from ..wire import versions
from ..wire.messages import (
    Accept,
    InboundPositionQuery,
    JournalPosition,
    Membership,
    PositionQuery,
    PositionReport,
    Prepare,
    Progress,
    Tick,
    WriteBoots,
    WritePeerPositions,
)
from ..wire.routing import to_acceptor
from .acceptor import Acceptor, Message

Peer = tuple[int, int]
"""A node ID and the incarnation of its data directory."""

PeerPositions = tuple[tuple[Peer, JournalPosition], ...]

RANDOM_RANGE: Final = 2**32
"""A boot ID is the boot count times this value, plus a random number below it."""

UNKNOWN_POSITION: Final = JournalPosition(boot=0, commits=0)
"""The position of a journal that does not count its commits yet."""


def next_boot_id(boots: Sequence[JournalPosition], random: float) -> int:
    """Return the next boot ID. `random` is in [0, 1)."""
    return (_boot_count(boots[-1].boot) + 1 if boots else 1) * RANDOM_RANGE + int(random * RANDOM_RANGE)


def was_rolled_back(boots: Sequence[JournalPosition], observed: Iterable[JournalPosition]) -> bool:
    """Return whether a journal lacks commits that peers have observed.

    `boots` lists the journal's latest boots with their starting positions. Earlier boots are not checked.
    """
    started_at = {start.boot: start.commits for start in boots}
    for observation in observed:
        if observation.boot not in started_at:
            if _boot_count(observation.boot) >= _boot_count(boots[0].boot):
                return True
        elif any(
            boot_id > observation.boot and commits < observation.commits for boot_id, commits in started_at.items()
        ):
            return True
    return False


def _boot_count(boot_id: int) -> int:
    return boot_id // RANDOM_RANGE


class PeerJournals:
    """The journal positions that a node has observed in its peers' packets.

    They are keyed by node and incarnation, so a late packet from a replaced node is never held against its successor.
    """

    def __init__(self) -> None:
        self._positions: dict[Peer, dict[int, int]] = {}
        self._latest_boot: dict[Peer, int] = {}  # the highest known boot count

    def observe(self, peer: Peer, observation: JournalPosition) -> bool:
        """Record a journal position of `peer`. Return False if it is from an earlier boot."""
        boot_id, position = observation.boot, observation.commits  # this runs for every packet
        if not boot_id:
            return True
        if self.is_stale(peer, boot_id):
            return False
        commits_by_boot = self._positions.setdefault(peer, {})
        previous = commits_by_boot.get(boot_id, 0)
        if position > previous:
            commits_by_boot[boot_id] = position
        if not previous:
            self._latest_boot[peer] = _boot_count(boot_id)
            if len(commits_by_boot) > limits.JOURNAL_POSITIONS_RETAINED:
                del commits_by_boot[min(commits_by_boot)]
        return True

    def forget(self, peer: Peer) -> None:
        self._positions.pop(peer, None)
        self._latest_boot.pop(peer, None)

    def is_stale(self, peer: Peer, boot_id: int) -> bool:
        """Return whether `peer` is known to have rebooted since `boot_id`."""
        return 0 < boot_id // RANDOM_RANGE < self._latest_boot.get(peer, 0)

    def record_boot(self, peer: Peer, boot_id: int) -> tuple[JournalPosition, ...]:
        """Return the positions of a peer that has booted, and ignore its earlier boots from now on.

        Otherwise a vote from an earlier boot could arrive late and be counted, even though the peer has lost it.
        """
        self._latest_boot[peer] = max(_boot_count(boot_id), self._latest_boot.get(peer, 0))
        return self.positions(peer)

    def positions(self, peer: Peer) -> tuple[JournalPosition, ...]:
        """Return the highest position observed in each of the peer's latest boots."""
        return tuple([JournalPosition(*observation) for observation in sorted(self._positions.get(peer, {}).items())])

    def all_positions(self) -> PeerPositions:
        """Return the positions of all peers."""
        return tuple([(peer, observation) for peer in sorted(self._positions) for observation in self.positions(peer)])


class JournalRolledBack(LessorError):
    """`peer` has observed commits missing from `node`'s journal, so that disk was restored from an older copy."""

    def __init__(self, node: int, peer: int, *, was_in_majority: bool = False) -> None:
        """`was_in_majority` is False if that is unknown, as it always is for earlier boots from the same copy."""
        super().__init__(f"node {peer} has observed commits that are missing from node {node}'s journal")
        self.node = node
        self.peer = peer
        self.was_in_majority = was_in_majority


def load_peer_positions(
    peers: PeerJournals,
    stored: PeerPositions,
    membership: Membership,
    promised: Ballot,
    incarnation_of: Callable[[int], int],
) -> None:
    """Load the positions stored in the journal into `peers`.

    A position without an incarnation belongs to the node that was a member in the epoch of the promised ballot.
    """
    replaced = [voter.node for voter in membership.voters if voter.since > promised.epoch]
    for (node, incarnation), observation in stored:
        if incarnation or node not in replaced:
            peers.observe((node, incarnation or incarnation_of(node)), observation)


class RollbackCheckingAcceptor(Acceptor):
    """An acceptor that votes only after comparing its journal with what its peers have observed."""

    deferrable: tuple[type, ...] = ()

    def __init__(
        self,
        *args: Any,
        boot_id: int,
        boot_history: tuple[JournalPosition, ...],
        position: int,
        peers: PeerJournals,
        version: int,
        **kwargs: Any,
    ) -> None:
        """Start from the journal's contents; see `Acceptor`.

        `boot_id` identifies this boot, `boot_history` lists the earlier ones, and `position` is the journal's commit
        count. All roles of the node share `peers`.
        """
        super().__init__(*args, **kwargs)
        self.boot_id = boot_id
        self.boot_history = boot_history
        self.position = position
        self.peer_journals = peers
        self.version = version
        self.is_checking = False  # whether voting is suspended until the peers report this journal's position
        self.connected: Sequence[int] = ()  # connected peers; set by the actor before each batch while checking
        self._recovered = False  # before recovery, membership changes come from the saved state
        self._counts_commits = False
        self._pending_peers = tuple([member for member in self.members if member != self.node])
        self._deferred: deque[Prepare | Accept] = deque(maxlen=limits.DEFERRED_MESSAGES_MAX)
        self._request_at_ms = 0
        self._majority_at_ms: int | None = None  # when responses from a majority were first seen
        self._saved_positions: PeerPositions = ()
        self._write_positions_at_ms = 0
        self._has_new_writes = False
        self._early_vote: tuple[Ballot, int] | None = None  # with its slot, until that is known to be chosen
        self._was_in_majority = False

    def recover(self) -> Effects:
        """Extend `Acceptor.recover` to record this boot and start the comparison."""
        effects = super().recover()
        self._recovered = True
        if self.boot_history or self.version > versions.FIRST:
            self._record_boot(effects)
            self.is_checking = bool(self._pending_peers)
        return effects

    def step(self, message: Message | InboundPositionQuery | PositionReport) -> Effects:
        match message:
            case Accept() | Prepare():
                if self.is_checking:
                    self._deferred.append(message)
                    effects = Effects()
                    if self.members == (self.node,) and message.ballot.epoch >= self.promised.epoch:
                        self._start_voting(effects)  # there is nobody left to ask; see `_change_members`
                else:
                    effects = super().step(message)
                    if self._pending_peers:
                        self._note_vote(message)
            case Tick():
                effects = Effects()
                self._tick(message.now_ms, effects)
                self._tick_pacers(message.now_ms)
            case PositionReport() if not self.is_voter:
                return Effects()  # it has no votes to lose, and cannot yet tell current members from former ones
            case InboundPositionQuery(node, incarnation, boot_id):
                effects = Effects()
                # A removed node reports too, because an older copy of a disk still names it as a member.
                journals, peer = self.peer_journals, (node, incarnation)
                observations = journals.record_boot(peer, boot_id) if self.is_voter else journals.positions(peer)
                effects.send(to_acceptor(node), PositionReport(self.node, boot_id, observations))
            case PositionReport():
                effects = Effects()
                self._on_position_report(message, effects)
            case _:
                effects = super().step(message)
                if isinstance(message, Progress):
                    self.version = max(self.version, message.version)
                    if self._early_vote is not None:
                        self._note_chosen(message.ballot, message.applied_upto)
                    if self.version > versions.FIRST and not self._counts_commits:
                        self._record_boot(effects)
        self._has_new_writes = self._has_new_writes or bool(effects.writes)
        return effects

    @property
    def wake_at_ms(self) -> int | None:
        """When the next tick is due on the node's monotonic clock, unless a message arrives first."""
        return self._request_at_ms if self._counts_commits and self._pending_peers else None

    @property
    def publishes_position(self) -> bool:
        """Whether packets may carry the journal's position. Only a voter that has finished checking publishes it.

        Otherwise, if the node booted from a stale copy of its disk, its peers would record that boot. The up-to-date
        disk has no record of it, and would appear to be rolled back once it was put back in place.
        """
        return self.is_voter and not self.is_checking

    def _change_members(self, membership: Membership, effects: Effects) -> None:
        """Compare the journal with what the new members have observed as well.

        They may have joined before this node's disk was restored, even if the older copy has no record of them.
        """
        joined = [voter.node for voter in membership.voters if voter.since > self.promised.epoch]
        if self.node in joined:  # until now it had no peers to compare with
            joined = [voter.node for voter in membership.voters]
        peers = [peer for peer in membership.nodes if peer != self.node] if membership.is_voter else []
        new = [peer for peer in peers if peer in joined or peer not in self.members]
        self._pending_peers = tuple([peer for peer in peers if peer in new or peer in self._pending_peers])
        if new and self._recovered:
            self.is_checking = True
            self._majority_at_ms = None
        for former in self.voters:
            if former.incarnation and all(voter.incarnation != former.incarnation for voter in membership.voters):
                self.peer_journals.forget((former.node, former.incarnation))
        super()._change_members(membership, effects)
        if joined:
            effects.write(WritePeerPositions(self._member_positions()))
        if self.is_checking and not self._counts_commits:
            self._record_boot(effects)
        elif self.is_checking and not self._pending_peers and self.members != (self.node,):
            # The only member keeps checking until it campaigns. It may just be catching up through this epoch, from a
            # copy of its disk whose position it must not publish.
            self._start_voting(effects)

    def _member_positions(self) -> PeerPositions:
        """Return the members' positions to store."""
        recorded = {voter.node: voter.incarnation for voter in self.voters}
        return tuple(
            ((node, incarnation), observation)
            for (node, incarnation), observation in self.peer_journals.all_positions()
            if node in self.members and recorded.get(node, 0) in (0, incarnation)
        )

    def _record_boot(self, effects: Effects) -> None:
        self._counts_commits = True
        self.boot_history = (*self.boot_history, JournalPosition(self.boot_id, self.position))[
            -limits.JOURNAL_BOOTS_RETAINED :
        ]
        effects.write(WriteBoots(self.boot_history))

    def _note_vote(self, message: Prepare | Accept) -> None:
        """Find out whether a vote counts that is cast before all peers have reported."""
        if isinstance(message, Accept):
            self._note_chosen(message.ballot, message.chosen_upto)
            vote, early = self.votes.get(message.slot), self._early_vote
            is_cast = vote is not None and vote.ballot == message.ballot == self.promised
            if is_cast and message.slot > message.chosen_upto and (early is None or early[0] < message.ballot):
                self._early_vote = message.ballot, message.slot

    def _note_chosen(self, ballot: Ballot, chosen_upto: int) -> None:
        if self._early_vote is not None and self._early_vote[0] == ballot and self._early_vote[1] <= chosen_upto:
            self._was_in_majority, self._early_vote = True, None

    def _on_position_report(self, report: PositionReport, effects: Effects) -> None:
        if report.boot != self.boot_id or report.node not in self._pending_peers:
            return
        if was_rolled_back(self.boot_history, report.positions):
            raise JournalRolledBack(self.node, report.node, was_in_majority=self._was_in_majority)
        self._pending_peers = tuple([peer for peer in self._pending_peers if peer != report.node])
        if self.is_checking and not self._pending_peers:
            self._start_voting(effects)

    def _tick(self, now_ms: int, effects: Effects) -> None:
        if self._counts_commits and self._pending_peers:
            self._request_positions(now_ms, effects)
        if self._counts_commits and self._has_new_writes and now_ms >= self._write_positions_at_ms:
            self._write_positions_at_ms = now_ms + limits.JOURNAL_POSITIONS_SAVE_INTERVAL_MS
            observed = self._member_positions()
            if observed != self._saved_positions:
                self._saved_positions = observed
                effects.write(WritePeerPositions(observed))
        self._has_new_writes = False

    def _request_positions(self, now_ms: int, effects: Effects) -> None:
        if self.is_checking and len(self.members) - len(self._pending_peers) >= quorum(len(self.members)):
            if self._majority_at_ms is None:
                self._majority_at_ms = now_ms
            any_connected = any(peer in self.connected for peer in self._pending_peers)
            timeout_ms = (
                limits.POSITION_QUERY_CONNECTED_TIMEOUT_MS if any_connected else limits.POSITION_QUERY_TIMEOUT_MS
            )
            if now_ms - self._majority_at_ms >= timeout_ms:
                self._start_voting(effects)
        if now_ms >= self._request_at_ms:
            retry_ms = limits.ELECTION_RESEND_MS if self.is_checking else limits.POSITION_QUERY_RETRY_MS
            self._request_at_ms = now_ms + retry_ms
            for peer in self._pending_peers:
                effects.send(to_acceptor(peer), PositionQuery(self.node, self.boot_id))

    def _start_voting(self, effects: Effects) -> None:
        """Finish the comparison and handle the deferred requests."""
        self.is_checking = False
        while self._deferred:
            deferred = super().step(message := self._deferred.popleft())
            if self._pending_peers:
                self._note_vote(message)
            effects.writes += deferred.writes
            effects.sends += deferred.sends
