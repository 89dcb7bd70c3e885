"""The acceptor: makes promises, casts votes and journals both (Paxos Made Simple §2.2, extended to many slots).

Invariants:
- Its promise never decreases, and it never accepts a ballot lower than the one it has promised.
- It responds only after its promise or vote is durable: the actor commits the writes before sending.
- It votes only for ballots in the membership epoch of the saved lease state, and only if its node is a member in that
  epoch.
- Once the local learner has applied a slot, the vote in that slot holds the chosen value, so it can be served to peers
  until it is truncated.
"""

from collections.abc import Iterable
from typing import assert_never

from .. import limits
from ..ballot import NO_BALLOT, Ballot, first_ballot
from ..effects import Effects
from ..pacing import Pacer
from ..wire.entries import Voter
from ..wire.messages import (
    Accept,
    Accepted,
    CheckFetch,
    Chosen,
    Fetch,
    Fetched,
    Installed,
    Learn,
    Membership,
    Nack,
    Prepare,
    Probe,
    Progress,
    Promise,
    ServeFetch,
    SnapshotNeeded,
    Tick,
    Truncate,
    Vote,
    Watermark,
    WritePromise,
    WriteVote,
    WriteWatermark,
)
from ..wire.routing import to_acceptor, to_gateway, to_learner, to_proposer

Message = Prepare | Accept | Fetch | ServeFetch | Fetched | Progress | Installed | Membership | Probe | Tick
"""`RollbackCheckingAcceptor` handles the role's other messages."""


