"""The expiry timer's actor. It wakes up at the next deadline and asks the proposer to propose a batch."""

from ..core.expiry_timer import ExpiryTimer
from .base import RoleActor


class ExpiryTimerActor(RoleActor):
    role_name = "expiry timer"
    turn_order = 5

    def set_up(self) -> None:
        self.core = ExpiryTimer(self.links.sender.node)
