"""The keeper subprocess: renews a lease while its parent is alive, and signals the parent if the lease is lost.

See `runtime/keeper.py` for the parent's side.
"""

import json
import mmap
import os
import select
import signal
import sys
from contextlib import suppress
from pathlib import Path

from .clock import now_ms
from .errors import LeaseLost, LessorError
from .runtime.keeper import (
    ENDED,
    HOLD_UNTIL,
    KEEPER_DEADLINE,
    PARENT_DEADLINE,
    POLL_INTERVAL_MS_MAX,
    POLLS_PER_TTL,
    RENEW_UNTIL,
    SLOT_COUNT,
)
from .runtime.stopping import is_handled
from .sansio.records import LeaseTerms
from .sync.client import connect
from .ticket import parse_ticket


def main() -> int:
    """Renew the lease described on stdin until it ends or the parent exits."""
    config = json.loads(sys.stdin.buffer.readline())
    shared = memoryview(mmap.mmap(int(sys.argv[1]), 8 * SLOT_COUNT)).cast("q")
    parent = _Parent(config["parent"])
    description = f"keeper of process {config['parent']}"
    with connect(config["endpoints"], "default", description=description, key=config["key"], session_dir="") as client:
        try:
            lease = client._resume(parse_ticket(config["ticket"]), LeaseTerms(), on_lost=None, adopt=False)
        except LeaseLost:
            lease = None
        except LessorError:
            return 1  # the parent keeps renewing on its own
        if lease is not None:
            record = lease._record
            record.detached = True  # exiting must not release the lease
            record.session, record.attach = config["holder"]  # so that renewals fail once the parent is superseded
            wait_ms = 0  # the parent is waiting for the first deadline, so publish it immediately
            while not shared[ENDED] and not parent.wait_for_exit(wait_ms):
                wait_ms = min(POLL_INTERVAL_MS_MAX, record.ttl_ms // POLLS_PER_TTL)
                record.auto_renew = not shared[RENEW_UNTIL] or now_ms() < shared[RENEW_UNTIL]
                until_ms = 0 if record.has_ended else client._connection.protocol.safe_until_ms(record)
                shared[KEEPER_DEADLINE] = until_ms
                if now_ms() >= _effective_deadline(until_ms, shared):
                    break
            record.auto_renew = False  # whatever blocks from here on must not keep the lease alive
        if config["signal"] and not shared[ENDED] and now_ms() >= _effective_deadline(shared[KEEPER_DEADLINE], shared):
            parent.stop(config["signal"], config["fatal_signal"], Path(config["status"]))
    return 0


def _effective_deadline(until_ms: int, shared: memoryview) -> int:
    until_ms = max(until_ms, shared[PARENT_DEADLINE])
    return min(until_ms, shared[HOLD_UNTIL]) if shared[HOLD_UNTIL] else until_ms


class _Parent:
    """The process that started this one."""

    def __init__(self, pid: int) -> None:
        self._pid = pid
        self._descriptors = [sys.stdin.buffer.fileno()]
        # the pipe alone is not enough: it stays open if another process has inherited the write end
        self._pidfd = _open_pidfd(pid)
        if self._pidfd >= 0:
            self._descriptors.append(self._pidfd)

    def wait_for_exit(self, wait_ms: int) -> bool:
        """Wait up to `wait_ms`, and return whether the parent has exited or closed the pipe."""
        readable, _, _ = select.select(self._descriptors, [], [], max(1, wait_ms) / 1000)  # macOS may lack `poll`
        return bool(readable) or os.getppid() != self._pid

    def stop(self, signum: int, fatal_signum: int, status: Path) -> None:
        """Send `signum`, and make sure that the parent ends unless it may have a handler for it."""
        must_end = signum == signal.SIGKILL or is_handled(status, signum) is False
        with suppress(ProcessLookupError):
            self._send_signal(signum)
            if must_end:
                self._send_signal(fatal_signum)
                # The parent can no longer say why it ended. This comes last, because a full pipe would block it.
                with suppress(OSError):
                    os.write(2, f"lessor: the keeper has ended process {self._pid}, which lost a lease\n".encode())

    def _send_signal(self, signum: int) -> None:
        """Signal the parent, but never an unrelated process that has reused its PID."""
        if self._pidfd >= 0:
            signal.pidfd_send_signal(self._pidfd, signum)
        elif os.getppid() == self._pid:
            os.kill(self._pid, signum)


def _open_pidfd(pid: int) -> int:
    """Open a pidfd. Return -1 if pidfds are unavailable, for example on an old kernel or under a seccomp filter."""
    try:
        return os.pidfd_open(pid) if hasattr(os, "pidfd_open") else -1
    except OSError:
        return -1


if __name__ == "__main__":
    sys.exit(main())
