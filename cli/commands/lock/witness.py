"""Finds out whether a SIGTERM went to the whole process group. The kernel does not tell the receiver of a signal."""

import select
import signal
import subprocess
import time
from contextlib import suppress
from typing import Final

SPREAD_S: Final = 0.05
"""How long a SIGTERM may take to reach the rest of the group. `timeout` and systemd signal this process first."""

LEAD_S: Final = 0.25
"""How long a SIGTERM may take to reach this process after the rest. A script that kills a tree starts at its leaves."""

ECHO_TIMEOUT_S: Final = 0.5
"""How long the witness gets to show that it is alive. It may be suspended, and the lease must still be watched."""


class Witness:
    """An idle process in this process group, which a SIGTERM for the group or for the whole service ends.

    It exits when its input is closed, so it cannot outlive this process. Without `cat`, there is no witness.
    """

    def __init__(self) -> None:
        self._process: subprocess.Popen[bytes] | None = None
        self._has_testified = False
        self._killed_at: float | None = None
        blocked = signal.valid_signals() - {signal.SIGTERM}
        with suppress(OSError):
            self._process = subprocess.Popen(
                ["/bin/cat"],
                bufsize=0,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.DEVNULL,
                env={},
                preexec_fn=lambda: signal.pthread_sigmask(signal.SIG_SETMASK, blocked),  # noqa: PLW1509 - takes no locks
            )

    @property
    def pid(self) -> int | None:
        """The PID, until `poll` has reaped the process."""
        return self._process.pid if self._process is not None and self._process.returncode is None else None

    def poll(self) -> bool:
        """Return whether SIGTERM has ended the process."""
        return self._process is not None and self._process.poll() == -signal.SIGTERM

    def time_to_testify(self) -> float | None:
        """If the process was killed, return how much longer a SIGTERM for this process may account for that."""
        if (
            self._has_testified
            or self._process is None
            or self._process.poll() not in (-signal.SIGTERM, -signal.SIGKILL)
        ):
            return None
        if self._killed_at is None:
            self._killed_at = time.monotonic()
        return max(0.0, self._killed_at + LEAD_S - time.monotonic())

    def shares_sigterm(self) -> bool:
        """Return whether a SIGTERM that this process has just received has ended the witness too. True only once."""
        process = self._process
        if process is None or process.stdin is None or process.stdout is None or self._has_testified:
            return False
        with suppress(subprocess.TimeoutExpired):
            process.wait(SPREAD_S)
        with suppress(OSError, subprocess.TimeoutExpired):
            # On a busy machine, it may not have run yet. With the signal pending, it dies before it can echo.
            process.stdin.write(b".")
            if select.select([process.stdout], [], [], ECHO_TIMEOUT_S)[0] and not process.stdout.read(1):
                process.wait(ECHO_TIMEOUT_S)
        self._has_testified = self.poll()
        return self._has_testified

    def close(self) -> None:
        if self._process is not None:
            with self._process:
                self._process.kill()
