"""Asks Linux for the type of a file system, to tell whether an unlocked file there proves that nobody has it locked.

Trying the locks is not enough. Some shared folders enforce one only while the kernel has the file's inode cached.
"""

import errno
import os
import sys
from typing import Final

RELIABLE_TYPES: Final = (
    0xEF53,  # ext2, ext3 and ext4
    0x58465342,  # XFS
    0x9123683E,  # Btrfs
    0x2FC12FC1,  # ZFS
    0xF2F52010,  # F2FS
    0x01021994,  # tmpfs
    0x794C7630,  # overlayfs
)
"""The local file systems on which the kernel itself keeps the locks, by their numbers in statfs(2)."""

_OTHER_TYPES: Final = {0x65735546: "FUSE or virtiofs", 0x01021997: "9p", 0x6969: "NFS", 0xFE534D42: "SMB"}
"""Only for messages."""

if sys.platform == "linux":
    import ctypes

    _libc: Final = ctypes.CDLL(None, use_errno=True)
    _statfs: Final = getattr(_libc, "statfs64", _libc.statfs)  # with 32 bits, glibc's `statfs` fails on large disks

    # The type is the first field of `struct statfs`, which this buffer holds with room to spare.
    _Words: Final = (ctypes.c_uint if os.uname().machine.startswith("s390") else ctypes.c_ulong) * 64

    def read_type(path: str | os.PathLike[str]) -> int:
        """Return the number of the file system that contains `path`, or raise OSError."""
        words = _Words()
        if _statfs(os.fsencode(path), words):
            code = ctypes.get_errno()
            raise OSError(code, os.strerror(code), os.fspath(path))
        return int(words[0]) & 0xFFFFFFFF

    def require_reliable_locks(path: str | os.PathLike[str]) -> None:
        """Raise OSError unless the file system of `path` is known to enforce `flock` at all times."""
        if (number := read_type(path)) not in RELIABLE_TYPES:
            name = _OTHER_TYPES.get(number, f"type {number:#x}")
            raise OSError(errno.ENOLCK, f"its file system, {name}, is not known to enforce locks")

else:

    def require_reliable_locks(path: str | os.PathLike[str]) -> None:
        """Do nothing, because only Linux's file systems are told apart."""
