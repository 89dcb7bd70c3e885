"""Both directions of the table in decision 18, judged by what an event loop really does, not by its `LoopState`."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from ..clock import MS
from ..event_loops import Condition, LoopClient, LoopLease
from .base import Checker

if TYPE_CHECKING:
    from ..world import World

SLACK_US: Final = 400 * MS
"""Covers an iteration of a slow loop, the time for which its answer counts, a merged ping and a commit."""


def get_period_us(lease: LoopLease) -> int:
    """Return how long a lease lasts after its last renewal or ping."""
    return (lease.record.ttl_ms or lease.client.protocol.session_timeout_ms) * MS


class LiveLoopKeeps(Checker):
    """A loop that makes progress keeps all its leases, and a blocked loop keeps those under which work runs.

    A lease is also kept through any other stall that ends well before the two thirds of its TTL that a renewal leaves.
    """

    guarantee = "kept"

    def __init__(self, world: "World") -> None:
        super().__init__(world)
        self.due_since_us: dict[LoopLease, int] = {}  # since when the engine has had to keep it, without a break
        self.safe_until_us: dict[LoopLease, int] = {}

    def loop_observed(self, client: LoopClient, leases: Sequence[LoopLease]) -> None:
        condition, now_us = client.loop.condition, self.world.now_us
        for lease in leases:
            record = lease.record
            if record.has_ended:
                if now_us <= self.safe_until_us.pop(lease, 0):
                    raise self.fail(f"with {condition.value}, token {record.token} was lost: {record.reason}")
            elif not condition.is_stalled or (condition is Condition.BLOCKED and lease.has_work):
                if now_us >= self.due_since_us.setdefault(lease, now_us) + SLACK_US:
                    self.safe_until_us[lease] = now_us + 2 * get_period_us(lease) // 3 - SLACK_US
                if condition.is_stalled and now_us > self.due_since_us[lease] + 2 * get_period_us(lease):
                    self.world.mark(f"a lease {'with' if record.ttl_ms else 'without'} a TTL kept by a blocked loop")
            else:
                self.due_since_us.pop(lease, None)


class StalledLoopLoses(Checker):
    """A stopped loop loses its leases in the log, and a blocked loop loses those without work.

    The engine may renew a lease once more before a probe has gone unanswered, so that takes up to 4/3 of the TTL.
    """

    guarantee = "wedged"

    def __init__(self, world: "World") -> None:
        super().__init__(world)
        self.since_us: dict[LoopLease, int] = {}  # since when the engine has had no reason to keep it

    def loop_observed(self, client: LoopClient, leases: Sequence[LoopLease]) -> None:
        condition, now_us = client.loop.condition, self.world.now_us
        working = [each for each in leases if each.has_work and not each.record.has_ended and client.loop.is_running]
        keeps_session = any(not each.record.ttl_ms for each in working)
        for lease in leases:
            record = lease.record
            if not condition.is_stalled or lease in working or (keeps_session and not record.ttl_ms):
                self.since_us.pop(lease, None)
            elif self.world.ledger.grants[record.token].ended_us is not None:
                if self.since_us.pop(lease, None) is not None:
                    self.world.mark(f"a lease {'with' if record.ttl_ms else 'without'} a TTL lost by {condition.value}")
            elif (for_us := now_us - self.since_us.setdefault(lease, now_us)) > 4 * get_period_us(
                lease
            ) // 3 + SLACK_US:
                raise self.fail(
                    f"{condition.value} has kept token {record.token}, with a TTL of {record.ttl_ms} ms and "
                    f"{'with' if lease.has_work else 'without'} work, for {for_us // MS} ms"
                )
