"""Measures which threads of a cluster take the CPU time of an acquisition and its release.

    python bench/threads.py [--workers 0 1 16 64] [--seconds 10] [--directory DIR] [--json]

Three nodes run on this machine, each in a process of its own. The workers of one client acquire and release a lease
each, without a pause. With --workers 0 nobody asks for anything, and the program prints the use of a core instead.
"""

import argparse
import json
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import lessor
from lessor.actors.node import Node, NodeConfig
from lessor.client.status import ask_status
from lessor.transport.ports import free_base_port

NODES = 3
SETTLED_S = 2.0
"""After this time the state has its newest version, and the first leases, which are slower, are over."""


def cpu_by_thread() -> dict[str, float]:
    """Return the CPU time in seconds of ZeroMQ's threads, and of all others: mostly the loop of the roles."""
    zeromq_s = 0.0
    for task in Path("/proc/self/task").iterdir():
        with suppress(FileNotFoundError, ProcessLookupError):  # it has ended
            if (task / "comm").read_text().startswith("ZMQ"):
                zeromq_s += int((task / "schedstat").read_text().split()[0]) / 1e9
    return {"Python": time.process_time() - zeromq_s, "ZeroMQ": zeromq_s}


def serve(node: int, endpoints: dict[int, str], data: Path) -> None:
    """Run a node, and print the CPU time of its threads at each line on stdin."""
    with Node(NodeConfig(node, endpoints, data)).start():
        for _ in sys.stdin:
            print(json.dumps(cpu_by_thread()), flush=True)


class Nodes:
    """The nodes, in processes of their own."""

    def __init__(self, root: Path, stack: ExitStack) -> None:
        """Start them."""
        self.endpoints = {node: f"tcp://127.0.0.1:{free_base_port()}" for node in range(1, NODES + 1)}
        self._processes: dict[int, subprocess.Popen[str]] = {}
        for node in self.endpoints:
            command = [sys.executable, __file__, "--endpoints", json.dumps(self.endpoints), "--node", str(node)]
            command += ["--directory", str(root / str(node))]
            started = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
            self._processes[node] = stack.enter_context(started)

    def cpu(self) -> dict[int, dict[str, float]]:
        """Return the CPU time of each node by thread."""
        found = {}
        for node, process in self._processes.items():
            assert process.stdin is not None
            assert process.stdout is not None
            print(file=process.stdin, flush=True)
            found[node] = json.loads(process.stdout.readline())
        return found

    def leader(self) -> int:
        """Wait for a leader."""
        while not (leader := ask_status(list(self.endpoints.values())).leader):
            pass
        return leader


@contextmanager
def working(endpoints: list[str], workers: int) -> Iterator[list[int]]:
    """Let workers acquire and release leases. Yield how many each has had."""
    pairs, ends = [0] * workers, threading.Event()

    def work(client: lessor.Client, number: int) -> None:
        while not ends.is_set():
            client.acquire(f"name {number}", ttl=60).release()
            pairs[number] += 1

    with lessor.connect(endpoints, request_timeout=60) as client, ThreadPoolExecutor(workers or 1) as pool:
        begun = [pool.submit(work, client, number) for number in range(workers)]
        try:
            yield pairs
        finally:
            ends.set()
            for each in begun:
                each.result()


def measure(nodes: Nodes, workers: int, seconds: float) -> dict[str, dict[str, float]]:
    """Return the CPU time of the leader, of a follower and of the client, by thread.

    It is in microseconds for each acquisition with its release, or without workers in percent of a core.
    """
    leader = nodes.leader()
    with working(list(nodes.endpoints.values()), workers) as pairs:
        time.sleep(SETTLED_S)
        began, done, before, own = time.perf_counter(), sum(pairs), nodes.cpu(), time.process_time()
        time.sleep(seconds)
        took, done, after, own = (
            time.perf_counter() - began,
            sum(pairs) - done,
            nodes.cpu(),
            time.process_time() - own,
        )
    unit = done / 1e6 if workers else took / 100
    found: dict[str, Counter[str]] = {"leader": Counter(), "follower": Counter()}
    for node, threads in after.items():
        place, share = ("leader", 1) if node == leader else ("follower", NODES - 1)
        for thread, used in threads.items():
            found[place][thread] += (used - before[node].get(thread, 0.0)) / unit / share
    return {**{place: dict(used) for place, used in found.items()}, "client": {"all threads": own / unit}}


def show(workers: int, found: dict[str, dict[str, float]]) -> None:
    """Print the result."""
    what = f"{workers} workers, microseconds for a pair" if workers else "idle, percent of a core"
    print(f"{what}:")
    for place, threads in found.items():
        parts = ", ".join(f"{name} {used:.{0 if workers else 2}f}" for name, used in sorted(threads.items()))
        print(f"  {place} {sum(threads.values()):.{0 if workers else 2}f} ({parts})")


def main() -> None:
    """Measure, or run a node."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--workers", type=int, nargs="+", default=[0, 1, 16, 64])
    parser.add_argument("--seconds", type=float, default=10)
    parser.add_argument("--directory", help="on which disk to measure (default: that of temporary files)")
    parser.add_argument("--json", action="store_true", help="print JSON")
    for hidden in ("--node", "--endpoints"):
        parser.add_argument(hidden, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.node:
        endpoints = {int(node): endpoint for node, endpoint in json.loads(options.endpoints).items()}
        serve(int(options.node), endpoints, Path(options.directory))
        return
    with tempfile.TemporaryDirectory(dir=options.directory) as root, ExitStack() as stack:
        nodes = Nodes(Path(root), stack)
        found = {workers: measure(nodes, workers, options.seconds) for workers in options.workers}
    if options.json:
        print(json.dumps(found))
    else:
        for workers, used in found.items():
            show(workers, used)


if __name__ == "__main__":
    main()
