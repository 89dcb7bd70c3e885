"""Finds the node of a local directory, and starts it if none is running."""

import os
import stat
import time
from contextlib import ExitStack
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from ...core.extras import SERVER_PACKAGES
from ...platforms.file_locks import try_process_lock
from ...platforms.files import O_NOFOLLOW
from ...platforms.users import get_user, warn_unless_private
from ...transport import native
from ...transport.local.detach import spawn_detached
from ...transport.local.directory import POLL_S, TIMEOUT_S, AbandonedDirectory, LocalDirectory, UnusableDirectory
from ...transport.security.keys import Credentials, read_client_credentials
from .interpreter import build_command, build_environment

LOG_BYTES_MAX: Final = 1 << 20
"""A longer log is emptied when the next node starts."""

_INHERITED: Final = (
    *("PYTHONPATH", "PYTHONHOME", "PYTHONDONTWRITEBYTECODE", "PYTHONPYCACHEPREFIX", "PYTHONUTF8"),
    *("PATH", "LD_LIBRARY_PATH", "DYLD_", "LANG", "LC_", "TZ", "LESSOR_IDLE_TIMEOUT"),
    *("XDG_STATE_HOME", "LOCALAPPDATA"),  # for the lock on the directory's path
    "SYSTEMROOT",  # on Windows, sockets fail without it
)
"""Prefixes of the variables that the node inherits. It must not keep one application's secrets or settings."""


def ensure_node(path: Path, known: Credentials | None = None) -> tuple[str, Credentials]:
    """Block until the node is running, and return its address and the key to it, or raise a `LessorError`.

    `known` is the key from an earlier call. It identifies the directory, since a new one would issue tokens again.
    """
    directory, deadline = LocalDirectory(path), time.monotonic() + TIMEOUT_S
    with directory.explain_errors():
        while time.monotonic() < deadline:
            key = directory.client_key
            if known is not None and not (key.exists() and read_client_credentials(key) == known):
                raise AbandonedDirectory(
                    f"{path} was deleted or replaced while this client was using it; put it back, or restart the "
                    "program to start over with new fencing tokens"
                )
            directory.prepare()
            if not directory.is_running():
                _start(directory, deadline)
            elif directory.is_serving() and (record := directory.read_record()) is not None:
                if not record.is_reachable():
                    raise UnusableDirectory(
                        f"{path} is in use from another host or container ({record.host!r}); to share locks with it, "
                        "run `lessor serve` and connect to its address"
                    )
                if not record.endpoint.startswith("tcp://127.0.0.1:"):
                    raise UnusableDirectory(f"{directory.record_file} names another host; stop the node and delete it")
                return record.endpoint, known or read_client_credentials(key)
            native.sleep(POLL_S)
    raise UnusableDirectory(f"the node of {path} has not started in {TIMEOUT_S} s; see {directory.log_file}")


def _start(directory: LocalDirectory, deadline: float) -> None:
    """Start a node and wait for it, unless another process is doing so."""
    if missing := sorted(package for package in SERVER_PACKAGES if find_spec(package) is None):
        raise UnusableDirectory(
            f"local: requires the server extra ({missing[0]} is not installed); in a clone of the lessor repository, "
            'run: pip install ".[server]"'
        )
    uid, gid = directory.find_owner()
    if get_user()[0] not in (0, uid):
        raise UnusableDirectory(
            f"only user {uid} can start the node of {directory.path}; run `lessor local serve` as that user"
        )
    with ExitStack() as stack:

        def open_file(path: Path) -> int:
            fd = native.open_fd(path, os.O_RDWR | os.O_CREAT | os.O_APPEND | O_NOFOLLOW, 0o600)
            stack.callback(native.close, fd)
            if not stat.S_ISREG((info := os.fstat(fd)).st_mode) or info.st_nlink != 1:
                raise UnusableDirectory(f"{path} is a link or a special file; delete it")
            if uid != get_user()[0] and not info.st_size:
                os.fchown(fd, uid, gid)
            return fd

        if not try_process_lock(open_file(directory.start_lock)) or directory.is_running():
            return
        if not directory.keys.exists():
            warn_unless_private(directory.path)
        log = open_file(directory.log_file)
        if os.fstat(log).st_size > LOG_BYTES_MAX:
            os.ftruncate(log, 0)
        offset = os.fstat(log).st_size
        command = build_command("lessor", "local", "serve", str(directory.path))
        environment = {name: text for name, text in build_environment().items() if name.startswith(_INHERITED)}
        with spawn_detached(command, environment, owner=(uid, gid), stderr=log) as is_running:
            while time.monotonic() < deadline and not directory.is_serving() and is_running():
                native.sleep(POLL_S)
        if not directory.is_running():
            os.lseek(log, offset, os.SEEK_SET)
            output = native.read(log, LOG_BYTES_MAX).decode(errors="replace").strip()
            lines = [line for line in output.splitlines() if not line.startswith("try: ")] or ["it exited"]
            reason = lines[-1].removeprefix("lessor local serve: ")
            raise UnusableDirectory(f"cannot start the local node: {reason} (see {directory.log_file})")
