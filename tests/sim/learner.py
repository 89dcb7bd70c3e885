"""An instrumented learner for the simulator and the scenario tests."""

from collections.abc import Callable
from typing import Any

from lessor.core.effects import Effects
from lessor.core.paxos.learner import Learner
from lessor.core.state.machine import StateMachine
from lessor.core.wire.messages import Tick, Vote


class WatchedLearner(Learner):
    """A learner that reports every vote that it applies and every snapshot, and counts the work of its queries."""

    watch: Callable[[Vote], None]
    watch_snapshot: Callable[[StateMachine], None] | None = None
    work = 0

    def step(self, message: Any) -> Effects:
        queries = self._queries
        before = queries._spent
        effects = super().step(message)
        self.work += queries._spent if type(message) is Tick else queries._spent - before  # a tick starts a new count
        for _, error in self.query_failures:  # a node survives it, but it is still a bug
            raise error
        return effects

    def _apply(self, vote: Vote, effects: Effects) -> None:
        super()._apply(vote, effects)
        self.watch(vote)

    def _replace_state(self, state: StateMachine, effects: Effects) -> None:
        if self.watch_snapshot is not None:
            self.watch_snapshot(state)
        super()._replace_state(state, effects)
