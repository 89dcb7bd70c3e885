"""Keeps a worker from waiting for lessor once for each task, while lessor is down."""

import time
from typing import Final

from ...client.errors import AcquireTimeout, KeyRefused, LessorError, Unavailable

PAUSE_S: Final = 2.0
"""How long a process makes no request after one has had no response. A task that is put back returns later."""


class Outage:
    """Each attempt can take a second, so a few hundred unique tasks would otherwise leave no time for any other."""

    def __init__(self) -> None:
        self._resume_at, self._cause = 0.0, ""

    def check(self) -> None:
        """Raise Unavailable if a request has just had no response."""
        if time.monotonic() < self._resume_at:
            raise Unavailable(self._cause, indefinite=False)

    def note(self, error: LessorError) -> None:
        """Begin a pause if this error means an outage. One that comes during a pause does not extend it."""
        is_outage = error.indefinite if isinstance(error, AcquireTimeout) else isinstance(error, Unavailable)
        if is_outage and not isinstance(error, KeyRefused) and time.monotonic() >= self._resume_at:
            self._resume_at, self._cause = time.monotonic() + PAUSE_S, str(error)
