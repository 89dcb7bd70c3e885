"""The files of a local directory, through which its node and its clients find each other."""

import json
import os
import socket
import stat
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, NamedTuple, Self

from ...core.errors import LessorError
from ...platforms.file_locks import is_locked
from ...platforms.files import retry_while_open, wait_until_closed
from ...platforms.fsync import sync_directory, sync_file
from ...platforms.users import get_shared_mode, get_user
from .. import native
from ..security.keys import CLIENT, PRIVATE

FORMAT: Final = "1\n"
"""The version of this layout. The databases have versions of their own."""

POLL_S: Final = 0.01

TIMEOUT_S: Final = 60
"""Time allowed for the node to start or stop. On a busy machine without cached bytecode, starting takes seconds."""


class UnusableDirectory(LessorError):
    """A local directory cannot be served or reached. The message names the cause and the fix."""


class AbandonedDirectory(UnusableDirectory):
    """The directory was retired or deleted, so its node will not come back."""


class NodeRecord(NamedTuple):
    """Where a node is running."""

    endpoint: str
    pid: int
    host: str
    boot: str
    """Identifies the running kernel, which containers share. Empty except on Linux."""
    network: str
    """Identifies the loopback interface within that kernel. Empty except on Linux."""

    @classmethod
    def for_this_process(cls, endpoint: str = "") -> Self:
        boot = network = ""
        with suppress(OSError):
            network = str(Path("/proc/self/ns/net").readlink())
        with suppress(OSError):
            boot = Path("/proc/sys/kernel/random/boot_id").read_text(encoding="ascii").strip()
        return cls(endpoint, os.getpid(), socket.gethostname(), boot, network)

    def is_reachable(self) -> bool:
        """Return whether this process shares the node's loopback interface, as far as can be told."""
        here = self.for_this_process()
        same_kernel = self.boot == here.boot if self.boot and here.boot else self.host == here.host
        return same_kernel and (self.network == here.network or not (self.network and here.network))

    def is_on_this_host(self) -> bool:
        """Return whether the node ran on this host, possibly in another container or before a reboot."""
        here = self.for_this_process()
        return self.host == here.host or self.boot == here.boot != ""


class LocalDirectory:
    def __init__(self, path: Path) -> None:
        self.path = path
        self.data = path / "data"
        self.keys = path / "keys"
        self.client_key = self.keys / f"{CLIENT}{PRIVATE}"
        self.log_file = path / "node.log"
        self.format_file = path / "format"  # written once `data` is complete
        self.node_lock = path / "node.lock"  # held for the life of the node
        self.start_lock = path / "start.lock"  # only saves clients from starting nodes that would exit again
        self.record_file = path / "node.json"  # locked while the node serves
        self.stop_file = path / "stop"
        self.retired_file = path / "retired"

    @contextmanager
    def explain_errors(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            owner = "its owner (the administrator, if it was created in an elevated terminal)"
            owner = owner if sys.platform == "win32" else "its owner"
            hint = f"; run as {owner}, or choose another directory" if isinstance(error, PermissionError) else ""
            raise UnusableDirectory(f"cannot use the directory {self.path}: {error}{hint}") from None

    def prepare(self) -> None:
        """Create the directory if necessary, and raise `UnusableDirectory` if it must not be used."""
        try:
            self.path.mkdir(mode=0o700, parents=True, exist_ok=True)
        except FileExistsError:
            raise UnusableDirectory(
                f"{self.path} is not a directory; use one, or a path that does not exist yet"
            ) from None
        if get_shared_mode(self.path.stat().st_mode) & stat.S_IWOTH:
            raise UnusableDirectory(
                f"{self.path} is writable by every user; use a subdirectory, or run chmod o-w on it"
            )
        if self.retired_file.exists():
            raise AbandonedDirectory(f"{self.path} was retired; set the endpoints to the cluster that replaced it")
        if (self.path / "node.db").exists():
            raise UnusableDirectory(f"{self.path} is the --data of a node; use its address, or another directory")
        if self.format_file.exists():
            if retry_while_open(self.format_file.read_bytes) != FORMAT.encode():
                raise UnusableDirectory(f"{self.path} was written by a newer release of lessor; upgrade this one")
            with suppress(PermissionError):  # only the node's user can look inside
                if not any(self.data.iterdir() if self.data.exists() else ()):
                    raise UnusableDirectory(
                        f"{self.path} has lost its data; put {self.data} back, or stop every program that uses the "
                        "directory and delete it, which makes fencing tokens start over"
                    )

    def find_owner(self) -> tuple[int, int]:
        """Return the user and group to run the node as. Root must not leave files that lock the application out."""
        if self.node_lock.exists():
            info = self.node_lock.lstat()
            if info.st_uid == 0 != self.path.stat().st_uid:  # the owner could plant links for root to follow
                raise UnusableDirectory(f"{self.path} has files of root but another owner; run chown -R on it")
        elif get_user()[0] == 0:
            info = self.path.stat()
        else:
            return get_user()
        return info.st_uid, info.st_gid

    def is_running(self) -> bool:
        return is_locked(self.node_lock)

    def is_serving(self) -> bool:
        """Return whether the record is that of a live node, rather than left over from a crash."""
        return is_locked(self.record_file)

    def read_record(self) -> NodeRecord | None:
        try:
            fields = json.loads(retry_while_open(self.record_file.read_bytes))
            return NodeRecord(*(fields[name] for name in NodeRecord._fields))
        except FileNotFoundError:
            return None
        except (ValueError, KeyError, TypeError):
            raise UnusableDirectory(f"{self.record_file} is damaged; delete it once no node is running") from None

    def stop(self, *, retire: bool = False) -> bool:
        """Stop the node, and return whether it was running. With `retire`, no node starts here again.

        The request is a file, because a process ID may have been reused or belong to another container.
        """
        if not self.node_lock.exists():
            raise UnusableDirectory(
                f"no local node has ever run in {self.path}; check the path. If it was deleted, its node "
                "exits once its leases have expired"
            )
        if retire:
            self.write(self.retired_file, "Do not delete this file if a cluster has taken over these locks.\n")
        if not self.is_running():
            return False
        self.write(self.stop_file, "")
        deadline = time.monotonic() + TIMEOUT_S
        while self.is_running() and (retire or self.stop_file.exists()):  # the next node removes the file
            if time.monotonic() > deadline:
                raise UnusableDirectory(f"the node has not stopped; kill the process named in {self.record_file}")
            native.sleep(POLL_S)
        wait_until_closed(self.log_file)  # so that the caller can delete the directory
        return True

    def share(self, path: Path) -> None:
        """Let the directory's group read a file if, and only if, the directory has the setgid bit."""
        info = self.path.stat()
        is_shared = info.st_mode & stat.S_ISGID
        if is_shared and path.stat().st_gid != info.st_gid:
            os.chown(path, -1, info.st_gid)
        path.chmod((0o750 if path.is_dir() else 0o640) & (0o770 if is_shared else 0o700))

    def write(self, path: Path, text: str, *, shared: bool = False) -> None:
        """Replace a file atomically and durably."""
        temporary = path.with_name(f".{path.name}.{os.urandom(4).hex()}")
        with temporary.open("xb") as file:
            file.write(text.encode())
            file.flush()
            sync_file(file.fileno())
        if shared:
            self.share(temporary)
        retry_while_open(lambda: temporary.replace(path))
        sync_directory(self.path)

    @staticmethod
    def remove(path: Path) -> None:
        """Delete a file if it exists."""
        retry_while_open(lambda: path.unlink(missing_ok=True))
