"""Counts function calls, which measure work without depending on the machine's speed."""

import sys
from collections.abc import Callable


def count_calls(action: Callable[[], object]) -> int:
    """Return how often the action calls a Python function or resumes a generator."""
    events: list[str] = []
    sys.setprofile(lambda _frame, event, _argument: events.append(event))
    try:
        action()
    finally:
        sys.setprofile(None)
    return events.count("call")
