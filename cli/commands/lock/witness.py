"""Finds out whether a SIGTERM went to the whole process group. The kernel does not tell the receiver of a signal."""

import signal
import subprocess
from contextlib import suppress


class Witness:
    """An idle process in this process group, which only a SIGTERM for the group or for the whole service reaches.

    It exits when its input is closed, so it cannot outlive this process. Without `cat`, there is no witness.
    """

    def __init__(self) -> None:
        self._process: subprocess.Popen[bytes] | None = None
        blocked = signal.valid_signals() - {signal.SIGTERM}
        with suppress(OSError):
            self._process = subprocess.Popen(
                ["/bin/cat"],
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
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

    def close(self) -> None:
        if self._process is not None:
            with self._process:
                self._process.kill()
