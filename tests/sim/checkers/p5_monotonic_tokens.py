"""P5: every grant has a larger token than all earlier grants, also those of a cluster that this one continues."""

from typing import TYPE_CHECKING

from lessor.core.state.machine import Outcome
from lessor.core.wire.entries import Entry

from .base import Checker

if TYPE_CHECKING:
    from ..history import Op
    from ..world import World


class MonotonicTokens(Checker):
    """Checks tokens both in the log and as clients receive them."""

    guarantee = "P5"

    def __init__(self, world: "World") -> None:
        super().__init__(world)
        self.last = 0
        self.forgotten = 0  # the last token of a former cluster, or of this one before it was reverted
        self.holders: dict[int, str] = {}

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        if slot > self.world.replacement.replays_upto:
            self.last = max(self.last, self.forgotten)
        for event in outcome.events:
            if event.kind == "granted":
                if event.token <= self.last:
                    raise self.fail(f"token {event.token} is granted after token {self.last}")
                self.last = event.token

    def call_ended(self, op: "Op") -> None:
        """No two holders may receive the same token."""
        if op.kind == "acquire" and op.token and self.holders.setdefault(op.token, op.holder) != op.holder:
            raise self.fail(f"token {op.token} was given to {self.holders[op.token]} and to {op.holder}")
