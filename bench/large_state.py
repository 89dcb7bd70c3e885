"""Measures how long clients stall while an empty node fetches a large snapshot, and while many leases expire.

    python -m bench.large_state [--claims 60000] [--seconds 300]

First it measures a learner in isolation: its longest step while it serves the snapshot and applies commands, and its
longest single write after all claims change at once. Then it starts two nodes that already have the claims, runs a
client against them, and adds a third node with an empty directory. It prints the client's worst latency before the
third node starts and while that node catches up. Last, all the leases of a new cluster expire at the same moment.

The learner's longest step should take milliseconds, and a client's longest wait during the catch-up tens of them,
whatever --claims is. The time to catch up and the longest write grow with --claims. During the expiry, expect waits of
a few tenths of a second at most. The program fails if the cluster does, or is not done within --seconds.
"""

import argparse
import gc
import sys
import tempfile
import threading
import time
from pathlib import Path

import lessor
from lessor.core import limits
from lessor.core.ballot import Ballot
from lessor.core.paxos.learner import Learner
from lessor.core.state.machine import StateMachine
from lessor.core.state.records import ClaimRecord, SessionRecord, StateHeader
from lessor.core.wire.codec import encode
from lessor.core.wire.commands import Command, OpenSession
from lessor.core.wire.entries import Batch, NoOp
from lessor.core.wire.messages import Chosen, FetchSnapshot, SaveSlice, SnapshotChunk, Tick, Vote
from lessor.core.wire.resources import Resource
from lessor.storage.directory import DataDirectory, Identity
from lessor.testing.launcher import ClusterFailed
from lessor.testing.local_cluster import LocalCluster

TERM = Ballot(1, 1)
SLOT = 100_000
HOUR_MS = 3600 * 1000
CLAIMS_PER_SESSION = 100
QUIET_S = 5.0


