"""Measures what `once`, `rate_limit` and `lock_any` cost, on one node in a separate process.

    python -m bench.marks [--only events|state|permits|quotas|flood|pool] [--scale 1] [--rounds 5]

- `events`: the requests for a new event and for a duplicate, and the CPU time of an event in a worker that has handled
  50,000, beside a fresh worker.
- `state`: the node's memory for each of 300,000 done marks, and the time to load one at a restart, beside leases.
- `permits`: the time of a permit with limits of 10 and 10,000, whose windows are nine tenths full. If `redis-server`
  is installed, it also runs the moving window of the `limits` package, on a Redis that syncs each write.
- `quotas`: the time of a permit of a monthly quota and of `usage()`, beside the fixed window of `limits`.
- `flood`: the time of a refusal on a limit that stays exhausted, also beside `limits`, and the requests that it causes.
- `pool`: a free pool beside a plain lock. Then the node's memory for each of 2,000 waiters on 500 names, beside waiters
  for one name, and the cost of a release, beside a queue of 200. Then 400 callers each take one of 500 names, beside a
  loop of `try_acquire` on random names.

Whatever is compared alternates within a run, and the program prints medians. `--scale` multiplies all the counts.
"""

import argparse
import asyncio
import logging
import random
import shutil
import statistics
import tempfile
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

lazy import limits

import lessor
from lessor.core.wire.commands import Claim, Release
from lessor.core.wire.resources import COUNT, Resource
from lessor.testing.local_cluster import LocalCluster

from .compare.servers import run_server
from .processes import cpu_s, memory_bytes
from .raw import RawClient

KEEP_MS = 3 * 86_400_000
HOLDER = "worker-7f9c6d5b4-x2k8q:4711"
BATCH = 500


@contextmanager
def run_node() -> Iterator[LocalCluster]:
    with LocalCluster(1) as cluster:
        cluster.start()
        cluster.wait_for_leader()
        yield cluster


def alternate(rounds: int, *measurements: Callable[[], float]) -> list[float]:
    results = [[measure() for measure in measurements] for _ in range(rounds)]
    return [statistics.median(column) for column in zip(*results, strict=True)]


def count_requests(node: LocalCluster) -> int:
    return node.status().nodes[0].response.counter("requests_answered")


def event_name() -> tuple[str, str]:
    return "webhook", f"evt_{uuid.uuid4().hex[:24]}"


def measure_events(scale: float, rounds: int) -> None:
    async def do_nothing(name: tuple[str, str]) -> None:
        pass

    async def handle_all(client: lessor.aio.Client, names: list[Any], width: int = 1) -> float:
        handle, began = client.once(lambda name: name, keep="3d", shield=False)(do_nothing), time.process_time()
        for start in range(0, len(names), width):
            await asyncio.gather(*map(handle, names[start : start + width]))
        return (time.process_time() - began) / len(names)

    def handle_new(client: lessor.aio.Client, count: int = 300, width: int = 1) -> float:
        return runner.run(handle_all(client, [event_name() for _ in range(count)], width))

    with run_node() as node, asyncio.Runner() as runner:
        fresh, used = (lessor.aio.connect(node.endpoints, request_timeout=300) for _ in range(2))
        names = [event_name() for _ in range(200)]
        for label in ("a new event", "a duplicate"):
            before = count_requests(node)
            runner.run(handle_all(fresh, names))
            print(f"requests for {label}: {(count_requests(node) - before) / len(names):.1f}")
        handle_new(used, count := int(50_000 * scale), width=100)
        first, later = alternate(rounds, partial(handle_new, fresh), partial(handle_new, used))
        print(f"CPU per event: {first * 1e6:.0f} µs in a fresh worker, {later * 1e6:.0f} µs after {count:,}")
        for client in (fresh, used):
            runner.run(client.close())


