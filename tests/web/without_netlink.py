"""Runs a command that cannot open netlink sockets: `python without_netlink.py COMMAND...`

Chromium watches the machine's addresses over netlink. Whenever one changes, for example because another test starts a
container, it aborts every request with ERR_NETWORK_CHANGED, even on loopback. It has no option to turn that off.
"""

import ctypes
import ctypes.util
import errno
import os
import socket
import sys

ALLOW, FAIL_WITH_ERRNO = 0x7FFF0000, 0x00050000
EQUAL = 4


class Comparison(ctypes.Structure):
    """libseccomp's `scmp_arg_cmp`."""

    _fields_ = (
        ("argument", ctypes.c_uint),
        ("operator", ctypes.c_int),
        ("value", ctypes.c_uint64),
        ("mask", ctypes.c_uint64),
    )


def deny_netlink(seccomp: ctypes.CDLL) -> None:
    seccomp.seccomp_init.restype = ctypes.c_void_p
    rules = ctypes.c_void_p(seccomp.seccomp_init(ALLOW))
    call = seccomp.seccomp_syscall_resolve_name(b"socket")
    family = ctypes.byref(Comparison(0, EQUAL, socket.AF_NETLINK))
    assert seccomp.seccomp_rule_add_array(rules, FAIL_WITH_ERRNO | errno.EAFNOSUPPORT, call, 1, family) == 0
    seccomp.seccomp_load(rules)  # fails on a kernel without seccomp, where the command should still run


if __name__ == "__main__":
    if library := ctypes.util.find_library("seccomp"):
        deny_netlink(ctypes.CDLL(library))
    os.execv(sys.argv[1], sys.argv[1:])
