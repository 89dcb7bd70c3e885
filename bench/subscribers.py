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
from contextlib import contextmanager
from typing import NamedTuple
from uuid import uuid4

import zmq

from lessor.core.effects import Role
from lessor.core.endpoints import for_role
from lessor.testing.local_cluster import LocalCluster
from lessor.transport import sockets
from lessor.transport.subscriptions import Subscriptions

from .processes import cpu_s
from .workers import TIMEOUT_S, Workers, run_workers

SAMPLE_S = 0.5
SETTLE_S = 0.1
"""Time for the node to notice that subscribers have left, and for the load to become steady."""


def subscribe(endpoint: str, subscribers: int) -> None:
    """On each line of stdin, alternately connect, or drain and disconnect. Print the number of events received.

    Each second line names a lease whose grant marks the end of the measurement.
    """
    context = sockets.make_context()
    for _ in sys.stdin:
        feeds = [sockets.make_subscriber(context) for _ in range(subscribers)]
        for feed in feeds:
            feed.setsockopt(zmq.RCVHWM, 0)  # buffer without limit
        connections = [Subscriptions(feed, (endpoint,)) for feed in feeds]
        # A connection is not enough, because the node may not have seen its subscription yet.
        assert all(feed.poll(TIMEOUT_S * 1000) for feed in feeds), "cannot reach the feed"
        print(0, flush=True)
        marker = sys.stdin.readline().strip().encode()
        count = sum(count_events_before(feed, marker) for feed in feeds)
        for socket in (*connections, *feeds):
            socket.close()
        print(count, flush=True)
    sockets.terminate_context(context)


def count_events_before(feed: sockets.Socket, marker: bytes) -> int:
    """Read a feed up to the first event that contains `marker`."""
    count = 0
    while feed.poll(TIMEOUT_S * 1000):
        for frames in sockets.receive(feed):
            if marker in frames[1]:
                return count
            count += 1
    raise TimeoutError("a subscriber has missed the end of the measurement")


@contextmanager
def run_subscribers(endpoint: str, subscribers: int) -> Iterator[Callable[[str], int]]:
    """Run the subscribers in another process. Yield a function that alternately connects and disconnects them.

    It passes a line to `subscribe`, and returns the number of events that they received.
    """
    command = [sys.executable, "-m", __spec__.name, "--feed", endpoint, "--subscribers", str(subscribers)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdin is not None
        assert process.stdout is not None
        commands, responses = process.stdin, process.stdout

        def toggle(line: str) -> int:
            print(line, file=commands, flush=True)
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


def take_sample(cluster: LocalCluster, leader: int, load: Workers) -> Sample:
    """Measure the next half second, or longer if the machine stalls."""

    def read_counters() -> tuple[float, ...]:
        return time.perf_counter(), load.pairs, cpu_s(cluster.pid(leader)), sum(map(cpu_s, others))

    others = ["self", *[cluster.pid(node) for node in cluster.nodes if node != leader]]
    before = read_counters()
    load.run_for(SAMPLE_S)
    elapsed, pairs, leader_s, others_s = (now - then for now, then in zip(read_counters(), before, strict=True))
    return Sample(int(pairs), pairs / elapsed, leader_s / pairs * 1e6, (leader_s + others_s) / pairs * 1e6)


def measure(subscribers: int, threads: int, turns: int) -> None:
    """Measure all turns, and print the results."""
    quiet: list[Sample] = []
    busy: list[Sample] = []
    with LocalCluster(3) as cluster:
        cluster.start()
        leader = cluster.wait_for_leader()
        feed = for_role(cluster.endpoint_of[leader], Role.FEED)
        with run_subscribers(feed, subscribers) as toggle, run_workers(cluster.endpoints, threads) as load:
            load.run_for(SAMPLE_S)  # the first pairs are slower
            for turn in range(turns):
                for subscribed in (turn % 2 == 0, turn % 2 == 1):
                    if subscribed:
                        toggle("")
                        load.wait_for_each()  # the subscribers may have missed the pairs that were under way
                    time.sleep(SETTLE_S)
                    sample = take_sample(cluster, leader, load)
                    (busy if subscribed else quiet).append(sample)
                    if subscribed:
                        load.client.acquire(marker := uuid4().hex, ttl=TIMEOUT_S).release()
                        count = toggle(marker)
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
