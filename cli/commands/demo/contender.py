"""A client process for the demo. It repeatedly acquires the lock, does a little work, and releases the lock."""

import random
import sys
import threading
import time
from pathlib import Path
from typing import Final

from ....client.sync.client import connect
from ....core.errors import LessorError
from ....platforms.prctl import exit_with_parent
from .ledger import FAILED, LOST, RELEASED, Ledger

NAMESPACE: Final = "demo"
LOCK_NAME: Final = "the-guarded-file"
TTL_S: Final = 5.0
TIMEOUT_S: Final = 20.0
WORK_RANGE_S: Final = (0.008, 0.024)


def main(arguments: list[str]) -> int:
    """Compete for the lock until stdin is closed."""
    name, endpoints, directory, parent_pid = arguments
    exit_with_parent(int(parent_pid))
    stopping = threading.Event()
    threading.Thread(target=_stop_on_eof, args=(stopping,), daemon=True).start()
    ledger = Ledger(Path(directory), name)
    with connect(endpoints, NAMESPACE, holder=name) as client:
        while not stopping.is_set():
            try:
                with client.lock(LOCK_NAME, ttl=TTL_S, timeout=TIMEOUT_S) as lease:
                    ledger.enter(lease.token)
                    time.sleep(random.uniform(*WORK_RANGE_S))  # noqa: S311 - not security-related
                    if not lease.held:
                        ledger.record(LOST, lease.token, lease.lost_reason)
                    ledger.leave(lease.token)
                    ledger.record(RELEASED, lease.token, "held" if lease.release() else "not held")
            except LessorError as error:
                ledger.record(FAILED, 0, f"{type(error).__name__}: {error}")
    ledger.close()
    return 0


def _stop_on_eof(stopping: threading.Event) -> None:
    sys.stdin.read()
    stopping.set()


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
