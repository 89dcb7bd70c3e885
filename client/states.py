"""Lease states, and the ways in which a lease can be lost."""

import enum


class LeaseState(enum.Enum):
    """The state of a lease, as seen by its holder."""

    HELD = "held"
    JEOPARDY = "jeopardy"
    """Still held, but renewal is overdue: at most a third of the TTL remains."""
    LOST = "lost"
    RELEASED = "released"


class Loss(enum.Enum):
    """The reason a lease was lost."""

    __module__ = "lessor"  # it is pickled with `LeaseLost`

    EXPIRED = "expired"
    UNREACHABLE = "unreachable"
    ENDED = "ended by the service"
    BROKEN = "broken by operator"
    TAKEN_OVER = "taken over"
    SESSION_ENDED = "session ended"
    STOLEN = "session stolen"
    REPLACED = "cluster replaced"
    """A different cluster is now responding, or the same cluster was restored to an earlier state."""
    SUSPENDED = "clock suspended"
    FORK = "fork"
    MAX_HOLD = "max hold"
    NO_PROGRESS = "no progress"
    FAILED = "client failed"


def format_loss(loss: Loss | None, reason: str) -> str:
    """Phrase the reason for a loss for use in a sentence. An operator's own words are marked as such."""
    return f"an operator broke it: {reason}" if loss is Loss.BROKEN else reason
