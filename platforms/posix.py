"""What Windows lacks altogether: forks, the hangup signal, and the features that are built on signals."""

import os
import signal
import sys
from collections.abc import Callable
from typing import Final

from ..core.errors import BadRequest

HANGUP: Final[signal.Signals] = getattr(signal, "SIGBREAK", None) or signal.SIGHUP
"""The signal for a closed terminal or, on Windows, for Ctrl-Break."""

TERMINATION_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, HANGUP)


def require_posix(feature: str, alternative: str = "") -> None:
    """On Windows, raise `BadRequest` to say where `feature` works instead."""
    if sys.platform == "win32":
        advice = f", or {alternative}" if alternative else ""
        raise BadRequest(f"{feature} is not supported on Windows; use WSL or Docker{advice}")


def register_at_fork(**callbacks: Callable[[], object]) -> None:
    """Call `os.register_at_fork`, unless processes cannot fork."""
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(**callbacks)
