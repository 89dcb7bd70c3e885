"""Measures whether a follower with a slow disk delays requests, given that a busy leader first asks only a majority.

    python -m bench.slow_follower [--delays 0 5 100] [--workers 1] [--turns 4] [--seconds 3]

Two clusters of three nodes run at the same time and are measured alternately. The second one is patched to send to
all followers at once. The slow follower changes every turn, so the leader must rediscover the fast one.

The program prints the median and the 99th percentile of an acquire for each delay of the slow follower's commits.
Expect neither to grow much with the delay, and the first cluster's median to be a little lower (decision 15).
"""

import argparse
import statistics
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import lessor
from lessor.cli.tables import format_table
from lessor.testing.local_cluster import LocalCluster

VARIANTS = {"a majority first": "0", "every follower": "1"}


class SlowCluster:
    """A cluster whose followers can be slowed down, and its client."""

    def __init__(self, stack: ExitStack, ask_everyone: str) -> None:
        self._files = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="lessor-slow-")))
        cluster = stack.enter_context(LocalCluster(3))
        patches = {"PYTHONPATH": str(Path(__file__).with_name("slow_disk")), "ASK_EVERY_FOLLOWER": ask_everyone}
        for node in cluster.nodes:
            cluster.start(node, env=patches | {"DISK_DELAY_FILE": str(self._files / str(node))})
        leader = cluster.wait_for_leader()
        self._followers = [node for node in cluster.nodes if node != leader]
        self._client = stack.enter_context(lessor.connect(cluster.endpoints))
        self._client.acquire("warm-up", ttl=30).release()

    def measure(self, turn: int, delay_ms: float, workers: int, seconds: float) -> list[float]:
        """Return the latency of each acquire, in milliseconds."""
        slow = self._files / str(self._followers[turn % 2])
        slow.write_text(str(delay_ms), encoding="ascii")
        deadline = time.perf_counter() + seconds

        def work(number: int) -> list[float]:
            times: list[float] = []
            while (started := time.perf_counter()) < deadline or not times:
                lease = self._client.acquire(f"own-{number}", ttl=30)
                times.append((time.perf_counter() - started) * 1000)
                lease.release()
            return times

        with ThreadPoolExecutor(workers) as pool:
            latencies = [latency for times in pool.map(work, range(workers)) for latency in times]
        slow.unlink()
        return latencies


def main(arguments: list[str]) -> None:
    """Print the median and the 99th percentile for each delay."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--delays", type=float, nargs="+", default=[0, 5, 100], metavar="MS", help="delay per commit")
    parser.add_argument("--workers", type=int, default=1)
    parser.add_argument("--turns", type=int, default=4)
    parser.add_argument("--seconds", type=float, default=3, help="duration of each turn")
    options = parser.parse_args(arguments)
    rows = []
    with ExitStack() as stack:
        clusters = {name: SlowCluster(stack, setting) for name, setting in VARIANTS.items()}
        for delay_ms in options.delays:
            print(f"measuring with a delay of {delay_ms:g} ms", file=sys.stderr)
            times: dict[str, list[float]] = {name: [] for name in clusters}
            for turn in range(options.turns):
                for name, cluster in clusters.items():
                    times[name] += cluster.measure(turn, delay_ms, options.workers, options.seconds)
            for name, latencies in times.items():
                latencies.sort()
                figures = (statistics.median(latencies), latencies[len(latencies) * 99 // 100], latencies[-1])
                rows.append([f"{delay_ms:g}", name, *(f"{figure:.1f}" for figure in figures)])
    header = ["DELAY, MS", "THE LEADER ASKS", "MEDIAN", "99TH PERCENTILE", "LONGEST"]
    print(format_table(header, rows, header))


if __name__ == "__main__":
    main(sys.argv[1:])
