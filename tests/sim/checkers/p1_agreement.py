"""P1: a chosen value never changes; every node applies the same values and reaches the same state, byte for byte."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from lessor.core import limits
from lessor.core.ballot import Ballot
from lessor.core.effects import Address, Send
from lessor.core.state.machine import Outcome
from lessor.core.wire import versions
from lessor.core.wire.entries import Entry
from lessor.core.wire.events import Event, expand_runs
from lessor.core.wire.messages import Accept, Chosen, Fetched, Heartbeat, Prepare, WriteVote

from .base import Checker, fingerprint

if TYPE_CHECKING:
    from ..node import Node
    from ..world import World


class Agreement(Checker):
    """One value per slot and ballot, one chosen value and one state per slot, one sequence of events."""

    guarantee = "P1"

    def __init__(self, world: "World") -> None:
        super().__init__(world)
        self.proposed: dict[tuple[int, Ballot], bytes] = {}
        self.ballot_owners: dict[Ballot, tuple[int, int]] = {}
        self.announced_upto: dict[Ballot, int] = {}  # the highest watermark announced under each ballot
        self.states: dict[int, str] = {}
        self.published: dict[int, Event] = {}
        self.retained_after: int | None = None  # every node must still have the events after this revision

    def started(self, node: "Node") -> None:
        """The journal must have the chosen value of every applied slot, because it would serve it as chosen."""
        chosen, applied_upto = self.world.referee.chosen, node.learner.applied_upto
        for slot, vote in node.acceptor.votes.items():
            if slot <= applied_upto and chosen.get(slot) != vote.entry:
                raise self.fail(f"node {node.number} starts with a value that was not chosen in applied slot {slot}")
        self._check_event_history(node)

    def committed(self, node: "Node", writes: Sequence[Any]) -> None:
        """Check that no slot has a second chosen value, and that no applied slot was overwritten."""
        referee = self.world.referee
        if referee.conflict is not None:
            slot, ballot = referee.conflict
            raise self.fail(f"a second value was chosen in slot {slot}, under {ballot}")
        votes = node.disk.votes
        for write in writes:  # a truncation at a node's start comes before there is an acceptor
            if type(write) is WriteVote and write.vote.slot <= node.acceptor.applied_upto:
                slot = write.vote.slot
                if slot in votes and votes[slot].entry != referee.chosen.get(slot):
                    raise self.fail(f"node {node.number} replaces the chosen value in slot {slot} of its journal")

    def applied(self, node: "Node", slot: int, entry: bytes) -> None:
        """An applied value must be chosen and lead to the same state everywhere."""
        if self.world.referee.chosen.get(slot) != entry:
            raise self.fail(f"node {node.number} applied a value in slot {slot} that was not chosen")
        if slot % self.world.options.snapshot_every == 0:
            self._compare(node, slot)

    def _compare(self, node: "Node", slot: int) -> None:
        state = fingerprint(node.learner.state)
        if self.states.setdefault(slot, state) != state:
            raise self.fail(f"node {node.number} has a different state after slot {slot}")

    def events(self, node: "Node", events: Sequence[Event]) -> None:
        """The same revision must be the same event on every node."""
        for event in events:
            if self.published.setdefault(event.revision, event) != event:
                raise self.fail(f"node {node.number} published revision {event.revision} as {event}")

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        """From the slot with the new state version on, nodes save the events and send them with snapshots."""
        state = self.world.referee.state
        if self.retained_after is None and state.header.version >= versions.PERSISTENT_EVENTS:
            self.retained_after = state.revision

    def _check_event_history(self, node: "Node") -> None:
        """A node's past events must be the published ones, complete up to its newest revision."""
        state = node.learner.state
        events = list(expand_runs(state.history.after(0)))
        self.events(node, events)
        first = state.revision - len(events) + 1
        if [event.revision for event in events] != list(range(first, state.revision + 1)):
            raise self.fail(f"node {node.number} lacks events between {first} and {state.revision}")
        if (
            self.retained_after is not None
            and first > max(self.retained_after, state.revision - limits.EVENTS_RETAINED) + 1
        ):
            raise self.fail(f"node {node.number} has lost the events before revision {first}")

    def acceptor_sends(self, node: "Node", sends: Sequence[Send]) -> None:
        """Votes served as chosen must be chosen."""
        chosen = self.world.referee.chosen
        for send in sends:
            message = send.message
            votes = message.votes if type(message) is Fetched else (message.vote,) if type(message) is Chosen else ()
            for vote in votes:
                if chosen.get(vote.slot) != vote.entry:
                    raise self.fail(f"node {node.number} serves a value in slot {vote.slot} that was not chosen")

    def proposer_sends(self, node: "Node", sends: Sequence[Send]) -> None:
        """A ballot belongs to one boot of one node, has one value per slot, and announces only its own slots."""
        boot = (node.number, node.boot)
        for send in sends:
            message = send.message
            if type(message) is Prepare:
                remote = type(send.to) is Address and send.to.node != node.number
                if remote and self.ballot_owners.setdefault(message.ballot, boot) != boot:
                    raise self.fail(f"ballot {message.ballot} was prepared in two boots")
            elif type(message) is Accept:
                if self.ballot_owners.setdefault(message.ballot, boot) != boot:
                    raise self.fail(f"a value under {message.ballot} by a node that has not prepared it")
                if self.proposed.setdefault((message.slot, message.ballot), message.entry) != message.entry:
                    raise self.fail(f"two values were proposed in slot {message.slot} under {message.ballot}")
                self._check_announcement(message.ballot, message.chosen_upto)
            elif type(message) is Heartbeat and not message.stepping_down:
                self._check_announcement(message.ballot, message.chosen_upto)

    def _check_announcement(self, ballot: Ballot, chosen_upto: int) -> None:
        """Check that a leader does not announce a slot that was chosen under a higher ballot.

        Followers would apply the value that they accepted from this leader, which may differ from the chosen one.
        """
        before = self.announced_upto.get(ballot, 0)
        if chosen_upto > before:
            self.announced_upto[ballot] = chosen_upto
            ballots = self.world.referee.chosen_under
            for slot in range(before + 1, chosen_upto + 1):
                if ballots.get(slot, ballot) > ballot:
                    raise self.fail(
                        f"the leader of {ballot} claims slot {slot}, which was chosen under {ballots[slot]}"
                    )

    def finished(self) -> None:
        """After convergence, all nodes must have the same state."""
        snapshots = {number: node.learner.state.snapshot() for number, node in self.world.nodes.items()}
        for number, snapshot in snapshots.items():
            if snapshot != snapshots[min(snapshots)]:
                raise self.fail(f"node {number} has a different state than node {min(snapshots)} at rest")
        for node in self.world.nodes.values():
            self._check_event_history(node)
