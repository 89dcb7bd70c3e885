"""Keeps the command's processes from outliving `lessor lock`, which cannot handle its own SIGKILL. Linux only.

The guard is a fork of `lessor lock` and the parent of the command. It adopts every orphan below it, so the kernel can
still tell it which processes are the command's once `lessor lock` has died.
"""

import errno
import gc
import os
import signal
import struct
import subprocess
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from ....platforms.prctl import adopt_orphans, rename_process, set_parent_death_signal
from .signals import FORWARDED

_REPORT: Final = struct.Struct("i")
"""The guard reports the command's PID or a negated error number, and later the command's `returncode`."""

Spawn = Callable[[Callable[[], int]], "subprocess.Popen[bytes]"]
"""Starts the command. Its argument runs before exec, and returns the PID of the command's parent."""


class GuardedCommand:
    """The command, running below its guard. `pid`, `returncode` and `poll` are like those of `subprocess.Popen`."""

    def __init__(
        self, spawn: Spawn, find_descendants: Callable[[], list[int]], is_witness_alive: Callable[[], bool]
    ) -> None:
        """Start the command, or raise OSError. The last two arguments are called in the guard."""
        self.returncode: int | None = None
        self._reports, write_end = os.pipe()
        try:
            os.set_blocking(self._reports, False)
            self._guard = spawn(_Guard(write_end, find_descendants, is_witness_alive).fork_command)
        except BaseException:
            os.close(self._reports)
            raise
        finally:
            os.close(write_end)
        self.pid = self._receive() or -errno.ESRCH
        if self.pid < 0:
            self.close()
            raise OSError(-self.pid, os.strerror(-self.pid))

    @property
    def guard_pid(self) -> int | None:
        """The guard's PID, until `poll` has reaped it."""
        return self._guard.pid if self._guard.returncode is None else None

    def poll(self) -> int | None:
        self._guard.send_signal(signal.SIGCONT)  # a suspended guard would never report the command's end
        has_guard = self._guard.poll() is None
        if self.returncode is None:
            self.returncode = self._receive()
        if self.returncode is None and not has_guard:  # it was killed, so this process has adopted the command
            try:
                pid, status = os.waitpid(self.pid, os.WNOHANG)
                self.returncode = os.waitstatus_to_exitcode(status) if pid else None
            except ChildProcessError:  # a sandbox forbids adoption
                self.returncode = -signal.SIGKILL
        return self.returncode

    def close(self) -> None:
        """End only the guard, because a command that has exited by itself may leave a daemon behind."""
        self._guard.kill()
        self._guard.wait()
        os.close(self._reports)

    def _receive(self) -> int | None:
        with suppress(BlockingIOError):
            if report := os.read(self._reports, _REPORT.size):
                return int(_REPORT.unpack(report)[0])
        return None


class _Guard:
    """Its methods run in a fork of a multithreaded process, so they must not log, import or take any lock."""

    def __init__(
        self, reports: int, find_descendants: Callable[[], list[int]], is_witness_alive: Callable[[], bool]
    ) -> None:
        self._reports, self._find_descendants, self._is_witness_alive = reports, find_descendants, is_witness_alive
        self._parent = os.getpid()
        self._command: int | None = None

    def fork_command(self) -> int:
        """Become the guard. Return only in a new child, which is to be the command, with the guard's PID."""
        signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
        adopt_orphans()
        set_parent_death_signal(signal.SIGCONT)  # this one also wakes a guard that has been suspended
        guard = os.getpid()
        try:
            gate, write_end = os.pipe()
            self._command = os.fork()
        except OSError as error:
            self._report(-(error.errno or errno.EAGAIN))
            os._exit(1)
        if not self._command:
            os.close(write_end)
            os.read(gate, 1)  # until the guard has detached itself
            return guard
        try:
            self._report(self._command)
            self._detach()
            self._watch()
        finally:
            os._exit(0)

    def _detach(self) -> None:
        """Get out of the way of a SIGKILL for the process group of `lessor lock`, or for all processes of its name."""
        gc.disable()  # a finalizer could close a descriptor whose number has been reused
        # With only a new group, the command's group would never count as orphaned, and Ctrl-Z could suspend it even if
        # there is no shell to resume it.
        os.setsid()
        rename_process(f"guard-{self._parent}")
        try:
            end = max(map(int, os.listdir("/proc/self/fd"))) + 1  # noqa: PTH208
        except OSError:
            end = os.sysconf("SC_OPEN_MAX")
        os.closerange(0, self._reports)
        os.closerange(self._reports + 1, end)

    def _watch(self) -> None:
        with suppress(ChildProcessError):  # nothing is left to guard
            while os.getppid() == self._parent:
                if self._reap():
                    continue
                received = signal.sigwaitinfo({signal.SIGCHLD, signal.SIGCONT, *FORWARDED})
                if received.si_signo in FORWARDED and not self._has_reached_everyone(received):
                    self._signal_parent(received.si_signo)  # `kill $PPID` means `lessor lock`
            self._kill_descendants()

    def _has_reached_everyone(self, received: signal.struct_siginfo) -> bool:
        """Return whether this is a SIGTERM for every process, as from systemd. A second copy could end a cleanup."""
        return (
            received.si_signo == signal.SIGTERM
            and not self._is_witness_alive()
            and received.si_pid not in self._find_descendants()
        )

    def _reap(self) -> bool:
        """Reap a child, and return whether one had exited. Raise ChildProcessError if there are no children."""
        if (child := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)) is None:
            return False
        if child.si_pid == self._command:  # report it first, because its PID can be reused once it has been reaped
            self._command = None
            self._report(child.si_status if child.si_code == os.CLD_EXITED else -child.si_status)
        os.waitpid(child.si_pid, 0)
        self._signal_parent(signal.SIGCHLD)
        return True

    def _kill_descendants(self) -> None:
        """Kill parents first, or a script would go on to its next step. A scan can miss a child whose parent exits."""
        seen: set[int] = set()
        while True:
            found = [pid for pid in self._find_descendants() if pid not in seen]
            seen.update(found)
            for pid in found:
                with suppress(OSError):  # it has exited, or belongs to another user
                    os.kill(pid, signal.SIGKILL)
            if not sum(iter(self._reap, False)) and not found:
                return

    def _report(self, number: int) -> None:
        with suppress(BrokenPipeError):  # `lessor lock` has died
            os.write(self._reports, _REPORT.pack(number))

    def _signal_parent(self, signum: int) -> None:
        if os.getppid() == self._parent:
            with suppress(OSError):
                os.kill(self._parent, signum)
