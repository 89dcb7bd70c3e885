"""An optional final phase: a holder dies while the disks stay slow, or while the leader stays overloaded."""

from functools import partial
from typing import Any, Final
from unittest import mock

from lessor.core import limits
from lessor.core.wire.commands import Describe

from .application import NAMESPACE
from .client import SimClient
from .clock import MS
from .healthy import HealthyPhase
from .single_fault import TIMEOUT_MS

SLOW_DISKS, OVERLOAD = KINDS = 1, 2

TTL_MS: Final = 3_000
STEP_US: Final = 100 * MS
CALLERS: Final = 24
CALL_TIMEOUT_MS: Final = 10_000


class SlowdownPhase(HealthyPhase):
    """Keeps the leader's queue filled, and reports to the checkers until the dead holder's lease has ended."""

    def run(self) -> None:
        world, options = self.world, self.world.options
        holder, caller = self._start_loader(), self._start_loader().client
        holder.acquire(0, TTL_MS)
        self._wait("the lease is granted", lambda: holder.holding)
        (token,) = holder.holding
        if options.slowdown == SLOW_DISKS:
            world.count_fault("disks that stay slow")
            commit_ms, batch_size = world.rng.choice((500, 650)), limits.BATCH_COMMANDS_MAX
        else:  # tiny batches make a few calls an overload, which keeps the world cheap
            world.count_fault("sustained overload")
            commit_ms, batch_size = 100, 2
        world.options = options.replace(commit_us=commit_ms * MS)
        self.is_over = False
        for index in range(CALLERS):
            world.call_at(world.now_us + index * 20 * MS, self._call, caller)
        holder.client.pause(10**12)
        led_us = leaderless_us = 0
        with mock.patch.object(limits, "BATCH_COMMANDS_MAX", batch_size):
            while world.ledger.grants[token].ended_us is None and led_us + leaderless_us < TIMEOUT_MS * MS:
                world.run_until(world.now_us + STEP_US)
                if self._has_leader():
                    led_us += STEP_US
                else:  # disks that suddenly turn slow may look hung, which causes an election
                    leaderless_us += STEP_US
                for checker in world.hooks.outlived:
                    checker.outlived(led_us, TTL_MS, leaderless_us)
        world.options, self.is_over = options, True
        holder.client.paused_until_us = 0
        holder.client.wake()

    def _call(self, client: SimClient) -> None:
        if not self.is_over:
            client.protocol.now_ms = now_ms = client.now_ms
            on_done = partial(self._call_again, client)
            client.protocol.call(Describe(NAMESPACE, ("a",)), on_done=on_done, deadline_ms=now_ms + CALL_TIMEOUT_MS)
            client.wake()

    def _call_again(self, client: SimClient, _result: Any) -> None:
        self.world.call_at(self.world.now_us + MS, self._call, client)
