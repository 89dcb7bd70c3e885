"""The expiry timer, which asks for a log entry shortly after each deadline in order to advance the lease clock.

It is only a trigger: the lease clock alone decides whether a deadline has passed. The learner reports a distant
deadline in steps of `CLOCK_RECORD_MS`, so that a quiet leader logs the clock.
"""

from typing import assert_never

from .effects import Effects
from .wire.messages import ExpiryDue, Leadership, NextDeadline, Tick
from .wire.routing import ToExpiryTimer, to_proposer

EXPIRY_RETRY_MS = 50
"""The timer fires again after this long if no batch has advanced the lease clock past the deadline. That can happen
because the lease clock may lag behind this node's clock."""


class ExpiryTimer:
    """The pure core of a node's expiry timer. It is active only on the leader."""

    deferrable: tuple[type, ...] = ()

    def __init__(self, node: int) -> None:
        self.node = node
        self.is_leader = False
        self.remaining_ms: int | None = None  # time to the new deadline; the next tick converts it to `due_at_ms`
        self.due_at_ms: int | None = None

    def step(self, message: ToExpiryTimer | Tick) -> Effects:
        effects = Effects()
        match message:
            case NextDeadline(clock_ms, deadline_ms):
                self.remaining_ms = max(deadline_ms - clock_ms, 0) if deadline_ms else None
                self.due_at_ms = None
            case Leadership():
                self.is_leader = message.leader == self.node
                if not self.is_leader:
                    self.remaining_ms = self.due_at_ms = None
            case Tick(now_ms):
                if self.remaining_ms is not None:
                    self.due_at_ms = now_ms + self.remaining_ms
                    self.remaining_ms = None
                if self.is_leader and self.due_at_ms is not None and now_ms >= self.due_at_ms:
                    self.due_at_ms = now_ms + EXPIRY_RETRY_MS
                    effects.send(to_proposer(self.node), ExpiryDue())
            case _:
                assert_never(message)
        return effects

    @property
    def wake_at_ms(self) -> int | None:
        """When the next tick is due on the node's monotonic clock, unless a message arrives first."""
        return self.due_at_ms if self.is_leader else None
