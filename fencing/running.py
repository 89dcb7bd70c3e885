"""Makes a request wait for the running writes that have older tokens, which a gate's check alone would let it pass."""

import os
import threading
import time
from collections.abc import Iterator
from typing import Final
from weakref import WeakValueDictionary

from ..core import limits
from ..platforms.file_locks import try_lock, unlock
from ..platforms.posix import register_at_fork
from .file import FileGate, close_lock_file
from .gate import Gate, GuardBusy, TokenGate, reject_if_stale

_FIRST_PAUSE_S: Final = 0.001
_LONGEST_PAUSE_S: Final = 0.05


class Request:
    """A request that presents a token. This base class neither waits nor is waited for."""

    def __init__(self, gate: Gate, name: str, token: int) -> None:
        self._gate = gate
        self._name = name
        self._token = token

    def admit(self) -> None:
        """Have the gate check and record the token. May block on a disk or database."""
        self._gate.admit(self._name, self._token)

    def try_start(self) -> bool:
        """Return whether the handler may run, or raise the gate's error. May block like `admit`, but never waits."""
        self.admit()
        return True

    def end(self) -> None:
        """Let newer tokens proceed. This never blocks, can be repeated, and is safe during `try_start`."""

    def pauses(self) -> Iterator[float]:
        """Yield the seconds to sleep before each further `try_start`. Raise `GuardBusy` when the time is up.

        Polling works alike for threads, greenlets and event loops, and a blocking `flock` would have no timeout.
        """
        seconds, pause = limits.FENCE_DRAIN_MS / 1000, _FIRST_PAUSE_S
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            yield pause
            pause = min(2 * pause, _LONGEST_PAUSE_S)
        raise GuardBusy(
            f"token {self._token} for {self._name!r} has waited {seconds:g} s for a request with an older token, "
            "which is still running; try again"
        )


class _Writes(dict[object, int]):
    """The tokens of one name's running writes. Unlike a plain dict, it can be referenced weakly."""


_mutex = threading.Lock()
_writes: WeakValueDictionary[tuple[Gate | None, str], _Writes] = WeakValueDictionary()


def _after_fork_in_child() -> None:
    global _mutex, _writes
    _mutex, _writes = threading.Lock(), WeakValueDictionary()


register_at_fork(after_in_child=_after_fork_in_child)


class _ProcessRequest(Request):
    """Waits for the writes in this process.

    A write is listed before the gate checks it, and a request looks for older ones after its own check. An older write
    is therefore either seen or rejected. Looking only once keeps a stream of rejected writes from starving a request.
    """

    def __init__(self, gate: Gate, name: str, token: int, *, is_write: bool) -> None:
        super().__init__(gate, name, token)
        owner = gate if type(gate) is TokenGate else None  # any other gates may share their storage
        with _mutex:
            self._writes = _writes.setdefault((owner, name), _Writes())
        self._key = object()
        self._older: list[object] | None = None
        if is_write:
            self._writes[self._key] = token

    def try_start(self) -> bool:
        if self._older is None:
            self.admit()
            self._older = [key for key, token in self._writes.copy().items() if token < self._token]
            return not self._older
        if any(key in self._writes for key in self._older):
            return False
        self.admit()  # a still newer token may have arrived during the wait
        return True

    def end(self) -> None:
        self._writes.pop(self._key, None)  # without the mutex, since the garbage collector may call this


class _FileRequest(Request):
    """Waits for the writes in all processes that share a `FileGate`.

    Each name has a file that says which token may run. Running writes hold a shared lock on it, and changing it takes
    the exclusive lock. The kernel drops the locks of a dead process, so the file needs neither a cleanup nor a sync.
    """

    _gate: FileGate

    def __init__(self, gate: FileGate, name: str, token: int, *, is_write: bool) -> None:
        super().__init__(gate, name, token)
        self._is_write = is_write
        self._line = b"%19d\n" % token  # of a fixed length, so that it overwrites any other
        self._fd: int | None = None
        self._fd_mutex = threading.Lock()
        self._has_ended = False

    def try_start(self) -> bool:
        try:
            with self._fd_mutex:
                if self._fd is None:
                    self.admit()
                    self._fd = self._gate._open_running_file(self._name)  # noqa: SLF001 - package-private
                return self._try_switch(self._fd) and (not self._is_write or self._try_join(self._fd))
        finally:
            if self._has_ended:  # its task was cancelled while this thread ran
                self.end()

    def end(self) -> None:
        self._has_ended = True
        if self._fd_mutex.acquire(blocking=False):
            try:
                fd, self._fd = self._fd, None
                if fd is not None:
                    close_lock_file(fd)
            finally:
                self._fd_mutex.release()

    def _try_switch(self, fd: int) -> bool:
        """Make this the token that may run, unless writes with another one are running."""
        if self._is_current(fd):
            return True
        is_idle = try_lock(fd)
        try:
            # After locking, or a newer token could run in between, and this one would then switch the file back.
            reject_if_stale(self._name, self._token, self._gate.newest(self._name))
            if is_idle:
                os.pwrite(fd, self._line, 0)
        finally:
            unlock(fd)
        return is_idle

    def _try_join(self, fd: int) -> bool:
        if try_lock(fd, shared=True) and self._is_current(fd):
            return True
        unlock(fd)
        return False

    def _is_current(self, fd: int) -> bool:
        return os.pread(fd, len(self._line), 0) == self._line


def make_draining_request(gate: Gate, name: str, token: int, *, is_write: bool) -> Request:
    """Return a request that waits for older writes. If it is a write, newer tokens wait until its `end` is called."""
    if isinstance(gate, FileGate):
        return _FileRequest(gate, name, token, is_write=is_write)
    return _ProcessRequest(gate, name, token, is_write=is_write)
