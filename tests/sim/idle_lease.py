"""An optional final phase: a detached lease is all that is left in a quiet cluster, and then the leader goes away."""

from typing import Final

from .clock import MS
from .healthy import HealthyPhase

KILLED, STOPPED = KINDS = 1, 2
"""The values of `options.idle_lease`."""

TTL_MS: Final = 30_000
QUIET_MS: Final = (18_000, 29_000)
"""When the leader goes away. Unless the clock is logged in the meantime, that forgets much more than P13 allows."""

STEP_US: Final = 50 * MS


class IdleLeasePhase(HealthyPhase):
    """Closes every client, and reports to the checkers until the lease has ended."""

    def run(self) -> None:
        world = self.world
        self.loader.acquire(0, TTL_MS, name="idle", detached=True)
        self._wait_for_grants()
        (grant,) = world.ledger.live["idle"].values()
        for client in world.clients:
            client.app.draining = True  # or it would reopen
            client.app.close()
        stats = world.referee.state.context.stats
        leaders_before, led_us = stats.leaders, 0
        world.call_at(world.now_us + world.rng.randint(*QUIET_MS) * MS, self._remove_leader)
        while grant.ended_us is None and world.now_us < grant.granted_us + 3 * TTL_MS * MS:
            world.run_until(world.now_us + STEP_US)
            led_us += STEP_US * self._has_leader()
            for checker in world.hooks.idle_lease_held:
                checker.idle_lease_held(led_us, TTL_MS, stats.leaders - leaders_before)

    def _remove_leader(self) -> None:
        world = self.world
        for leader in world.leaders():
            world.count_fault("a quiet leader that goes away")
            if world.options.idle_lease == KILLED:
                leader.crash()
            else:
                leader.stop()
            world.restart_later(leader)
