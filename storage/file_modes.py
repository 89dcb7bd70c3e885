"""Restricts a node's files to their owner, because they contain session keys.

Relying on the directory's mode is not enough, because it may be a mounted volume or come from a service manager.
"""

import logging
import os
import stat
from contextlib import suppress
from pathlib import Path
from typing import Final

from ..platforms.users import get_shared_mode
from .sidecars import list_sidecars, locate

log = logging.getLogger(__name__)

GROUP_MARKER: Final = "shared-with-group"
"""If a data directory has this file, its group takes turns at running the node, and counts as the owner."""


def get_file_mode(directory: Path) -> int:
    """Return the mode for the files of a data directory."""
    return 0o660 if os.path.lexists(directory / GROUP_MARKER) else 0o600


def restrict_to_owner(database: Path, *, create: bool) -> None:
    """Make an SQLite database private before opening it, even if it was created by an older version of lessor.

    With `create`, a missing file is created here so that it never has looser permissions. SQLite gives its
    write-ahead log and index the same mode as the database. If the file is unusable, SQLite will report why later.
    """
    real_path, allowed = locate(database), get_file_mode(database.parent)
    if create:
        with suppress(OSError):
            os.close(os.open(real_path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, allowed))
    for file in (real_path, *list_sidecars(database)):
        try:
            mode = file.stat().st_mode
        except OSError:
            continue
        if stat.S_ISREG(mode) and (shared := get_shared_mode(mode) & ~allowed):
            try:
                file.chmod(stat.S_IMODE(mode) & ~shared)
            except OSError as error:  # owned by another user, or the file system does not support modes
                log.warning(
                    "other users may be able to read %s (%s); as its owner, run: chmod 600 %s",
                    file,
                    error.strerror,
                    file,
                )
