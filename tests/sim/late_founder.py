"""A cluster that is founded without `--join` while one member is absent. The others must serve without it.

Meanwhile, they suffer the faults of their world. Its operator may also change the members, or lose a directory.
"""

import random
from typing import TYPE_CHECKING, Final

from lessor.core.state.machine import Outcome
from lessor.core.wire import versions
from lessor.core.wire.entries import Entry, Members

from .checkers.base import Checker
from .clock import MS

if TYPE_CHECKING:
    from .node import Node
    from .world import World

DURING_FAULTS, AFTER_FAULTS = KINDS = 1, 2
"""The values of `options.late_founder`, which say when it starts."""

NODES_MIN: Final = 3
DURATION_MS_MIN: Final = 2_000
"""Time for the others to elect a leader, reach the baseline and grant."""


class LateFounder:
    """Keeps one founder from starting."""

    def __init__(self, world: "World") -> None:
        self.world = world
        self.rng = random.Random(f"late founder {world.seed}")
        self.absent: Node | None = None
        self.node: Node | None = None

    def begin(self) -> None:
        world, options = self.world, self.world.options
        if not options.late_founder:
            return
        world.count_fault("a founder that starts late")
        self.absent = self.node = self.rng.choice(list(world.nodes.values()))
        if options.late_founder == DURING_FAULTS:
            world.call_at(int((options.duration_ms + options.longer_ms) * MS * self.rng.uniform(0.4, 1)), self.arrive)

    def arrive(self) -> None:
        """Let it start with its original options, even if it is no longer a member."""
        node, self.absent = self.absent, None
        if node is not None:
            self.world._start_if_down(node, node.boot)


class LateFounderCoverage(Checker):
    """Records what the cluster has achieved without its founder, and with it. Never fails."""

    def __init__(self, world: "World") -> None:
        super().__init__(world)
        self.has_served = False

    def outcome(self, slot: int, entry: Entry, outcome: Outcome) -> None:
        world, founder = self.world, self.world.late_founder
        version = world.referee.state.header.version
        if founder.absent is not None:
            if version == versions.BASELINE and any(event.kind == "granted" for event in outcome.events):
                self.has_served = True
                world.mark("a grant at the baseline while a founder is absent")
            if isinstance(entry, Members):
                world.mark("a change of members while a founder is absent")
        elif self.has_served and version == versions.LATEST and founder.node in world.nodes.values():
            world.mark("the latest version after a late founder has started")
