"""An instrumented learner for the simulator and the scenario tests."""

from collections.abc import Callable

from lessor.core.effects import Effects
from lessor.core.paxos.learner import Learner
from lessor.core.wire.messages import Vote


class WatchedLearner(Learner):
    """A learner that reports every vote after applying it."""

    watch: Callable[[Vote], None]

    def _apply(self, vote: Vote, effects: Effects) -> None:
        super()._apply(vote, effects)
        self.watch(vote)
