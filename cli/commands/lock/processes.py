"""The running command and all processes that it starts: stopped, killed and reaped together."""

import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from ...linux import adopt_orphans, ask_to_die_with_parent

KILL_ROUNDS_MAX: Final = 20
"""How often to look for processes that were started while the others were killed."""

PS: Final = ("/bin/ps", "-A", "-o", "pid=", "-o", "ppid=", "-o", "stat=", "-o", "lstart=")
"""Lists the processes on systems without /proc."""

PS_TIMEOUT_S: Final = 2.0

_LINUX: Final[bool] = sys.platform == "linux"


class Process(NamedTuple):
    """A living process. Its start time tells it from a later one with the same ID."""

    pid: int
    started: str


class Command:
    """A running command. It shares the terminal and the process group, so that Ctrl-C and Ctrl-Z work as usual."""

    def __init__(
        self, command: Sequence[str], environment: Mapping[str, str], restore_signals: Callable[[], None]
    ) -> None:
        """Start the command; `restore_signals` runs first in its process.

        Raises:
            OSError: it cannot be run.
        """
        # Orphaned processes become children of this one, so that it can stop everything that a script started.
        adopt_orphans()
        self._descendants: list[Process] = []
        parent = os.getpid()

        def prepare() -> None:
            # This runs between fork and exec in a process with threads, so it must not take a lock.
            restore_signals()
            ask_to_die_with_parent()
            if os.getppid() != parent:
                os._exit(1)

        # The command keeps the files that this process inherited, such as those of `<(...)` in a shell or of `make -j`.
        # Files that this process opened itself are closed by the exec.
        self._process = subprocess.Popen(  # noqa: S603
            list(command),
            env=dict(environment),
            preexec_fn=prepare,  # noqa: PLW1509
            close_fds=False,
        )

    def poll(self) -> int | None:
        """Reap ended processes. Return the exit code of the command as a shell reports it, None while it runs."""
        while _LINUX and (ended := _ended_child()) is not None:
            if ended == self._process.pid:
                self._process.poll()
            else:
                os.waitpid(ended, 0)
        code = self._process.poll()
        return code if code is None or code >= 0 else 128 - code

    def send(self, number: int) -> bool:
        """Send a signal to the command, without the processes that it started; return whether that was permitted."""
        return self.poll() is not None or _send(self._process.pid, number)

    def stop(self) -> bool:
        """Ask the command and all processes that it started to end; return whether that was permitted."""
        # SIGCONT, because a suspended process does not react to SIGTERM.
        permitted = [_send(pid, signal.SIGTERM) & _send(pid, signal.SIGCONT) for pid in self._all()]
        return all(permitted)

    def kill(self) -> bool:
        """Kill the command and all processes that it started; return whether that was permitted."""
        # Listing the processes takes time, in which the command must not work. If it died, its children would be lost.
        self.send(signal.SIGSTOP)
        refused = {pid for pid in self._all() if not _send(pid, signal.SIGKILL)}
        for _ in range(KILL_ROUNDS_MAX):
            found = set(self._find_descendants()) - refused
            if not found:
                break
            refused |= {pid for pid in found if not _send(pid, signal.SIGKILL)}
        return not refused

    def _all(self) -> list[int]:
        """Return the command, unless it was reaped, and all processes that it started, as far as they are visible."""
        command = [self._process.pid] if self._process.returncode is None else []
        return list(dict.fromkeys([*command, *self._find_descendants()]))

    def _find_descendants(self) -> list[int]:
        """Return the living processes that this one started, directly or indirectly.

        Those found before are included even if their parent has ended since: only Linux lets this process adopt them.
        """
        parents = _parents()
        if not parents:  # the listing failed; the next one may succeed
            return []
        children: dict[int, list[Process]] = {}
        for process, parent in parents.items():
            children.setdefault(parent, []).append(process)
        found = [*children.pop(os.getpid(), []), *[process for process in self._descendants if process in parents]]
        for process in found:
            found += children.pop(process.pid, [])
        self._descendants = list(dict.fromkeys(found))
        return [process.pid for process in self._descendants]


def why_hidden() -> str:
    """Return why the processes cannot be listed, "" if they can."""
    if _parents():
        return ""
    return "/proc does not show them" if _LINUX else f"{PS[0]} does not list them"


def _parents() -> dict[Process, int]:
    """Return the ID of the parent of every living process; nothing if the processes are not visible."""
    rows = _read_proc() if _LINUX else _run_ps()
    return {Process(int(pid), started): int(parent) for pid, parent, state, started in rows if state[0] not in "ZX"}


def _read_proc() -> Iterator[Sequence[str]]:
    """Yield the ID, parent, state and start time of every process."""
    try:
        if Path("/proc/self").readlink().name != str(os.getpid()):
            return  # it belongs to another pid namespace
    except OSError:
        return
    for entry in Path("/proc").glob("[0-9]*/stat"):
        try:
            text = entry.read_text(encoding="utf-8", errors="replace")
        except OSError:
            continue  # the process has ended meanwhile
        # The name of the program is in brackets, and can itself contain brackets.
        fields = text.rpartition(")")[2].split()
        yield entry.parent.name, fields[1], fields[0], fields[19]


def _run_ps() -> Iterator[Sequence[str]]:
    """Yield the same from the output of `ps`."""
    try:
        # In a session of its own, so that Ctrl-C does not end it.
        ps = subprocess.Popen(  # noqa: S603
            PS, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, env={"LC_ALL": "C"}, start_new_session=True
        )
    except OSError:
        return
    with ps:
        try:
            output, _ = ps.communicate(timeout=PS_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            ps.kill()
            return
    for line in output.decode(errors="replace").splitlines():
        fields = line.strip().split(maxsplit=3)
        if len(fields) == 4 and fields[0] != str(ps.pid):
            yield fields


def _ended_child() -> int | None:
    try:
        info = os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
    except ChildProcessError:
        return None
    return info.si_pid if info is not None else None


def _send(pid: int, number: int) -> bool:
    """Send a signal, and return whether that was permitted. It is not if the process runs as another user."""
    try:
        os.kill(pid, number)
    except ProcessLookupError:
        pass  # the process has ended
    except PermissionError:
        return False
    return True
