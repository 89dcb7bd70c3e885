"""Helpers of the learner tests: a log with an entry in every slot, and a learner whose rules are checked."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from functools import cache
from typing import Any

from lessor.core.ballot import NO_BALLOT, Ballot
from lessor.core.effects import Address, Effects, Role, Send
from lessor.core.paxos.learner import Applied, Events, Learner, Summary
from lessor.core.state.machine import LeaseState
from lessor.core.wire.codec import encode
from lessor.core.wire.commands import Command, OpenSession
from lessor.core.wire.entries import Batch, Entry, Lead
from lessor.core.wire.messages import NextDeadline, Progress, ReplaceState, SaveState, Tick, Vote

ME = 2
MEMBERS = (1, 2, 3)
TERM = Ballot(5, 1)
"""The term of the log entries below."""


@cache
def entry(slot: int, term: Ballot = TERM) -> Entry:
    """Return an entry of a leader's log: its `Lead`, then batches that each open a session without pings."""
    if slot == 1:
        return Lead(term)
    command = Command(slot, 0, 0, 0, OpenSession(slot.to_bytes(16, "big"), 60_000, f"session {slot}"))
    return Batch(term, 10 * slot, (encode(command),))


@cache
def vote(slot: int, ballot: Ballot = TERM) -> Vote:
    """Return the vote for this log's entry under any ballot, since later leaders propose what they find."""
    return Vote(slot, ballot, encode(entry(slot)))


@cache
def snapshot_after(slot: int) -> bytes:
    """Return the snapshot after this number of slots."""
    return shadow(entry(number) for number in range(1, slot + 1)).snapshot()


def state_after(slot: int) -> LeaseState:
    """Return the state after this number of slots, as a new object."""
    return LeaseState.restore(snapshot_after(slot)) if slot else LeaseState()


def shadow(log: Iterable[Entry]) -> LeaseState:
    """Return the state after a log, applied without a learner."""
    state = LeaseState()
    for slot, item in enumerate(log, 1):
        state.apply(slot, item)
    return state


@dataclass
class CheckedLearner:
    """A learner with its lease tables; its rules are checked after every step."""

    live: Learner
    tables: bytes
    tables_upto: int
    heard_deadline: NextDeadline | None = None  # the last one sent to the expiry timer since this node leads
    effects: Effects = field(default_factory=Effects)  # of the last step

    @classmethod
    def at(cls, slot: int = 0, node: int = ME, members: tuple[int, ...] = MEMBERS) -> "CheckedLearner":
        """Start one from the state saved at a slot."""
        return cls(Learner(node, members, state_after(slot)), snapshot_after(slot), slot)

    @property
    def applied_upto(self) -> int:
        """The last applied slot."""
        return self.live.applied_upto

    def step(self, message: Any) -> list[Send]:
        """Step, write and check; the effects are also in `effects`."""
        live = self.live
        applied, highest, saved = live.applied_upto, live.highest, live.saved_upto
        self.effects = effects = live.step(message)
        if any(isinstance(write, SaveState | ReplaceState) for write in effects.writes):
            self.tables, self.tables_upto = live.state.snapshot(), live.applied_upto
        assert live.applied_upto >= applied, "the applied slot decreased"
        assert live.highest >= highest, "the highest ballot fell"
        assert saved <= live.saved_upto <= live.applied_upto
        assert self.tables_upto >= live.saved_upto, "reported as saved but not saved (P2)"
        waiting = [*live._accepted, *live._accepted_by, *live._chosen]
        assert all(slot > live.applied_upto for slot in waiting), "applied slots are never forgotten (P10)"
        for send in effects.sends:
            match send.message:
                case Applied(ballot):
                    assert ballot == live.leading != NO_BALLOT, "answered for another node's ballot"
                case Progress(upto, durable, ballot):
                    assert (upto, ballot) == (live.applied_upto, live.highest)
                    held = send.to == Address(live.node, Role.ACCEPTOR) and live._log_retained_after
                    assert durable in (live.saved_upto, min(held or live.saved_upto, live.saved_upto))
                case NextDeadline():
                    self.heard_deadline = send.message
                case _:
                    pass
        if isinstance(message, Tick):
            wake = live.wake_at_ms
            assert wake is None or wake > message.now_ms, "wants to be woken in the past: the shell would spin"
        return effects.sends

    def without_summary(self, message: Any) -> Effects:
        """Step and return the effects without summary and events, which have their own intervals."""
        sends = [send for send in self.step(message) if not isinstance(send.message, Summary | Events)]
        return Effects(self.effects.writes, sends)

    def told(self, message: Any, kind: type) -> list[Any]:
        """Step and return the messages of one kind."""
        return [send.message for send in self.step(message) if isinstance(send.message, kind)]


def outcome_sends(slots: Iterable[int], after: int, *, leading: Ballot = NO_BALLOT) -> list[Send]:
    """Return the messages to the gateway for these slots: answers only under the node's own ballot."""
    state, sends = state_after(after), []
    for slot in slots:
        item = entry(slot)
        answering = isinstance(item, Batch) and item.term == leading
        outcome = state.apply(slot, item, answering=answering)
        if answering:
            applied = Applied(leading, state.clock_ms, tuple(outcome.answers), tuple(outcome.notices))
            sends.append(Send(Address(ME, Role.GATEWAY), applied))
    return sends


def run_until_quiet(
    learners: dict[int, CheckedLearner], sends: list[Send], on_way: Callable[[Send], list[Send]]
) -> int:
    """Deliver messages between learners until none is left; `on_way` may change them. Return their number."""
    arrived = 0
    while sends:
        waiting, sends = sends, []
        for send in waiting:
            for item in on_way(send):
                assert isinstance(item.to, Address)
                if item.to.role is Role.LEARNER:
                    arrived += 1
                    sends += learners[item.to.node].step(item.message)
        assert arrived < 10_000, "the learners never stop"
    return arrived
