"""The acceptor: promises, accepts, and keeps the journal of accepted votes (Paxos Made Simple, §2.2, for many slots).

What it guarantees:
- Its promise never gets lower, and it accepts nothing below it.
- It answers only after its promise or vote is durable (the shell commits the writes before it sends).
- It votes only under ballots of the epoch in which its node is a member, as far as the lease state on disk says.
- In every slot that its learner has applied, its vote contains the chosen value, so it can serve catch-up.
"""

from collections.abc import Iterable

from .. import limits
from ..ballot import NO_BALLOT, Ballot, first_ballot
from ..effects import Address, Effects, Role
from ..wire.entries import Voter
from ..wire.messages import (
    Accept,
    Accepted,
    Chosen,
    Fetch,
    Fetched,
    Installed,
    Learn,
    Membership,
    Prepare,
    Probe,
    Progress,
    Promise,
    Refuse,
    SnapshotNeeded,
    Tick,
    Truncate,
    Vote,
    Watermark,
    WritePromise,
    WriteVote,
    WriteWatermark,
)

Message = Prepare | Accept | Fetch | Fetched | Progress | Installed | Membership | Probe | Tick


class Acceptor:
    """The pure core of one node's acceptor, built from the contents of its journal."""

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
        """Start from the journal's contents. `applied_upto` is the last slot in the lease state."""
        assert node in members
        self.node = node
        self.members = members
        self.epoch = 0  # of these members
        self.voters: tuple[Voter, ...] = ()  # the same as the log has them
        self.votes_here = True  # whether this node is one of them
        self.promised = promised
        self.truncated_upto = truncated_upto
        self.watermark = watermark
        self.applied_upto = applied_upto
        self.votes: dict[int, Vote] = {}
        self._bytes = 0
        self._learner = Address(node, Role.LEARNER)
        for vote in votes:
            self._store(vote)

    def step(self, message: Message) -> Effects:
        """Handle one message."""
        effects = Effects()
        match message:
            case Accept():
                self._accept(message, effects)
            case Tick():
                pass
            case Prepare():
                self._prepare(message, effects)
            case Progress():
                self._progress(message, effects)
                if message.membership is not None:
                    self._change_members(message.membership, effects)
            case Fetch():
                self._fetch(message, effects)
            case Fetched():
                self._fetched(message, effects)
            case Installed():
                self._truncate(message.slot, effects)
                self.applied_upto = max(self.applied_upto, message.slot)
                if message.membership is not None:
                    self._change_members(message.membership, effects)
            case Membership():
                self._change_members(message, effects)
            case Probe():
                effects.send(Address(self.node, Role.GATEWAY), message)
        return effects

    def recover(self) -> Effects:
        """After a restart, tell the learner what the journal has beyond the lease state."""
        effects = Effects()
        for slot in sorted(slot for slot in self.votes if slot > self.applied_upto):
            effects.send(self._learner, Learn(self.votes[slot]))
        ballot, chosen_upto = self.watermark
        if chosen_upto > self.applied_upto:
            effects.send(self._learner, Watermark(ballot, chosen_upto))
        return effects

    # --- phases 1 and 2 ----------------------------------------------------------------------------------------------

    def _prepare(self, prepare: Prepare, effects: Effects) -> None:
        ballot = prepare.ballot
        if ballot.node not in self.members:
            return
        proposer = Address(ballot.node, Role.PROPOSER)
        if ballot < self.promised:
            effects.send(proposer, Refuse(ballot, self.node, self.promised))
            return
        if not self._may_vote(ballot):
            return
        self._promise(ballot, effects)
        votes, next_page = self._page(sorted(slot for slot in self.votes if slot >= prepare.from_slot))
        effects.send(proposer, Promise(ballot, self.node, prepare.from_slot, votes, next_page, self.truncated_upto))

    def _accept(self, accept: Accept, effects: Effects) -> None:
        ballot = accept.ballot
        if ballot.node not in self.members or accept.slot > self.applied_upto + limits.SLOTS_AHEAD_MAX:
            return
        if ballot < self.promised:
            effects.send(Address(ballot.node, Role.PROPOSER), Refuse(ballot, self.node, self.promised))
            return
        if not self._may_vote(ballot):
            return
        self._promise(ballot, effects)
        # a truncated slot is chosen, so any later ballot proposes the same value: acknowledge it without a vote
        if accept.slot > self.truncated_upto:
            vote = self.votes.get(accept.slot)
            if vote is None or vote.ballot != ballot:
                vote = Vote(accept.slot, ballot, accept.entry)
                self._store(vote)
                effects.write(WriteVote(vote))
            effects.send(self._learner, Learn(vote))
        if ballot.node != self.node:
            if accept.slot > accept.chosen_upto:  # otherwise the leader has had enough votes
                effects.send(Address(ballot.node, Role.LEARNER), Accepted(ballot, self.node, accept.slot))
            effects.send(self._learner, Watermark(ballot, accept.chosen_upto))
        if (ballot, accept.chosen_upto) > self.watermark:
            self.watermark = (ballot, accept.chosen_upto)
            effects.write(WriteWatermark(ballot, accept.chosen_upto))

    def _may_vote(self, ballot: Ballot) -> bool:
        """Return whether this node may vote under a ballot that is not below its promise.

        A ballot of a later epoch must wait until the lease state here has that epoch, durably. So once the new members
        have a leader, a majority of them knows the change, and the old ones are no longer needed.
        """
        return self.votes_here and ballot.epoch == self.epoch

    def _change_members(self, changed: Membership, effects: Effects) -> None:
        """Vote no more under ballots of earlier epochs."""
        if changed.epoch >= self.epoch:
            self.epoch, self.members, self.votes_here = changed.epoch, changed.nodes, changed.votes
            self.voters = changed.voters
            self._promise(first_ballot(changed.epoch), effects)

    def _promise(self, ballot: Ballot, effects: Effects) -> None:
        if ballot > self.promised:
            self.promised = ballot
            effects.write(WritePromise(ballot))

    # --- catch-up ----------------------------------------------------------------------------------------------------

    def _fetch(self, fetch: Fetch, effects: Effects) -> None:
        # `admission.py` lets only members ask, and a node that is about to be one
        if fetch.node == self.node or fetch.from_slot > self.applied_upto:
            return
        run: list[int] = []
        for slot in range(max(fetch.from_slot, 1), self.applied_upto + 1):
            if slot not in self.votes or len(run) >= limits.PAGE_SLOTS:
                break
            run.append(slot)
        votes, _ = self._page(run)
        # a gap below `applied_upto` can only be truncated slots, so the peer needs a snapshot
        truncated = self.truncated_upto if votes else max(self.truncated_upto, fetch.from_slot)
        effects.send(Address(fetch.node, Role.ACCEPTOR), Fetched(self.node, votes, truncated))

    def _fetched(self, fetched: Fetched, effects: Effects) -> None:
        if not fetched.votes:
            effects.send(self._learner, SnapshotNeeded(fetched.node))
            return
        for vote in fetched.votes:
            if vote.slot <= self.truncated_upto:
                continue
            if vote.ballot.epoch > self.epoch:
                break  # apply the change of members first: until then this node may be needed among the old ones
            mine = self.votes.get(vote.slot)
            if mine is None or mine.ballot < vote.ballot:
                # A chosen value may be stored as accepted, since every later ballot proposes the same one. From here on
                # no lower ballot may replace it.
                self._promise(vote.ballot, effects)
                self._store(vote)
                effects.write(WriteVote(vote))
            effects.send(self._learner, Chosen(vote))

    def _progress(self, progress: Progress, effects: Effects) -> None:
        self.applied_upto = max(self.applied_upto, progress.applied_upto)
        if len(self.votes) <= limits.JOURNAL_RETAIN_SLOTS * 5 // 4 and self._bytes <= limits.JOURNAL_RETAIN_BYTES:
            return
        upto, count, size = self.truncated_upto, len(self.votes), self._bytes
        while upto < progress.saved_upto and (
            count > limits.JOURNAL_RETAIN_SLOTS or size > limits.JOURNAL_RETAIN_BYTES * 3 // 4
        ):
            upto += 1
            vote = self.votes.get(upto)
            if vote is not None:
                count -= 1
                size -= len(vote.entry)
        self._truncate(upto, effects)

    def _truncate(self, upto: int, effects: Effects) -> None:
        if upto <= self.truncated_upto:
            return
        for slot in [slot for slot in self.votes if slot <= upto]:
            self._bytes -= len(self.votes.pop(slot).entry)
        self.truncated_upto = upto
        effects.write(Truncate(upto))

    def _page(self, slots: list[int]) -> tuple[tuple[Vote, ...], int]:
        """Return the votes of as many `slots` as fit into a page, and the first slot that did not fit (0: none)."""
        page: list[Vote] = []
        size = 0
        for slot in slots:
            if size >= limits.PAGE_BYTES or len(page) >= limits.PAGE_SLOTS:
                return tuple(page), slot
            page.append(self.votes[slot])
            size += len(self.votes[slot].entry)
        return tuple(page), 0

    def _store(self, vote: Vote) -> None:
        before = self.votes.get(vote.slot)
        if before is not None:
            self._bytes -= len(before.entry)
        self.votes[vote.slot] = vote
        self._bytes += len(vote.entry)