def make_state(claims: int, ends_at_ms: int = HOUR_MS) -> StateMachine:
    """Return a state in which `claims` names are held."""
    sessions = -(-claims // CLAIMS_PER_SESSION)
    header = StateHeader(SLOT, 1, 0, TERM, claims, claims, sessions)
    return StateMachine.from_records(
        header,
        [SessionRecord(n, n.to_bytes(16, "big"), HOUR_MS, "", HOUR_MS, 0, 0, ()) for n in range(1, sessions + 1)],
        [
            ClaimRecord(
                claim=n,
                namespace="default",
                resources=(Resource(("jobs", f"name-{n}")),),
                holder=f"host-{n % 1000}:1234:worker",
                data=b"",
                session=1 + n % sessions,
                detached=False,
                ttl_ms=HOUR_MS,
                since_ms=1,
                token=n,
                ends_at_ms=ends_at_ms,
            )
            for n in range(1, claims + 1)
        ],
    )


def longest_step_s(state: StateMachine) -> float:
    """Return the longest CPU time of a learner for one batch, while it sends its state as a snapshot."""
    learner = Learner(1, (1, 2, 3), state)
    now_ms = slot = offset = total = 0
    longest = 0.0
    while not total or offset < total:
        command = Command(1, 0, 0, 0, OpenSession(now_ms.to_bytes(16, "big"), HOUR_MS, ""))
        vote = Vote(state.applied_upto + 1, TERM, encode(Batch(TERM, 1, (encode(command),))))
        now_ms += 5
        before = time.thread_time()  # CPU time, so that other processes do not count
        sends = []
        for message in (Chosen(vote), FetchSnapshot(2, slot, offset), Tick(now_ms)):
            sends += learner.step(message).sends
        longest = max(longest, time.thread_time() - before)
        for chunk in [send.message for send in sends if isinstance(send.message, SnapshotChunk)]:
            if (chunk.slot, chunk.offset) == (slot, offset) or not slot:
                slot, total, offset = chunk.slot, chunk.total, chunk.offset + len(chunk.data)
    return longest


def longest_write_s(state: StateMachine, directory: Path) -> tuple[float, float]:
    """Return a learner's longest single write after all claims have changed, and its total write time."""
    with DataDirectory(directory, Identity("bench", 1, (1,))) as data, data.open_lease_tables() as tables:
        tables.replace(state)
        learner = Learner(1, (1,), state)
        learner.step(Chosen(Vote(state.applied_upto + 1, TERM, encode(NoOp()))))
        state.claims.changed.update(dict.fromkeys(state.claims.by_number))
        now_ms, longest, total = limits.SAVE_EVERY_MS, 0.0, 0.0
        while learner.saved_upto < learner.applied_upto:
            started = time.perf_counter()
            for write in learner.step(Tick(now_ms)).writes:
                if isinstance(write, SaveSlice):
                    tables.save_partial(state, write.count)
                else:
                    tables.save(state)
            elapsed = time.perf_counter() - started
            longest, total = max(longest, elapsed), total + elapsed
            now_ms += limits.SAVE_SLICE_INTERVAL_MS
    return longest, total


class BusyClient:
    """A client that acquires and releases in a tight loop, and tracks its worst latency."""

    def __init__(self, endpoints: str) -> None:
        self._endpoints = endpoints
        self._running = True
        self._longest = 0.0
        self._count = 0
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def _run(self) -> None:
        with lessor.connect(self._endpoints, request_timeout=60) as client:
            while self._running:
                started = time.perf_counter()
                lease = client.acquire("bench")
                acquired = time.perf_counter()
                lease.release()
                self._longest = max(self._longest, acquired - started, time.perf_counter() - acquired)
                self._count += 2

    def report(self) -> str:
        """Return the number of requests and the longest wait since the last call."""
        longest, count, self._longest, self._count = self._longest, self._count, 0.0, 0
        return f"{count} requests, the longest wait {longest * 1000:.0f} ms"

    def stop(self) -> None:
        self._running = False
        self._thread.join()


def start_with(state: StateMachine, cluster: LocalCluster, nodes: tuple[int, ...], seconds: float) -> None:
    for node in nodes:
        identity = Identity(cluster.name, node, (1, 2, 3))
        with DataDirectory(cluster.data_dir(node), identity) as data, data.open_lease_tables() as tables:
            tables.replace(state)
    cluster.start(*nodes)
    cluster.wait_for_leader(seconds)


def measure_cluster(state: StateMachine, directory: Path, seconds: float) -> None:
    """Start an empty node alongside two nodes that have this state."""
    with LocalCluster(3, directory) as cluster:
        start_with(state, cluster, (1, 2), seconds)
        client = BusyClient(",".join(cluster.endpoint_of[node] for node in (1, 2)))
        try:
            time.sleep(QUIET_S)
            print(f"two nodes, for {QUIET_S:g} s: {client.report()}", flush=True)
            started = time.monotonic()
            cluster.start(3)
            cluster.wait_until_caught_up(3, seconds)
            print(f"the third node caught up in {time.monotonic() - started:.1f} s: {client.report()}", flush=True)
        finally:
            client.stop()


def measure_expiry(claims: int, directory: Path, seconds: float) -> None:
    """Let all leases expire at once, shortly after the cluster has started."""
    with LocalCluster(3, directory) as cluster:
        start_with(make_state(claims, ends_at_ms=round(QUIET_S * 1000)), cluster, (1, 2, 3), seconds)
        for node in cluster.nodes:
            cluster.wait_until_caught_up(node, seconds)
        client = BusyClient(cluster.endpoints)
        try:
            # The client's own lease may be left.
            cluster.wait_until(
                lambda: any(status.held <= 1 for status in cluster.status().responses), "the leases to expire", seconds
            )
            print(f"all leases expired at once: {client.report()}", flush=True)
        finally:
            client.stop()


def main() -> int:
    """Measure the learner, then the cluster."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--claims", type=int, default=60_000, help="the number of claims (default: 60000)")
    parser.add_argument("--seconds", type=float, default=300, help="how long to wait for the cluster (default: 300)")
    options = parser.parse_args()
    state = make_state(options.claims)
    gc.freeze()  # like a node after its start; otherwise this measures the cycle collector
    longest = longest_step_s(state) * 1000
    print(f"{options.claims} claims: the learner's longest step took {longest:.1f} ms", flush=True)
    with tempfile.TemporaryDirectory(prefix="lessor-bench-") as directory:
        longest_write, total = longest_write_s(state, Path(directory, "alone"))
        print(
            f"all claims changed: saved in {total:.2f} s, at most {longest_write * 1000:.0f} ms at a time", flush=True
        )
        try:
            measure_cluster(state, Path(directory), options.seconds)
            measure_expiry(options.claims, Path(directory, "expiry"), options.seconds)
        except ClusterFailed as error:
            print(error, file=sys.stderr)
            return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
