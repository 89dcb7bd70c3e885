"""Measures how close a busy holder comes to losing its lock, and what holding one costs the threads that compute.

`python -m bench.busy_holder hold` works under a lock with `ttl=5`, against a node in another process. The work is plain
Python with one short system call per step. It goes through steps of 0.01 to 10 ms and through three system calls, and
reports the least time that was left of the lease. Run it on an idle machine with two cores or more, because any load
gives the client's thread turns that it would not get otherwise.

`python -m bench.busy_holder cost` times threads that only compute, with and without a lock, in turns.
"""

import argparse
import asyncio
import itertools
import os
import statistics
import time
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

import lessor

from .compare.servers import run_server

TTL_S = 5
STEPS_MS = (0.01, 0.02, 0.03, 0.05, 0.07, 0.1, 0.2, 0.5, 1, 3, 10)
HOLDERS = ("blocking", "thread", "blocked-loop", "busy-loop")

type Lease = lessor.Lease | lessor.aio.Lease


def work(lease: Lease, seconds: float) -> Iterator[None]:
    """Yield after each step, and print what each length of step has left of the lease."""
    with Path(os.devnull).open("wb", buffering=0) as sink:
        calls: list[Callable[[], object]] = [uuid.uuid4, partial(sink.write, b"x"), partial(os.stat, ".")]
        least = dict.fromkeys(STEPS_MS, float(TTL_S))
        for call, step_ms in itertools.product(calls, STEPS_MS):
            end = time.perf_counter() + seconds / len(calls) / len(STEPS_MS)
            check_at = 0.0
            while (now := time.perf_counter()) < end:
                if now >= check_at:
                    check_at, least[step_ms] = now + 0.05, min(least[step_ms], lease.remaining())
                while time.perf_counter() < now + step_ms / 1000:
                    pass
                call()
                yield
    print("least seconds left, by step:", ", ".join(f"{step} ms: {left:.1f}" for step, left in least.items()))


def hold(endpoints: list[str], seconds: float) -> None:
    with lessor.connect(endpoints) as client, client.lock("busy", ttl=TTL_S) as lease:
        for _ in work(lease, seconds):
            pass


async def hold_in_loop(endpoints: list[str], seconds: float, *, yields: bool) -> None:
    async with lessor.aio.connect(endpoints) as client, client.lock("busy", ttl=TTL_S) as lease:
        for _ in work(lease, seconds):
            if yields:
                await asyncio.sleep(0)


def time_threads(count: int) -> float:
    def compute(_: int) -> None:
        total = 0
        for number in range(8_000_000 // count):
            total += number % 7

    began = time.perf_counter()
    with ThreadPoolExecutor(count) as pool:
        list(pool.map(compute, range(count)))
    return time.perf_counter() - began


def measure_cost(endpoints: list[str]) -> None:
    for count in (1, 4, 16, 64):
        times: dict[bool, list[float]] = {False: [], True: []}
        for _, is_locked in itertools.product(range(8), (False, True, True, False)):
            with lessor.connect(endpoints) as client, client.lock("cost") if is_locked else nullcontext():
                times[is_locked].append(time_threads(count))
        ratio = statistics.median(times[True]) / statistics.median(times[False])
        print(f"{count} computing threads take {ratio:.2f} times as long under a lock")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("mode", choices=["hold", "cost"])
    parser.add_argument("--holder", choices=HOLDERS, default="blocking", help="where the work runs")
    parser.add_argument("--seconds", type=float, default=600, help="how long to hold the lock")
    options = parser.parse_args()
    with TemporaryDirectory() as folder, run_server("lessor", Path(folder, "node"), nodes=1) as cluster:
        if options.mode == "cost":
            measure_cost(cluster.endpoints)
        elif options.holder == "blocking":
            hold(cluster.endpoints, options.seconds)
        elif options.holder == "thread":
            with ThreadPoolExecutor(1) as pool:
                pool.submit(hold, cluster.endpoints, options.seconds).result()
        else:
            asyncio.run(hold_in_loop(cluster.endpoints, options.seconds, yields=options.holder == "busy-loop"))


if __name__ == "__main__":
    main()
