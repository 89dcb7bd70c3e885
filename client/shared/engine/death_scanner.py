"""The thread that creates a client's file in a session directory, and looks there for the files of dead clients.

It does all the slow work with files, so that the directory cannot hold up renewals.
"""

import os
from collections import deque
from collections.abc import Callable
from typing import Final

from ....core import limits
from ....platforms import native
from ....transport.local.session_directory import UPKEEP_S, SessionDirectory
from ....transport.local.session_files import SessionFile
from ... import clock

SCAN_S: Final = 0.15
"""The pause between the scans of the client whose turn it is."""

STANDBY_S: Final = 0.25
"""How often the others check that somebody is scanning. If that client dies, one takes over within twice this time."""

RETRY_MS: Final = 30_000
"""When to repeat a report that was refused. It is accepted once the other key's leases have expired."""


class DeathScanner:
    """The engine takes each list of secrets from `found`, and answers it with `on_reported`."""

    def __init__(self, directory: SessionDirectory, wake_engine: Callable[[], object]) -> None:
        self.secret = os.urandom(limits.SESSION_KEY_BYTES)
        self.found: deque[list[bytes]] = deque()
        self.problem = ""  # why this client has no file; set before the first list is found
        self.is_file_gone = False
        self._directory = directory
        self._wake_engine = wake_engine
        self._files: deque[SessionFile] = deque()  # whichever thread pops the file owns it
        self._reported: deque[list[bytes]] = deque()
        self._retry_at_ms: dict[bytes, int] = {}
        self._is_stopped = False
        self._signal = native.allocate_lock()
        self._signal.acquire()
        try:
            native.start_thread(self._run, "lessor-deaths")
        except RuntimeError as error:
            self.problem = str(error)
            self.found.append([])

    def take_file(self) -> SessionFile | None:
        try:
            return self._files.pop()
        except IndexError:
            return None

    def on_reported(self, secrets: list[bytes]) -> None:
        self._reported.append(secrets)
        self._interrupt()

    def stop(self) -> None:
        """Call `remove_unused_file` next, since the process may exit before the thread does so."""
        self._is_stopped = True
        self._interrupt()

    def _interrupt(self) -> None:
        if self._signal.locked():  # only the engine releases it
            self._signal.release()

    def remove_unused_file(self) -> None:
        if (file := self.take_file()) is not None:
            file.remove()

    def _run(self) -> None:
        directory = self._directory
        try:
            self._files.append(directory.create_file(self.secret))
        except OSError as error:
            self.problem = error.strerror or str(error)
        self._report(directory.find_dead())  # even on a full disk, a predecessor's file proves its death
        upkeep_at_ms = 0
        while not (self._is_stopped or self.problem):
            has_turn, now_ms = directory.has_turn(), clock.now_ms()
            if now_ms >= upkeep_at_ms:
                directory.touch_file()
                if has_turn or not upkeep_at_ms:
                    directory.remove_leftovers()
                upkeep_at_ms = now_ms + 1000 * UPKEEP_S
            if not (self.is_file_gone or directory.has_file()):
                self.is_file_gone = True
                self._wake_engine()
            if has_turn:
                self._scan(now_ms)
                directory.keep_turn()
            self._signal.acquire(timeout=SCAN_S if has_turn else STANDBY_S)
        self.remove_unused_file()

    def _scan(self, now_ms: int) -> None:
        self._retry_at_ms = {secret: at_ms for secret, at_ms in self._retry_at_ms.items() if at_ms > now_ms}
        found = self._directory.find_dead()
        if dead := {secret: name for secret, name in found.items() if secret not in self._retry_at_ms}:
            self._report(dead)

    def _report(self, dead: dict[bytes, str]) -> None:
        """Wait for the engine's answer. If it takes long, the other clients find and report the same deaths."""
        self.found.append(list(dead))
        self._wake_engine()
        while not (self._reported or self._is_stopped):
            self._signal.acquire()
        for secret in self._reported.pop() if self._reported else ():
            self._directory.remove(dead[secret])
        self._retry_at_ms |= dict.fromkeys(dead, clock.now_ms() + RETRY_MS)  # also if a file cannot be deleted
