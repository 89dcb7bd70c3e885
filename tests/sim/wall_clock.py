"""The nodes' wall clocks, and the clusters whose fencing tokens start from them."""

import random
from typing import TYPE_CHECKING, Final

from lessor.core.members.bootstrap import continued_state, single_server_state
from lessor.core.state.machine import StateMachine
from lessor.core.state.restore import safe_counter_start

from .clock import MS

if TYPE_CHECKING:
    from .world import World

START_MS: Final = 1_800_000_000_000
HOUR_MS: Final = 3_600_000

BEHIND_MS: Final = (0, 0, -2_000, -HOUR_MS, -START_MS)
AHEAD_MS: Final = (HOUR_MS, 2 * START_MS)
"""The errors of a clock. The last one of each is a machine without a clock, and a date beyond `CLOCK_TOKEN_MAX`."""


class WallClock:
    """The true time of day. A node that starts during the faults may be wrong about it until it restarts."""

    def __init__(self, world: "World") -> None:
        self.world = world
        self.rng = random.Random(f"wall clock {world.seed}")
        self.skipped_ms = 0  # in which nothing happens, so that it need not be simulated

    @property
    def now_ms(self) -> int:
        return START_MS + self.skipped_ms + self.world.now_us // MS

    def draw_error_ms(self) -> int:
        """Return the error of a node's clock. One that is ahead voids the guarantee for a successor's tokens."""
        if not self.world.faults_enabled:
            return 0
        return self.rng.choice(BEHIND_MS if self.world.options.replaced else BEHIND_MS + AHEAD_MS)

    def make_first_state(self) -> StateMachine:
        """Return the state of a single server on an empty directory, or of founders with `--tokens-above`."""
        start, (node, *others) = safe_counter_start(0, self.now_ms), self.world.nodes.values()
        return continued_state(start) if others else single_server_state(node.number, node.incarnation, start)
