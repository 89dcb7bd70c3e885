"""The effects of the log in true time: every claim and grant from start to end."""

from dataclasses import dataclass
from typing import TYPE_CHECKING

from lessor.core.state.machine import Outcome
from lessor.core.wire.commands import Cancel, Command, Complete, Release
from lessor.core.wire.entries import Batch, Entry, Lead
from lessor.core.wire.events import Event
from lessor.core.wire.results import HELD, Cancelled, Completed, Released

from .backlog import ENDINGS, Backlog
from .checkers.base import Checker
from .deaths.owners import Owners
from .decoding import decode_cached
from .waiting.turns import Turns

if TYPE_CHECKING:
    from .world import World


@dataclass(slots=True)
class ClaimHistory:
    """A claim's lifecycle in true time. `ended_us` is None while it is waiting or held."""

    claim: int
    name: str
    holder: str
    session: int
    token: int = 0
    granted_us: int = 0
    ended_us: int | None = None
    ending: str = ""  # the kind of its last event, or "given up" if its client reported the loss
    died_us: int | None = None  # when its holder really died, if a report of that has ended it
    taken_over: bool = False  # with its ticket, or with its session


class Ledger(Checker):
    """Records the events of each slot when it is first applied on any node. Never fails."""

    def __init__(self, world: "World") -> None:
        super().__init__(world)
        self.claims: dict[int, ClaimHistory] = {}
        self.grants: dict[int, ClaimHistory] = {}
        self.by_holder: dict[str, list[ClaimHistory]] = {}
        self.live: dict[str, dict[int, ClaimHistory]] = {}  # by name and token; more than one only if P3 is broken
        self.commands: list[Command] = []  # of the current slot, if it has an effect
        self._reports: list[Release | Complete | Cancel] = []  # those of its commands that ended a lease as lost
        self.backlog = Backlog()
        self.turns = Turns()
        self.owners = Owners(world)

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        state, events = self.world.referee.state, outcome.events
        batch = entry if isinstance(entry, Batch) and entry.term == state.header.term else None
        self.commands = [] if batch is None else [decode_cached(data) for data in batch.commands]
        self._reports = [
            command.operation
            for command, (_, result) in zip(self.commands, outcome.responses, strict=False)
            if getattr(command.operation, "loss", "")
            and (isinstance(result, Released | Completed) or result == Cancelled(HELD))
        ]
        for event in events:
            self._record(event)
        turns = self.turns
        if batch is None:
            turns.follow_other(begins_term=isinstance(entry, Lead) and entry.ballot == state.header.term)
        else:
            turns.steps = self.world.referee.steps
            turns.follow_batch(state.clock_ms, self.world.referee.executions, events)
            turns.follow_steps(self.world.referee.steps)
        self.backlog.record(state, events, turns, self.world.referee.runs, is_batch=batch is not None)
        turns.settle(state, is_exhausted=self.backlog.is_exhausted)
        for goal in turns.reached:
            self.world.mark(goal)

    def is_report(self, event: Event) -> bool:
        """Return whether an event of the current slot is a loss that a client reported, and not the work of a timer."""
        return event.kind == "expired" and any(
            report.loss == event.cause
            and (report.token == event.token if isinstance(report, Release | Complete) else report.claim == event.claim)
            for report in self._reports
        )

    def _record(self, event: Event) -> None:
        if self.world.options.session_dir:
            self.owners.follow(event)
        if event.kind == "session_attached":
            for other in self.claims.values():
                other.taken_over |= other.session == event.session
        if not event.claim or event.kind in ("marked", "unmarked"):
            return
        claim = self.claims.get(event.claim)
        if claim is None:
            name = "/".join(event.path)
            claim = self.claims[event.claim] = ClaimHistory(event.claim, name, event.holder, event.session)
            self.by_holder.setdefault(event.holder, []).append(claim)
        if event.kind == "granted":
            claim.token, claim.granted_us = event.token, self.world.now_us
            claim.name = "/".join(event.path)  # a pool's waiter may get any of its names
            self.grants[event.token] = claim
            self.live.setdefault(claim.name, {})[event.token] = claim
        elif event.kind == "adopted":
            claim.taken_over = True
        elif event.kind in ENDINGS:
            claim.ended_us, claim.ending = self.world.now_us, "given up" if self.is_report(event) else event.kind
            if self.owners.may_end_early(event):
                claim.died_us = self.world.died_us[self.owners.find_process(event)]
            if claim.token:
                self.live[claim.name].pop(claim.token, None)
