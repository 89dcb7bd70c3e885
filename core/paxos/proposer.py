"""The proposer: runs elections, and as leader proposes batches (Paxos Made Simple §3; the pre-vote is Ongaro's).

What it guarantees:
- It never proposes under a ballot without a completed phase 1, and its own acceptor promised that ballot first, so that
  a restart cannot use a ballot twice.
- Under one ballot it proposes one value per slot.
- A new leader first proposes again what phase 1 found (a no-op in each gap), then `Lead`, then its own batches.
- The milliseconds in its time stamps never run faster than its monotonic clock, and do not count while it stalls.
- It proposes nothing after a change of members, and counts only promises under ballots of its own epoch.
- It stops leading if nothing gets chosen, or if a role of its node hangs.
"""

import enum
from collections import deque

from .. import limits
from ..ballot import NO_BALLOT, Ballot, first_ballot, next_ballot, quorum
from ..effects import Address, Effects, Role
from ..wire import versions
from ..wire.codec import INT_MAX, encode
from ..wire.entries import Batch, Lead, Members
from ..wire.messages import (
    Accept,
    Alive,
    CatchUpFrom,
    ChangeCheck,
    ChangeReport,
    HandOver,
    Heartbeat,
    HeartbeatAnswer,
    Installed,
    KnownVersion,
    Leadership,
    LivenessCheck,
    Membership,
    Nudge,
    PeerLost,
    Prepare,
    PreVote,
    PreVoteAnswer,
    Probe,
    Progress,
    Promise,
    RaiseVersion,
    Refuse,
    Submit,
    Tick,
    VersionQuery,
    VersionReport,
    Vote,
    Watermark,
)
from .batching import pack
from .fan_out import FanOut
from .membership import recovered
from .progress import FollowerReports, Followers, VersionUpgrade
from .step_down import Abstention, LeaderPatience, RoleLiveness

Message = (
    Submit
    | Progress
    | Installed
    | Tick
    | Nudge
    | PeerLost
    | Promise
    | Refuse
    | PreVote
    | PreVoteAnswer
    | Heartbeat
    | HeartbeatAnswer
    | KnownVersion
    | Alive
    | HandOver
    | Membership
    | Members
    | VersionQuery
    | VersionReport
    | RaiseVersion
    | ChangeCheck
    | ChangeReport
    | Probe
)


class Stage(enum.Enum):
    """The stages between follower and leader."""

    FOLLOWER = "follower"
    ASKING = "asking"  # waits for pre-votes
    PREPARING = "preparing"  # waits for promises
    LEADER = "leader"


