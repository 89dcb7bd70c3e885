"""The expiry timer, which requests a batch shortly after each deadline.

It is only a trigger: the lease clock alone decides whether a deadline has passed.
"""

from .effects import Address, Effects, Role
from .wire.messages import Leadership, NextDeadline, Nudge, Tick

Message = NextDeadline | Leadership | Tick

RENUDGE_MS = 50
"""The timer fires again if no batch has passed the deadline by then. The lease clock may lag this node's clock."""


class ExpiryTimer:
    """The pure core of a node's expiry timer. It is active only on the leader."""

    def __init__(self, node: int) -> None:
        self.node = node
        self.leads = False
        self.remaining_ms: int | None = None  # until the new deadline; the next tick turns it into `due_at_ms`
        self.due_at_ms: int | None = None

    def step(self, message: Message) -> Effects:
        effects = Effects()
        match message:
            case NextDeadline(clock_ms, deadline_ms):
                self.remaining_ms = max(deadline_ms - clock_ms, 0) if deadline_ms else None
                self.due_at_ms = None
            case Leadership():
                self.leads = message.leader == self.node
                if not self.leads:
                    self.remaining_ms = self.due_at_ms = None
            case Tick(now_ms):
                if self.remaining_ms is not None:
                    self.due_at_ms = now_ms + self.remaining_ms
                    self.remaining_ms = None
                if self.leads and self.due_at_ms is not None and now_ms >= self.due_at_ms:
                    self.due_at_ms = now_ms + RENUDGE_MS
                    effects.send(Address(self.node, Role.PROPOSER), Nudge())
        return effects

    @property
    def wake_at_ms(self) -> int | None:
        """When the next tick is due on the node's monotonic clock, unless a message arrives first."""
        return self.due_at_ms if self.leads else None
