"""Base errors.

An error is either definite (the request certainly had no effect) or indefinite (it may have taken effect) (P9).

A public error sets `__module__` to the module that exports it. Task queues store it under that name, where a later
release must find it.
"""

from typing import Any


class LessorError(Exception):
    """Base class of all lessor errors.

    `indefinite` is True if the request may have taken effect or still may, and False if it certainly did not. The
    terminology comes from Jepsen.
    """

    __module__ = "lessor"
    indefinite: bool = False

    def __reduce__(self) -> tuple[Any, ...]:
        """Support copying and pickling (as in a process pool), whatever the constructor's signature."""
        return _rebuild_error, (type(self), self.args), self.__dict__


class BadRequest(LessorError, ValueError):
    """The request has an invalid name, size or duration, and had no effect. The message states the limit."""

    __module__ = "lessor"


class Malformed(LessorError):
    """Bytes from a socket or file are not a valid message in this protocol version (P11)."""


class Corrupt(LessorError):
    """One of the node's files is corrupt. The node stops; the message names the file and the remedy."""

    __module__ = "lessor"


class ForeignDatabase(LessorError):
    """A data directory belongs to another node or cluster, or has lost its journal."""

    __module__ = "lessor"


class InvariantBroken(LessorError):
    """A protocol invariant was violated. The node stops rather than continue in an inconsistent state."""


NOT_BUGS = (Corrupt, ForeignDatabase, MemoryError)
"""The errors that have a remedy of their own. They stop a node wherever they occur."""


def _rebuild_error(cls: type[LessorError], args: tuple[Any, ...]) -> LessorError:
    """Recreate an error without calling its constructor, whose parameters may differ from `args`. Pickles name this."""
    error = cls.__new__(cls)
    error.args = args
    return error
