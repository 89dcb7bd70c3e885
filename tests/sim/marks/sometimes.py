"""Coverage goals for worlds with marks. A large swarm must reach all of them."""

from typing import Final

from lessor.core.state.machine import Outcome
from lessor.core.wire import causes
from lessor.core.wire.entries import Entry, Lead
from lessor.core.wire.results import Picked, Throttled

from ..checkers.base import Checker

_BY_EVENT: Final = {
    ("cancelled", causes.ALREADY_MARKED): "a duplicate skipped after a wait",
    ("cancelled", causes.MARKED): "a permit after a wait",
    ("marked", causes.ADJUSTED): "a cost adjusted",
    ("unmarked", causes.ELAPSED): "a mark that ran out",
    ("unmarked", causes.MERGED): "a permit merged into a counter",
    ("unmarked", causes.BROKEN): "a mark cleared",
    ("unmarked", causes.CANCELLED): "a mark withdrawn",
    ("expired", causes.NO_PROGRESS): "a loss for lack of progress",
}
_BY_RESULT: Final = {Throttled: "a permit refused", Picked: "one name of a pool"}

MARK_SOMETIMES: Final = (
    *_BY_EVENT.values(),
    *_BY_RESULT.values(),
    "a mark across a failover",
    "a result replayed",
    "a waiter at two rate limits",
)


class MarkCoverage(Checker):
    """Records which of these states are reached. Never fails."""

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        states = [_BY_EVENT.get((event.kind, event.cause)) for event in outcome.events]
        for state in filter(None, states + [_BY_RESULT.get(type(result)) for _, result in outcome.responses]):
            self.world.mark(state)
        if any(move.claim.queues.bit_count() > 1 for step in self.world.referee.steps for move in step.moves):
            self.world.mark("a waiter at two rate limits")
        if isinstance(entry, Lead) and self.world.referee.state.marks:
            self.world.mark("a mark across a failover")
