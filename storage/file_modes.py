"""Keeps the files of a node from other users: they contain the keys of sessions.

The mode of the directory is not enough. It may have existed before, as a volume or made by a service manager.
"""

import logging
import os
import stat
from contextlib import suppress
from pathlib import Path
from typing import Final

OTHERS: Final = stat.S_IRWXG | stat.S_IRWXO

log = logging.getLogger(__name__)


def keep_private(database: Path, *, create: bool) -> None:
    """Let only its owner use an SQLite database, also one that an earlier release made. Call this before opening it.

    With `create`, a missing file is made here, so that nobody can open it before its mode is right. SQLite gives its
    log and index the mode of the database. If the file cannot be used at all, SQLite reports why.
    """
    real = os.path.realpath(database)
    if create:
        with suppress(OSError):
            os.close(os.open(real, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600))
    for file in (Path(real + suffix) for suffix in ("", "-wal", "-shm", "-journal")):
        try:
            mode = file.stat().st_mode
        except OSError:
            continue
        if stat.S_ISREG(mode) and mode & OTHERS:
            try:
                file.chmod(stat.S_IMODE(mode) & ~OTHERS)
            except OSError as error:  # it belongs to another user, or the file system has no modes
                log.warning("other users may read %s (%s); as its owner, run: chmod 600 %s", file, error.strerror, file)
