"""Starts a helper process that renews a lease for a program that may hold the GIL for a long time.

The parent and its keeper share some numbers in memory. All times are milliseconds on the clock of this machine, which
is the same in every process. The keeper looks at them several times in each third of the ttl:

- it renews while the parent lives, and while the parent's work makes progress if that was asked for;
- it shows until when it has renewed, so that the parent, when it can run again, knows at once that it still holds;
- if asked, it sends a signal to the parent once the lease is over for both;
- it ends with the parent, or when the lease is over. It releases nothing: a lease whose holder has died runs out.
"""

import json
import logging
import mmap
import os
import subprocess
import tempfile
from contextlib import suppress
from typing import IO, Final

from ...transport import native
from ..clock import now_ms
from ..errors import Unavailable
from ..interpreter import environment, python
from ..sansio.protocol import Protocol
from ..sansio.records import LeaseRecord

log = logging.getLogger(__name__)

KEPT, OWN, RENEW_WHILE, HOLD_UNTIL, OVER, SLOTS = range(6)
"""Until when the keeper, and the parent itself, has renewed; how long it may be renewed and held (0: for ever); whether
it is over."""

PROCESS: Final = "lessor.client.keeper_process"
"""The module that the process runs. It needs a client, and so this file does not import it."""

LOOK_MS_MAX: Final = 100
LOOKS_IN_TTL: Final = 30

START_TIMEOUT_MS: Final = 60_000
"""How long the process may take to start and renew. Without cached bytecode, on a busy machine, it takes seconds."""


class Keeper:
    """The parent's side: starts the process, and shares what it must know."""

    def __init__(self, protocol: Protocol, ticket: str, record: LeaseRecord, number: int) -> None:
        """Start the process.

        Args:
            protocol: of the client: it knows the endpoints of the nodes, and the client's key.
            ticket: of the lease.
            record: of the lease, in the parent.
            number: of the signal sent to this process when the lease is lost; 0 for none.
        """
        self._record = record
        with _shared_file() as file:
            file.truncate(8 * SLOTS)
            self._memory = mmap.mmap(file.fileno(), 8 * SLOTS)
            self._shared = memoryview(self._memory).cast("q")
            self._shared[HOLD_UNTIL] = record.hold_until_ms
            self.share_progress()
            key = str(protocol.credentials.path) if protocol.credentials else ""
            facts = {"endpoints": protocol.endpoints, "ticket": ticket, "parent": os.getpid(), "signal": number}
            # not `subprocess.PIPE`: under gevent, only the thread that has opened such a pipe can close it
            read_end, write_end = os.pipe()
            self._stdin = os.fdopen(write_end, "wb", buffering=0)
            try:
                # a session of its own: Ctrl-C in a terminal is for the parent alone
                self._process = subprocess.Popen(  # noqa: S603 - it is this program
                    python(PROCESS, str(file.fileno())),
                    env=environment(),
                    stdin=read_end,
                    pass_fds=(file.fileno(),),
                    start_new_session=True,
                )
                self._stdin.write(json.dumps(facts | {"key": key}).encode() + b"\n")
            except BaseException:
                self._stdin.close()
                raise
            finally:
                os.close(read_end)
        self._looked_ms = self._started_ms = now_ms()
        self._noticed = False

    @property
    def ready(self) -> bool:
        """Whether the process has taken over the renewal."""
        return self._shared[KEPT] > 0

    def check_starting(self) -> None:
        """Return if the process may still become ready.

        Raises:
            Unavailable: it has ended, or takes too long.
        """
        if (status := self._process.poll()) is not None:
            problem = f"ended with status {status}"
        elif now_ms() - self._started_ms >= START_TIMEOUT_MS:
            self._process.kill()
            problem = f"was stopped after {START_TIMEOUT_MS // 1000} s"
        else:
            return
        self._noticed = True
        raise Unavailable(
            f"the keeper of {'/'.join(self._record.path)!r} {problem} before it had renewed the lease, which is being "
            "released; check that it can reach the service, and its output on stderr",
            indefinite=True,
        )

    @property
    def pid(self) -> int:
        """The process's number."""
        return self._process.pid

    def until(self, own_ms: int) -> int:
        """Return until when the parent (`own_ms`) or the keeper has renewed the lease; share the parent's time."""
        self._shared[OWN] = max(self._shared[OWN], own_ms)
        if now_ms() - self._looked_ms >= LOOK_MS_MAX:
            self._look()
        return max(own_ms, self._shared[KEPT])

    def _look(self) -> None:
        """Log once if the helper process has ended too early; from then on only this process renews."""
        self._looked_ms = now_ms()
        if self._noticed or self._record.over or not self._process.poll():
            return  # without an error it ends only because the lease is over
        self._noticed = True
        log.warning(
            "the keeper of %r has ended (status %d): only this process renews it now, and only while it runs Python",
            "/".join(self._record.path),
            self._process.returncode,
        )

    def share_progress(self) -> None:
        """Let the keeper know that the work goes on."""
        if self._record.progress_ms:
            self._shared[RENEW_WHILE] = self._record.progress_at_ms + self._record.progress_ms

    def changed(self, record: LeaseRecord) -> None:
        """Learn of a change of the lease: once it is over, the process is told to end."""
        if record.over and not self._shared[OVER]:
            self._shared[OVER] = 1
            self._stdin.close()
            with suppress(RuntimeError):  # the interpreter ends, and the process soon after
                native.start_thread(self._reap, "lessor-keeper-end")

    def _reap(self) -> None:
        while self._process.poll() is None:  # under gevent, `wait` works only in the thread that started the process
            native.sleep(LOOK_MS_MAX / 1000)


def _shared_file() -> IO[bytes]:
    """Return a file in memory, or a temporary file if there is none; the file system may be read-only."""
    if hasattr(os, "memfd_create"):
        try:
            return os.fdopen(os.memfd_create("lessor-keeper"), "r+b")
        except OSError:
            pass  # the kernel has none, or forbids it
    return tempfile.TemporaryFile()
