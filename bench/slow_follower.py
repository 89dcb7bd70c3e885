"""Measures whether a follower with a slow disk delays requests, since a busy leader asks only a majority at once.

Two clusters of three nodes run at the same time and are measured in turns. The leader of the second one is patched to
ask every follower at once. In each turn another follower is slow, so the leader must find the fast one again.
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
from lessor.cli.output import table
from lessor.testing.local_cluster import LocalCluster

VARIANTS = {"a majority first": "0", "every follower": "1"}


class Subject:
    """A cluster whose followers can be slowed down, and its client."""

    def __init__(self, stack: ExitStack, ask_everyone: str) -> None:
        """Start the nodes."""
        self._files = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="lessor-slow-")))
        cluster = stack.enter_context(LocalCluster(3))
        patches = {"PYTHONPATH": str(Path(__file__).with_name("slow_disk")), "ASK_EVERY_FOLLOWER": ask_everyone}
        for node in cluster.nodes:
            cluster.start(node, environment=patches | {"DISK_DELAY_FILE": str(self._files / str(node))})
        leader = cluster.wait_for_leader()
        self._followers = [node for node in cluster.nodes if node != leader]
        self._client = stack.enter_context(lessor.connect(cluster.endpoints))
        self._client.acquire("warm-up", 30).release()

    def measure(self, turn: int, delay_ms: float, workers: int, seconds: float) -> list[float]:
        """Return how many milliseconds each acquisition took."""
        slow = self._files / str(self._followers[turn % 2])
        slow.write_text(str(delay_ms), encoding="ascii")
        until = time.perf_counter() + seconds

        def work(number: int) -> list[float]:
            times: list[float] = []
            while (began := time.perf_counter()) < until or not times:
                lease = self._client.acquire(f"own-{number}", 30)
                times.append((time.perf_counter() - began) * 1000)
                lease.release()
            return times

        with ThreadPoolExecutor(workers) as pool:
            found = [took for times in pool.map(work, range(workers)) for took in times]
        slow.unlink()
        return found


def main(arguments: list[str]) -> None:
    """Print the median and the 99th percentile for each delay."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--delays", type=float, nargs="+", default=[0, 5, 100], metavar="MS", help="of each commit")
    parser.add_argument("--workers", type=int, default=1)
    parser.add_argument("--turns", type=int, default=4)
    parser.add_argument("--seconds", type=float, default=3, help="of each turn")
    options = parser.parse_args(arguments)
    rows = []
    with ExitStack() as stack:
        subjects = {name: Subject(stack, setting) for name, setting in VARIANTS.items()}
        for delay_ms in options.delays:
            print(f"measuring with a delay of {delay_ms:g} ms", file=sys.stderr)
            times: dict[str, list[float]] = {name: [] for name in subjects}
            for turn in range(options.turns):
                for name, subject in subjects.items():
                    times[name] += subject.measure(turn, delay_ms, options.workers, options.seconds)
            for name, found in times.items():
                found.sort()
                figures = (statistics.median(found), found[len(found) * 99 // 100], found[-1])
                rows.append([f"{delay_ms:g}", name, *(f"{figure:.1f}" for figure in figures)])
    header = ["DELAY, MS", "THE LEADER ASKS", "MEDIAN", "99TH PERCENTILE", "LONGEST"]
    print(table(header, rows, header))


if __name__ == "__main__":
    main(sys.argv[1:])
