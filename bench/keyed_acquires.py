"""Compares HTTP acquires with and without an Idempotency-Key, in turns.

    python -m bench.keyed_acquires [--nodes 3] [--rounds 5] [--pairs 300] [--waiters 700] [--keys 0] [--ttl 30]

The nodes and `lessor web` run in separate processes. It reports the median time of an acquire and a release by one
caller, and the CPU time that the servers spend on each of many callers that queue for one lock and then take turns.
`--keys` first fills the table with that many keys of ended leases.
"""

import argparse
import http.client
import json
import statistics
import sys
import time
import uuid
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from urllib.parse import urlsplit

import lessor
from lessor.platforms.fd_limits import raise_fd_limit
from lessor.testing.local_cluster import LocalCluster

from .processes import cpu_s
from .web import run_web_process

FILLERS = 32


def run_pairs(address: str, name: str, count: int, ttl: int, *, is_keyed: bool) -> list[float]:
    """Return how many seconds each pair took."""
    seconds = []
    with closing(http.client.HTTPConnection(address, timeout=120)) as connection:
        for _ in range(count):
            began, headers = time.perf_counter(), {"Idempotency-Key": str(uuid.uuid4())} if is_keyed else {}
            connection.request("POST", "/api/leases", json.dumps({"name": name, "ttl": ttl, "timeout": 60}), headers)
            connection.request("DELETE", f"/api/leases/{json.load(connection.getresponse())['token']}")
            connection.getresponse().read()
            seconds.append(time.perf_counter() - began)
    return seconds


def run_queue(
    cluster: LocalCluster, client: lessor.Client, address: str, waiters: int, ttl: int, *, is_keyed: bool
) -> None:
    with ThreadPoolExecutor(waiters) as pool:
        with client.lock("queue"):
            pairs = [pool.submit(run_pairs, address, "queue", 1, ttl, is_keyed=is_keyed) for _ in range(waiters)]
            cluster.wait_until(lambda: cluster.status().responses[0].waiting == waiters, "all callers to wait")
        for pair in pairs:
            pair.result()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    for name, default in {"nodes": 3, "rounds": 5, "pairs": 300, "waiters": 700, "keys": 0, "ttl": 30}.items():
        parser.add_argument(f"--{name}", type=int, default=default)
    options = parser.parse_args()
    raise_fd_limit()
    times: defaultdict[tuple[str, bool], list[float]] = defaultdict(list)
    with LocalCluster(options.nodes) as cluster, lessor.connect(cluster.endpoints) as client:
        cluster.start()
        with run_web_process(cluster) as (api, web):
            address, servers = urlsplit(api).netloc, [web, *map(cluster.pid, cluster.running)]
            share = options.keys // FILLERS
            with ThreadPoolExecutor(FILLERS) as pool:
                list(pool.map(lambda number: run_pairs(address, str(number), share, 30, is_keyed=True), range(FILLERS)))
            for number in range(options.rounds):
                print(f"round {number + 1} of {options.rounds}", file=sys.stderr)
                for is_keyed in (bool(number % 2), not number % 2):
                    times["a pair", is_keyed] += run_pairs(
                        address, "pair", options.pairs, options.ttl, is_keyed=is_keyed
                    )
                    used_s = sum(map(cpu_s, servers))
                    run_queue(cluster, client, address, options.waiters, options.ttl, is_keyed=is_keyed)
                    times["CPU per waiter", is_keyed].append((sum(map(cpu_s, servers)) - used_s) / options.waiters)
    for label in ("a pair", "CPU per waiter"):
        plain, keyed = (1000 * statistics.median(times[label, is_keyed]) for is_keyed in (False, True))
        print(f"{label}: {plain:.2f} ms without a key, {keyed:.2f} ms with one ({keyed / plain:.2f} times)")


if __name__ == "__main__":
    main()
