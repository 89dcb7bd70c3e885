"""The helper process that `shared/keeper.py` starts: it renews a lease while the parent lives, and signals its loss."""

import json
import mmap
import os
import select
import signal
import sys

from .clock import now_ms
from .errors import LeaseLost, LessorError
from .sansio.records import Terms
from .shared.keeper import HOLD_UNTIL, KEPT, LOOK_MS_MAX, LOOKS_IN_TTL, OVER, OWN, RENEW_WHILE, SLOTS
from .sync.client import connect
from .ticket import read


def main() -> int:
    """Keep the lease that stdin tells of, until it is over or the parent is gone."""
    facts = json.loads(sys.stdin.buffer.readline())
    shared = memoryview(mmap.mmap(int(sys.argv[1]), 8 * SLOTS)).cast("q")
    parent = _Parent(facts["parent"])
    description = f"keeper of process {facts['parent']}"
    with connect(facts["endpoints"], description=description, key=facts["key"]) as client:
        try:
            lease = client._resume(read(facts["ticket"]), Terms(), on_lost=None, adopt=False)  # noqa: SLF001
        except LeaseLost:
            lease = None
        except LessorError:
            return 1  # the parent goes on by itself
        if lease is not None:
            record = lease._record  # noqa: SLF001 - one of our own
            record.detached = True  # so that the end of this process does not release it
            wait_ms = 0  # the parent waits for the first deadline
            while not shared[OVER] and not parent.gone(wait_ms):
                wait_ms = min(LOOK_MS_MAX, record.ttl_ms // LOOKS_IN_TTL)
                record.auto_renew = not shared[RENEW_WHILE] or now_ms() < shared[RENEW_WHILE]
                until_ms = 0 if record.over else client._connection.protocol.safe_until_ms(record)  # noqa: SLF001
                shared[KEPT] = until_ms
                if now_ms() >= _deadline(until_ms, shared):
                    break
        if facts["signal"] and not shared[OVER] and now_ms() >= _deadline(shared[KEPT], shared):
            parent.send(facts["signal"])
    return 0


def _deadline(until_ms: int, shared: memoryview) -> int:
    until_ms = max(until_ms, shared[OWN])
    return min(until_ms, shared[HOLD_UNTIL]) if shared[HOLD_UNTIL] else until_ms


class _Parent:
    """The process that started this one."""

    def __init__(self, pid: int) -> None:
        self._pid = pid
        self._watched = [sys.stdin.buffer.fileno()]
        # a pipe may have been inherited by others, and then does not end with the parent
        self._pidfd = _pidfd_of(pid)
        if self._pidfd >= 0:
            self._watched.append(self._pidfd)

    def gone(self, wait_ms: int) -> bool:
        """Wait a while; return whether the parent has ended, or has closed the pipe."""
        readable, _, _ = select.select(self._watched, [], [], max(1, wait_ms) / 1000)  # macOS may lack `poll`
        return bool(readable) or os.getppid() != self._pid

    def send(self, number: int) -> None:
        """Send a signal, to the parent and to nobody else who may have its number by now."""
        if self._pidfd >= 0:
            signal.pidfd_send_signal(self._pidfd, number)
        elif os.getppid() == self._pid:
            os.kill(self._pid, number)


def _pidfd_of(pid: int) -> int:
    """Return a descriptor of a process; -1 where there are none, as in an old kernel or under a filter of calls."""
    try:
        return os.pidfd_open(pid) if hasattr(os, "pidfd_open") else -1
    except OSError:
        return -1


if __name__ == "__main__":
    sys.exit(main())
