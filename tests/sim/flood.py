"""An optional final phase: several clients flood a healthy leader with queries that scan records.

Another client's requests must not wait behind them, and its short lease must survive.
"""

from functools import partial
from typing import Any, Final

from lessor.core.wire.commands import ListClaims
from lessor.core.wire.inspection import ReadActivity, ReadTimeline, Scope, Search

from .application import NAMESPACE
from .client import SimClient
from .clock import MS
from .healthy import HealthyPhase

LEASES: Final = 30
CLIENTS, QUERIES_PER_CLIENT = 8, 30
FLOOD_MS: Final = 1_500

WORK_US: Final = 5
"""The duration of a unit of work, on a machine that is five times as slow as the limits assume."""

EVERYTHING: Final = Scope("", (), 10**9)
QUERIES: Final = (
    ListClaims(NAMESPACE, 0, LEASES),
    ReadTimeline(EVERYTHING, LEASES),
    ReadActivity(EVERYTHING, 100),
    Search("claims", "name", limit=LEASES),
)


class FloodPhase(HealthyPhase):
    """Runs the flood, and reports to the checkers how long the other client waited."""

    def run(self) -> None:
        world = self.world
        for _ in range(LEASES):
            self.loader.acquire(0)
        self._wait_for_grants()
        options, world.options = world.options, world.options.replace(work_us=WORK_US)
        self.until_us = world.now_us + FLOOD_MS * MS
        self.unanswered = CLIENTS * QUERIES_PER_CLIENT
        for client in [self._start_loader().client for _ in range(CLIENTS)] * QUERIES_PER_CLIENT:
            self._query(client)
        world.count_fault("a flood of queries")
        while self.unanswered:
            started_us = world.now_us
            self.loader.acquire(0)
            self._wait_for_grants()
            for checker in world.hooks.flooded:
                checker.flooded(world.now_us - started_us, self.loader.losses)
            world.run_until(world.now_us + 100 * MS)
        world.options = options

    def _query(self, client: SimClient, _previous_result: Any = None) -> None:
        if self.world.now_us >= self.until_us:
            self.unanswered -= 1
            return
        client.protocol.now_ms = now_ms = client.now_ms
        query = self.world.rng.choice(QUERIES)
        client.protocol.call(query, on_done=partial(self._query, client), deadline_ms=now_ms + FLOOD_MS)
        client.wake()
