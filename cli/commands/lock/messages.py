"""Messages on stderr that cannot delay the command or the end of the lease."""

import threading
from typing import Final

from ...output import complain

WRITE_TIMEOUT_S: Final = 0.2


def report(command: str, text: str) -> None:
    """Print a message, but do not wait long if the reader of stderr is blocked: the lease ends meanwhile."""
    thread = threading.Thread(target=complain, args=(command, text), name="lessor-report", daemon=True)
    thread.start()
    thread.join(WRITE_TIMEOUT_S)
