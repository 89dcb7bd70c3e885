"""Measures the CPU time that encryption costs, by giving a plain and an encrypted cluster the same load in turns.

    python -m bench.encryption [--rounds 30] [--seconds 0.5] [--workers 1 16 64]

Both clusters have three nodes, and keep running throughout. The turns are short, so that both see the same machine. The
program prints the median CPU time of all nodes and the client per acquire/release pair, and the median of the rounds'
ratios.
"""

import argparse
import statistics
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import lessor
from lessor.testing.local_cluster import LocalCluster

from .processes import cpu_s
from .workers import TIMEOUT_S, Workers


def measure(cluster: LocalCluster, client: lessor.Client, count: int, seconds: float) -> float:
    """Return the CPU time per pair, in milliseconds."""

    def used_s() -> float:
        return cpu_s() + sum(cpu_s(cluster.pid(node)) for node in cluster.nodes)

    with ThreadPoolExecutor(count) as pool:
        workers = Workers(client, pool, count)
        try:
            workers.wait_for_each()
            pairs, began_s = workers.pairs, used_s()
            workers.run_for(seconds)
            return 1000 * (used_s() - began_s) / (workers.pairs - pairs)
        finally:
            workers.stop()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=30)
    parser.add_argument("--seconds", type=float, default=0.5)
    parser.add_argument("--workers", type=int, nargs="+", default=[1, 16, 64])
    options = parser.parse_args()
    with ExitStack() as stack:
        setups = []
        for is_secure in (False, True):
            cluster = stack.enter_context(LocalCluster(secure=is_secure))
            cluster.start()
            cluster.wait_for_leader()
            setups.append((cluster, stack.enter_context(lessor.connect(cluster.endpoints, request_timeout=TIMEOUT_S))))
        print(f"{'WORKERS':>7}  {'PLAIN ms':>8}  {'ENCRYPTED ms':>12}  {'RATIO':>5}")
        for count in options.workers:
            print(f"measuring with {count} workers", file=sys.stderr)
            times: tuple[list[float], list[float]] = [], []
            for number in range(options.rounds):
                for index in (number % 2, 1 - number % 2):
                    times[index].append(measure(*setups[index], count, options.seconds))
            ratio = statistics.median(encrypted / plain for plain, encrypted in zip(*times, strict=True))
            print("{:>7}  {:>8.2f}  {:>12.2f}  {:>5.2f}".format(count, *map(statistics.median, times), ratio))


if __name__ == "__main__":
    main()
