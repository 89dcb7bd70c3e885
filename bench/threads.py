"""Breaks down the CPU time of an acquire/release pair by process and thread.

    python -m bench.threads [--workers 0 1 16 64] [--seconds 10] [--directory DIR] [--json]

Three nodes run on this machine, each in its own process, and each worker of one client acquires and releases a lease in
a tight loop. With --workers 0 the cluster is idle, and the program prints CPU utilization instead.
"""

import argparse
import json
import tempfile
import time
from collections import Counter
from contextlib import suppress
from pathlib import Path

from lessor.testing.local_cluster import LocalCluster

from .processes import cpu_s
from .workers import run_workers

NODES = 3
WARM_UP_S = 2.0
"""Time for the state to be upgraded to the latest version, and for the slow first requests to finish."""

Breakdown = dict[str, dict[str, float]]
"""CPU time by process and thread group."""


def cpu_by_thread(pid: int) -> dict[str, float]:
    """Return the CPU seconds of ZeroMQ's threads, and of all other threads, which mostly run the roles."""
    zeromq_s = 0.0
    for task in Path(f"/proc/{pid}/task").iterdir():
        with suppress(FileNotFoundError, ProcessLookupError):  # the thread has exited
            if (task / "comm").read_text().startswith("ZMQ"):
                zeromq_s += int((task / "schedstat").read_text().split()[0]) / 1e9
    return {"Python": cpu_s(pid) - zeromq_s, "ZeroMQ": zeromq_s}


def measure(cluster: LocalCluster, workers: int, seconds: float) -> Breakdown:
    """Measure the leader, an average follower and the client, in microseconds per pair (percent of a core if idle)."""
    leader = cluster.wait_for_leader()
    with run_workers(cluster.endpoints, workers) as load:
        time.sleep(WARM_UP_S)
        started, pairs_before, client_before = time.perf_counter(), load.pairs, cpu_s()
        before = {node: cpu_by_thread(cluster.pid(node)) for node in cluster.nodes}
        load.run_for(seconds)
        elapsed, completed, client_s = time.perf_counter() - started, load.pairs - pairs_before, cpu_s() - client_before
        after = {node: cpu_by_thread(cluster.pid(node)) for node in cluster.nodes}
    unit = completed / 1e6 if workers else elapsed / 100
    usage: dict[str, Counter[str]] = {"leader": Counter(), "follower": Counter()}
    for node, threads in after.items():
        role, count = ("leader", 1) if node == leader else ("follower", NODES - 1)
        for thread, total in threads.items():
            usage[role][thread] += (total - before[node][thread]) / unit / count
    return {role: dict(threads) for role, threads in usage.items()} | {"client": {"all threads": client_s / unit}}


def print_breakdown(workers: int, breakdown: Breakdown) -> None:
    print(f"{workers} workers, microseconds per pair:" if workers else "idle, percent of a core:")
    digits = 0 if workers else 2
    for process, threads in breakdown.items():
        parts = ", ".join(f"{name} {usage:.{digits}f}" for name, usage in sorted(threads.items()))
        print(f"  {process} {sum(threads.values()):.{digits}f} ({parts})")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--workers", type=int, nargs="+", default=[0, 1, 16, 64])
    parser.add_argument("--seconds", type=float, default=10)
    parser.add_argument("--directory", help="where to put the data (default: the system's temporary directory)")
    parser.add_argument("--json", action="store_true", help="print JSON")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(dir=options.directory) as root, LocalCluster(NODES, Path(root)) as cluster:
        cluster.start()
        results = {workers: measure(cluster, workers, options.seconds) for workers in options.workers}
    if options.json:
        print(json.dumps(results))
    else:
        for workers, breakdown in results.items():
            print_breakdown(workers, breakdown)


if __name__ == "__main__":
    main()
