"""The learner: counts votes, applies the chosen entries in slot order, and answers requests with their outcome.

What it guarantees:
- It applies a slot only if a quorum accepted one value under one ballot there, or if the leader under whose ballot this
  node accepted the value says that the slot is chosen, or if a peer that has applied the slot sent the value.
- It applies every slot once, in order, without a gap.
- It answers only commands of the ballot under which this node leads: only those came through this node's gateway.
"""

from .. import limits
from ..ballot import NO_BALLOT, Ballot, quorum
from ..effects import Address, Effects, Role
from ..errors import Corrupt, Malformed
from ..state.machine import LeaseState
from ..state.snapshots import BACKUP, BackupAsked, SnapshotSender
from ..value import value
from ..wire import versions
from ..wire.codec import decode
from ..wire.entries import Batch, Lead, Members, NoOp
from ..wire.events import Event
from ..wire.messages import (
    Accepted,
    CatchUpFrom,
    Chosen,
    Fetch,
    FetchSnapshot,
    Found,
    Installed,
    Leadership,
    Learn,
    Membership,
    NextDeadline,
    Probe,
    Progress,
    ReplaceState,
    SaveSome,
    SaveState,
    SnapshotChunk,
    SnapshotNeeded,
    Tick,
    Vote,
    Watermark,
)
from ..wire.requests import Notice
from ..wire.results import Result
from .founding import first_state
from .membership import membership

Message = (
    Learn
    | Accepted
    | Watermark
    | Chosen
    | Tick
    | Leadership
    | CatchUpFrom
    | SnapshotNeeded
    | FetchSnapshot
    | BackupAsked
    | SnapshotChunk
    | Found
    | Probe
)


PEER_SILENT_MS = 5 * limits.FETCH_RETRY_MS
"""A peer that has sent part of a snapshot is asked for the rest, even if it no longer leads. Once it is silent for this
long, the others are asked for one, too, in turn. Whoever answers first sends it."""


@value
class Applied:
    """To the gateway: a batch of the leader of `ballot` was applied.

    `answers` are the results of its commands, by tag.
    """

    ballot: Ballot
    clock_ms: int
    answers: tuple[tuple[int, Result], ...]
    notices: tuple[Notice, ...]
    cluster: int = 0  # the cluster's identity


@value
class Events:
    """To the feed: what happened, in order."""

    events: tuple[Event, ...]


@value
class Summary:
    """To the gateway, for `lessor status`."""

    chosen_upto: int
    applied_upto: int
    clock_ms: int
    sessions: int
    held: int
    waiting: int
    revision: int
    namespaces: int = 0  # created
    semaphores: int = 0  # created
    pins: int = 0
    registers: int = 0
    lapsed: int = 0
    version: int = versions.FIRST  # of the state
    cluster: int = 0  # the cluster's identity
    last_token: int = 0
    closed_until_ms: int = 0  # after a restore: when names can be granted again


