"""Measures what subscribers of the event feed cost: the same load with ten of them and without any, in turns.

    python bench/subscribers.py [--subscribers 10] [--threads 64] [--turns 200]

Three nodes run on this machine. The threads of one client acquire and release a lease each, without a pause. In each
turn, this is measured for half a second while the subscribers get all events of the leader, and for half a second while
nobody is connected to its feed. What comes first changes from turn to turn. ZeroMQ receives the events meanwhile, and
the subscribers read them only afterwards. The program prints the medians, and the median of the differences within a
turn with its standard error. Only the leader publishes to these subscribers, so its CPU time shows best what that
costs: other work on the machine changes it least.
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
from processes import cpu_s

import lessor
from lessor.core.effects import Role
from lessor.core.endpoints import of_role
from lessor.testing.local_cluster import LocalCluster
from lessor.transport import sockets
from lessor.transport.subscriptions import Subscriptions

MEASURED_S = 0.5
SETTLED_S = 0.1
"""After this time the node has noticed who has connected or left."""

CONNECT_S = 30


def subscribe(endpoint: str, subscribers: int) -> None:
    """At each line on stdin, connect, or read what has arrived and disconnect; then print how many events it was."""
    context = sockets.make_context()
    for _ in sys.stdin:
        feeds = [sockets.subscriber(context) for _ in range(subscribers)]
        for feed in feeds:
            feed.setsockopt(zmq.RCVHWM, 0)  # keep whatever comes
        connections = [Subscriptions(feed, (endpoint,)) for feed in feeds]
        assert all(each.wait_connected(CONNECT_S * 1000) for each in connections), "the feed does not answer"
        print(0, flush=True)
        sys.stdin.readline()
        count = sum(len(sockets.receive(feed, sys.maxsize)) for feed in feeds)
        for socket in (*connections, *feeds):
            socket.close()
        print(count, flush=True)
    sockets.end_context(context)


@contextmanager
def subscribers_of(endpoint: str, subscribers: int) -> Iterator[Callable[[], int]]:
    """Run the subscribers in another process. Yield a function that connects them, or disconnects them again.

    It returns how many events they got.
    """
    command = [sys.executable, __file__, "--feed", endpoint, "--subscribers", str(subscribers)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdin is not None
        assert process.stdout is not None
        commands, answers = process.stdin, process.stdout

        def switch() -> int:
            print(file=commands, flush=True)
            return int(answers.readline())

        try:
            yield switch
        finally:
            process.kill()


class Measured(NamedTuple):
    """What half a second has shown. A pair is an acquisition with its release."""

    pairs: int
    pairs_per_s: float
    leader_us: float
    """CPU time of the leader for a pair."""
    all_us: float
    """CPU time of all nodes and the client for a pair."""


class Load:
    """Threads of one client that acquire and release a lease each, as fast as they can."""

    def __init__(self, cluster: LocalCluster, leader: int, threads: int) -> None:
        """Begin."""
        self._leader = cluster.pid_of(leader)
        self._others = ["self", *[cluster.pid_of(node) for node in cluster.nodes if node != leader]]
        self._client = lessor.connect(cluster.endpoints, request_timeout=60)
        self._pairs = [0] * threads
        self._ends = False
        self._pool = ThreadPoolExecutor(threads)
        self._work = [self._pool.submit(self._repeat, number) for number in range(threads)]

    def measure(self) -> Measured:
        """Measure the next half second."""
        before = self._read()
        time.sleep(MEASURED_S)
        took, pairs, leader, others = (now - then for now, then in zip(self._read(), before, strict=True))
        assert pairs, "no lease was granted for half a second"
        return Measured(int(pairs), pairs / took, leader / pairs * 1e6, (leader + others) / pairs * 1e6)

    def _read(self) -> tuple[float, ...]:
        return time.perf_counter(), sum(self._pairs), cpu_s(self._leader), sum(map(cpu_s, self._others))

    def _repeat(self, number: int) -> None:
        while not self._ends:
            self._client.acquire(f"name {number}", ttl=60).release()
            self._pairs[number] += 1

    def close(self) -> None:
        """End, and report if a thread has failed."""
        self._ends = True
        for each in self._work:
            each.result()
        self._pool.shutdown()
        self._client.close()


def measure(subscribers: int, threads: int, turns: int) -> None:
    """Measure all turns, and print the results."""
    quiet: list[Measured] = []
    busy: list[Measured] = []
    with LocalCluster(3) as cluster:
        cluster.start()
        leader = cluster.wait_for_leader()
        feed = of_role(cluster.endpoint_of[leader], Role.FEED)
        with subscribers_of(feed, subscribers) as switch, closing(Load(cluster, leader, threads)) as load:
            load.measure()  # the first pairs are slower
            for turn in range(turns):
                for subscribed in (turn % 2 == 0, turn % 2 == 1):
                    if subscribed:
                        switch()
                    time.sleep(SETTLED_S)
                    measured = load.measure()
                    (busy if subscribed else quiet).append(measured)
                    if subscribed:
                        count = switch()
                        assert count >= measured.pairs * subscribers, f"only {count} events have arrived"
    for what, runs in (("no subscriber", quiet), (f"{subscribers} subscribers", busy)):
        _, pairs_per_s, leader_us, all_us = (statistics.median(values) for values in zip(*runs, strict=True))
        print(f"{what}: {pairs_per_s:.0f} pairs a second, {all_us:.0f} us of CPU each, {leader_us:.0f} of the leader")
    turned = list(zip(busy, quiet, strict=True))
    show("pairs a second", [new.pairs_per_s / old.pairs_per_s - 1 for new, old in turned])
    show("CPU time of nodes and client", [new.all_us / old.all_us - 1 for new, old in turned])
    show("the leader's part in that", [(new.leader_us - old.leader_us) / old.all_us for new, old in turned])


def show(what: str, changes: list[float]) -> None:
    """Print the median of the changes, with the standard error of a median."""
    error = 1.25 * statistics.stdev(changes) / math.sqrt(len(changes))
    print(f"{what} with subscribers: {statistics.median(changes):+.1%} (±{error:.1%})")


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
