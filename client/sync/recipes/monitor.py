"""Runs a thread beside a `with` block. Unlike a task, the block cannot be cancelled."""

import threading
from collections.abc import Callable

from ....platforms import native
from ...runtime import green

Event = threading.Event


def make_event() -> Event:
    return green.Event()


class Monitor:
    """Starts `target` on a native thread, so that it runs even if no greenlet yields."""

    def __init__(self, target: Callable[[], None]) -> None:
        native.start_thread(target, "lessor-stable")
