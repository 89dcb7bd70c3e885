"""The expiry timer's actor: waits for the next deadline, and asks the proposer for a batch."""

from ..core.expiry_timer import ExpiryTimer
from .base import Shell


class ExpiryTimerShell(Shell):
    """Wakes when a deadline is due."""

    role_name = "expiry timer"
    turn_order = 5

    def set_up(self) -> None:
        """Build the core."""
        self.core = ExpiryTimer(self.links.sender.node)
