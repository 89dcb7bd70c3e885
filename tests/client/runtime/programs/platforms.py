"""Uses both clients in a Python without what macOS or Windows lacks. Argument: `darwin` or `win32`.

What is removed follows the notes on availability in Python's documentation. The kernel and ZeroMQ stay Linux's.
"""

import asyncio
import os
import select
import signal
import socket
import stat
import subprocess  # noqa: F401 - it chooses its implementation by the real platform, as those around it do
import sys
import time
from typing import Any

import zmq

PLATFORM = sys.argv[1]
WAIT_S = 60

LINUX_ONLY = {
    os: "eventfd eventfd_read eventfd_write memfd_create pidfd_open pipe2",
    select: "epoll poll",
    signal: "SIGRTMIN SIGRTMAX pidfd_send_signal",
    socket: "TCP_KEEPIDLE TCP_USER_TIMEOUT SOCK_NONBLOCK SOCK_CLOEXEC",
    time: "CLOCK_BOOTTIME",
}
POSIX_ONLY = {
    os: "fork register_at_fork getuid geteuid killpg setsid set_blocking get_blocking O_NONBLOCK O_CLOEXEC",
    signal: "SIGKILL SIGHUP SIGQUIT SIGUSR1 SIGUSR2 SIGALRM SIGCHLD SIGPIPE SIGSTOP SIGCONT alarm pthread_sigmask",
    socket: "AF_UNIX",
    time: "CLOCK_MONOTONIC CLOCK_MONOTONIC_RAW clock_gettime clock_gettime_ns",
}


def remove(names: dict[Any, str]) -> None:
    for module, attributes in names.items():
        for name in attributes.split():
            vars(module).pop(name, None)


def tcp_socketpair() -> tuple[socket.socket, socket.socket]:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        connecting = socket.create_connection(listener.getsockname())
        return listener.accept()[0], connecting


class SocketPoller(zmq.Poller):
    """Refuses pipes, as Windows does. ZeroMQ's own descriptors, which are sockets there, have no file type here."""

    def register(self, target: Any, flags: int = zmq.POLLIN) -> None:
        assert not isinstance(target, int) or not stat.S_ISFIFO(os.fstat(target).st_mode), "a pipe is polled"
        super().register(target, flags)


class ProactorLoop(asyncio.SelectorEventLoop):
    def add_reader(self, *_: Any) -> Any:
        raise NotImplementedError

    remove_reader = add_writer = remove_writer = add_signal_handler = add_reader


remove(LINUX_ONLY)
if PLATFORM == "win32":
    remove(POSIX_ONLY)
    sys.modules.update(dict.fromkeys(("fcntl", "resource", "termios", "pwd", "grp")))
    socket.socketpair, zmq.Poller = tcp_socketpair, SocketPoller
    time.monotonic_ns = lambda: time.perf_counter_ns() // 15_625_000 * 15_625_000
    kill, os.kill = os.kill, lambda pid, _: kill(pid, 9)  # no handler runs, whatever the signal
else:
    time.CLOCK_UPTIME_RAW = time.CLOCK_MONOTONIC_RAW
sys.platform = PLATFORM

import lessor  # noqa: E402 - it must see the other platform
from lessor.client import clock  # noqa: E402

readings = set()
while len(readings) < 200:
    readings.add(clock.now_ms())
assert any(reading + 1 in readings for reading in readings), "a coarse clock would overrun deadlines"


async def use_asyncio() -> None:
    async with lessor.aio.connect(namespace=PLATFORM, request_timeout=WAIT_S) as client, client.watch("a") as watch:
        event = asyncio.create_task(watch.next())
        async with client.lock("a") as lease:
            waiter = asyncio.create_task(client.acquire("a"))
            assert (await event).token == lease.token
        assert await (await waiter).release()
    print("asyncio")


with asyncio.Runner(loop_factory=ProactorLoop if PLATFORM == "win32" else None) as runner:
    runner.run(use_asyncio())

with lessor.connect(namespace=PLATFORM, request_timeout=WAIT_S) as client, client.watch("b") as watch:
    assert watch.next(timeout=0.05) is None
    assert client.singleton("b")(lambda: lessor.recipes.job_lease().token)() == next(watch).token
    print("blocking")

    try:
        assert client.acquire("c", keeper="process").release()
        print("keeper")
    except lessor.BadRequest as error:
        print(error)

    signals = []
    signal.signal(signal.SIGTERM, lambda *_: signals.append("terminate"))
    client.break_lease(client.acquire("d", on_lost="terminate").token, "for a test")
    while not signals:
        client.ping()
    print(*signals, flush=True)

    client.break_lease(client.acquire("e", on_lost="kill").token, "for a test")
    print("not killed")
