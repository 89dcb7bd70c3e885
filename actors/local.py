"""What a node does to serve a local directory: own it, announce itself there, and notice when to exit."""

import json
import os
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from ..core.effects import Role
from ..core.state.restore import max_lease_lifetime_ms
from ..platforms.file_locks import lock, try_lock
from ..platforms.files import retry_while_open
from ..platforms.fsync import sync_directory, sync_file
from ..platforms.users import get_user
from ..transport.local.directory import FORMAT, POLL_S, LocalDirectory, NodeRecord, UnusableDirectory
from ..transport.local.path_lock import make_path_lock
from ..transport.security.keys import make_keys
from .base import Shell
from .learner import LearnerShell
from .node import Node

NODE_ID: Final = 1

DELETED_STATUS: Final = 70
"""The exit code if the directory is deleted, as for any other failure of a node."""

LOCK_WAIT_S: Final = 1.0
"""Long enough for a client to finish probing a lock, and for a node to notice that its directory is gone."""


class LocalHost:
    """Owns a local directory for the rest of this process's life."""

    def __init__(self, directory: LocalDirectory, idle_timeout_s: float) -> None:
        """Lock the directory and create its keys, or raise `UnusableDirectory`."""
        self._directory = directory
        self._idle_timeout_s = idle_timeout_s
        self._path_lock = make_path_lock(directory.path)
        self._learner: LearnerShell | None = None
        self._inodes: dict[Path, int] = {}
        self._record_fd: int | None = None
        self._last_session = 0
        self._used_at = time.monotonic()
        os.umask(0o077)
        directory.prepare()
        if (uid := directory.find_owner()[0]) != get_user()[0]:
            raise UnusableDirectory(f"{directory.path} belongs to user {uid}; run its node as that user")
        self._lock()
        directory.remove(directory.stop_file)
        directory.prepare()  # it may have been retired in the meantime
        if (record := directory.read_record()) is not None and not record.is_on_this_host():
            raise UnusableDirectory(  # not every shared file system shares locks
                f"{directory.path} may be in use from the host {record.host!r}; if no node is running there, delete "
                f"{directory.record_file}"
            )
        directory.remove(directory.record_file)
        directory.keys.mkdir(mode=0o700, exist_ok=True)  # the umask means nothing on Windows
        make_keys(directory.keys, [NODE_ID])
        for path in (directory.node_lock, directory.keys, directory.client_key):
            directory.share(path)
        if not directory.format_file.exists():
            for path in directory.keys.iterdir():
                with path.open("r+b") as file:
                    sync_file(file.fileno())
            sync_directory(directory.keys)
            sync_directory(directory.path.parent)

    def _lock(self) -> None:
        directory, path_lock = self._directory, self._path_lock
        in_use = UnusableDirectory(
            f"{directory.path} already has a node; stop its clients, which restart it, then run `lessor local stop`"
        )
        if directory.is_running():
            raise in_use
        if not _retry(path_lock.try_lock):
            if directory.is_running():
                raise in_use
            raise UnusableDirectory(
                f"{directory.path} was deleted or replaced while in use, and its leases may still be held; wait for "
                f"them to expire, or stop their holders and {path_lock.explain_override()}"
            )
        fd = os.open(directory.node_lock, os.O_RDWR | os.O_CREAT, 0o600)
        if not _retry(lambda: try_lock(fd)):
            raise in_use

    def announce(self, node: Node) -> None:
        """Let clients find the node, which has started."""
        directory = self._directory
        node.request_report(Role.LEARNER, self._observe)
        watched = (directory.node_lock, directory.client_key, directory.data / "lock")
        with directory.explain_errors():
            self._inodes = {path: path.stat().st_ino for path in watched}
            directory.write(directory.format_file, FORMAT, shared=True)
            record = NodeRecord.for_this_process(node.endpoints)
            directory.write(directory.record_file, json.dumps(record._asdict()), shared=True)
            self._record_fd = retry_while_open(lambda: os.open(directory.record_file, os.O_RDWR))
            lock(self._record_fd)
        with Path(os.devnull).open("wb") as null:
            os.dup2(null.fileno(), 1)
        self._used_at = time.monotonic()

    def poll(self, node: Node) -> str:
        """Return the reason to stop, or "" to carry on."""
        directory = self._directory
        node.request_report(Role.LEARNER, self._observe)
        if not self._is_in_place():
            return ""  # `_observe` ends the process
        if directory.stop_file.exists() or directory.retired_file.exists():
            return "request"
        if not directory.record_file.exists():
            return f"the deletion of {directory.record_file}"
        return "its idle timeout" if 0 < self._idle_timeout_s < time.monotonic() - self._used_at else ""

    def _observe(self, learner: Shell) -> None:
        assert isinstance(learner, LearnerShell)
        self._learner, state = learner, learner.core.state
        self.exit_if_deleted()
        if len(state.open_sessions) or len(state.claims) or state.header.last_session != self._last_session:
            self._used_at, self._last_session = time.monotonic(), state.header.last_session

    def _is_in_place(self) -> bool:
        try:
            return all(path.stat().st_ino == inode for path, inode in self._inodes.items())
        except OSError:
            return False

    def exit_if_deleted(self) -> None:
        """If the directory is gone, stop serving at once, but keep its path locked until every lease has expired.

        A new node there would know nothing of those leases (P3).
        """
        if self._learner is not None and not self._is_in_place():
            wait_s = max_lease_lifetime_ms(self._learner.core.state) / 1000
            message = f"lessor: {self._directory.path} was deleted or replaced; blocking it for {wait_s:g} s"
            self._path_lock.exit_but_keep(wait_s, message, DELETED_STATUS)

    def withdraw(self) -> None:
        """Record that the node has stopped."""
        self.exit_if_deleted()
        if self._record_fd is not None:
            os.close(self._record_fd)
        with self._directory.explain_errors():
            self._directory.remove(self._directory.record_file)


def _retry(attempt: Callable[[], bool]) -> bool:
    deadline = time.monotonic() + LOCK_WAIT_S
    while not attempt():
        if time.monotonic() > deadline:
            return False
        time.sleep(POLL_S)
    return True
