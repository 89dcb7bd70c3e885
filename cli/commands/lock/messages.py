"""Writes to stderr with a timeout, so that a blocked pipe cannot delay stopping the command."""

import threading
from typing import Final

from ...output import print_error

WRITE_TIMEOUT_S: Final = 0.2


def report(command: str, text: str) -> None:
    """Print a message, waiting at most `WRITE_TIMEOUT_S` because the lease can expire while stderr is blocked."""
    thread = threading.Thread(target=print_error, args=(command, text), name="lessor-report", daemon=True)
    thread.start()
    thread.join(WRITE_TIMEOUT_S)
