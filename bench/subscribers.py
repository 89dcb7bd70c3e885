"""Measures the cost of event feed subscribers by alternating the same load with and without them.

    python -m bench.subscribers [--subscribers 10] [--threads 64] [--turns 200]

Three nodes run on this machine, and each thread of one client acquires and releases a lease in a tight loop. Every turn
measures half a second with the subscribers connected to the leader's feed and half a second without, in alternating
order. ZeroMQ buffers the events during the measurement, and the subscribers read them afterwards. The program prints
the medians, and the median difference within a turn with its standard error. Only the leader publishes to these
subscribers, so its CPU time is the best indicator, and the one least affected by other load on the machine.

Expect ten subscribers to cost under a tenth of the throughput. With few turns, that is lost in the noise. The program
fails if a subscriber misses events.
"""

import argparse
import math
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from typing import NamedTuple

import zmq

import lessor
from lessor.core.effects import Role
from lessor.core.endpoints import for_role
from lessor.testing.local_cluster import LocalCluster
from lessor.transport import sockets
from lessor.transport.subscriptions import Subscriptions

from .processes import cpu_s

SAMPLE_S = 0.5
SETTLE_S = 0.1
"""Time for the node to notice that subscribers have connected or left."""

CONNECT_TIMEOUT_S = 30


def subscribe(endpoint: str, subscribers: int) -> None:
    """On each line of stdin, alternately connect, or drain and disconnect. Print the number of events received."""
    context = sockets.make_context()
    for _ in sys.stdin:
        feeds = [sockets.make_subscriber(context) for _ in range(subscribers)]
        for feed in feeds:
            feed.setsockopt(zmq.RCVHWM, 0)  # buffer without limit
        connections = [Subscriptions(feed, (endpoint,)) for feed in feeds]
        assert all(connection.wait_connected(CONNECT_TIMEOUT_S * 1000) for connection in connections), (
            "cannot reach the feed"
        )
        print(0, flush=True)
        sys.stdin.readline()
        count = sum(len(sockets.receive(feed, sys.maxsize)) for feed in feeds)
        for socket in (*connections, *feeds):
            socket.close()
        print(count, flush=True)
    sockets.terminate_context(context)


@contextmanager
def run_subscribers(endpoint: str, subscribers: int) -> Iterator[Callable[[], int]]:
    """Run the subscribers in another process. Yield a function that alternately connects and disconnects them.

    It returns the number of events that they received.
    """
    command = [sys.executable, "-m", __spec__.name, "--feed", endpoint, "--subscribers", str(subscribers)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdin is not None
        assert process.stdout is not None
        commands, responses = process.stdin, process.stdout

        def toggle() -> int:
            print(file=commands, flush=True)
            return int(responses.readline())

        try:
            yield toggle
        finally:
            process.kill()


class Sample(NamedTuple):
    """One measurement interval. A pair is an acquire and its release."""

    pairs: int
    pairs_per_s: float
    leader_us: float
    """CPU time of the leader per pair."""
    all_us: float
    """CPU time of all nodes and the client per pair."""


class Load:
    """Threads of one client that acquire and release a lease each, as fast as they can."""

    def __init__(self, cluster: LocalCluster, leader: int, threads: int) -> None:
        self._leader = cluster.pid(leader)
        self._others = ["self", *[cluster.pid(node) for node in cluster.nodes if node != leader]]
        self._client = lessor.connect(cluster.endpoints, request_timeout=60)
        self._pairs = [0] * threads
        self._stopping = False
        self._pool = ThreadPoolExecutor(threads)
        self._futures = [self._pool.submit(self._run_worker, number) for number in range(threads)]

    def measure(self) -> Sample:
        """Measure the next half second."""
        before = self._read_counters()
        time.sleep(SAMPLE_S)
        elapsed, pairs, leader, others = (now - then for now, then in zip(self._read_counters(), before, strict=True))
        assert pairs, "no lease was granted for half a second"
        return Sample(int(pairs), pairs / elapsed, leader / pairs * 1e6, (leader + others) / pairs * 1e6)

    def _read_counters(self) -> tuple[float, ...]:
        return time.perf_counter(), sum(self._pairs), cpu_s(self._leader), sum(map(cpu_s, self._others))

    def _run_worker(self, number: int) -> None:
        while not self._stopping:
            self._client.acquire(f"name {number}", ttl=60).release()
            self._pairs[number] += 1

    def close(self) -> None:
        """Stop the threads, and re-raise any error from them."""
        self._stopping = True
        for future in self._futures:
            future.result()
        self._pool.shutdown()
        self._client.close()


def measure(subscribers: int, threads: int, turns: int) -> None:
    """Measure all turns, and print the results."""
    quiet: list[Sample] = []
    busy: list[Sample] = []
    with LocalCluster(3) as cluster:
        cluster.start()
        leader = cluster.wait_for_leader()
        feed = for_role(cluster.endpoint_of[leader], Role.FEED)
        with run_subscribers(feed, subscribers) as toggle, closing(Load(cluster, leader, threads)) as load:
            load.measure()  # the first pairs are slower
            for turn in range(turns):
                for subscribed in (turn % 2 == 0, turn % 2 == 1):
                    if subscribed:
                        toggle()
                    time.sleep(SETTLE_S)
                    sample = load.measure()
                    (busy if subscribed else quiet).append(sample)
                    if subscribed:
                        count = toggle()
                        assert count >= sample.pairs * subscribers, f"only {count} events have arrived"
    for label, runs in (("no subscriber", quiet), (f"{subscribers} subscribers", busy)):
        _, pairs_per_s, leader_us, all_us = (statistics.median(values) for values in zip(*runs, strict=True))
        print(f"{label}: {pairs_per_s:.0f} pairs a second, {all_us:.0f} us of CPU each, {leader_us:.0f} of the leader")
    paired = list(zip(busy, quiet, strict=True))
    print_change("pairs a second", [new.pairs_per_s / old.pairs_per_s - 1 for new, old in paired])
    print_change("CPU time of nodes and client", [new.all_us / old.all_us - 1 for new, old in paired])
    print_change("the leader's part in that", [(new.leader_us - old.leader_us) / old.all_us for new, old in paired])


def print_change(label: str, changes: list[float]) -> None:
    """Print the median of the changes, with the standard error of a median."""
    error = 1.25 * statistics.stdev(changes) / math.sqrt(len(changes))
    print(f"{label} with subscribers: {statistics.median(changes):+.1%} (±{error:.1%})")


def main() -> None:
    """Measure, or run the subscribers."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--subscribers", type=int, default=10)
    parser.add_argument("--threads", type=int, default=64)
    parser.add_argument("--turns", type=int, default=200)
    parser.add_argument("--feed", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.feed:
        subscribe(options.feed, options.subscribers)
    else:
        measure(options.subscribers, options.threads, options.turns)


if __name__ == "__main__":
    main()
