"""The states of spreads, jobs and rate limits. Scripts match their names."""

import enum
from typing import Final


class State(enum.StrEnum):
    """What a piece of work is doing."""

    OK = "ok"
    MOVING = "moving"
    UNOWNED = "unowned"
    FAILING = "failing"
    STOPPED = "stopped"
    RUNNING = "running"
    FAILED = "failed"
    OVERDUE = "overdue"
    THROTTLING = "throttling"


NEED_ATTENTION: Final = frozenset({State.UNOWNED, State.FAILING, State.STOPPED, State.OVERDUE})