def fill(node: LocalCluster, count: int, *, marks: bool) -> None:
    with closing(RawClient([node.endpoint_of[1]])) as client:
        (session,) = client.open_sessions(1, 1_800_000)
        terms = {"detached": False, "mark_ms": KEEP_MS, "once": True} if marks else {"detached": True}
        for _ in range(count // BATCH):
            claims = [
                Claim("default", (Resource(event_name()),), HOLDER, b"", KEEP_MS, 0, **terms) for _ in range(BATCH)
            ]
            granted = client.execute((session, claim) for claim in claims)
            if marks:
                client.execute((session, Release(response.result.token, done=True)) for response in granted)


def measure_state(scale: float, rounds: int) -> None:
    def restart(node: LocalCluster) -> float:
        node.stop(1)
        node.start(1)
        node.wait_for_leader(300)
        return cpu_s(node.pid(1))

    count = int(300_000 * scale)
    with run_node() as empty, run_node() as marked, run_node() as leased:
        for node, label in ((marked, "done mark"), (leased, "lease")):
            fill(node, count, marks=node is marked)
            used = memory_bytes(node.pid(1)) - memory_bytes(empty.pid(1))
            print(f"memory per {label}, at {count:,}: {used / count:.0f} bytes")
        base, *totals = alternate(rounds, *[partial(restart, node) for node in (empty, marked, leased)])
        mark_s, lease_s = [(total - base) / count for total in totals]
        print(f"CPU of a restart: {mark_s * 1e6:.1f} µs per done mark, {lease_s * 1e6:.1f} µs per lease")


def measure_permits(scale: float, rounds: int) -> None:
    def time_permits(
        take: Callable[[str, int], object], prepare: Callable[[list[str], int], object], limit: int
    ) -> float:
        names = [uuid.uuid4().hex for _ in range(large // limit)]
        prepare(names * (limit * 9 // 10), limit)
        began = time.perf_counter()
        for name in names * (limit // 10):
            take(name, limit)
        return (time.perf_counter() - began) / (large // 10)

    def prepare_ours(names: list[str], limit: int) -> None:
        resources = [(Resource((name,), COUNT, 1, limit),) for name in names]
        raw.execute((session, Claim("default", each, HOLDER, b"", 0, 0, False, mark_ms=KEEP_MS)) for each in resources)

    large = int(10_000 * scale)
    with ExitStack() as stack:
        node = stack.enter_context(run_node())
        client = stack.enter_context(lessor.connect(node.endpoints, request_timeout=300))
        raw = stack.enter_context(closing(RawClient([node.endpoint_of[1]])))
        (session,) = raw.open_sessions(1, 1_800_000)
        take_ours, before = partial(take_permit, client), count_requests(node)
        for _ in range(200):
            take_ours("counted", 200)
        print(f"requests for a permit: {(count_requests(node) - before) / 200:.1f}")
        services = {"lessor": (take_ours, prepare_ours)}
        if shutil.which("redis-server"):
            services["limits on Redis"] = stack.enter_context(run_redis_limiter())
        cases = [(name, limit) for name in services for limit in (10, large)]
        times = alternate(rounds, *[partial(time_permits, *services[name], limit) for name, limit in cases])
        for (name, limit), seconds in zip(cases, times, strict=True):
            print(f"a permit from {name}, with a limit of {limit:,}: {seconds * 1e6:.0f} µs")


def take_permit(client: lessor.Client, name: str, limit: int) -> None:
    with client.rate_limit(name, limit, per="1h", timeout=0):
        pass


def measure_quotas(scale: float, rounds: int) -> None:
    def time_calls(call: Callable[[], object]) -> float:
        began = time.perf_counter()
        for _ in range(count):
            call()
        return (time.perf_counter() - began) / count

    def make_quota() -> lessor.RateLimit:
        return client.rate_limit("calls", 10**9, every="month", tz="Europe/Paris", timeout=0)

    def take() -> None:
        with make_quota():
            pass

    count = int(300 * scale)
    with ExitStack() as stack:
        client = stack.enter_context(lessor.connect(stack.enter_context(run_node()).endpoints, request_timeout=300))
        calls = {"a permit of a quota": take, "usage()": lambda: make_quota().usage()}
        if shutil.which("redis-server"):
            limiter = limits.strategies.FixedWindowRateLimiter(stack.enter_context(run_redis()))
            item = limits.RateLimitItemPerMonth(10**9)
            calls["a hit of limits on Redis"] = partial(limiter.hit, item, "calls")
            calls["its get_window_stats()"] = partial(limiter.get_window_stats, item, "calls")
        times = alternate(rounds, *[partial(time_calls, call) for call in calls.values()])
    for label, seconds in zip(calls, times, strict=True):
        print(f"{label}: {seconds * 1e6:.0f} µs")


def measure_flood(scale: float, rounds: int) -> None:
    def time_refusals(take: Callable[[str, int], None]) -> float:
        refusals, began = 0, time.perf_counter()
        while (elapsed := time.perf_counter() - began) < seconds or not refusals:
            try:
                take("flooded", 1)
            except lessor.AcquireTimeout:
                refusals += 1
        return elapsed / refusals

    seconds = 3 * scale
    with ExitStack() as stack:
        node = stack.enter_context(run_node())
        services = {
            "lessor": partial(take_permit, stack.enter_context(lessor.connect(node.endpoints, request_timeout=300)))
        }
        if shutil.which("redis-server"):
            services["limits on Redis"], _ = stack.enter_context(run_redis_limiter())
        before = count_requests(node)
        times = alternate(rounds, *[partial(time_refusals, take) for take in services.values()])
        print(f"requests per second of a flood: {(count_requests(node) - before) / (rounds * seconds):.1f}")
    for name, each in zip(services, times, strict=True):
        print(f"a refusal from {name}: {each * 1e6:.0f} µs")


@contextmanager
def run_redis() -> Iterator[Any]:
    with tempfile.TemporaryDirectory() as folder, run_server("Redis", Path(folder, "redis")) as server:
        yield limits.storage.RedisStorage(f"redis://{server.endpoints[0]}")


@contextmanager
def run_redis_limiter() -> Iterator[Any]:
    def take(name: str, limit: int, cost: int = 1) -> None:
        if not limiter.hit(limits.RateLimitItemPerHour(limit), name, cost=cost):
            raise lessor.AcquireTimeout(name)

    def prepare(names: list[str], limit: int) -> None:
        for name in set(names):
            take(name, limit, limit * 9 // 10)

    with run_redis() as storage:
        limiter = limits.strategies.MovingWindowRateLimiter(storage)
        yield take, prepare


def measure_pool(scale: float, rounds: int) -> None:
    for measure in (measure_free_pool, measure_full_pool, measure_rush):
        measure(scale, rounds)


def measure_free_pool(scale: float, rounds: int) -> None:
    def time_blocks(label: str) -> float:
        before, began = count_requests(node), time.perf_counter()
        for _ in range(count):
            with locks[label]():
                pass
        elapsed = time.perf_counter() - began
        requests[label] = (count_requests(node) - before) / count
        return elapsed / count

    count, requests = int(500 * scale), {}
    with run_node() as node, lessor.connect(node.endpoints, request_timeout=300) as client:
        locks = {"a plain lock": partial(client.lock, ("account", 0))}
        for size in (8, 500):
            locks[f"a free pool of {size}"] = partial(client.lock_any, [("account", number) for number in range(size)])
        times = alternate(rounds, *[partial(time_blocks, label) for label in locks])
    for label, seconds in zip(locks, times, strict=True):
        print(f"{label}: {seconds * 1e6:.0f} µs, {requests[label]:.1f} requests")


class FullPool:
    """A node on which every name is held, and more callers wait."""

    def __init__(self, node: LocalCluster, size: int, waiters: int) -> None:
        self.node, self.waiters = node, waiters
        self.client = lessor.aio.connect(node.endpoints, request_timeout=300)
        self._names = [("account", number) for number in range(size)]
        self._granted: asyncio.Queue[Any] = asyncio.Queue()
        self._held: list[Any] = []
        self._tasks: set[asyncio.Task[None]] = set()

    async def fill(self) -> tuple[float, float]:
        """Return the node's memory and CPU time for each waiter."""
        self._held = [await self.client.acquire(name, ttl=None) for name in self._names]
        pid = self.node.pid(1)
        memory, cpu = memory_bytes(pid), cpu_s(pid)
        await self._add_waiters(self.waiters)
        return (memory_bytes(pid) - memory) / self.waiters, (cpu_s(pid) - cpu) / self.waiters

    async def time_hand_offs(self, count: int) -> float:
        """Return the time from a release until the next waiter has its lease, and restore the queue's length."""
        began = time.perf_counter()
        for _ in range(count):
            await self._held.pop(0).release()
            self._held.append(await self._granted.get())
        elapsed = time.perf_counter() - began
        await self._add_waiters(count)
        assert self._granted.empty(), "a release has woken more than one waiter"
        return elapsed / count

    async def close(self) -> None:
        await self.client.close()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def _add_waiters(self, count: int) -> None:
        self._tasks.update(asyncio.create_task(self._wait()) for _ in range(count))
        queued = self.client._connection.protocol._acquires.waiting  # asking the node would add to its CPU time
        while len(queued) < self.waiters:  # noqa: ASYNC110 - no event says that a claim is queued
            await asyncio.sleep(0.05)

    async def _wait(self) -> None:
        lock = self.client.lock_any(self._names, ttl=None)
        await lock.acquire()
        self._granted.put_nowait(lock.lease)


def measure_full_pool(scale: float, rounds: int) -> None:
    size, waiters = int(500 * scale), int(2_000 * scale)
    cases = [(size, waiters), (size, waiters // 10), (1, waiters)]
    with ExitStack() as stack, asyncio.Runner() as runner:
        pools = [FullPool(stack.enter_context(run_node()), *case) for case in cases]
        costs = [runner.run(pool.fill()) for pool in pools]
        times = alternate(rounds, *[lambda pool=pool: runner.run(pool.time_hand_offs(waiters // 20)) for pool in pools])
        for pool in pools:
            runner.run(pool.close())
    for (names, count), (used, queue_s), seconds in zip(cases, costs, times, strict=True):
        print(
            f"{count:,} waiters on a pool of {names}: {seconds * 1e6:.0f} µs per release, "
            f"{used:.0f} bytes and {queue_s * 1e6:.0f} µs of the node's CPU to queue a waiter"
        )


def measure_rush(scale: float, rounds: int) -> None:
    async def with_lock_any(client: lessor.aio.Client, served: asyncio.Barrier) -> None:
        async with client.lock_any(names, ttl=30):
            await served.wait()

    async def with_loop(client: lessor.aio.Client, served: asyncio.Barrier) -> None:
        while (lease := await client.try_acquire(random.choice(names), ttl=30)) is None:
            pass
        async with lease:
            await served.wait()

    async def serve_all(caller: Any) -> float:
        async with lessor.aio.connect(node.endpoints, request_timeout=300) as client, client.lock("connected"):
            served, began = asyncio.Barrier(callers), time.perf_counter()
            await asyncio.gather(*[caller(client, served) for _ in range(callers)])
            return time.perf_counter() - began

    callers, names = int(400 * scale), [("account", number) for number in range(int(500 * scale))]
    with run_node() as node:
        ours, loop = alternate(
            rounds, *[lambda way=way: asyncio.run(serve_all(way)) for way in (with_lock_any, with_loop)]
        )
    print(
        f"{callers} callers on {len(names)} names: {ours * 1000:.0f} ms with lock_any, {loop * 1000:.0f} ms with a loop"
    )


def main() -> None:
    parts = {
        "events": measure_events,
        "state": measure_state,
        "permits": measure_permits,
        "quotas": measure_quotas,
        "flood": measure_flood,
        "pool": measure_pool,
    }
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", choices=parts)
    parser.add_argument("--scale", type=float, default=1)
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    logging.getLogger("lessor").setLevel(logging.ERROR)  # the long waits are intended
    for name in [options.only] if options.only else parts:
        parts[name](options.scale, options.rounds)


if __name__ == "__main__":
    main()
