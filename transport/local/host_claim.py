"""Keeps the nodes of other hosts out of a local directory whose file locks may not reach them."""

import json
import os
import shlex
import socket
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from ...platforms.boot_id import read_boot_id
from ...platforms.file_systems import require_reliable_locks
from ...platforms.fsync import sync_file
from .directory import LocalDirectory, UnusableDirectory


class _Host(NamedTuple):
    boot_id: str
    name: str

    def matches(self, other: "_Host") -> bool:
        """A reboot changes only the boot ID, and a new container only the name. What is unknown matches nothing."""
        return any(mine and mine == theirs for mine, theirs in zip(self, other, strict=True))


class HostClaim:
    """A file that names the host whose node serves the directory."""

    def __init__(self, directory: LocalDirectory) -> None:
        self._directory, self._path = directory, directory.claim_file
        self._host = _Host(read_boot_id(), socket.gethostname())
        self._text = json.dumps(self._host._asdict()) + "\n"
        self._is_taken = False

    def check(self) -> None:
        """Raise `UnusableDirectory` if another host has a claim. It may have mounted one of this host's own disks."""
        if (host := self._read()) is not None and not self._host.matches(host):
            raise self._refuse(host)

    def take(self) -> None:
        """Claim the directory if it needs that, or raise. The caller's lock must keep out this host's other nodes."""
        try:
            require_reliable_locks(self._directory.path)
        except OSError:
            if not self._create():
                self.check()
                self._directory.write(self._path, self._text)
            self._is_taken = True
        else:
            self.check()
            self._directory.remove(self._path)  # the directory has been moved here

    def keep(self) -> bool:
        """Put the claim back if it has been deleted. Return False if another host has been quicker."""
        if not self._is_taken:
            return True
        with suppress(OSError):  # the next call tries again
            if (host := self._read()) is not None:
                return self._host.matches(host)
            self._create()
        return True

    def release(self) -> None:
        if self._is_taken and self._read() == self._host:
            self._directory.remove(self._path)
        self._is_taken = False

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
        except (ValueError, KeyError, TypeError):  # its host may still be writing it
            return _Host("", "")

    def _refuse(self, host: _Host) -> UnusableDirectory:
        owner = f"the host {host.name!r:.100}" if host.name else "an unknown host"
        return UnusableDirectory(
            f"{self._directory.path} is claimed by a node on {owner}, and two hosts cannot share a local directory; "
            "to share locks between hosts, run `lessor serve`. If that node is no longer running, clear its claim "
            f"with: rm {shlex.quote(str(self._path))}"
        )
