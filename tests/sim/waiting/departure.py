"""An optional final phase: something happens to the first waiter of a healthy cluster, just before its turn.

Only what the clients see is reported, so this covers the client, the gateway and the expiry timer as well as the log.
"""

from typing import Final

from lessor.core.wire.commands import FOREVER, Claim, ClaimAny
from lessor.core.wire.resources import Resource

from ..application import NAMESPACE
from ..clock import MS
from ..healthy import SHORT_TTL_MS, HealthyPhase, Loader
from ..history import Op

KILLED_WAITER, KILLED_HOLDER, SILENT_HOLDER, RECONNECTION, STALL, FAILOVER, EXPIRY = KINDS = range(1, 8)
"""The values of `options.departure`."""

NAME: Final = "turn"
WAITER_TTL_MS: Final = 20_000
CLAIM_COUNTS: Final = (1, 3, 40)

NOTICE_MS: Final = 30
"""Enough for a closed connection to reach the leader. A grant before that costs a TTL."""

RECONNECT_MS_MAX: Final = 250
STALL_MS: Final = 25_000
"""Long enough for a ping to be late, but within the session's timeout."""


class DeparturePhase(HealthyPhase):
    """Reports to the checkers how long a dead waiter delays the next one, or whether a live one is overtaken."""

    def run(self) -> None:
        world, kind = self.world, self.world.options.departure
        world.count_fault("a waiter disturbed before its turn")
        first, second = self._start_loader(), self._start_loader()
        holder = first if kind in (KILLED_HOLDER, SILENT_HOLDER, EXPIRY) else self.loader
        held = self._enqueue(holder, SHORT_TTL_MS)
        self._wait("the lock is held", lambda: held.token)
        is_fatal = kind in (KILLED_WAITER, KILLED_HOLDER, SILENT_HOLDER)
        ahead = [self._enqueue(first, WAITER_TTL_MS) for _ in range(world.rng.choice(CLAIM_COUNTS) if is_fatal else 1)]
        behind = self._enqueue(second, WAITER_TTL_MS)
        since_us = world.now_us
        self._disturb(first)
        world.run_until(world.now_us + NOTICE_MS * MS)
        if holder is not first:
            holder._schedule_release(0, held.token)
        while is_fatal and not behind.end_us and world.now_us < since_us + WAITER_TTL_MS * MS:
            world.run_until(world.now_us + 10 * MS)
            for checker in world.hooks.behind_dead_waiter:
                checker.behind_dead_waiter(world.now_us - since_us, SHORT_TTL_MS if holder is first else 0)
        if not is_fatal:
            self._wait("a waiter is served", lambda: ahead[0].end_us or behind.end_us)
            for checker in world.hooks.live_waiters_served:
                checker.live_waiters_served(ahead[0], behind)

    def _enqueue(self, app: Loader, ttl_ms: int) -> Op:
        """Ask for the lock or for a pool that consists of it, and wait until the claim is in the log."""
        kind = self.world.rng.choice((Claim, ClaimAny))
        op = app.request(kind(NAMESPACE, (Resource((NAME,)),), "", b"", ttl_ms, FOREVER, detached=False))
        self._wait("the claim is in the log", lambda: op.holder in self.world.ledger.by_holder)
        return op

    def _disturb(self, app: Loader) -> None:
        world, kind = self.world, self.world.options.departure
        if kind == RECONNECTION:
            app.client.drop_connections(world.rng.randrange(RECONNECT_MS_MAX * MS))
        elif kind == STALL:
            app.client.pause((STALL_MS + 1_000) * MS)
            world.run_until(world.now_us + STALL_MS * MS)
        elif kind == FAILOVER:  # the connection closes as the leader goes down, and the client is slow to find the next
            app.client.drop_connections(SHORT_TTL_MS * MS)
            world.run_until(world.now_us + world.rng.randrange(RECONNECT_MS_MAX * MS))
            self.leader.crash()
            world.restart_later(self.leader)
        elif kind == EXPIRY:  # a live client neither renews nor releases, as after it has handed over the ticket
            _, (_, lease) = app.holding.popitem()
            app.forget(lease)
        else:
            app.client.die(silently=kind == SILENT_HOLDER)
