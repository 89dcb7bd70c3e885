"""Uses both clients in a Python without what macOS lacks.

What is removed follows the notes on availability in Python's documentation. The kernel and ZeroMQ stay Linux's.
"""

import asyncio
import logging
import os
import select
import signal
import socket
import subprocess  # noqa: F401 - it chooses its implementation by the real platform, as those around it do
import sys
import time

import zmq  # noqa: F401 - see subprocess

PLATFORM = "darwin"
WAIT_S = 60

LINUX_ONLY = {
    os: "eventfd eventfd_read eventfd_write memfd_create pidfd_open pipe2",
    select: "epoll poll",
    signal: "SIGRTMIN SIGRTMAX pidfd_send_signal",
    socket: "TCP_KEEPIDLE TCP_USER_TIMEOUT SOCK_NONBLOCK SOCK_CLOEXEC",
    time: "CLOCK_BOOTTIME",
}
for module, attributes in LINUX_ONLY.items():
    for name in attributes.split():
        vars(module).pop(name, None)
time.CLOCK_UPTIME_RAW = time.CLOCK_MONOTONIC_RAW
sys.platform = PLATFORM

import lessor  # noqa: E402 - it must see the other platform
from lessor.client import clock  # noqa: E402

logging.getLogger("lessor.client.lock").disabled = True  # it loses leases on purpose
readings = set()
while len(readings) < 200:
    readings.add(clock.now_ms())
assert any(reading + 1 in readings for reading in readings), "a coarse clock would overrun deadlines"


async def use_asyncio() -> None:
    async with lessor.aio.connect(namespace=PLATFORM) as client, client.watch("a") as watch:
        event = asyncio.create_task(watch.next())
        async with client.lock("a") as lease:
            waiter = asyncio.create_task(client.acquire("a"))
            assert (await event).token == lease.token
        assert await (await waiter).release()
    print("asyncio")


asyncio.run(use_asyncio())

with lessor.connect(namespace=PLATFORM) as client, client.watch("b") as watch:
    assert watch.next(timeout=0.05) is None
    assert client.singleton("b")(lambda: lessor.recipes.job_lease().token)() == next(watch).token
    print("blocking")

    assert client.acquire("c", keeper="process").release()
    print("keeper")

    signals = []
    signal.signal(signal.SIGTERM, lambda *_: signals.append("terminate"))
    client.break_lease(client.acquire("d", on_lost="terminate").token, "for a test")
    while not signals:
        client.ping()
    print(*signals, flush=True)

    client.break_lease(client.acquire("e", on_lost="kill").token, "for a test")
    print("not killed")
