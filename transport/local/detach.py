"""Starts a process that outlives its starter, and inherits none of its descriptors, signals or terminal."""

import os
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import Final

from ...platforms import native

if sys.platform == "win32":
    import subprocess
    from functools import partial
    from pathlib import Path

    # A hidden console. With none at all, the launcher of a virtual environment would open a window for Python.
    _OWN_CONSOLE: Final = subprocess.CREATE_NO_WINDOW | subprocess.CREATE_NEW_PROCESS_GROUP

    @contextmanager
    def spawn_detached(
        command: Sequence[str], environment: Mapping[str, str], *, owner: tuple[int, int], stderr: int
    ) -> Iterator[Callable[[], bool]]:
        """Run a Python command, and yield a function that returns False once it has exited."""
        del owner  # it is always this user
        os.lseek(stderr, 0, os.SEEK_END)  # the child inherits the position, but not O_APPEND
        null, root = subprocess.DEVNULL, Path(command[0]).anchor  # a working directory cannot be deleted
        spawn = partial(subprocess.Popen, command, env=environment, cwd=root, stdin=null, stdout=null, stderr=stderr)
        try:  # IDEs and task runners end all processes of their job together
            process = spawn(creationflags=_OWN_CONSOLE | subprocess.CREATE_BREAKAWAY_FROM_JOB)
        except PermissionError:  # the job forbids leaving it
            process = spawn(creationflags=_OWN_CONSOLE)
        try:
            yield lambda: process.poll() is None
        finally:
            process.returncode = 0  # or else `Popen` warns that the process is still running

else:
    import signal

    # A fresh interpreter can fork safely, unlike the application, which has threads and fork hooks.
    _LAUNCHER: Final = """
import os, sys
uid, gid, *command = sys.argv[1:]
os.setsid()
os.chdir("/")
os.closerange(3, max(map(int, os.listdir("/dev/fd"))) + 1 if os.path.isdir("/dev/fd") else os.sysconf("SC_OPEN_MAX"))
if int(uid) != os.geteuid():
    os.setgroups([])
    os.setgid(int(gid))
    os.setuid(int(uid))
if not os.fork():
    try:
        os.execv(command[0], command)
    except OSError as error:
        sys.exit(f"user {uid} cannot run {command[0]}: {error.strerror}")
"""

    @contextmanager
    def spawn_detached(
        command: Sequence[str], environment: Mapping[str, str], *, owner: tuple[int, int], stderr: int
    ) -> Iterator[Callable[[], bool]]:
        """Run a Python command as a user and group, and yield a function that returns False once it has exited.

        The process is not a child, so that function really watches its stdout, which it may also close on purpose.
        """
        read_end, write_end = os.pipe()

        def is_running() -> bool:
            with suppress(BlockingIOError):
                return bool(native.read(read_end, 4096))
            return True

        try:
            try:
                _launch([*map(str, owner), *command], command[0], environment, stdout=write_end, stderr=stderr)
            finally:
                native.close(write_end)
            os.set_blocking(read_end, False)
            yield is_running
        finally:
            native.close(read_end)

    def _launch(arguments: list[str], python: str, environment: Mapping[str, str], *, stdout: int, stderr: int) -> None:
        """Run the launcher to its end. `subprocess` is avoided, as gevent's works only on the main thread."""
        spare = max(stdout, stderr, 2) + 1  # in a daemon, either descriptor may itself be 0, 1 or 2
        pid = native.get_original("os", "posix_spawn")(
            python,
            [python, "-P", "-S", "-c", _LAUNCHER, *arguments],
            environment,
            file_actions=[
                (os.POSIX_SPAWN_DUP2, stderr, spare),
                (os.POSIX_SPAWN_DUP2, stdout, 1),
                (os.POSIX_SPAWN_DUP2, spare, 2),
                (os.POSIX_SPAWN_OPEN, 0, os.devnull, os.O_RDONLY, 0),
            ],
            setsigmask=(),
            setsigdef=signal.valid_signals() - {signal.SIGKILL, signal.SIGSTOP},
        )
        with suppress(ChildProcessError):  # the application reaps all of its children
            native.waitpid(pid, 0)
