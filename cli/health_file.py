"""Lets a server show that it responds by touching a file, which the image's health check can read at almost no cost."""

import logging
import os
import time
from pathlib import Path
from typing import Final

VARIABLE: Final = "LESSOR_HEALTH_FILE"

INTERVAL_S: Final = 1.0

log = logging.getLogger("lessor")


class HealthFile:
    """The file that `VARIABLE` names, if any. Its modification time is when the server last responded."""

    def __init__(self) -> None:
        """Create the file with a time in 1970, which says that a server is starting."""
        self._path = os.environ.get(VARIABLE, "")
        self._next_report_at = 0.0
        self._has_warned = False
        self._set_time(0)  # the log is not set up yet, and the first report would meet the same error

    def report_alive(self) -> None:
        """Record that the server responds. Call this at least once a second. A failure does not stop the server."""
        now = time.monotonic()
        if now < self._next_report_at:
            return
        self._next_report_at = now + INTERVAL_S
        if (error := self._set_time(time.time())) and not self._has_warned:
            self._has_warned = True
            log.warning("cannot write %s: %s; set %s to a writable path", self._path, error.strerror, VARIABLE)

    def _set_time(self, seconds: float) -> OSError | None:
        try:
            if self._path:
                if not (path := Path(self._path)).exists():  # touching an existing file would briefly make it recent
                    path.touch()
                os.utime(path, (seconds, seconds))
        except OSError as error:
            return error
        return None
