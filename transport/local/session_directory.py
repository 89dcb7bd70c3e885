"""A directory in which the clients of servers keep their session files, so that they can report each other's deaths.

It may be shared with other clusters, users, hosts and programs. Only names that match `_NAME` are ever touched.
"""

import errno
import hashlib
import os
import re
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from ...core import limits
from ...platforms import native
from ...platforms.boot_id import read_boot_id
from ...platforms.file_systems import require_reliable_locks
from ...platforms.files import O_NOFOLLOW, O_NONBLOCK
from .session_files import SessionFile, list_names, read_unlocked

UPKEEP_S: Final = 300
"""How often a client touches its file, and the one that scans deletes leftovers."""

LEFTOVER_S: Final = 3600
"""A file that proves nothing here is deleted once it is this old. Until then, it may serve another cluster or host."""

_NAME: Final = re.compile(r"lessor-[0-9a-f]{16}-[0-9a-f]{16}\.(session|stamp)")


class SessionDirectory:
    """One client's view of the directory. Every method may block."""

    def __init__(self, path: Path, cluster: int, public_key: bytes) -> None:
        self._path = path
        self._prefix = f"lessor-{cluster:016x}-"
        self._own = f"{self._prefix}{os.urandom(8).hex()}.session"
        self._public_key = public_key
        self._origin = self._stamp = b""
        self._stamp_path = path

    def create_file(self, secret: bytes) -> SessionFile:
        """Create the directory if necessary, and this client's locked file, or raise OSError. Call this first."""
        if not (boot_id := read_boot_id()):
            raise OSError(errno.ENOTSUP, "this system does not show the kernel's boot ID, as Linux does")
        self._origin = f"{boot_id} {self._prefix}".encode()
        self._path.mkdir(mode=0o700, parents=True, exist_ok=True)
        require_reliable_locks(self._path)
        file = SessionFile(self._path / self._own, 0o600, self._origin, secret)
        try:
            # Clients take turns only with those that could report the same deaths.
            group = b"%s %d %s" % (self._origin, (self._path / self._own).stat().st_uid, self._public_key)
            self._stamp_path = self._path / f"{self._prefix}{hashlib.sha256(group).hexdigest()[:16]}.stamp"
            if self._read(self._own) is not None:
                raise OSError(errno.ENOLCK, "its file system does not enforce locks")  # noqa: TRY301
        except OSError:
            file.remove()
            raise
        return file

    def has_turn(self) -> bool:
        """Return whether this client should scan, which it does if no other has since its previous call."""
        with suppress(OSError), self._open_stamp() as fd:
            previous, self._stamp = self._stamp, native.read(fd, 8)
            return previous == self._stamp
        return False

    def keep_turn(self) -> None:
        """Tell the others that a scan has left nothing to report."""
        with suppress(OSError), self._open_stamp() as fd:  # without the stamp, the others only scan too
            native.write(fd, stamp := os.urandom(8))
            self._stamp = stamp

    @contextmanager
    def _open_stamp(self) -> Iterator[int]:
        fd = native.open_fd(self._stamp_path, os.O_RDWR | os.O_CREAT | O_NOFOLLOW | O_NONBLOCK, 0o600)
        try:
            yield fd
        finally:
            native.close(fd)

    def find_dead(self) -> dict[bytes, str]:
        """Return the secrets of this cluster's clients whose processes have certainly ended, with their files."""
        names = [name for name in self._list() if name.startswith(self._prefix) and name.endswith(".session")]
        secrets = {self._read(name): name for name in names if name != self._own and self._origin}
        return {secret: name for secret, name in secrets.items() if secret and len(secret) == limits.SESSION_KEY_BYTES}

    def remove(self, name: str) -> None:
        with suppress(OSError):  # a later scan finds it again
            (self._path / name).unlink()

    def has_file(self) -> bool:
        return os.access(f"{self._path}/{self._own}", os.F_OK)

    def touch_file(self) -> None:
        with suppress(OSError):  # at worst, the file is deleted as a leftover, and the TTL applies
            os.utime(self._path / self._own)

    def remove_leftovers(self) -> None:
        """Delete the old files that are not locked, and that prove no death. At worst, a TTL then applies."""
        for name in self._list():
            with suppress(OSError):
                is_old = time.time() - (self._path / name).lstat().st_mtime > LEFTOVER_S
                if is_old and (secret := self._read(name)) is not None and len(secret) != limits.SESSION_KEY_BYTES:
                    self.remove(name)

    def _list(self) -> list[str]:
        return list(filter(_NAME.fullmatch, list_names(self._path)))

    def _read(self, name: str) -> bytes | None:
        """Return the secret in a dead client's file, None if it is locked or unreadable, and otherwise nothing."""
        found = read_unlocked(f"{self._path}/{name}", self._origin)
        return None if found is None else found.secret
