"""Starts a keeper: a subprocess that renews a lease for a program that may hold the GIL for long periods.

The parent and the keeper communicate through a few integers in shared memory. All times are milliseconds on the
machine's clock, which is the same in every process. The keeper polls the integers several times per renewal
interval, and:

- renews the lease as long as the parent is alive and (if `progress_timeout` is set) is reporting progress;
- publishes its deadline, so that the parent knows it still holds the lease as soon as it gets to run again;
- optionally stops the parent once both its own deadline and the parent's have passed;
- exits when the parent exits or the lease ends. It never releases the lease: if the holder dies, the lease expires.
"""

import io
import json
import logging
import mmap
import os
import subprocess
import sys
import tempfile
from contextlib import suppress
from typing import IO, Final
lazy import ctypes

from ...core.text import format_name
from ...platforms import native
from ..clock import now_ms
from ..errors import Unavailable
from ..logs import log
from ..sansio.protocol import Protocol
from ..sansio.records import LeaseRecord
from .engine_log import log_from_engine
from .interpreter import build_command, build_environment
from .stopping import OWN_STATUS, prepare_fatal_signal

KEEPER_DEADLINE, PARENT_DEADLINE, RENEW_UNTIL, HOLD_UNTIL, ENDED, SLOT_COUNT = range(6)
"""Indexes into shared memory: the keeper's and the parent's deadlines for the lease, the times at which to stop
renewing it and to stop holding it (0 means never), and a flag that is set once it has ended.
"""

KEEPER_MODULE: Final = "lessor.client.keeper_process"
"""The module that the keeper runs. It imports the client, so importing it here would create a cycle."""

POLL_INTERVAL_MS_MAX: Final = 100
POLLS_PER_TTL: Final = 30

START_TIMEOUT_MS: Final = 60_000
"""Time allowed for the keeper to start and renew once. On a busy machine without cached bytecode, this takes seconds.
"""


class Keeper:
    """The parent's handle on a keeper process."""

    is_node = False

    def __init__(self, protocol: Protocol, ticket: str, record: LeaseRecord, signum: int) -> None:
        """Start the keeper. It sends `signum` to this process if the lease is lost, unless `signum` is 0."""
        self._record = record
        with _shared_file() as file:
            file.truncate(8 * SLOT_COUNT)
            self._memory = mmap.mmap(file.fileno(), 8 * SLOT_COUNT)
            self._shared = memoryview(self._memory).cast("q")
            self._shared[HOLD_UNTIL] = record.hold_until_ms
            self.report_progress(record.progress_at_ms)
            key = protocol.credentials.to_line() if protocol.credentials else ""
            config = {"endpoints": protocol.endpoints, "ticket": ticket, "parent": os.getpid(), "signal": signum}
            if signum:  # /proc may belong to another PID namespace, so the keeper cannot derive the path
                config |= {"fatal_signal": prepare_fatal_signal(), "status": os.path.realpath(OWN_STATUS)}
            # avoid `subprocess.PIPE` and `os.fdopen`: only the thread that opened a green pipe can close it
            read_end, write_end = os.pipe()
            self._stdin = io.FileIO(write_end, "wb")
            try:
                # a new session keeps Ctrl-C in a terminal from reaching the keeper
                self._process = subprocess.Popen(  # noqa: S603 - runs our own module
                    build_command(KEEPER_MODULE, str(file.fileno())),
                    env=build_environment(),
                    stdin=read_end,
                    pass_fds=(file.fileno(),),
                    start_new_session=True,
                )
                self._stdin.write(
                    json.dumps(config | {"key": key, "holder": [record.session, record.attach]}).encode() + b"\n"
                )
            except BaseException:
                self._stdin.close()
                raise
            finally:
                os.close(read_end)
        self._polled_ms = self._started_ms = now_ms()
        self._exit_reported = False

    @property
    def ready(self) -> bool:
        """Whether the keeper has taken over renewal."""
        return self._shared[KEEPER_DEADLINE] > 0

    def check_starting(self) -> None:
        """Check that the keeper can still become ready.

        Raises:
            Unavailable: the keeper has exited, or did not start in time.
        """
        if (status := self._process.poll()) is not None:
            problem = f"exited with status {status}"
        elif now_ms() - self._started_ms >= START_TIMEOUT_MS:
            self._process.kill()
            problem = f"was killed after {START_TIMEOUT_MS // 1000} s"
        else:
            return
        self._exit_reported = True
        raise Unavailable(
            f"the keeper of {format_name(self._record.path)} {problem} before renewing the lease, which is being "
            "released; check its output on stderr, and that it can reach the service",
            indefinite=True,
        )

    @property
    def pid(self) -> int:
        return self._process.pid

    def extend_deadline(self, _: LeaseRecord, parent_deadline_ms: int) -> int:
        """Publish the parent's deadline, and return that or the keeper's deadline, whichever is later."""
        self._shared[PARENT_DEADLINE] = max(self._shared[PARENT_DEADLINE], parent_deadline_ms)
        if now_ms() - self._polled_ms >= POLL_INTERVAL_MS_MAX:
            self._poll_process()
        return max(parent_deadline_ms, self._shared[KEEPER_DEADLINE])

    def _poll_process(self) -> None:
        """Warn once if the keeper has exited prematurely, leaving the parent to renew on its own."""
        self._polled_ms = now_ms()
        if self._exit_reported or self._record.has_ended or not self._poll_status():
            return  # the keeper exits with status 0 only when the lease has ended
        self._exit_reported = True
        log_from_engine(
            log,
            logging.WARNING,
            "the keeper of %s has exited (status %d); the lease is now renewed only while this process can get the "
            "GIL, and on_lost cannot act without it either; check the keeper's output on stderr",
            format_name(self._record.path),
            self._process.returncode,
        )

    def report_progress(self, at_ms: int) -> None:
        """Tell the keeper that the work is making progress."""
        if self._record.progress_ms:
            self._shared[RENEW_UNTIL] = at_ms + self._record.progress_ms

    def handle_change(self, record: LeaseRecord) -> None:
        """Tell the keeper to exit once the lease has ended."""
        if record.has_ended and not self._shared[ENDED]:
            self._shared[ENDED] = 1
            self._stdin.close()
            with suppress(RuntimeError):  # the interpreter is shutting down, so the keeper will exit too
                native.start_thread(self._reap, "lessor-keeper-end")

    def _reap(self) -> None:
        while self._poll_status() is None:  # a patched `wait` needs a hub
            native.sleep(POLL_INTERVAL_MS_MAX / 1000)

    def _poll_status(self) -> int | None:
        """Return the exit status, from any thread. gevent's main hub sets it, and its `poll` would start another."""
        is_green = type(self._process).__module__ == "gevent.subprocess"
        return self._process.returncode if is_green else self._process.poll()


_MFD_CLOEXEC: Final = 1


def _shared_file() -> IO[bytes]:
    """Create an in-memory file, because the file system may be read-only. Fall back to a temporary file."""
    if hasattr(os, "memfd_create"):
        try:
            return os.fdopen(os.memfd_create("lessor-keeper"), "r+b")
        except OSError:
            pass  # unsupported or forbidden by the kernel
    elif sys.platform == "linux":  # a Python that was built for an old glibc lacks the function
        create = getattr(ctypes.CDLL(None), "memfd_create", None)
        if create is not None and (descriptor := create(b"lessor-keeper", _MFD_CLOEXEC)) >= 0:
            return os.fdopen(descriptor, "r+b")
    return tempfile.TemporaryFile()
