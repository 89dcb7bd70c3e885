"""Keeps the nodes of other hosts out of a local directory whose file locks may not reach them."""

import json
import os
import shlex
import socket
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from ...platforms.boot_id import read_boot_id
from ...platforms.file_systems import require_reliable_locks
from ...platforms.fsync import sync_file
from .directory import LocalDirectory, UnusableDirectory


class _Host(NamedTuple):
    boot_id: str
    name: str
    is_trusted: bool
    """Whether the directory is on one of its own disks. Others may still have mounted it, as a virtual machine does."""

    def excludes(self, other: _Host) -> bool:
        """Return whether the two may be different hosts whose file locks do not meet.

        A reboot changes only the boot ID, and a new container only the name. A disk is never local to two hosts at
        once, so if both trust it, it has been moved or copied.
        """
        is_same = (self.boot_id and self.boot_id == other.boot_id) or (self.name and self.name == other.name)
        return not (is_same or (self.is_trusted and other.is_trusted))


_UNKNOWN_HOST: Final = _Host("", "", is_trusted=True)
"""The owner of an unreadable claim. Only on a shared folder can that be a host which is still writing it."""


class HostClaim:
    """A file that names the host whose node serves the directory."""

    def __init__(self, directory: LocalDirectory) -> None:
        self._directory, self._path = directory, directory.claim_file
        self._host = _Host(read_boot_id(), socket.gethostname(), _is_trusted(directory))
        self._text = json.dumps(self._host._asdict()) + "\n"

    def check(self) -> None:
        """Raise `UnusableDirectory` if another host has a claim."""
        if (host := self._read()) is not None and self._host.excludes(host):
            raise self._refuse(host)

    def take(self) -> None:
        """Claim the directory, or raise. The caller's lock must keep out this host's other nodes."""
        if not self._create():
            self.check()
            self._directory.write(self._path, self._text)

    def keep(self) -> bool:
        """Put the claim back if it has been deleted. Return False if another host has been quicker."""
        with suppress(OSError):  # the next call tries again
            if (host := self._read()) is not None:
                return not self._host.excludes(host)
            self._create()
        return True

    def release(self) -> None:
        if self._read() == self._host:
            self._directory.remove(self._path)

    def _create(self) -> bool:
        """Return False if the file exists. Of two hosts that try at once, the file system lets only one succeed."""
        try:
            file = open(self._path, "xb", opener=partial(os.open, mode=0o600))  # noqa: SIM115 - closed below
        except FileExistsError:
            return False
        try:
            with file:
                self._directory.share_open(file.fileno())
                file.write(self._text.encode())
                file.flush()
                if not self._host.is_trusted:  # this sends it to the file server
                    sync_file(file.fileno())
        except BaseException:  # an empty claim would keep this host out too
            self._directory.remove(self._path)
            raise
        return True

    def _read(self) -> _Host | None:
        try:
            fields = json.loads(self._path.read_bytes())
            return _Host(*(fields[name] for name in _Host._fields))
        except FileNotFoundError:
            return None
        except ValueError, KeyError, TypeError:
            return _UNKNOWN_HOST

    def _refuse(self, host: _Host) -> UnusableDirectory:
        owner = f"the host {host.name!r:.100}" if host.name else "an unknown host"
        return UnusableDirectory(
            f"{self._directory.path} is claimed by a node on {owner}, and two hosts cannot share a local directory; "
            "to share locks between hosts, run `lessor serve`. If that node is no longer running, clear its claim "
            f"with: rm {shlex.quote(str(self._path))}"
        )


def _is_trusted(directory: LocalDirectory) -> bool:
    try:
        require_reliable_locks(directory.path)
    except OSError:
        return False
    return True
