"""P7: conflicting claims are granted in order of arrival, as soon as possible, and overtake only absent waiters."""

from typing import TYPE_CHECKING

from lessor.core.state.machine import Outcome
from lessor.core.wire.entries import Entry

from ..backlog import ENDINGS
from ..marks.application import NAMESPACE as MARKS
from .base import Checker

if TYPE_CHECKING:
    from ..world import World


class Fairness(Checker):
    """Keeps its own queue for every name."""

    guarantee = "P7"
    full_model = False

    def __init__(self, world: "World") -> None:
        super().__init__(world)
        self.queues: dict[str, list[int]] = {}
        self.granted: dict[int, None] = {}

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        turns = self.world.ledger.turns
        for event, ahead in turns.list_overtakings():
            if event.namespace != MARKS:
                raise self.fail(f"claim {event.claim} on {event.path} is granted before claim {ahead}")
        for event in outcome.events:
            if not event.claim or event.namespace == MARKS:  # see `WaitersBehindMarks`
                continue
            name = "/".join(event.path)
            queue = self.queues.setdefault(name, [])
            if event.kind == "queued":
                queue.append(event.claim)
            elif event.kind == "granted":
                if event.claim not in queue:
                    queue.append(event.claim)
                elif len(queue) > 1:
                    self.world.mark("a turn that came in a longer queue")
                if holders := [claim for claim in queue if claim in self.granted]:
                    raise self.fail(f"claim {event.claim} on {name!r} is granted before claim {holders[0]} has ended")
                self.granted[event.claim] = None
            elif event.kind in ENDINGS:
                if event.claim not in queue:
                    raise self.fail(f"claim {event.claim} on {name!r} ended ({event.kind}) a second time")
                queue.remove(event.claim)
                if not queue:
                    del self.queues[name]
        for name, queue in self.queues.items() if turns.waiters and not self._is_closed() else ():
            first = next((claim for claim in queue if not turns.is_passed_over(claim)), 0)
            if first and not turns.is_withheld(first) and not any(claim in self.granted for claim in queue):
                claim = self.world.referee.state.claims.record(first)
                if claim is None or not self.world.ledger.backlog.may_wait(claim):
                    raise self.fail(f"claim {first} is first in the queue of {name!r} but still waits")

    def _is_closed(self) -> bool:
        """Return whether a restore still blocks all names. Like any deadline, its end can wait for a later batch."""
        state, until_ms = self.world.referee.state, self.world.replacement.closed_until_ms
        if not until_ms or state.clock_ms < until_ms:
            return bool(until_ms)
        is_due = any(record.closed_until_ms == until_ms for record in state.tombstones.records())
        return is_due and self.world.ledger.backlog.is_exhausted
