"""Who owns a file, and who else may use it.

Windows has access control lists instead of modes. A directory that Python creates with mode 0o700 gets a private one,
which its files inherit. `stat` does not show it, and reports user and group 0 for every file.
"""

import os
import stat
import sys
from collections.abc import Iterator
from contextlib import contextmanager


def get_user() -> tuple[int, int]:
    """Return this process's user and group, as `stat` reports them for its files."""
    if sys.platform == "win32":
        return 0, 0
    return os.geteuid(), os.getegid()


class _OwnerDenied(PermissionError):
    """A refusal inside `acting_as`. It remembers the user, because the process is root again when it is reported."""

    user: int


@contextmanager
def acting_as(user: int, group: int) -> Iterator[None]:
    """If this process is root, create and open files as another user. That affects all its threads.

    Unlike a later `chown`, this leaves no file of root's after a kill, and follows no link with root's rights.
    """
    if sys.platform == "win32" or os.geteuid() != 0 or user == 0:
        yield
        return
    own_group, own_groups = os.getegid(), os.getgroups()
    try:
        os.setgroups([group])
        os.setegid(group)
        os.seteuid(user)
        try:
            yield
        except PermissionError as error:
            denied = _OwnerDenied(error.errno, error.strerror, error.filename, None, error.filename2)
            denied.user = user
            raise denied from error
    finally:
        os.seteuid(0)
        os.setegid(own_group)
        os.setgroups(own_groups)


def describe_os_error(error: OSError) -> str:
    """Return an error's text and, if access was denied, to which user. In a container, people rarely know the ID."""
    if sys.platform == "win32" or not isinstance(error, PermissionError):
        return str(error.strerror)
    user = error.user if isinstance(error, _OwnerDenied) else get_user()[0]
    reason = " (root acts as the directory's owner)" if user != 0 and os.getuid() == 0 else ""
    return f"{error.strerror} for user ID {user}{reason}"


def can_access(path: os.PathLike[str], mode: int) -> bool:
    """Like `os.access`, but for the user that this process acts as, instead of the one that started it."""
    return os.access(path, mode, effective_ids=sys.platform != "win32" and os.geteuid() != os.getuid())


def get_shared_mode(mode: int) -> int:
    """Return the bits of a file's mode that give access to its group and to other users."""
    return 0 if sys.platform == "win32" else mode & (stat.S_IRWXG | stat.S_IRWXO)
