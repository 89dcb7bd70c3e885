"""Checks that each node's memory, file descriptors and disk use level off under steady load with one member away.

    python -m bench.soak [--minutes 60] [--rate 40]

A follower of a three-node cluster is killed at the start, so the others must not keep anything for it indefinitely. The
load acquires and releases --rate new names per second. Once a second, a new client also connects, watches a name,
writes a register, abandons ten leases and disconnects. At the end the member returns and must catch up.

A node keeps bounded histories, which the default load fills in 17 minutes, and remembers a departed client for 33. The
program therefore compares the peaks of the last two quarters of the run, and fails if memory or disk use has grown by
more than 1 MB, or the descriptors by more than four. A shorter run may fail while the histories are still filling.
"""

import argparse
import time
from concurrent.futures import Executor, ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import NamedTuple

import lessor
from lessor.testing.local_cluster import LocalCluster

from .processes import memory_bytes, open_files

MB = 1_000_000
QUARTERS = 4
REQUEST_TIMEOUT_S = 60
ABANDONED_PER_VISIT = 10


class Usage(NamedTuple):
    memory_mb: float
    descriptors: float
    disk_mb: float


TOLERANCE = Usage(memory_mb=1.0, descriptors=4, disk_mb=1.0)
"""Growth between two quarters that counts as level. At the default rate, 1 MB is 22 bytes per lease."""


def measure(pid: int, directory: Path) -> Usage:
    disk_bytes = sum(file.stat().st_size for file in directory.iterdir())
    return Usage(memory_bytes(pid) / MB, open_files(pid), disk_bytes / MB)


def visit(endpoints: str, pool: Executor, number: int) -> None:
    """Act as a short-lived client, so that connections, sessions, subscriptions and expired leases come and go."""
    with lessor.connect(endpoints, request_timeout=REQUEST_TIMEOUT_S) as client, client.watch(f"visit {number}"):
        with client.lock("setting") as lease:
            client.write_register("setting", str(number).encode(), lease.token)
        abandon = partial(client.acquire, ttl=1, detached=True, auto_renew=False)
        list(pool.map(abandon, [(f"visit {number}", index) for index in range(ABANDONED_PER_VISIT)]))


def run_load(
    cluster: LocalCluster, client: lessor.Client, pool: Executor, seconds: range, rate: int
) -> dict[int, Usage]:
    """Apply the load for each of these seconds. Return the peak usage of each running node."""
    peaks = dict.fromkeys(cluster.running, Usage(0, 0, 0))
    started = time.monotonic()
    for second in seconds:
        # Concurrent requests keep the rate steady on a busy machine.
        jobs = pool.map(lambda name: client.acquire(name, ttl=60).release(), [f"job {second} {n}" for n in range(rate)])
        visit(cluster.endpoints, pool, second)
        list(jobs)
        time.sleep(max(0.0, started + second - seconds.start + 1 - time.monotonic()))
        for node, peak in peaks.items():
            peaks[node] = Usage(*map(max, peak, measure(cluster.pid(node), cluster.data_dir(node))))
    return peaks


def find_growth(before: dict[int, Usage], after: dict[int, Usage]) -> list[str]:
    """Describe each figure that grew by more than its tolerance."""
    return [
        f"{name} of node {node} grew from {old:.1f} to {new:.1f}"
        for node in after
        for name, old, new, tolerance in zip(Usage._fields, before[node], after[node], TOLERANCE, strict=True)
        if new - old > tolerance
    ]


def soak(quarter_s: int, rate: int) -> list[dict[int, Usage]]:
    """Run the cluster, printing and returning the peaks of each quarter."""
    quarters = []
    with LocalCluster(3) as cluster:
        cluster.start()
        away = cluster.wait_for_leader() % 3 + 1
        cluster.wait_until_caught_up(away)
        cluster.kill(away)
        started = time.monotonic()
        with (
            lessor.connect(cluster.endpoints, request_timeout=REQUEST_TIMEOUT_S) as client,
            ThreadPoolExecutor(rate + ABANDONED_PER_VISIT) as pool,
        ):
            for start in range(0, QUARTERS * quarter_s, quarter_s):
                quarters.append(run_load(cluster, client, pool, range(start, start + quarter_s), rate))
                leader = cluster.wait_for_leader()
                for node, peak in quarters[-1].items():
                    print(
                        f"minute {(time.monotonic() - started) / 60:.1f}, node {node} "
                        f"({'leader' if node == leader else 'follower'}): {peak.memory_mb:.1f} MB of memory, "
                        f"{peak.descriptors:.0f} descriptors, {peak.disk_mb:.1f} MB on disk",
                        flush=True,
                    )
        returned = time.monotonic()
        cluster.start(away)
        cluster.wait_until_caught_up(away)
        print(f"node {away} started and caught up in {time.monotonic() - returned:.1f} s")
    return quarters


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--minutes", type=float, default=60)
    parser.add_argument("--rate", type=int, default=40, help="leases per second")
    options = parser.parse_args()
    *_, before, after = soak(max(1, round(options.minutes * 60 / QUARTERS)), options.rate)
    if growth := find_growth(before, after):
        raise SystemExit("; ".join(growth))
    print("memory, descriptors and disk use have leveled off")


if __name__ == "__main__":
    main()