class Proposer:
    """The pure core of one node's proposer."""

    def __init__(
        self,
        node: int,
        members: tuple[int, ...],
        promised: Ballot,
        applied_upto: int,
        version: int = versions.FIRST,
        incarnation: int = 0,
    ) -> None:
        """Start as a follower.

        `promised` is what this node's acceptor has promised, `version` that of its lease state, and `incarnation` that
        of its data directory.
        """
        assert node in members
        self.node = node
        self.incarnation = incarnation
        self._set_members(Membership(0, members, votes=True))
        self._learner = Address(node, Role.LEARNER)
        self.stage = Stage.FOLLOWER
        self.highest = promised  # the highest ballot seen anywhere
        self.applied_upto = applied_upto
        self.now_ms = 0
        self.random = 0.5
        self.wall_ms = 0
        self.version = version  # of the lease state, as far as this node has applied the log
        # as follower
        self.leader = NO_BALLOT
        self._heard_leader = False
        self._leader_heard_at_ms: int | None = None  # None: before the first tick
        self._leader_lost = False  # the connection to the leader broke, without a heartbeat since
        self._leader_just_lost = False  # ... since the last tick
        self._election_at_ms = 0
        self._reports = FollowerReports(node)
        self._backoff = 0.0  # random waits to add to the election timeout, at the next tick
        self._highest_pre_vote = NO_BALLOT  # the highest ballot for which a peer requested a pre-vote
        self._abstention = Abstention()
        self._succeeded = promised  # the last ballot under which, as far as this node knows, a slot was chosen
        self._roles = RoleLiveness()
        # as candidate
        self.ballot = NO_BALLOT  # its ballot as candidate or leader
        self._granted: dict[int, None] = {}
        self._own_promise = False
        self._from_slot = 0
        self._open_votes: dict[int, Vote] = {}
        self._promised: dict[int, bool] = {}
        self._next_pages: dict[int, int] = {}  # the slot with which the next page of a promise begins, by node
        self._prepared_at_ms = 0
        self._promise_ms = 0  # how long its own acceptor took for its last promise
        self._give_up_at_ms = 0
        self._ask_again_at_ms = 0
        # as leader
        self.elapsed_ms = 0
        self._time_counts = False  # from the first tick on, since time before it may be from before phase 1 ended
        self.next_slot = 0
        self._backlog: deque[bytes] = deque()
        self._pending: deque[bytes] = deque()
        self._in_flight: dict[int, tuple[bytes, int, int]] = {}  # by slot: entry, when first sent, when last sent
        self._batch_due = False
        self._patience = LeaderPatience()
        self._change: Members | None = None  # to be proposed once no slot is open
        self._closing = False  # nothing may follow what it has proposed: the last entry changes the members
        self._lead_slot = 0  # the slot of this term's `Lead`
        self._version_upgrade = VersionUpgrade(NO_BALLOT, incarnation)
        self._heartbeat_at_ms = 0
        self._followers = Followers()
        self._fan_out = FanOut(node, self.peers)
        self.warning = ""
        """Why it stepped down, until the shell has logged it."""
        self.batches = 0
        self.batched_commands = 0

    def _set_members(self, new: Membership) -> None:
        self.epoch, self.members, self._votes = new.epoch, new.nodes, new.votes
        self.peers = tuple([member for member in new.nodes if member != self.node])
        self.quorum = quorum(len(new.nodes))
        self._proposers = tuple([Address(peer, Role.PROPOSER) for peer in self.peers])

    def step(self, message: Message) -> Effects:
        """Handle one message."""
        effects = Effects()
        match message:
            case Submit():
                self._submit(message)
            case Tick():
                self._tick(message, effects)
            case Progress():
                self._progress(message, effects)
                self._change_members(message.membership, effects)
            case Installed(slot):
                self.applied_upto = max(self.applied_upto, slot)
                if self.stage in (Stage.PREPARING, Stage.LEADER):
                    self._give_up(effects)
                self._change_members(message.membership, effects)
            case Heartbeat():
                self._heartbeat(message, effects)
            case HeartbeatAnswer():
                if message.ballot == self.ballot and self.stage is Stage.LEADER:
                    self._followers.hear(message.node, message.applied_upto)
            case Nudge():
                self._batch_due = True
            case KnownVersion(node, version):
                if self.stage is Stage.LEADER and node in self.peers:
                    self._version_upgrade.hear(node, version)
            case VersionQuery(ballot, sent_ms):
                report = VersionReport(ballot, self.node, sent_ms, versions.LATEST, self.incarnation)
                effects.send(Address(ballot.node, Role.PROPOSER), report)
            case VersionReport():
                if self.stage is Stage.LEADER and message.node in self.peers:
                    self._version_upgrade.receive(message)
            case RaiseVersion(without):
                self._version_upgrade.leaving = 0 if without in self._followers.lately(self.now_ms) else without
            case ChangeCheck() | ChangeReport() | Probe():
                effects.send(Address(self.node, Role.GATEWAY), message)  # which has no port for peers
            case Promise():
                self._promise(message, effects)
            case Refuse():
                self._refuse(message, effects)
            case PreVote():
                self._pre_vote(message, effects)
            case PreVoteAnswer():
                self._pre_vote_answer(message, effects)
            case PeerLost():
                self._peer_lost(message)
            case Alive(role):
                self._roles.answer(role)
            case HandOver(successor):
                if self.stage is Stage.LEADER and self.peers:
                    self._step_down(effects, successor or self._followers.most_advanced())
            case Members(epoch):
                if self.stage is Stage.LEADER and epoch == self.epoch + 1 and self.version >= versions.MEMBERS_CHANGE:
                    self._change = self._change or message
            case Membership():
                self._change_members(message, effects)
        return effects

    def _change_members(self, new: Membership | None, effects: Effects) -> None:
        """Work with other members from now on. If this node led, it tells the former ones, and stands for election."""
        if new is None or new.epoch < self.epoch or (new.epoch, new.votes) == (self.epoch, self._votes):
            return
        if self.stage is Stage.LEADER:
            self._send_heartbeat(effects)
            self._election_at_ms = self.now_ms
        self._set_members(new)
        self._note_ballot(first_ballot(new.epoch))
        if self.stage is not Stage.FOLLOWER or self.leader.epoch < new.epoch:
            self._follow(NO_BALLOT, effects)

    def _learn_of_epoch(self, ballot: Ballot, node: int, effects: Effects) -> None:
        """If a ballot is of the latest epoch and not of this one, catch up from `node` to that epoch."""
        if max(self.highest, self._highest_pre_vote, first_ballot(self.epoch + 1)).epoch <= ballot.epoch:
            effects.send(self._learner, CatchUpFrom(node, INT_MAX, ballot.epoch))

    # --- following ---------------------------------------------------------------------------------------------------

    def _heartbeat(self, heartbeat: Heartbeat, effects: Effects) -> None:
        ballot = heartbeat.ballot
        if ballot.node not in self.peers:
            self._learn_of_epoch(ballot, ballot.node, effects)
            return
        if heartbeat.steps_down:
            if ballot == self.leader:
                self._peer_lost(PeerLost(ballot.node))
                if heartbeat.successor not in (0, self.node):
                    self._backoff = 1.0  # let it try first
            return
        to = Address(ballot.node, Role.PROPOSER)
        own = self.ballot if self.stage in (Stage.PREPARING, Stage.LEADER) else first_ballot(self.epoch)
        if ballot < max(self.leader, own):
            effects.send(to, Refuse(ballot, self.node, self.highest))
            return
        self._note_ballot(ballot)
        if is_new := self.stage is not Stage.FOLLOWER or self.leader != ballot:
            self._follow(ballot, effects)
        self._heard_leader = True
        self._leader_lost = False
        self._patience.hear(self.now_ms, heartbeat.chosen_upto)
        self._abstention.hear(ballot, heartbeat.chosen_upto)
        if is_new or heartbeat.chosen_upto > self.applied_upto:  # otherwise the learner of an idle node can sleep
            effects.send(self._learner, Watermark(ballot, heartbeat.chosen_upto))
        for report in self._reports.due(ballot, self.now_ms, self.applied_upto, self.version):
            effects.send(to, report)

    def _follow(self, leader: Ballot, effects: Effects) -> None:
        """Become a follower of `leader`, or of nobody yet (NO_BALLOT)."""
        self.stage = Stage.FOLLOWER
        self.leader = leader
        self._reports.begin()
        self.ballot = NO_BALLOT
        self._pending.clear()
        self._backlog.clear()
        self._in_flight.clear()
        self._open_votes.clear()
        self._batch_due = False
        self._change, self._closing = None, False
        self._announce(effects)

    def _announce(self, effects: Effects) -> None:
        role = {Stage.LEADER: "leader", Stage.FOLLOWER: "follower"}.get(self.stage, "candidate")
        leader = {Stage.LEADER: self.ballot, Stage.FOLLOWER: self.leader}.get(self.stage, NO_BALLOT)
        leadership = Leadership(role, leader, leader.node)
        for local in (Role.GATEWAY, Role.LEARNER, Role.EXPIRY_TIMER):
            effects.send(Address(self.node, local), leadership)

    def _peer_lost(self, lost: PeerLost) -> None:
        if self.stage is Stage.FOLLOWER and lost.node == self.leader.node and not self._leader_lost:
            self._leader_lost = self._leader_just_lost = True

    def _note_ballot(self, ballot: Ballot) -> None:
        self.highest = max(self.highest, ballot)

    # --- standing ----------------------------------------------------------------------------------------------------

    def _start_election(self, effects: Effects) -> None:
        self.stage = Stage.ASKING
        self.ballot = next_ballot(self.highest, self.epoch, self.node)
        self._granted = {self.node: None}
        self._give_up_at_ms = self.now_ms + self._candidacy_ms()
        self._announce(effects)
        self._ask_again(effects)
        self._count_pre_votes(effects)

    def _ask_again(self, effects: Effects) -> None:
        """Repeat the request for a pre-vote or a promise to peers that have not answered."""
        self._ask_again_at_ms = self.now_ms + limits.ELECTION_RESEND_MS
        if self.stage is Stage.ASKING:
            for peer in self.peers:
                if peer not in self._granted:
                    effects.send(Address(peer, Role.PROPOSER), PreVote(self.ballot, self.node))
        elif self._own_promise:
            for peer in self.peers:
                if peer not in self._promised:
                    effects.send(Address(peer, Role.ACCEPTOR), Prepare(self.ballot, self._next_pages[peer]))
        else:
            self._give_up_at_ms = self.now_ms + limits.CANDIDACY_MS  # a new ballot would wait for the same disk

    def _pre_vote(self, ask: PreVote, effects: Effects) -> None:
        self._learn_of_epoch(ask.ballot, ask.node, effects)  # a node that joins may know only members of long ago
        if ask.node not in self.peers:
            return
        match self.stage:
            case Stage.FOLLOWER:
                granted = not self._hears_a_leader_other_than(ask.node)
            case Stage.ASKING:
                granted = ask.ballot > self.ballot  # of two candidates, the one with the lower ballot yields
            case _:
                granted = False
        if granted and ask.ballot > self._highest_pre_vote:
            # Let the other candidate try first, but only once: a node that hears nobody would keep asking.
            if self.stage is Stage.ASKING:
                self._follow(NO_BALLOT, effects)
            self._backoff = 1.0
        self._highest_pre_vote = max(self._highest_pre_vote, ask.ballot)
        effects.send(Address(ask.node, Role.PROPOSER), PreVoteAnswer(ask.ballot, self.node, granted, self.highest))

    def _hears_a_leader_other_than(self, node: int) -> bool:
        if self.leader in (NO_BALLOT, Ballot(self.leader.counter, node)) or self._leader_lost:
            return False
        return self._heard_leader or (
            self._leader_heard_at_ms is not None
            and self.now_ms - self._leader_heard_at_ms < limits.ELECTION_TIMEOUT_MIN_MS
        )

    def _pre_vote_answer(self, answer: PreVoteAnswer, effects: Effects) -> None:
        self._note_ballot(answer.highest)
        self._learn_of_epoch(answer.highest, answer.node, effects)
        if self.stage is Stage.ASKING and answer.ballot == self.ballot and answer.granted and answer.node in self.peers:
            self._granted[answer.node] = None
            self._count_pre_votes(effects)

    def _count_pre_votes(self, effects: Effects) -> None:
        if len(self._granted) < self.quorum or self.highest.epoch > self.epoch:
            return
        self.stage = Stage.PREPARING
        self.ballot = next_ballot(self.highest, self.epoch, self.node)  # the answers may contain higher ones
        self._note_ballot(self.ballot)
        self._own_promise = False
        self._from_slot = self.applied_upto + 1
        self._open_votes = {}
        self._promised, self._next_pages = {}, dict.fromkeys(self.members, self._from_slot)
        self._prepared_at_ms = self.now_ms
        effects.send(Address(self.node, Role.ACCEPTOR), Prepare(self.ballot, self._from_slot))

    def _promise(self, promise: Promise, effects: Effects) -> None:
        if self.stage is not Stage.PREPARING or promise.ballot != self.ballot or promise.node not in self.members:
            return
        if promise.truncated_upto >= self._from_slot:
            # the peer has truncated slots that this node has not applied: it must catch up before it can lead
            self._give_up(effects)
            effects.send(self._learner, CatchUpFrom(promise.node, promise.truncated_upto))
            return
        for vote in promise.votes:
            found = self._open_votes.get(vote.slot)
            if vote.ballot.epoch == self.epoch and (found is None or found.ballot < vote.ballot):
                self._open_votes[vote.slot] = vote
        if promise.node == self.node and not self._own_promise:
            self._own_promise = True
            self._promise_ms = self.now_ms - self._prepared_at_ms
            self._give_up_at_ms = self.now_ms + max(self._candidacy_ms(), 4 * self._promise_ms)
            self._ask_again(effects)
        if promise.from_slot != self._next_pages[promise.node]:
            return  # this page came before; asking for the next one again would double all that follow
        if promise.next_page:
            self._next_pages[promise.node] = promise.next_page
            effects.send(Address(promise.node, Role.ACCEPTOR), Prepare(self.ballot, promise.next_page))
            return
        self._promised[promise.node] = True
        if len(self._promised) >= self.quorum:
            self._lead(effects)

    def _refuse(self, refuse: Refuse, effects: Effects) -> None:
        self._note_ballot(refuse.promised)
        self._learn_of_epoch(refuse.promised, refuse.node, effects)
        if refuse.ballot == self.ballot and self.stage in (Stage.PREPARING, Stage.LEADER):
            if refuse.node == self.node and self.stage is Stage.PREPARING:
                self._promise_ms = self.now_ms - self._prepared_at_ms
            self._give_up(effects)

    def _give_up(self, effects: Effects) -> None:
        """End the candidacy or the leadership. Start another election after a random wait, unless a leader appears."""
        self._backoff = max(self._backoff, 0.5)
        self._election_at_ms = self.now_ms  # the next tick adds the wait, since `now_ms` may be old
        self._follow(NO_BALLOT, effects)

    # --- leading -----------------------------------------------------------------------------------------------------

    def _lead(self, effects: Effects) -> None:
        self.stage = Stage.LEADER
        self.leader = self.ballot
        self.elapsed_ms = 0
        self._time_counts = False
        self.next_slot = self._from_slot
        entries, self._closing = recovered(self._open_votes, self._from_slot)
        assert self._from_slot + len(entries) > self.applied_upto, "phase 1 finds every slot that is still there"
        self._backlog.extend(entries)
        self._lead_slot = self._from_slot + len(entries)
        if not self._closing:
            self._backlog.append(encode(Lead(self.ballot)))
        self._version_upgrade = VersionUpgrade(self.ballot, self.incarnation)
        self._fan_out = FanOut(self.node, self.peers)
        self._open_votes = {}
        self._patience.begin(self.now_ms, self._promise_ms)
        self._heartbeat_at_ms = self.now_ms
        self._followers.begin(self.now_ms, self.peers)
        self._announce(effects)

    def _submit(self, submit: Submit) -> None:
        # a gateway that has not yet heard of the end of a term answers these clients when it does
        if self.stage is Stage.LEADER and submit.ballot == self.ballot:
            assert max(map(len, submit.commands), default=0) <= limits.BATCH_BYTES_MAX, "the gateway bounds it"
            self._pending.extend(submit.commands)
            assert len(self._pending) <= limits.PROPOSER_QUEUE_MAX, "the gateway bounds what is in flight"

    def _progress(self, progress: Progress, effects: Effects) -> None:
        if progress.applied_upto > self.applied_upto:
            self.applied_upto = progress.applied_upto
            self._patience.progress(self.now_ms)
            self._abstention.end()
        self.version = max(self.version, progress.version)
        if progress.ballot > self._succeeded:
            self._succeeded = progress.ballot
            self._note_ballot(progress.ballot)
        if progress.ballot > self.ballot and self.stage in (Stage.PREPARING, Stage.LEADER):
            # Another leader got values chosen, perhaps others than this node proposed in those slots. If this node
            # still announced them as chosen under its own ballot, followers would apply what they accepted from it.
            self._give_up(effects)
            return
        if self._in_flight:
            for slot in [slot for slot in self._in_flight if slot <= self.applied_upto]:
                del self._in_flight[slot]
            self._fan_out.prefer(progress.voters, self.now_ms, self.applied_upto, effects)

    def _propose(self, effects: Effects) -> None:
        while len(self._in_flight) < limits.WINDOW_SLOTS:
            if self._backlog:
                if len(self._backlog) == 1 and self._in_flight:
                    # `Lead` waits until all slots before it are chosen. Otherwise a third leader could find it behind a
                    # batch of the previous leader that arrived after our phase 1, and the same time would count twice.
                    return
                entry = self._backlog.popleft()
            elif self._closing:
                return
            elif self._change is not None:
                if self._in_flight:
                    return
                entry, self._closing = encode(self._change), True
            elif self._pending or self._batch_due:
                # The start and the end of the term are rounded down to milliseconds. Without subtracting one, the sum
                # could be ahead of real time.
                wall_ms = self.wall_ms if self.version >= versions.WALL_CLOCK else 0
                commands = pack(self._pending)
                entry = encode(Batch(self.ballot, max(0, self.elapsed_ms - 1), commands, wall_ms))
                self.batches += 1
                self.batched_commands += len(commands)
                self._batch_due = False
            else:
                return
            slot = self.next_slot
            self.next_slot += 1
            if slot <= self.applied_upto:
                continue  # open in phase 1, but chosen and applied since
            self._in_flight[slot] = (entry, self.now_ms, self.now_ms)
            self._fan_out.send(Accept(self.ballot, slot, entry, self.applied_upto), effects)

    def _retransmit(self, slot: int, entry: bytes, effects: Effects) -> None:
        accept = Accept(self.ballot, slot, entry, self.applied_upto)
        for acceptor in self._fan_out.everyone:
            effects.send(acceptor, accept)

    # --- time --------------------------------------------------------------------------------------------------------

    def _tick(self, tick: Tick, effects: Effects) -> None:
        gap_ms = tick.now_ms - self.now_ms
        assert gap_ms >= 0 or self._leader_heard_at_ms is None, "a monotonic clock went back"
        self.now_ms, self.random, self.wall_ms = tick.now_ms, tick.random, tick.wall_ms
        if self._leader_heard_at_ms is None:
            self._leader_heard_at_ms = self.now_ms
            # a node alone need not wait; otherwise give a running leader the time to send a heartbeat
            first_ms = limits.ELECTION_FIRST_MIN_MS + int(self.random * limits.ELECTION_FIRST_SPREAD_MS)
            self._election_at_ms = self.now_ms + (first_ms if self.peers else 0)
            self._check_roles(effects)  # from its first answer on, a role that hangs is noticed
        if self._heard_leader:
            self._heard_leader = False
            self._leader_heard_at_ms = self.now_ms
            self._election_at_ms = self._next_election_ms()
        if self._leader_just_lost:
            self._leader_just_lost = False
            if self._leader_lost:
                self._election_at_ms = self.now_ms + int(self.random * limits.ELECTION_HINT_SPREAD_MS)
        self._apply_backoff()
        if self.stage is Stage.LEADER:
            self._tick_leader(gap_ms, effects)
        elif self.stage is Stage.FOLLOWER:
            if self.now_ms >= self._election_at_ms:
                if self._must_not_lead():
                    self._election_at_ms = self._next_election_ms()
                    if not self._votes and self.leader != NO_BALLOT:
                        self._follow(NO_BALLOT, effects)  # clients must not be sent to a leader of long ago
                elif self._abstention.yields(self.applied_upto):
                    self._election_at_ms = self.now_ms + limits.ELECTION_TIMEOUT_SPREAD_MS
                else:
                    self._start_election(effects)
        elif self.now_ms >= self._give_up_at_ms:
            self._give_up(effects)
            self._apply_backoff()
        elif self.now_ms >= self._ask_again_at_ms:
            self._ask_again(effects)

    def _apply_backoff(self) -> None:
        if self._backoff:
            # with slow disks, elections take longer: a candidate that starts too soon would end the current one
            spread_ms = max(limits.ELECTION_RETRY_SPREAD_MS * self._backoff_factor(), 2 * self._promise_ms)
            until_ms = self.now_ms + int((self._backoff + self.random) * spread_ms)
            self._election_at_ms = max(self._election_at_ms, until_ms)
            self._backoff = 0.0

    def _backoff_factor(self) -> int:
        """Return by how much to stretch the timeouts of elections. It doubles with each ballot that chose nothing.

        All nodes see these ballots, so all back off together. Pre-votes use up none: a node that is merely cut off does
        not back off, and is as quick as ever when the network heals.
        """
        last = max(self._succeeded, first_ballot(self.highest.epoch))
        failed = self.highest.counter - last.counter - 1  # the highest one may still succeed
        return min(limits.ELECTION_BACKOFF_MAX, 1 << max(0, min(failed, limits.ELECTION_BACKOFF_MAX)))

    def _candidacy_ms(self) -> int:
        return min(limits.CANDIDACY_MS_MAX, limits.CANDIDACY_MS * self._backoff_factor())

    def _next_election_ms(self) -> int:
        return self.now_ms + limits.ELECTION_TIMEOUT_MIN_MS + int(self.random * limits.ELECTION_TIMEOUT_SPREAD_MS)

    def _tick_leader(self, gap_ms: int, effects: Effects) -> None:
        stalled = gap_ms > limits.LEADER_STALL_MS
        # Time does not count while nothing gets chosen either: pings would wait behind the time stamp that ends their
        # sessions.
        stuck = False
        for _, first_sent_ms, _ in self._in_flight.values():
            stuck |= self.now_ms - first_sent_ms > limits.LEADER_STALL_MS
        if self._time_counts and not stalled and not stuck:
            # even an idle cluster must record that it is established: see `Admission.age_ms`
            self._batch_due |= self.elapsed_ms <= limits.PROVISIONAL_MS < self.elapsed_ms + gap_ms
            self.elapsed_ms += gap_ms
        self._time_counts = True
        self._followers.tick(self.now_ms, stalled=stalled)
        if 1 + len(self._followers.lately(self.now_ms)) < self.quorum:
            # cut off from the majority, which may have another leader by now
            self._step_down(effects)
            return
        self.warning = self._reason_to_step_down(gap_ms if stalled else 0)
        if self.warning:
            self._patience.step_down(self.now_ms, self.applied_upto)
            self._abstention.begin(self.now_ms)
            self._step_down(effects)
            return
        self._check_roles(effects)
        if self.now_ms >= self._heartbeat_at_ms:
            self._heartbeat_at_ms = self.now_ms + limits.HEARTBEAT_MS
            self._send_heartbeat(effects)
        for slot, (entry, first_sent_ms, sent_ms) in self._in_flight.items():
            if self.now_ms - sent_ms >= limits.RETRANSMIT_MS:
                self._in_flight[slot] = (entry, first_sent_ms, self.now_ms)
                self._retransmit(slot, entry, effects)
        if self.version < versions.LATEST and self.applied_upto >= self._lead_slot:
            upgrade = self._version_upgrade.tick(self.now_ms, self.version, self.members, self.random, effects)
            self._pending.extendleft(upgrade)
        self._propose(effects)
        if (due_ms := self._fan_out.due_ms) is not None and self.now_ms >= due_ms:
            self._fan_out.flush(self.now_ms, self.applied_upto, effects)

    def _reason_to_step_down(self, stalled_ms: int) -> str:
        """Return why another node should lead; "" if all is well."""
        if not self.peers:
            return ""
        if stalled_ms:
            self._roles.stall(stalled_ms)  # the other roles did not run either
        stuck_ms = self._patience.stuck_ms(self.now_ms, stalled_ms, slots_open=bool(self._in_flight))
        if stuck_ms >= self._patience.wait_ms:
            return f"no command was decided for {stuck_ms} ms: does its disk hang, or is one of its ports closed?"
        hung = self._roles.hung(self.now_ms)
        return f"its {hung.name.lower().replace('_', ' ')} does not answer" if hung is not None else ""

    def _send_heartbeat(self, effects: Effects, *, steps_down: bool = False, successor: int = 0) -> None:
        self._fan_out.flush(self.now_ms, self.applied_upto, effects)  # or followers would fetch what it calls chosen
        heartbeat = Heartbeat(self.ballot, self.applied_upto, steps_down, successor)
        for proposer in self._proposers:
            effects.send(proposer, heartbeat)

    def _check_roles(self, effects: Effects) -> None:
        for role in self._roles.ask(self.now_ms) if self.peers else ():
            effects.send(Address(self.node, role), LivenessCheck())

    def _step_down(self, effects: Effects, successor: int = 0) -> None:
        """Give up the leadership, and let the others elect a leader at once: the successor first, if one is named."""
        self._send_heartbeat(effects, steps_down=True, successor=successor)
        self._election_at_ms = self._next_election_ms()
        self._follow(NO_BALLOT, effects)

    def _must_not_lead(self) -> bool:
        """Return whether this node should not lead, even if no other node does."""
        return not self._votes or self._roles.hung(self.now_ms) is not None or self._abstention.lasts(self.now_ms)

    @property
    def deferrable(self) -> tuple[type, ...]:
        """Messages that need not wake this role: that slots were applied, unless proposals wait for a free slot."""
        waits = self._backlog or self._pending or self._batch_due or self._change or self._closing
        return () if waits else (Progress,)

    @property
    def wake_at_ms(self) -> int:
        """When this core needs its next tick, on the node's monotonic clock, if no message arrives before."""
        if self.stage is Stage.LEADER:
            due_ms = self._fan_out.due_ms
            return self._heartbeat_at_ms if due_ms is None or due_ms > self._heartbeat_at_ms else due_ms
        if self.stage is Stage.FOLLOWER:
            return self._election_at_ms
        return min(self._give_up_at_ms, self._ask_again_at_ms)