class Acceptor:
    """The pure core of a node's acceptor."""

    def __init__(
        self,
        node: int,
        members: tuple[int, ...],
        promised: Ballot = NO_BALLOT,
        votes: Iterable[Vote] = (),
        truncated_upto: int = 0,
        watermark: tuple[Ballot, int] = (NO_BALLOT, 0),
        applied_upto: int = 0,
    ) -> None:
        """Start from the journal's contents. `applied_upto` is the last slot applied to the lease state."""
        assert node in members
        self.node = node
        self.members = members
        self.epoch = 0  # the membership epoch
        self.voters: tuple[Voter, ...] = ()  # the members as recorded in the log
        self.is_voter = True  # whether this node is a voting member
        self.promised = promised
        self.truncated_upto = truncated_upto
        self.watermark = watermark
        self.applied_upto = applied_upto
        self.votes: dict[int, Vote] = {}
        self._bytes = 0
        self._pacers: dict[tuple[int, bool], Pacer] = {}  # by peer, and whether it is reading a promise
        self._learner = to_learner(node)
        for vote in votes:
            self._store(vote)

    def step(self, message: Message) -> Effects:
        effects = Effects()
        match message:
            case Accept():
                self._on_accept(message, effects)
            case Tick():
                self._tick_pacers(message.now_ms)
            case Prepare():
                self._on_prepare(message, effects)
            case Progress():
                self._on_progress(message, effects)
                if message.membership is not None:
                    self._change_members(message.membership, effects)
            case Fetch():
                self._on_fetch(message, effects)
            case ServeFetch():
                self.applied_upto = max(self.applied_upto, message.applied_upto)
                self._on_fetch(message.fetch, effects)
            case Fetched():
                self._on_fetched(message, effects)
            case Installed():
                self._truncate(message.slot, effects)
                self.applied_upto = max(self.applied_upto, message.slot)
                if message.membership is not None:
                    self._change_members(message.membership, effects)
            case Membership():
                self._change_members(message, effects)
            case Probe():
                effects.send(to_gateway(self.node), message)
            case _:
                assert_never(message)
        return effects

    def recover(self) -> Effects:
        """After a restart, send the learner any journalled slots that are missing from the saved lease state."""
        effects = Effects()
        for slot in sorted(slot for slot in self.votes if slot > self.applied_upto):
            effects.send(self._learner, Learn(self.votes[slot]))
        ballot, chosen_upto = self.watermark
        if chosen_upto > self.applied_upto:
            effects.send(self._learner, Watermark(ballot, chosen_upto))
        return effects

    # --- phases 1 and 2 ----------------------------------------------------------------------------------------------

    def _on_prepare(self, prepare: Prepare, effects: Effects) -> None:
        ballot = prepare.ballot
        if ballot.node not in self.members:
            return
        proposer = to_proposer(ballot.node)
        if ballot < self.promised:
            effects.send(proposer, Nack(ballot, self.node, self.promised))
            return
        if not self._may_vote(ballot):
            return
        # The promise is made and the votes are read in a single step, so no vote for a lower ballot can be missing from
        # the response. Later pages are safe too, because the promise already rules such votes out.
        self._promise(ballot, effects)
        slots = sorted(slot for slot in self.votes if slot >= prepare.from_slot)
        if (votes := self._take_page(ballot.node, ballot, prepare.from_slot, slots)) is None:
            return
        next_page = slots[len(votes)] if len(votes) < len(slots) else 0
        effects.send(proposer, Promise(ballot, self.node, prepare.from_slot, votes, next_page, self.truncated_upto))

    def _on_accept(self, accept: Accept, effects: Effects) -> None:
        ballot = accept.ballot
        if ballot.node not in self.members or accept.slot > self.applied_upto + limits.SLOTS_AHEAD_MAX:
            return
        if ballot < self.promised:
            effects.send(to_proposer(ballot.node), Nack(ballot, self.node, self.promised))
            return
        if not self._may_vote(ballot):
            return
        self._promise(ballot, effects)  # otherwise a delayed `Accept` with a lower ballot could overwrite this vote
        assert ballot == self.promised
        # A truncated slot is chosen, so acknowledge it without storing a vote. Any later ballot proposes the chosen
        # value. An earlier ballot might not, but a majority has promised a higher one and will reject it.
        if accept.slot > self.truncated_upto:
            vote = self.votes.get(accept.slot)
            if vote is None or vote.ballot != ballot:
                vote = Vote(accept.slot, ballot, accept.entry)
                self._write_vote(vote, effects)
            effects.send(self._learner, Learn(vote))
        if ballot.node != self.node:
            if accept.slot > accept.chosen_upto:  # otherwise the leader already has a majority
                effects.send(to_learner(ballot.node), Accepted(ballot, self.node, accept.slot))
            effects.send(self._learner, Watermark(ballot, accept.chosen_upto))
        if (ballot, accept.chosen_upto) > self.watermark:
            self.watermark = (ballot, accept.chosen_upto)
            effects.write(WriteWatermark(ballot, accept.chosen_upto))

    def _may_vote(self, ballot: Ballot) -> bool:
        """Return whether this node may vote for a ballot that is not below its promise.

        A ballot from a later epoch must wait until this node's saved lease state has reached that epoch. So once the
        new members have a leader, a majority of them has the change on disk, and the old members are no longer needed.
        """
        return self.is_voter and ballot.epoch == self.epoch

    def _change_members(self, membership: Membership, effects: Effects) -> None:
        """Adopt a membership and promise not to vote in earlier epochs."""
        if membership.epoch >= self.epoch:
            self.epoch, self.members, self.is_voter = membership.epoch, membership.nodes, membership.is_voter
            self.voters = membership.voters
            self._promise(first_ballot(membership.epoch), effects)

    def _promise(self, ballot: Ballot, effects: Effects) -> None:
        if ballot > self.promised:
            self.promised = ballot
            effects.write(WritePromise(ballot))

    # --- catch-up ----------------------------------------------------------------------------------------------------

    def _on_fetch(self, fetch: Fetch, effects: Effects) -> None:
        if fetch.node == self.node:  # `PeerPolicy` has checked the node
            return
        if fetch.from_slot > self.applied_upto:
            # The learner reports its progress only when it saves, which spares every slot a message.
            effects.send(self._learner, CheckFetch(fetch))
            return
        slots: list[int] = []
        for slot in range(max(fetch.from_slot, 1), self.applied_upto + 1):
            if slot not in self.votes or len(slots) >= limits.PAGE_SLOTS:
                break
            slots.append(slot)
        if (votes := self._take_page(fetch.node, NO_BALLOT, fetch.from_slot, slots)) is None:
            return
        # Only truncation leaves a gap below `applied_upto`, so the peer needs a snapshot.
        truncated = self.truncated_upto if votes else max(self.truncated_upto, fetch.from_slot)
        effects.send(to_acceptor(fetch.node), Fetched(self.node, votes, truncated))

    def _on_fetched(self, fetched: Fetched, effects: Effects) -> None:
        if not fetched.votes:
            effects.send(self._learner, SnapshotNeeded(fetched.node))
            return
        for vote in fetched.votes:
            if vote.slot <= self.truncated_upto:
                continue
            if vote.ballot.epoch > self.epoch:
                break  # apply the membership change first: until then, the old members may need this node's vote
            own_vote = self.votes.get(vote.slot)
            if own_vote is None or own_vote.ballot < vote.ballot:
                # Storing a chosen value as a vote is safe, because every later ballot proposes the same value. The
                # promise keeps lower ballots from overwriting it.
                self._promise(vote.ballot, effects)
                self._write_vote(vote, effects)
            effects.send(self._learner, Chosen(vote))

    def _on_progress(self, progress: Progress, effects: Effects) -> None:
        self.applied_upto = max(self.applied_upto, progress.applied_upto)
        if len(self.votes) <= limits.JOURNAL_RETAIN_SLOTS * 5 // 4 and self._bytes <= limits.JOURNAL_RETAIN_BYTES:
            return
        last_slot, count, size = self.truncated_upto, len(self.votes), self._bytes
        # Only slots in the saved lease state may be truncated: a restart replays all later ones from the journal.
        while last_slot < progress.saved_upto and (
            count > limits.JOURNAL_RETAIN_SLOTS or size > limits.JOURNAL_RETAIN_BYTES * 3 // 4
        ):
            last_slot += 1
            vote = self.votes.get(last_slot)
            if vote is not None:
                count -= 1
                size -= len(vote.entry)
        assert last_slot <= max(self.truncated_upto, self.applied_upto), "only chosen slots are truncated"
        self._truncate(last_slot, effects)

    def _truncate(self, last_slot: int, effects: Effects) -> None:
        if last_slot <= self.truncated_upto:
            return
        for slot in [slot for slot in self.votes if slot <= last_slot]:
            self._bytes -= len(self.votes.pop(slot).entry)
        self.truncated_upto = last_slot
        effects.write(Truncate(last_slot))

    def _take_page(self, node: int, ballot: Ballot, from_slot: int, slots: list[int]) -> tuple[Vote, ...] | None:
        """Return the first votes in `slots` that suit the link to `node`, or None if they are already on their way."""
        if node == self.node:
            return self._first_votes(slots, limits.PAGE_BYTES)
        is_promise = ballot != NO_BALLOT
        reader = node, is_promise
        pacer = self._pacers.get(reader) or self._pacers.setdefault(reader, Pacer(limits.PAGE_BYTES))
        if pacer.is_in_transit((ballot, from_slot), senders=len(self.members) - 1 if is_promise else 1):
            return None
        page = self._first_votes(slots, pacer.part_bytes)
        next_slot = page[-1].slot + 1 if page else from_slot
        pacer.record_send((ballot, from_slot), (ballot, next_slot), sum(len(vote.entry) for vote in page))
        return page

    def _first_votes(self, slots: list[int], page_bytes: int) -> tuple[Vote, ...]:
        page: list[Vote] = []
        size = 0
        for slot in slots:
            if size >= page_bytes or len(page) >= limits.PAGE_SLOTS:
                break
            page.append(self.votes[slot])
            size += len(self.votes[slot].entry)
        return tuple(page)

    def _tick_pacers(self, now_ms: int) -> None:
        if self._pacers:
            for pacer in self._pacers.values():
                pacer.tick(now_ms)
            idle_ms_max = 2 * limits.TRANSFER_MS_MAX
            self._pacers = {key: pacer for key, pacer in self._pacers.items() if pacer.idle_ms < idle_ms_max}

    def _write_vote(self, vote: Vote, effects: Effects) -> None:
        assert vote.ballot <= self.promised, "a lower ballot must not be able to replace the vote"
        assert vote.ballot.epoch <= self.epoch
        assert vote.slot > self.truncated_upto
        self._store(vote)
        effects.write(WriteVote(vote))

    def _store(self, vote: Vote) -> None:
        previous = self.votes.get(vote.slot)
        if previous is not None:
            self._bytes -= len(previous.entry)
        self.votes[vote.slot] = vote
        self._bytes += len(vote.entry)
