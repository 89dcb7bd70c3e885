"""Simulates macOS in any process with this directory on its PYTHONPATH, by removing what macOS lacks.

Each sync is logged to the file named by SYNC_LOG, as `fsync PATH` or `F_FULLFSYNC PATH`.
"""

import fcntl
import importlib
import os
import selectors
import sys
import sysconfig
import time
from typing import Any

MISSING = {
    "os": "eventfd eventfd_read eventfd_write fdatasync getrandom memfd_create pidfd_open pipe2 posix_fadvise "
    "posix_fallocate sched_getaffinity sched_setaffinity waitid O_DIRECT O_PATH O_TMPFILE",
    "select": "epoll EPOLLET EPOLLIN EPOLLOUT",
    "signal": "pidfd_send_signal sigtimedwait sigwaitinfo SIGPOLL SIGPWR SIGRTMAX SIGRTMIN",
    "socket": "SO_DOMAIN SO_PEERCRED SO_PROTOCOL SOCK_CLOEXEC SOCK_NONBLOCK TCP_INFO TCP_KEEPIDLE TCP_QUICKACK "
    "TCP_USER_TIMEOUT",
    "time": "pthread_getcpuclockid CLOCK_BOOTTIME",
}
F_FULLFSYNC = 51
real_fcntl, real_fsync = fcntl.fcntl, os.fsync


def sync(descriptor: int, kind: str = "fsync") -> None:
    real_fsync(descriptor)
    if log := os.environ.get("SYNC_LOG"):
        with open(log, "a", encoding="utf-8") as file:  # noqa: PTH123
            print(kind, os.readlink(f"/proc/self/fd/{descriptor}"), file=file)  # noqa: PTH115


def fake_fcntl(descriptor: Any, command: int, *arguments: Any) -> Any:
    return sync(descriptor, "F_FULLFSYNC") if command == F_FULLFSYNC else real_fcntl(descriptor, command, *arguments)


def hide_proc(event: str, arguments: tuple[Any, ...]) -> None:
    if event in ("open", "os.listdir", "os.scandir") and str(arguments[0]).startswith(("/proc", "/sys/")):
        raise FileNotFoundError(2, "No such file or directory", arguments[0])


# These select platform-specific native code on import, so load them before faking the platform.
for name in ("asyncio", "ctypes", "urllib.request", "uuid", "zmq"):
    importlib.import_module(name)
sysconfig.get_config_vars()

for name, attributes in MISSING.items():
    for attribute in attributes.split():
        vars(importlib.import_module(name)).pop(attribute, None)
vars(selectors).update(DefaultSelector=selectors.PollSelector)
vars(time).update(CLOCK_UPTIME_RAW=time.CLOCK_MONOTONIC_RAW)
vars(fcntl).update(F_FULLFSYNC=F_FULLFSYNC, fcntl=fake_fcntl)
vars(os).update(fsync=sync)
sys.platform = "darwin"
sys.addaudithook(hide_proc)
