"""An optional final phase: clocks drift far beyond the assumed bound, as when NTP slews them.

A client may then consider its lease held after it was granted to another, so P3 and P4 need not hold. All other
guarantees must, including fencing: a store accepts nothing from an older holder after a newer one.
"""

from typing import TYPE_CHECKING, Any, Final

from .checkers.linearizable import Linearizable
from .checkers.p4_duration import MinimumDuration
from .clock import MS

if TYPE_CHECKING:
    from .world import World

SLEW_PPM: Final = 83_333
"""The default maximum slew rate of chrony."""

DURATION_MS: Final = 3_000
"""How long the faults continue with such clocks: longer than most leases."""


CUT_EVERY_MS: Final = 1_000
"""Clients are cut off regularly, because responses would let them correct their deadlines."""

LET_EXPIRE: Final[dict[str, Any]] = {
    "names": 1,
    "ttls_ms": (800,),
    "waits_ms": (-1,),
    "hold_ms": DURATION_MS,
    "renew_share": 0,
    "cancel_share": 0,
}
"""The workload of this phase: drift only matters for leases that expire while others are waiting."""


def run_with_slewed_clocks(world: "World") -> None:
    """Slew every clock from now on, including those of processes that start later."""
    world.count_fault("clocks slewed beyond their bound")
    world.clocks_slewed, world.drift_ppm = True, SLEW_PPM
    world.options = world.options.replace(**LET_EXPIRE)
    world.set_checkers(
        [checker for checker in world.checkers if not isinstance(checker, MinimumDuration | Linearizable)]
    )
    for machine in (*world.nodes.values(), *world.clients):
        likely = 1 if machine.number in world.nodes else -1  # the worst case is a fast leader and a slow holder
        awake_us = max(world.now_us, machine.paused_until_us)  # until then, its clock may be behind what it has shown
        machine.clock.slew(awake_us, world.rng.choice((likely, likely, -likely)) * SLEW_PPM)
    for after_ms in range(0, DURATION_MS, CUT_EVERY_MS):
        world.call_at(world.now_us + after_ms * MS, world.faults.cut_client)
        world.call_at(world.now_us + (after_ms + CUT_EVERY_MS // 2) * MS, world.network.cuts.clear)
    world.run_until(world.now_us + DURATION_MS * MS)
