"""Loaded by the nodes of `bench/slow_follower.py`: delays each journal commit by the time given in a file."""

import os
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

from lessor.core.paxos.fan_out import FanOut
from lessor.storage.journal import Journal

DELAY = Path(os.environ["DISK_DELAY_FILE"])
commit = Journal.commit


def commit_slowly(journal: Journal, writes: Any) -> None:
    """Sleep for the number of milliseconds in the delay file, then commit."""
    with suppress(FileNotFoundError, ValueError):
        time.sleep(float(DELAY.read_text(encoding="ascii")) / 1000)
    commit(journal, writes)


Journal.commit = commit_slowly  # type: ignore[method-assign]
if os.environ["ASK_EVERY_FOLLOWER"] == "1":
    FanOut.prefer = lambda *_: None  # type: ignore[method-assign]
