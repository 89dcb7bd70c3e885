"""The highest token that a user's disposable clusters have issued, so that the next one can start above it.

Databases outlive development servers and test clusters, and their fences reject tokens that start over. Starting from
the wall clock would need no file, but one such token in a production database would lock its real cluster out.
"""

import logging
import os
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple, Self

from ..platforms.file_locks import lock, unlock
from ..platforms.files import find_state_directory

log = logging.getLogger(__name__)

_DIGITS: Final = 15
"""The width of the file. It is fixed so that one write replaces the number, and it keeps tokens below 2**53."""

_highest: dict[str, int] = {}
"""This process's copy of each mark, in case the file cannot be written."""


class TokenMark(NamedTuple):
    """Where a cluster's tokens start, and where it records them. All of its nodes must always get the same value."""

    path: str
    tokens_above: int

    @classmethod
    def load(cls, path: str) -> Self:
        """Read the mark for a new cluster. A missing or damaged file counts as 0."""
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
        """Raise the mark. Call this before any client learns of the token, because the node may be killed."""
        if token > _highest.get(self.path, 0):
            with suppress(OSError):  # a mark that is too low causes StaleToken, but is never unsafe
                _advance(self.path, token)
            _highest[self.path] = max(token, _highest.get(self.path, 0))


def mark_path(name: str) -> str:
    """Return the path of a mark in the user's state directory."""
    return str(Path(find_state_directory(), "lessor", name).absolute())


def _advance(path: str, token: int) -> int:
    """Raise the number in the file to at least `token`, and return it."""
    Path(path).parent.mkdir(parents=True, exist_ok=True)
    with os.fdopen(os.open(path, os.O_RDWR | os.O_CREAT, 0o600), "r+b", buffering=0) as file:
        lock(file.fileno())
        try:
            text = file.read().strip()
            recorded = int(text) if text.isdigit() and len(text) <= _DIGITS else 0
            if token > recorded:
                file.seek(0)
                file.truncate(file.write(b"%*d\n" % (_DIGITS, token)))
            return max(token, recorded)
        finally:
            unlock(file.fileno())
