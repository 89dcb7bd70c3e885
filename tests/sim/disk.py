"""The disk of a simulated node, with the contracts of `storage/journal.py` and `storage/lease_tables.py`.

Committed data survives a crash, and an interrupted transaction is atomic. The lease tables lag behind the journal.
After a failed write the node must stop, and the write may or may not have been persisted.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any

from lessor.core.ballot import NO_BALLOT, Ballot
from lessor.core.paxos.acceptor import Acceptor
from lessor.core.paxos.rollback import PeerJournals, PeerPositions, RollbackCheckingAcceptor, next_boot_id
from lessor.core.state.machine import StateMachine
from lessor.core.state.persistence.saving import clear_changes, take_changes, to_primitives
from lessor.core.state.records import StateHeader
from lessor.core.wire import versions
from lessor.core.wire.codec import dumps, from_list, loads
from lessor.core.wire.events import Event
from lessor.core.wire.messages import (
    BeginInstall,
    JournalPosition,
    ReplaceState,
    SaveSlice,
    SaveState,
    Truncate,
    Vote,
    WriteBoots,
    WritePeerPositions,
    WritePromise,
    WriteVote,
    WriteWatermark,
)


class DiskFailed(Exception):
    """A write failed: the disk is full, or a sync failed."""


@dataclass(slots=True)
class Disk:
    """The durable data of one node."""

    promised: Ballot = NO_BALLOT
    votes: dict[int, Vote] = field(default_factory=dict)
    truncated_upto: int = 0
    watermark: tuple[Ballot, int] = (NO_BALLOT, 0)
    boot: int = 0  # number of starts so far
    position: int = 0  # number of commits so far
    boots: tuple[JournalPosition, ...] = ()
    heard: PeerPositions = ()
    tables: list[Any] | None = None  # the last saved lease state; encoded when it is read
    events: list[Event] = field(default_factory=list)  # the latest ones, saved with the tables
    saved_upto: int = 0
    snapshot_upto: int = 0  # the end of the snapshot that the tables last started from
    failing: bool = False
    is_installing: bool = False  # whether a transaction with part of a snapshot is open

    def commit(self, writes: Sequence[Any]) -> None:
        """Execute one transaction of the journal."""
        for write in writes:
            match write:
                case WriteVote(vote):
                    self.votes[vote.slot] = vote
                case WriteWatermark(ballot, chosen_upto):
                    self.watermark = (ballot, chosen_upto)
                case WritePromise(ballot):
                    self.promised = ballot
                case Truncate(upto):
                    self.votes = {slot: vote for slot, vote in self.votes.items() if slot > upto}
                    self.truncated_upto = max(self.truncated_upto, upto)
                case WriteBoots(boots):
                    self.boots, self.boot = boots, boots[-1].boot
                case WritePeerPositions(heard):
                    self.heard = heard
                case _:
                    raise AssertionError(f"the journal keeps no {type(write).__name__}")
        self.position += bool(self.boot)

    def save(self, state: StateMachine, *, replaced: bool) -> None:
        """Execute one transaction of the lease tables."""
        self.tables = to_primitives(state)
        self.events = state.history.after(0) if state.header.version >= versions.PERSISTENT_EVENTS else []
        self.saved_upto = state.applied_upto
        clear_changes(state)
        if replaced:
            self.snapshot_upto = state.applied_upto

    def write(self, state: StateMachine, writes: Iterable[Any]) -> None:
        """Apply the learner's writes. Partial saves are not durable until their transaction ends."""
        kinds = {type(write) for write in writes}
        self.is_installing |= BeginInstall in kinds
        assert not (self.is_installing and kinds & {SaveState, SaveSlice}), "a save would commit half of a snapshot"
        if kinds & {SaveState, ReplaceState}:
            self.is_installing = False
            self.save(state, replaced=ReplaceState in kinds)
        elif SaveSlice in kinds:
            for write in writes:
                take_changes(state, write.count)

    def header(self) -> StateHeader:
        """Return the header of the last saved lease state, even if a bug has left its records inconsistent."""
        header: StateHeader = StateMachine().header if self.tables is None else from_list(loads(dumps(self.tables[0])))
        return header

    def lease_state(self) -> StateMachine:
        """Return the last saved lease state."""
        if self.tables is None:
            return StateMachine()
        state = StateMachine.restore(dumps(self.tables))
        state.history.restore(self.events, state.revision)
        return state

    def reconcile(self) -> None:
        """Mirror `Journal.reconcile`: drop votes below a snapshot that was installed before a crash."""
        self.is_installing = False
        if self.snapshot_upto > self.truncated_upto:
            self.commit([Truncate(self.snapshot_upto)])

    def plain_acceptor(self, node: int, members: tuple[int, ...], applied_upto: int = 0) -> Acceptor:
        """Return an acceptor that starts from this journal, without rollback detection."""
        votes = [self.votes[slot] for slot in sorted(self.votes)]
        return Acceptor(node, members, self.promised, votes, self.truncated_upto, self.watermark, applied_upto)

    def acceptor(
        self, node: int, members: tuple[int, ...], state: StateMachine, peers: PeerJournals, random_value: float
    ) -> RollbackCheckingAcceptor:
        """Return the acceptor that starts from this journal."""
        votes = [self.votes[slot] for slot in sorted(self.votes)]
        self.boot = 0
        return RollbackCheckingAcceptor(
            node,
            members,
            self.promised,
            votes,
            self.truncated_upto,
            self.watermark,
            state.applied_upto,
            boot_id=next_boot_id(self.boots, random_value),
            boot_history=self.boots,
            position=self.position,
            peers=peers,
            version=state.header.version,
        )
