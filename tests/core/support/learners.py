"""Helpers for the learner tests: a canned log, and a learner with invariant checks."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from functools import cache
from typing import Any

from lessor.core.ballot import NO_BALLOT, Ballot
from lessor.core.effects import Address, Effects, Role, Send
from lessor.core.paxos.learner import Learner
from lessor.core.state.machine import StateMachine
from lessor.core.wire.codec import encode
from lessor.core.wire.commands import Command, OpenSession
from lessor.core.wire.entries import Batch, Entry, Lead
from lessor.core.wire.messages import (
    Applied,
    Events,
    NextDeadline,
    Progress,
    ReplaceState,
    SaveState,
    Summary,
    Tick,
    Vote,
)

ME = 2
MEMBERS = (1, 2, 3)
TERM = Ballot(5, 1)
"""The term of the log entries below."""


@cache
def entry(slot: int, term: Ballot = TERM) -> Entry:
    """Return an entry of the canned log: `Lead`, then batches that each open a session."""
    if slot == 1:
        return Lead(term)
    command = Command(slot, 0, 0, 0, OpenSession(slot.to_bytes(16, "big"), 60_000, f"session {slot}"))
    return Batch(term, 10 * slot, (encode(command),))


@cache
def vote(slot: int, ballot: Ballot = TERM) -> Vote:
    """Return a vote for the canned entry under any ballot, since later leaders re-propose what they recover."""
    return Vote(slot, ballot, encode(entry(slot)))


@cache
def snapshot_after(slot: int) -> bytes:
    """Return the snapshot after `slot` entries."""
    return apply_log(entry(number) for number in range(1, slot + 1)).snapshot()


def state_after(slot: int) -> StateMachine:
    """Return a fresh copy of the state after `slot` entries."""
    return StateMachine.restore(snapshot_after(slot)) if slot else StateMachine()


def apply_log(log: Iterable[Entry]) -> StateMachine:
    """Apply a log directly, without a learner, and return the state."""
    state = StateMachine()
    for slot, item in enumerate(log, 1):
        state.apply(slot, item)
    return state


@dataclass
class CheckedLearner:
    """A learner and its lease tables. Every step checks the invariants."""

    core: Learner
    tables: bytes
    tables_upto: int
    last_deadline: NextDeadline | None = None  # the last one sent to the expiry timer in this term
    effects: Effects = field(default_factory=Effects)  # from the last step

    @classmethod
    def at(cls, slot: int = 0, node: int = ME, members: tuple[int, ...] = MEMBERS) -> "CheckedLearner":
        """Start a learner from the state saved at `slot`."""
        return cls(Learner(node, members, state_after(slot)), snapshot_after(slot), slot)

    @property
    def applied_upto(self) -> int:
        return self.core.applied_upto

    def step(self, message: Any) -> list[Send]:
        """Step the learner, apply its writes, and check the invariants. The full effects are stored in `effects`."""
        core = self.core
        applied, highest, saved = core.applied_upto, core.highest_ballot, core.saved_upto
        self.effects = effects = core.step(message)
        if any(isinstance(write, SaveState | ReplaceState) for write in effects.writes):
            self.tables, self.tables_upto = core.state.snapshot(), core.applied_upto
        assert core.applied_upto >= applied, "the applied slot decreased"
        assert core.highest_ballot >= highest, "the highest ballot decreased"
        assert saved <= core.saved_upto <= core.applied_upto
        assert self.tables_upto >= core.saved_upto, "reported as saved but not saved (P2)"
        waiting = [*core._accepted, *core._accepted_by, *core._chosen]
        assert all(slot > core.applied_upto for slot in waiting), "an applied slot is still retained (P10)"
        for send in effects.sends:
            match send.message:
                case Applied(ballot):
                    assert ballot == core.leading != NO_BALLOT, "responded for another node's ballot"
                case Progress(upto, durable, ballot):
                    assert (upto, ballot) == (core.applied_upto, core.highest_ballot)
                    held = send.to == Address(core.node, Role.ACCEPTOR) and core._log_retained_after
                    assert durable in (core.saved_upto, min(held or core.saved_upto, core.saved_upto))
                case NextDeadline():
                    self.last_deadline = send.message
                case _:
                    pass
        if isinstance(message, Tick):
            wake = core.wake_at_ms
            assert wake is None or wake > message.now_ms, "wants to be woken in the past: the actor would spin"
        return effects.sends

    def step_without_summary(self, message: Any) -> Effects:
        """Step and return the effects, minus summaries and events, which are sent on their own timers."""
        sends = [send for send in self.step(message) if not isinstance(send.message, Summary | Events)]
        return Effects(self.effects.writes, sends)

    def step_and_collect(self, message: Any, kind: type) -> list[Any]:
        """Step and return the sent messages of one type."""
        return [send.message for send in self.step(message) if isinstance(send.message, kind)]


def outcome_sends(slots: Iterable[int], after: int, *, leading: Ballot = NO_BALLOT) -> list[Send]:
    """Return the expected messages to the gateway: responses are sent only under the node's own ballot."""
    state, sends = state_after(after), []
    for slot in slots:
        item = entry(slot)
        responding = isinstance(item, Batch) and item.term == leading
        outcome = state.apply(slot, item, responding=responding)
        if responding:
            applied = Applied(leading, state.clock_ms, tuple(outcome.responses), tuple(outcome.notices))
            sends.append(Send(Address(ME, Role.GATEWAY), applied))
    return sends


def run_until_quiet(
    learners: dict[int, CheckedLearner], sends: list[Send], intercept: Callable[[Send], list[Send]]
) -> int:
    """Deliver messages between learners until none is left, and return how many were delivered.

    `intercept` may drop, duplicate or alter each message.
    """
    arrived = 0
    while sends:
        waiting, sends = sends, []
        for send in waiting:
            for item in intercept(send):
                assert isinstance(item.to, Address)
                if item.to.role is Role.LEARNER:
                    arrived += 1
                    sends += learners[item.to.node].step(item.message)
        assert arrived < 10_000, "the learners never stop"
    return arrived
