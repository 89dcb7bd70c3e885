"""The client's two loggers, which the manual names."""

import logging
from typing import Final

log: Final = logging.getLogger("lessor.client")
"""Mistakes in the program, and problems with the connection."""

lock_log: Final = logging.getLogger("lessor.client.lock")
"""What becomes of a lock: a long wait, a skipped call, or a loss."""
