"""Measures one client with many waiters: 500 threads or 5,000 asyncio tasks, on one shared lock and on separate locks.

    python -m bench.many_waiters [--threads 500] [--tasks 5000]

The node runs in a separate process. Each waiter acquires and releases once. The shared lock must be granted in the
order in which the claims arrived. The program prints the times, and the memory that the client needs for its waiters.

Expect tens of kilobytes per thread, and about a quarter of that per task. It fails if a waiter misses its turn.
"""

import argparse
import asyncio
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager

import lessor
from lessor.testing.local_cluster import LocalCluster

from .processes import memory_bytes


class Measurement:
    def __init__(self, label: str, waiters: int) -> None:
        self.label = label
        self.waiters = waiters
        self.bytes_before = memory_bytes()
        self.bytes_waiting = 0
        self.claims: list[int] = []
        self.started = time.perf_counter()

    def add(self, lease: lessor.Lease | lessor.aio.Lease) -> None:
        """Record a lease while it is held."""
        if not self.claims:
            self.bytes_waiting = memory_bytes()
        self.claims.append(lease._record.claim)

    def report(self, *, in_order: bool) -> None:
        """Check that every waiter was served, in FIFO order if `in_order` is set, and print the results."""
        seconds = time.perf_counter() - self.started
        assert len(self.claims) == self.waiters, "every waiter had a turn"
        assert not in_order or self.claims == sorted(self.claims), "in the order of their claims"
        kb_per_waiter = (self.bytes_waiting - self.bytes_before) / 1024 / self.waiters
        print(
            f"{self.label:34} {self.waiters:5}  {seconds:6.2f} s  {self.waiters / seconds:7.0f} pairs/s"
            f"  {memory_bytes() / 1024**2:5.0f} MB, {kb_per_waiter:5.1f} kB for each waiter",
            flush=True,
        )


@contextmanager
def run_node() -> Iterator[str]:
    """Run a node in a separate process, and yield its endpoint."""
    with LocalCluster(1) as cluster:
        cluster.start()
        cluster.wait_for_leader()
        yield cluster.endpoints


def measure_threads(endpoints: str, count: int, *, contended: bool, session_timeout: float = 10) -> None:
    """Have `count` threads acquire and release once."""
    with lessor.connect(endpoints, request_timeout=300, session_timeout=session_timeout) as client:
        gate = client.acquire("gate")
        run = Measurement("threads, one lock" if contended else "threads, a lock each", count)
        recording = threading.Lock()

        def work(number: int) -> None:
            with client.lock("gate" if contended else f"name {number}") as lease, recording:
                run.add(lease)

        threads = [threading.Thread(target=work, args=(number,)) for number in range(count)]
        for thread in threads:
            thread.start()
        while contended and sum(view.waiting for view in client.leases()) < count:
            pass
        if contended:
            run.started = time.perf_counter()  # start timing once all of them are queued
        gate.release()
        for thread in threads:
            thread.join()
        run.report(in_order=contended)


async def measure_tasks(endpoints: str, count: int, *, contended: bool, session_timeout: float = 10) -> None:
    """Have `count` tasks acquire and release once."""
    async with lessor.aio.connect(endpoints, request_timeout=300, session_timeout=session_timeout) as client:
        gate = await client.acquire("gate")
        run = Measurement("tasks, one lock" if contended else "tasks, a lock each", count)

        async def work(number: int) -> None:
            async with client.lock("gate" if contended else f"name {number}") as lease:
                run.add(lease)

        tasks = [asyncio.create_task(work(number)) for number in range(count)]
        while contended and sum(view.waiting for view in await client.leases()) < count:
            pass
        if contended:
            run.started = time.perf_counter()
        await gate.release()
        await asyncio.gather(*tasks)
        run.report(in_order=contended)


def main() -> None:
    """Run all four measurements."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--threads", type=int, default=500)
    parser.add_argument("--tasks", type=int, default=5000)
    options = parser.parse_args()
    with run_node() as endpoints:
        for contended in (True, False):
            measure_threads(endpoints, options.threads, contended=contended)
            asyncio.run(measure_tasks(endpoints, options.tasks, contended=contended))


if __name__ == "__main__":
    main()
