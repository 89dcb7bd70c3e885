"""Recovers the environment that this process was given. In the C locale, Python sets LC_CTYPE in it (PEP 538)."""

import ctypes
import os
import sys
from pathlib import Path
from typing import Final

_COERCED_LOCALES: Final = ("C.UTF-8", "C.utf8", "UTF-8")

_CTL_KERN: Final = 1
_KERN_PROCARGS2: Final = 49


def copy_without_coercion() -> dict[str, str]:
    """Return a copy of `os.environ` with the caller's own LC_CTYPE, if the kernel can tell what that was."""
    environment = dict(os.environ)
    if environment.get("LC_CTYPE") in _COERCED_LOCALES and (entries := _read_initial_entries()) is not None:
        del environment["LC_CTYPE"]
        for name, _, value in [entry.partition(b"=") for entry in entries]:
            if name == b"LC_CTYPE":
                environment.setdefault("LC_CTYPE", os.fsdecode(value))
    return environment


def _read_initial_entries() -> list[bytes] | None:
    try:
        return _ask_macos() if sys.platform == "darwin" else Path("/proc/self/environ").read_bytes().split(b"\0")
    except OSError, AttributeError:  # there is no /proc, or no `sysctl`
        return None


def _ask_macos() -> list[bytes] | None:
    """The answer has the number of arguments, the program's path with padding, the arguments, and the environment."""
    name = (ctypes.c_int * 3)(_CTL_KERN, _KERN_PROCARGS2, os.getpid())
    size = ctypes.c_size_t(os.sysconf("SC_ARG_MAX"))
    answer = ctypes.create_string_buffer(size.value)
    if ctypes.CDLL(None).sysctl(name, len(name), answer, ctypes.pointer(size), None, ctypes.c_size_t(0)):
        return None
    data = answer.raw[: size.value]
    count = int.from_bytes(data[:4], sys.byteorder)
    return data[4:].partition(b"\0")[2].lstrip(b"\0").split(b"\0")[count:]
