"""Measures what a consumer of events misses while it is away from a busy node, and what the history costs the node.

    python -m bench.event_history [--away 600] [--leases 10000] [--grants 100]

One team holds --leases leases with a TTL of 10 s. Another acquires and releases --grants locks a second. One consumer
of the second team's namespace keeps reading, and another resumes after --away seconds. The node has its own process.
The program fails if either consumer reports a gap, or lacks a grant or release.

With the defaults, the absent consumer needs 120,000 events, at about 100 bytes of disk each. That is well within
`EVENT_ARCHIVE_BYTES_MAX`; beyond that, it misses events.
"""

import argparse
import asyncio
import time

import lessor.aio
from lessor.testing.local_cluster import LocalCluster

from .processes import cpu_s, memory_bytes

TTL_S = 10
MB = 1_000_000
SILENCE_S = 30
"""How long a consumer waits for its next event before it gives up."""


async def consume(client: lessor.aio.Client, since: int, expected: int) -> tuple[int, int]:
    """Return the number of grants and releases that arrived, and the number of gaps."""
    received = gaps = 0
    async with client.watch((), below=True, since=since) as watch:
        while received < expected and (event := await watch.next(SILENCE_S)) is not None:
            if isinstance(event, lessor.Missed):
                gaps += 1
            else:
                received += event.kind in ("granted", "released")
    return received, gaps


async def take_locks(client: lessor.aio.Client, count: int, per_second: int) -> None:
    async def take(number: int) -> None:
        await (await client.acquire(("orders", number), ttl=60)).release()

    started = time.monotonic()
    async with asyncio.TaskGroup() as tasks:
        for number in range(count):
            await asyncio.sleep(started + number / per_second - time.monotonic())
            tasks.create_task(take(number))


async def measure(cluster: LocalCluster, away_s: int, leases: int, per_second: int) -> bool:
    node, grants = cluster.pid(1), away_s * per_second
    async with (
        lessor.aio.connect(cluster.endpoints, "billing", request_timeout=60) as billing,
        lessor.aio.connect(cluster.endpoints, "shop", request_timeout=60) as shop,
    ):
        held: list[lessor.aio.Lease] = []
        for first in range(0, leases, 500):
            numbers = range(first, min(first + 500, leases))
            held += await asyncio.gather(*[billing.acquire(("shard", number), ttl=TTL_S) for number in numbers])
        since, cpu_before = await shop.revision(), cpu_s(node)
        live = asyncio.create_task(consume(shop, since, 2 * grants))
        load = asyncio.create_task(take_locks(shop, grants, per_second))
        for tenth in range(1, 11):
            await asyncio.wait([load], timeout=away_s / 10 if tenth < 10 else None)
            disk = (cluster.data_dir(1) / "leases.db").stat().st_size
            print(f"{tenth}0%: memory {memory_bytes(node) / MB:.0f} MB, leases.db {disk / MB:.0f} MB", flush=True)
        await load
        events, cpu = await shop.revision() - since, cpu_s(node) - cpu_before
        print(f"{events} events in {away_s} s; the node used {cpu / away_s:.0%} of a core")
        started = time.monotonic()
        results = {"resumed": await consume(shop, since, 2 * grants)}
        print(f"catching up took {time.monotonic() - started:.1f} s; memory {memory_bytes(node) / MB:.0f} MB")
        results["live"] = await live
        print(f"{sum(lease.held for lease in held)} of {leases} leases are still held")
    for name, (received, gaps) in results.items():
        print(f"{name}: {received} of {2 * grants} grants and releases, {gaps} gaps")
    return all(result == (2 * grants, 0) for result in results.values())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--away", type=int, default=600)
    parser.add_argument("--leases", type=int, default=10_000)
    parser.add_argument("--grants", type=int, default=100)
    options = parser.parse_args()
    with LocalCluster(1) as cluster:
        cluster.start()
        cluster.wait_for_leader()
        is_complete = asyncio.run(measure(cluster, options.away, options.leases, options.grants))
    raise SystemExit(0 if is_complete else 1)


if __name__ == "__main__":
    main()
