"""Measures how long a killed waiter delays the live one behind it, by the number of its claims."""

import argparse
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import lessor
from lessor.testing.local_cluster import LocalCluster

WAITER = """
import sys, time
from bench.raw import RawClient
from lessor.core.wire.commands import FOREVER, Claim
from lessor.core.wire.resources import Resource
endpoints, name, count = sys.argv[1:]
client = RawClient(endpoints.split(","), window=200)
(session,) = client.open_sessions(1, 8_000)
client.execute([(session, Claim("default", (Resource((name,)),), "dead", b"", 30_000, FOREVER, False))] * int(count))
time.sleep(10)
"""


def measure(cluster: LocalCluster, name: str, claims: int, release_after: float) -> float:
    """Return the seconds from the kill until the live waiter has the lock."""

    def count_waiters() -> int:
        return max([status.waiting for status in cluster.status().responses], default=-1)

    endpoints = cluster.endpoints
    cluster.wait_until(lambda: count_waiters() == 0, "the last round's claims have ended", 120)
    with lessor.connect(endpoints) as holder, lessor.connect(endpoints) as live, ThreadPoolExecutor() as pool:
        lease = holder.acquire(name)
        with subprocess.Popen([sys.executable, "-c", WAITER, endpoints, name, str(claims)]) as dead:
            cluster.wait_until(lambda: count_waiters() == claims, "the claims are queued", 600)
            granted = pool.submit(live.acquire, name, timeout=60)
            cluster.wait_until(live.waiting, "the live waiter is queued")
            killed_at = time.monotonic()
            dead.kill()
        time.sleep(release_after)
        lease.release()
        granted.result()
        return time.monotonic() - killed_at


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--claims", type=int, nargs="+", default=[1, 10_000, 100_000])
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--release-after", type=float, default=0.0, help="seconds from the death to the release")
    arguments = parser.parse_args()
    with LocalCluster(3) as cluster:
        cluster.start()
        cluster.wait_for_leader()
        for node in cluster.nodes:
            cluster.wait_until_caught_up(node)
        for claims in arguments.claims:
            names = [f"job-{claims}-{number}" for number in range(arguments.rounds)]
            delays = [measure(cluster, name, claims, arguments.release_after) for name in names]
            print(f"{claims:>6} claims:", *[f"{delay:.2f} s" for delay in delays], flush=True)


if __name__ == "__main__":
    main()
