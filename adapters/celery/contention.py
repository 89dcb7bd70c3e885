"""Keeps a worker from waiting once for each of many equal tasks, while one of them runs for a long time."""

import time
from collections import OrderedDict
from contextlib import suppress
from typing import Final

PAUSE_S: Final = 5.0
"""How long a process does not wait for a lock after a wait for it has timed out."""

NAMES_MAX: Final = 1000
"""How many locks a process remembers. Each takes a whole wait, so only a large pool of threads has more."""


class Contention:
    """The locks for which a wait has just timed out. Each step is atomic, so threads can share it."""

    def __init__(self) -> None:
        self._resume_at: OrderedDict[tuple[str, ...], float] = OrderedDict()

    def should_wait(self, name: tuple[str, ...]) -> bool:
        return time.monotonic() >= self._resume_at.get(name, 0.0)

    def note_timeout(self, name: tuple[str, ...]) -> None:
        self.forget(name)  # so that it becomes the newest
        self._resume_at[name] = time.monotonic() + PAUSE_S
        if len(self._resume_at) > NAMES_MAX:
            with suppress(KeyError):
                self._resume_at.popitem(last=False)

    def forget(self, name: tuple[str, ...]) -> None:
        self._resume_at.pop(name, None)