class Learner:
    """The pure core of one node's learner; it owns the lease state."""

    def __init__(
        self, node: int, members: tuple[int, ...], state: LeaseState, incarnation: int = 0, *, joined: bool = False
    ) -> None:
        """Start from a saved lease state.

        `members` are those with which the node was started, which count until the state has any. For `incarnation` and
        `joined` see `members.membership`.
        """
        assert node in members
        self.node = node
        self.state = state
        self._founders = members
        self._incarnation = incarnation
        self._joined = joined
        self._change_members()
        self._announced = self.membership
        self.saved_upto = state.applied_upto
        self.leading = NO_BALLOT
        self.watermark = (NO_BALLOT, 0)
        self.highest = NO_BALLOT
        self._accepted: dict[int, Vote] = {}  # accepted by this node's acceptor, not applied yet
        self._accepted_by: dict[int, dict[Ballot, dict[int, None]]] = {}  # by slot and ballot: the nodes that accepted
        self._voters: dict[int, None] = {}  # the same for the last applied slot
        self._chosen: dict[int, Vote] = {}  # chosen, waiting for earlier slots
        self._catch_up_from: CatchUpFrom | None = None
        self._gap_since_ms: int | None = None
        self._fetched = False
        self._asked = False  # for votes, since some last came
        self._unanswered = 0  # requests for votes: after each, the next source is asked
        self._asks_leader = False  # for a snapshot, and not the node that the proposer has named, which is silent
        self._now_ms = 0
        self._events: list[Event] = []  # not published yet
        self._publish_at_ms = 0
        self._saved_at_ms = 0
        self._save_slice_at_ms = 0
        self._reported_deadline_ms = 0
        self._reported_progress = state.applied_upto
        self._reported_saved = state.applied_upto
        self._reported_summary = Summary(0, 0, 0, 0, 0, 0, 0)
        self._reported_summary_at_ms = -limits.SUMMARY_EVERY_MS
        self._snapshot_sender: SnapshotSender | None = None  # only while peers fetch snapshots
        self._log_held_after = 0
        self._log_held_bytes = 0
        self._unsaved_bytes = 0  # of the entries applied since the last save
        self._download: tuple[int, int, int, bytearray] | None = None  # peer, slot, total size, received bytes
        self._other_sources: dict[int, None] = {}  # nodes that were also asked for a snapshot
        self._requested_chunk_at_ms = 0
        self._chunk_at_ms = 0
        self.warning = ""
        """What an operator should know, until the shell has logged it."""
        self._gateway = Address(node, Role.GATEWAY)
        self._proposer = Address(node, Role.PROPOSER)
        self._acceptor = Address(node, Role.ACCEPTOR)
        self._timer = Address(node, Role.EXPIRY_TIMER)
        self._feed = Address(node, Role.FEED)

    def step(self, message: Message) -> Effects:
        """Handle one message."""
        effects = Effects()
        match message:
            case Learn():  # positional patterns take several times as long
                vote = message.vote
                if vote.slot > self.state.header.applied_upto:
                    self._accepted[vote.slot] = vote
                    self._count(vote.slot, vote.ballot, self.node)
                    self._apply_what_is_chosen(effects)
            case Tick():
                self._tick(message, effects)
            case Watermark():
                self._advance_watermark(message.ballot, message.chosen_upto)
                self._apply_what_is_chosen(effects)
            case Accepted():
                ahead = message.slot - self.state.header.applied_upto
                if 0 < ahead <= limits.SLOTS_COUNTED_AHEAD_MAX and message.node in self.members:
                    self._count(message.slot, message.ballot, message.node)
                    self._apply_what_is_chosen(effects)
            case Chosen(vote):
                if vote.slot > self.applied_upto:
                    self._chosen[vote.slot] = vote
                    self._fetched = True
                    self._apply_what_is_chosen(effects)
            case Leadership():
                self.leading = message.ballot if message.leader == self.node else NO_BALLOT
                self._reported_deadline_ms = 0
            case CatchUpFrom():
                self._catch_up_from = message
            case SnapshotNeeded(node):
                if self._download is None:
                    self._fetch_snapshot_from(node)
                    self._request_chunk(effects)
            case FetchSnapshot(node):
                if node not in (BACKUP, self.node):  # `admission.py` lets only members and new nodes ask
                    self._sender().ask(message, self.state, effects)
            case BackupAsked():
                self._sender().ask_for_backup(message, self.state, effects)
            case SnapshotChunk():
                self._take_chunk(message, effects)
            case Found():
                if not self.applied_upto:
                    self._replace_state(first_state(message), effects)
            case Probe():
                effects.send(self._gateway, message)
        return effects

    @property
    def applied_upto(self) -> int:
        """The last slot that the lease state contains."""
        return self.state.header.applied_upto

    def _change_members(self) -> None:
        """Count by the members in the state from now on."""
        self._recorded = self.state.header.members
        self.membership = membership(self._recorded, self._founders, self.node, self._incarnation, joined=self._joined)
        self.members = self.membership.nodes
        self.quorum = quorum(len(self.members))

    # --- learning ----------------------------------------------------------------------------------------------------

    def _count(self, slot: int, ballot: Ballot, node: int) -> None:
        self._accepted_by.setdefault(slot, {}).setdefault(ballot, {})[node] = None

    def _advance_watermark(self, ballot: Ballot, chosen_upto: int) -> None:
        if ballot > self.watermark[0] or ballot.epoch > self.membership.epoch:
            self._catch_up_from = None  # the new leader has every chosen slot
            self._asked, self._unanswered = False, 0
        self.watermark = max(self.watermark, (ballot, chosen_upto))

    def _chosen_value(self, slot: int) -> Vote | None:
        """Return the chosen value of a slot, if this node can know it."""
        chosen = self._chosen.get(slot)
        if chosen is not None:
            return chosen
        vote = self._accepted.get(slot)
        if vote is None:
            return None
        ballot, upto = self.watermark
        if slot <= upto and vote.ballot == ballot:
            return vote
        voters = self._accepted_by.get(slot, {}).get(vote.ballot, ())
        if len(voters) >= self.quorum and vote.ballot.epoch == self.membership.epoch:
            return vote
        return None

    def _apply_what_is_chosen(self, effects: Effects) -> None:
        while (vote := self._chosen_value(self.state.header.applied_upto + 1)) is not None:
            self._apply(vote, effects)
            self._accepted.pop(vote.slot, None)
            self._voters = self._accepted_by.pop(vote.slot, {}).get(vote.ballot, {})
            self._chosen.pop(vote.slot, None)

    def _apply(self, vote: Vote, effects: Effects) -> None:
        try:
            entry = decode(vote.entry)
        except Malformed as error:
            raise Corrupt(f"the chosen entry of slot {vote.slot} cannot be read: {error}") from error
        if not isinstance(entry, (Batch, Lead, NoOp, Members)):
            raise Corrupt(f"the chosen entry of slot {vote.slot} is a {type(entry).__name__}")
        self.highest = max(self.highest, vote.ballot)
        self._unsaved_bytes += len(vote.entry)
        if self._log_held_after:
            self._log_held_bytes += len(vote.entry)
        answering = isinstance(entry, Batch) and entry.term == self.leading != NO_BALLOT
        outcome = self.state.apply(vote.slot, entry, answering=answering)
        if self.state.header.members is not self._recorded:
            self._change_members()
        if isinstance(entry, Batch) and answering:
            header = self.state.header
            applied = Applied(
                entry.term, header.clock_ms, tuple(outcome.answers), tuple(outcome.notices), header.cluster
            )
            effects.send(self._gateway, applied)
        self._events += outcome.events

    # --- time: what is reported, saved and fetched at the end of each batch ------------------------------------------

    def _tick(self, tick: Tick, effects: Effects) -> None:
        self._now_ms = tick.now_ms
        changed = self._take_change()
        self._save(effects, now=changed is not None)  # durable by the time that the other roles hear of it
        self._report(changed, effects)
        if self._events and self._now_ms >= self._publish_at_ms:
            self._publish_at_ms = self._now_ms + limits.EVENTS_COLLECTED_MS
            effects.send(self._feed, Events(tuple(self._events)))
            self._events = []
        self._catch_up(effects)
        if self._snapshot_sender is not None:
            self._snapshot_sender.tick(self._now_ms, self.state, effects)
            if not self._snapshot_sender:
                self._snapshot_sender = None

    def _take_change(self) -> Membership | None:
        """Return the members if the other roles do not know them yet. The caller must pass them on."""
        if self.membership is self._announced:
            return None
        self._announced = self.membership
        return self.membership

    def _report(self, changed: Membership | None, effects: Effects) -> None:
        header = self.state.header
        applied_upto, version = header.applied_upto, header.version
        # The acceptor first: it drops a `Prepare` of an epoch that it does not know, and its proposer asks only once.
        if self.saved_upto != self._reported_saved:
            self._reported_saved = self.saved_upto
            effects.send(
                self._acceptor, Progress(applied_upto, self._truncatable_upto(), self.highest, version, changed)
            )
        if applied_upto != self._reported_progress:
            self._reported_progress = applied_upto
            voters = tuple(self._voters) if self.leading != NO_BALLOT else ()
            effects.send(
                self._proposer, Progress(applied_upto, self.saved_upto, self.highest, version, changed, voters)
            )
        if changed is not None:
            effects.send(self._gateway, changed)
        if self._now_ms - self._reported_summary_at_ms >= limits.SUMMARY_EVERY_MS and self._summary_is_due():
            self._reported_summary = self.summary()
            self._reported_summary_at_ms = self._now_ms
            effects.send(self._gateway, self._reported_summary)
        if self.leading != NO_BALLOT:
            clock, deadline, reported = header.clock_ms, self.state.next_deadline_ms(), self._reported_deadline_ms
            # The timer need not know of a later deadline: when the earlier one is due, the clock passes it, and this
            # runs again.
            if (deadline and (not reported or deadline < reported)) or (reported and reported <= clock):
                self._reported_deadline_ms = deadline
                effects.send(self._timer, NextDeadline(clock, deadline))

    def _truncatable_upto(self) -> int:
        """Return up to which slot the journal may be truncated.

        These are the saved slots, without those that a peer needs after it has installed a snapshot.
        """
        needed_after = self._snapshot_sender.log_needed_after if self._snapshot_sender is not None else 0
        if needed_after != self._log_held_after:
            self._log_held_after, self._log_held_bytes = needed_after, 0
        if not needed_after or self._log_held_bytes > limits.JOURNAL_HELD_BYTES_MAX:
            return self.saved_upto
        return min(self.saved_upto, needed_after)

    @property
    def deferrable(self) -> tuple[type, ...]:
        """Messages that need not wake this role: its own acceptor's vote, if no vote of another node waits."""
        waits = self.quorum > 1 and not self._accepted_by and self.watermark[1] <= self.state.header.applied_upto
        return (Learn,) if waits else ()

    @property
    def wake_at_ms(self) -> int | None:
        """When this core needs its next tick, on the node's monotonic clock, if no message arrives before."""
        due = [self._publish_at_ms] if self._events else []
        if self.state.header.applied_upto > self.saved_upto:
            due.append(max(self._saved_at_ms + limits.SAVE_EVERY_MS, self._save_slice_at_ms))
        if self._summary_is_due():
            due.append(self._reported_summary_at_ms + limits.SUMMARY_EVERY_MS)
        if self._download is not None:
            due.append(self._requested_chunk_at_ms + limits.FETCH_RETRY_MS)
        elif self._gap_since_ms is not None:
            due.append(self._gap_since_ms + limits.FETCH_RETRY_MS)
        if self._snapshot_sender is not None:
            due.append(self._snapshot_sender.wake_at_ms)
        return min(due) if due else None

    def _summary_is_due(self) -> bool:
        reported = self._reported_summary
        return reported.applied_upto != self.state.header.applied_upto or reported.chosen_upto != self._chosen_upto()

    def _chosen_upto(self) -> int:
        return max(self.applied_upto, self.watermark[1])

    def summary(self) -> Summary:
        """Return the numbers that `lessor status` shows."""
        state = self.state
        return Summary(
            self._chosen_upto(),
            self.applied_upto,
            state.clock_ms,
            state.sessions,
            state.held,
            state.waiting,
            state.revision,
            len(state.namespaces.table),
            len(state.semaphores.table),
            len(state.pins.table),
            len(state.registers.table) - len(state.access.rules),
            len(state.ended_leases),
            state.header.version,
            state.header.cluster,
            state.header.last_token,
            state.ended_leases.all_closed_until_ms,
        )

    def _save(self, effects: Effects, *, now: bool) -> None:
        unsaved = self.state.header.applied_upto - self.saved_upto
        due = unsaved and (now or self._now_ms - self._saved_at_ms >= limits.SAVE_EVERY_MS)
        behind = max(unsaved / limits.SAVE_EVERY_SLOTS, self._unsaved_bytes / limits.SAVE_EVERY_BYTES)
        if not due and behind < 1:
            return
        much = self.state.count_changes() > limits.SAVE_SLICE_RECORDS and not now
        if much and behind < limits.SAVE_SLICED_TIMES:
            if self._now_ms >= self._save_slice_at_ms:
                self._save_slice_at_ms = self._now_ms + limits.SAVE_SLICE_EVERY_MS
                effects.write(SaveSome(limits.SAVE_SLICE_RECORDS))
            return
        self._saved_at_ms = self._now_ms
        self.saved_upto, self._unsaved_bytes = self.applied_upto, 0
        effects.write(SaveState())

    # --- catch-up ----------------------------------------------------------------------------------------------------

    def _catch_up(self, effects: Effects) -> None:
        applied_upto = self.state.header.applied_upto
        (_, node), upto = self.watermark
        named = self._catch_up_from
        leads_on = self._asks_leader and applied_upto < upto and node != self.node
        if named is not None and 0 < named.epoch <= self.membership.epoch:
            named = self._catch_up_from = None  # from now on, the leaders of this epoch say what is chosen
        if named is not None and applied_upto < named.chosen_upto and not leads_on:
            # newer than the watermark, whose leader may be dead, or be this node before a restart
            node, upto = named.node, named.chosen_upto
        if applied_upto >= upto or node == self.node:
            self._gap_since_ms = None
            self._download = None
            self._fetched = self._asks_leader = False
            self._asked, self._unanswered = False, 0
            return
        if self._download is not None:
            if self._now_ms - self._requested_chunk_at_ms >= limits.FETCH_RETRY_MS:
                source, slot, _, _ = self._download
                silent = self._now_ms - self._chunk_at_ms >= PEER_SILENT_MS
                if silent:
                    self._asks_leader = not self._asks_leader
                if source != node and not slot:
                    self._fetch_snapshot_from(node)
                    self._other_sources = {source: None}  # it may still be making one
                elif silent and (other := self._source(node, besides=source)):
                    self._unanswered += 1
                    self._other_sources[other] = None
                    effects.send(Address(other, Role.LEARNER), FetchSnapshot(self.node, 0, applied_upto))
                self._request_chunk(effects)
            return
        if self._gap_since_ms is None and not self._fetched:
            # do not fetch at once: the vote may be on its way through this node's own journal
            self._gap_since_ms = self._now_ms
        elif self._fetched or self._now_ms - (self._gap_since_ms or 0) >= limits.FETCH_RETRY_MS:
            if self._asked and not self._fetched:
                self._unanswered += 1
            self._asked = True
            self._fetched = False
            self._gap_since_ms = self._now_ms
            effects.send(Address(self._source(node), Role.ACCEPTOR), Fetch(self.node, applied_upto + 1))

    def _source(self, likeliest: int, *, besides: int = 0) -> int:
        """Return whom to ask: the next member after each that did not answer, or 0 if there is none `besides` one.

        The likeliest source may be a leader that has just died. This node should have caught up before it leads, since
        it would have to propose every missing slot again.
        """
        sources = dict.fromkeys((likeliest, self.watermark[0].node, *self.members))
        others = [node for node in sources if node not in (self.node, NO_BALLOT.node, besides)]
        return others[self._unanswered % len(others)] if others else 0

    def _fetch_snapshot_from(self, node: int) -> None:
        self._download, self._other_sources = (node, 0, 0, bytearray()), {}
        self._chunk_at_ms = self._now_ms

    def _request_chunk(self, effects: Effects) -> None:
        assert self._download is not None
        node, slot, _, parts = self._download
        self._requested_chunk_at_ms = self._now_ms
        offset = len(parts) if slot else self.applied_upto
        effects.send(Address(node, Role.LEARNER), FetchSnapshot(self.node, slot, offset))

    def _sender(self) -> SnapshotSender:
        if self._snapshot_sender is None:
            self._snapshot_sender = SnapshotSender(self.node)
        return self._snapshot_sender

    def _take_chunk(self, chunk: SnapshotChunk, effects: Effects) -> None:
        if self._download is None:
            return
        if chunk.node in self._other_sources and not chunk.offset:
            self._fetch_snapshot_from(chunk.node)
        if chunk.node != self._download[0]:
            return
        self._other_sources = {}
        if chunk.total > limits.SNAPSHOT_BYTES_MAX:
            most = limits.SNAPSHOT_BYTES_MAX
            self.warning = f"node {chunk.node} has a snapshot of {chunk.total} bytes; the limit is {most}"
        if chunk.slot <= self.applied_upto or not chunk.data or chunk.total > limits.SNAPSHOT_BYTES_MAX:
            self._download = None
            return
        node, slot, _, parts = self._download
        if chunk.slot != slot:
            parts = bytearray()
        if chunk.offset != len(parts):
            return
        parts += chunk.data
        self._chunk_at_ms = self._now_ms
        self._download = (node, chunk.slot, chunk.total, parts)
        if len(parts) < chunk.total:
            self._request_chunk(effects)
            return
        self._download = None
        self._install(chunk.slot, parts, effects)

    def _install(self, slot: int, data: bytearray, effects: Effects) -> None:
        try:
            state = LeaseState.restore(data)
        except Malformed as error:
            self.warning = f"the snapshot at slot {slot} cannot be read: {error}"
            return  # it is fetched again later
        if state.applied_upto != slot or slot <= self.applied_upto:
            return
        self._replace_state(state, effects)

    def _replace_state(self, state: LeaseState, effects: Effects) -> None:
        slot = state.applied_upto
        state.context.tally = self.state.context.tally  # goes on counting
        self.state.discard()
        self.state = state
        self.saved_upto, self._unsaved_bytes = slot, 0
        self._change_members()
        self._accepted = {old: vote for old, vote in self._accepted.items() if old > slot}
        self._accepted_by = {old: votes for old, votes in self._accepted_by.items() if old > slot}
        self._chosen = {old: vote for old, vote in self._chosen.items() if old > slot}
        effects.write(ReplaceState())
        installed = Installed(slot, self._take_change())
        effects.send(self._acceptor, installed)
        effects.send(self._proposer, installed)
        effects.send(self._gateway, self.membership)
        self._reported_progress = self._reported_saved = slot
        self._fetched = True
        self._apply_what_is_chosen(effects)
