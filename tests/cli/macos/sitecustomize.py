"""Simulates macOS in any process with this directory on its PYTHONPATH.

It removes what macOS lacks, and makes Python's calls fail where Darwin's do. Native code is unaffected.

Each sync is logged to the file named by SYNC_LOG, as `fsync PATH` or `F_FULLFSYNC PATH`. LOOPBACK_ALIAS adds a
loopback address, like `ifconfig lo0 alias`. PRELOAD names more modules that must see the real platform. On a real
Mac, this module does nothing.
"""

import errno
import fcntl
import importlib
import os
import select
import selectors
import socket
import stat
import sys
import sysconfig
import tempfile
import time
from contextlib import suppress
from typing import Any

MISSING = {
    "fcntl": "F_GETPIPE_SZ F_SETPIPE_SZ",
    "resource": "prlimit",
    "os": "eventfd eventfd_read eventfd_write fdatasync getrandom memfd_create pidfd_open pipe2 posix_fadvise "
    "posix_fallocate sched_getaffinity sched_setaffinity waitid O_DIRECT O_PATH O_TMPFILE",
    "select": "epoll EPOLLET EPOLLIN EPOLLOUT",
    "signal": "pidfd_send_signal sigtimedwait sigwaitinfo SIGPOLL SIGPWR SIGRTMAX SIGRTMIN",
    "socket": "SO_DOMAIN SO_PEERCRED SO_PROTOCOL SOCK_CLOEXEC SOCK_NONBLOCK TCP_INFO TCP_KEEPIDLE TCP_QUICKACK "
    "TCP_USER_TIMEOUT",
    "time": "pthread_getcpuclockid CLOCK_BOOTTIME",
}
F_FULLFSYNC = 51
SUN_PATH_BYTES = 104
LOOPBACK = ("127.0.0.1", os.environ.get("LOOPBACK_ALIAS"))
LINUX_PATHS = ("/proc", "/sys/", "/dev/full", "/dev/shm")
real_fcntl, real_fsync, real_poll, real_stat = fcntl.fcntl, os.fsync, select.poll, os.stat
real_setsockopt, real_shutdown = socket.socket.setsockopt, socket.socket.shutdown


def sync(descriptor: int, kind: str = "fsync") -> None:
    real_fsync(descriptor)
    if log := os.environ.get("SYNC_LOG"):
        with open(log, "a", encoding="utf-8") as file:  # noqa: PTH123
            print(kind, os.readlink(f"/proc/self/fd/{descriptor}"), file=file)  # noqa: PTH115


def fake_fcntl(descriptor: Any, command: int, *arguments: Any) -> Any:
    return sync(descriptor, "F_FULLFSYNC") if command == F_FULLFSYNC else real_fcntl(descriptor, command, *arguments)


def make_error(code: int, *path: Any) -> OSError:
    return OSError(code, os.strerror(code), *path)


def shutdown(sock: socket.socket, how: int) -> None:
    """Fail with ENOTCONN unless the socket is connected. Linux also accepts a listener."""
    sock.getpeername()
    real_shutdown(sock, how)


def setsockopt(sock: socket.socket, *arguments: Any) -> None:
    """Fail with EINVAL once the connection has been reset."""
    poller = real_poll()
    poller.register(sock, select.POLLRDHUP)
    ended = select.POLLHUP | select.POLLRDHUP
    if any(events & ended == ended for _, events in poller.poll(0)):
        raise make_error(errno.EINVAL)
    real_setsockopt(sock, *arguments)


class Poll:
    """Reports POLLNVAL at once for devices, including terminals."""

    def __init__(self) -> None:
        self._poller = real_poll()
        self._devices: set[int] = set()
        self.modify = self._poller.modify

    def register(self, file: Any, *events: int) -> None:
        self._poller.register(file, *events)
        descriptor = file if isinstance(file, int) else file.fileno()
        with suppress(OSError):  # `poll` itself reports a closed descriptor
            if stat.S_ISCHR(os.fstat(descriptor).st_mode):
                self._devices.add(descriptor)

    def unregister(self, file: Any) -> None:
        self._poller.unregister(file)
        self._devices.discard(file if isinstance(file, int) else file.fileno())

    def poll(self, timeout: float | None = None) -> list[tuple[int, int]]:
        return [(descriptor, select.POLLNVAL) for descriptor in self._devices] or self._poller.poll(timeout)


def reject_linux_path(path: Any) -> None:
    if str(path).startswith(LINUX_PATHS):
        raise make_error(errno.ENOENT, path)


def fake_stat(path: Any, **options: Any) -> os.stat_result:
    reject_linux_path(path)
    return real_stat(path, **options)


def audit(event: str, arguments: tuple[Any, ...]) -> None:
    if event in ("open", "os.listdir", "os.scandir"):
        reject_linux_path(arguments[0])
    if event in ("socket.bind", "socket.connect", "socket.sendto"):
        sock, address = arguments
        if sock.family == socket.AF_UNIX:
            if len(os.fsencode(address)) >= SUN_PATH_BYTES:
                raise OSError("AF_UNIX path too long")
            if os.fsencode(address).startswith(b"\0"):  # there are no abstract sockets
                raise make_error(errno.ENOENT)
        elif event == "socket.bind" and str(address[0]).startswith("127.") and address[0] not in LOOPBACK:
            raise make_error(errno.EADDRNOTAVAIL)


if sys.platform == "linux":
    # These select platform-specific native code on import, so load them before faking the platform.
    for name in ("asyncio", "ctypes", "urllib.request", "uuid", "zmq", *os.environ.get("PRELOAD", "").split()):
        importlib.import_module(name)
    sysconfig.get_config_vars()

    for name, attributes in MISSING.items():
        for attribute in attributes.split():
            vars(importlib.import_module(name)).pop(attribute, None)
    vars(selectors).update(DefaultSelector=selectors.PollSelector)
    vars(time).update(CLOCK_UPTIME_RAW=time.CLOCK_MONOTONIC_RAW)
    vars(fcntl).update(F_FULLFSYNC=F_FULLFSYNC, fcntl=fake_fcntl)
    vars(os).update(fsync=sync, stat=fake_stat)
    for functions in (os.supports_dir_fd, os.supports_fd, os.supports_follow_symlinks):
        functions.add(fake_stat)
    vars(tempfile).update(_O_TMPFILE_WORKS=False)
    vars(select).update(poll=Poll)
    socket.socket.setsockopt, socket.socket.shutdown = setsockopt, shutdown
    sys.platform = "darwin"
    sys.addaudithook(audit)
