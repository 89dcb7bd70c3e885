"""The highest token that a user's disposable clusters have issued, so that the next one can start above it.

Databases outlive development servers and test clusters, and their fences reject tokens that start over. Starting from
the wall clock would need no file, but one such token in a production database would lock its real cluster out.

The floor is the name of an empty file, so that a rename raises it atomically. A file lock would not do: tests pause
nodes, and one that held the lock would block every other.
"""

import errno
import logging
import os
import re
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple, Self

from ..platforms.files import find_state_directory

log = logging.getLogger("lessor.storage.token_mark")  # logging configurations may name it

_NAME: Final = re.compile("[1-9][0-9]{0,14}")
"""Other files are ignored, which keeps tokens below 2**53."""

_highest: dict[str, int] = {}
"""This process's copy of each floor, in case its directory cannot be written."""


class TokenFloor(NamedTuple):
    """Where a cluster's tokens start, and where it records them. All of its nodes must always get the same value."""

    path: str
    tokens_above: int

    @classmethod
    def load(cls, path: str) -> Self:
        """Read the floor for a new cluster. A missing one counts as 0."""
        token = _highest.get(path, 0)
        try:
            token = _advance(path, token)
        except OSError as error:
            log.warning(
                "cannot use %s (%s), so fencing tokens will start over in the next run; "
                "set XDG_STATE_HOME to a writable directory",
                *(path, error.strerror),
            )
        return cls(path, token)

    def record(self, token: int) -> None:
        """Raise the floor. Call this before any client learns of the token, because the node may be killed."""
        if token > _highest.get(self.path, 0):
            with suppress(OSError):  # a floor that is too low causes StaleToken, but is never unsafe
                _advance(self.path, token)
            _highest[self.path] = max(token, _highest.get(self.path, 0))


def floor_path(name: str) -> str:
    """Return the directory of a floor, in the user's state directory."""
    return str(Path(find_state_directory(), "lessor", name).absolute())


def _advance(path: str, token: int) -> int:
    """Raise the floor to at least `token`, and return it."""
    directory = Path(path)
    directory.mkdir(parents=True, exist_ok=True)
    if not os.access(directory, os.W_OK):  # so that `load` can warn
        raise PermissionError(errno.EACCES, os.strerror(errno.EACCES))
    while True:
        recorded = max((int(file.name) for file in directory.iterdir() if _NAME.fullmatch(file.name)), default=0)
        if recorded >= token:
            return recorded
        if not recorded:
            (directory / str(token)).touch()
            return token
        with suppress(FileNotFoundError):  # another node has raised it in the meantime
            (directory / str(recorded)).replace(directory / str(token))
            return token
