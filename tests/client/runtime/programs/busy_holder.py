"""Runs Python without ever releasing the GIL, and prints whether the holder has kept what it had.

The application's switch interval is an hour, so no other thread gets a turn unless lessor shortens it. That stands in
for a loop of short system calls, which starves them only on an idle machine.
"""

import asyncio
import ctypes
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import lessor.aio
from lessor.client.shared.engine.sockets import Pump
from lessor.client.shared.engine.thread import IDLE_MS

case, url, ttl = sys.argv[1], sys.argv[2], float(sys.argv[3])
sys.setswitchinterval(3600)


def compute(seconds=1.5 * ttl):
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        pass


def hold(url=url, *, work=compute, lease_ttl=ttl, **options):
    with lessor.connect(url, **options) as client, client.lock("x", ttl=lease_ttl) as lease:
        work()
        return bool(client.validate(lease.token))


def hold_in_thread(work=compute):
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(hold, work=work).result()


def hold_on_embedded_node(work=compute):
    with lessor.embedded() as node:
        return hold(node.endpoints, work=work)


def make_long_calls():
    """The engine loses the GIL several times for each packet, as it may on a crowded machine."""

    def send_slowly(pump, packets):
        for _ in range(8 * len(packets)):
            libc.usleep(200)  # this gives it up
        return send(pump, packets)

    send, Pump.send, libc = Pump.send, send_slowly, ctypes.CDLL(None)
    for _ in range(12):
        ctypes.PyDLL(None).usleep(int(1e6 * ttl / 8))  # this keeps the GIL


async def hold_in_task(work=compute):
    async with lessor.aio.connect(url) as client, client.lock("x", ttl=ttl) as lease:
        work()
        return bool(await client.validate(lease.token))


def wait_in_queue():
    """The test holds the lock, so this process holds nothing."""
    with lessor.connect(url, session_timeout=ttl) as client:
        ThreadPoolExecutor(1).submit(client.acquire, "taken")  # it fails once the client is closed
        while not client.waiting():
            pass
        before = [view.claim for view in client.describe("taken")]
        compute(2 * IDLE_MS / 1000)  # for so long, the last request could keep the interval short
        compute()
        return [view.claim for view in client.describe("taken")] == before


def run_shard():
    outcomes, is_done = [], threading.Event()

    def follow(shard):
        compute()
        outcomes.append(shard.active)
        is_done.set()
        shard.sleep()

    with lessor.connect(url) as client:
        lessor.spread("feeds", ["a"], follow, ttl=ttl, settle=0, until=is_done, client=client)
    return outcomes[0]


CASES = {
    "blocking": hold,
    "thread": hold_in_thread,
    "asyncio": lambda: asyncio.run(hold_in_task()),
    "long calls in a task": lambda: asyncio.run(hold_in_task(make_long_calls)),
    "long calls in a thread": lambda: hold_in_thread(make_long_calls),
    "long calls beside a node": lambda: hold_on_embedded_node(make_long_calls),
    "session": lambda: hold(lease_ttl=None, session_timeout=ttl),
    "queue": wait_in_queue,
    "shard": run_shard,
    "embedded": hold_on_embedded_node,
}

try:
    print("kept" if CASES[case]() else "lost")
except lessor.LeaseLost:
    print("lost")
