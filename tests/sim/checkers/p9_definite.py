"""P9: a definite failure did not take effect and never will; a lease reported as not held is not held."""

from typing import TYPE_CHECKING

from lessor.core.state.machine import Outcome
from lessor.core.wire.entries import Entry
from lessor.core.wire.results import NotHeld

from ..history import Verdict
from .base import Checker

if TYPE_CHECKING:
    from ..history import Op
    from ..world import World


class DefiniteOutcomes(Checker):
    """Traces every grant to its call by the holder name, which is unique to the call."""

    guarantee = "P9"

    def __init__(self, world: "World") -> None:
        super().__init__(world)
        self.denied: dict[str, Op] = {}
        self.refused: dict[int, Op] = {}  # releases that definitely failed, by token

    def call_ended(self, op: "Op") -> None:
        """Compare the result of a call with the log."""
        ledger = self.world.ledger
        if op.verdict is Verdict.NOT_DONE and op.kind == "acquire":
            self.world.mark("a definite no")
            self.denied[op.holder] = op
            for claim in ledger.by_holder.get(op.holder, ()):
                if claim.token and claim.ended_us is None and claim.claim not in ledger.backlog.doomed:
                    raise self.fail(f"{op} was notified that it is definitely not held, but holds token {claim.token}")
        elif op.verdict is Verdict.NOT_DONE and op.kind == "release" and not isinstance(op.result, NotHeld):
            self.world.mark("a release that certainly did not happen")
            self.refused[op.token] = op
        if isinstance(op.result, NotHeld):
            held = ledger.grants.get(op.token)
            if (
                held is not None
                and held.ended_us is None
                and held.claim not in ledger.backlog.doomed
                and not (op.kind in ("release", "as holder") and held.taken_over)
            ):
                raise self.fail(f"{op} was notified that token {op.token} is not held, but it is")
        elif op.verdict is Verdict.UNKNOWN:
            self.world.mark("an outcome not known")

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        """A definitely denied claim must never be granted."""
        for event in outcome.events:
            if event.kind == "granted" and event.holder in self.denied:
                raise self.fail(f"token {event.token} is granted to {self.denied[event.holder]}")
            is_release = event.kind == "released" or self.world.ledger.is_report(event)
            if is_release and event.token in self.refused and not self.world.options.is_full_model:
                # in a full-model world, a transaction or a session takeover may also have ended it
                self._check_released_otherwise(event.token)

    def _check_released_otherwise(self, token: int) -> None:
        """Check that the release came from another call, or from the client itself after a loss or on close."""
        refused = self.refused[token]
        for op in self.world.history.ops:
            retried = op is not refused and op.kind == "release" and op.token == token
            # An earlier call may still take effect. One whose process died stays pending.
            late = op.start_us >= refused.start_us or op.verdict in (Verdict.UNKNOWN, Verdict.PENDING)
            closed = op.kind == "close" and op.client == refused.client and late
            lost = op.kind == "acquire" and op.token == token and op.lost_us
            if retried or closed or lost:
                return
        raise self.fail(f"token {token} is released although {refused} was notified that it definitely would not be")
