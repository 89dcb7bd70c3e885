"""Floods a node with each kind of query while another client renews a lease with a TTL of three seconds.

    python -m bench.query_flood [--claims 1000000] [--seconds 5] [--rate 2000]

The node holds as many claims as a cluster may, a tenth as many registers, semaphores, pins and namespaces, a long
queue, and full histories. For each kind of query, this prints how many were answered and the slowest renewal. It exits
with status 1 if the lease is lost.

Expect the slowest renewal to take a small fraction of the TTL, because scans run in slices and pause for other work. An
overloaded machine can still cost such a short lease.
"""

import argparse
import gc
import sys
import tempfile
import threading
import time
from dataclasses import replace
from pathlib import Path

import lessor
from lessor.core import limits
from lessor.core.ballot import Ballot
from lessor.core.state.machine import StateMachine
from lessor.core.state.records import (
    ClaimRecord,
    PinRecord,
    RegisterRecord,
    SemaphoreRecord,
    SessionRecord,
    StateHeader,
)
from lessor.core.wire import commands, inspection, versions
from lessor.core.wire.access import ListKeys
from lessor.core.wire.requests import Announce, Request, Response
from lessor.core.wire.resources import Resource
from lessor.core.wire.results import RECORD_KINDS
from lessor.storage.directory import DataDirectory, Identity
from lessor.testing.local_cluster import LocalCluster
from lessor.transport import sockets
from lessor.transport.packets import decode_packet, encode_packet

HOUR_MS = 3600 * 1000
TTL_S = 3
BURSTS_PER_S = 20


def make_state(claims: int) -> StateMachine:
    """Return a state with this many claims. A tenth are in namespaces of their own, and a tenth form a queue."""
    tenth, sessions = claims // 10, max(1, claims // 100)

    def make_claim(n: int) -> ClaimRecord:
        is_queued = n > claims - tenth
        path = ("queue",) if is_queued else ("jobs", f"name-{n}")
        claim = ClaimRecord(
            n, f"tenant-{n}" if n <= tenth else "default", (Resource(path),), f"host-{n % 1000}", b"", 1 + n % sessions,
            False, HOUR_MS, 1, n, HOUR_MS,
        )  # fmt: skip
        return replace(claim, token=0, ends_at_ms=0) if n > claims - tenth + 1 else claim

    header = StateHeader(100_000, 1, 0, Ballot(1, 1), claims, claims, sessions)
    header.last_item, header.revision = 3 * tenth, 1
    numbers = range(1, tenth + 1)
    return StateMachine.from_records(
        header,
        [SessionRecord(n, n.to_bytes(16, "big"), HOUR_MS, "", HOUR_MS, 0, 0, ()) for n in range(1, sessions + 1)],
        list(map(make_claim, range(1, claims + 1))),
        [],
        [SemaphoreRecord(n, "default", ("pools", str(n)), 4, b"") for n in numbers],
        [PinRecord(tenth + n, "default", ("pinned", str(n)), ("operator",)) for n in numbers],
        [RegisterRecord(2 * tenth + n, "default", ("values", str(n)), 1, 1, bytes(100)) for n in numbers],
    )


def make_queries(claims: int) -> dict[str, commands.Operation]:
    """Return the most expensive query of each kind."""
    page, everything = limits.LIST_PAGE_MAX, inspection.Scope("", (), HOUR_MS)
    return {
        "validate": commands.Validate(1),
        "get register": commands.GetRegister("default", ("values", "1")),
        "describe namespace": commands.DescribeNamespace("default"),
        "describe": commands.Describe("default", ()),
        "list claims": commands.ListClaims("", 0, page),
        **{f"list {kind}": commands.ListRecords(kind, "", 0, page) for kind in RECORD_KINDS},
        "list tombstones": commands.ListTombstones("", (), 0),
        "list marks": commands.ListMarks("", (), True, 0, page),
        "read registers": commands.ReadRegisters("default", ("values",), True, 0),
        "read events": commands.ReadEvents("", (), True, 0, limits.EVENT_PAGE_MAX),
        "list keys": ListKeys(0, limits.KEYS_PAGE_MAX),
        **{
            f"search {kind}": inspection.Search(kind, "name" if "name" in orders else orders[0], text="e")
            for kind, orders in inspection.SORT_ORDERS.items()
        },
        "blockers": inspection.ListBlockers(claims),
        "timeline": inspection.ReadTimeline(everything, limits.TIMELINE_LANES_MAX),
        "activity": inspection.ReadActivity(everything, limits.ACTIVITY_BUCKETS_MAX),
    }


def fill_histories(client: lessor.Client, claims: int) -> None:
    """End enough leases to fill the timeline and the event history, or fewer for a small state."""
    width = limits.RESOURCES_PER_CLAIM_MAX
    for batch in range(min(claims, limits.INTERVALS_RETAINED + limits.NOTABLE_INTERVALS_RETAINED) // width):
        lease = client.acquire([lessor.write(f"order-{batch}-{n}") for n in range(width)])
        if batch % 3:
            lease.release()
        else:
            client.break_lease(lease.token, "benchmark")
    for _ in range(min(claims, limits.EVENTS_RETAINED) // 4):
        client.acquire("event").release(wait=False)


class Flood(threading.Thread):
    """Sends one query at a fixed rate on its own connection, without waiting for the responses."""

    def __init__(self, socket: sockets.Dealer, query: commands.Operation, rate: int, seconds: float) -> None:
        super().__init__()
        self._socket, self._query, self._burst = socket, query, max(1, rate // BURSTS_PER_S)
        self._count = self._burst * round(seconds * BURSTS_PER_S)
        self._packets: list[bytes] = []

    def run(self) -> None:
        for first in range(1, 1 + self._count, self._burst):
            requests = [Request(0, number, 0, self._query) for number in range(first, first + self._burst)]
            self._socket.send(encode_packet([Announce(versions.LATEST), *requests]))
            time.sleep(1 / BURSTS_PER_S)
            while self._socket.poll(0):  # decoding now would slow down this process's renewals
                self._packets.append(self._socket.recv_multipart()[-1])

    def drain(self) -> int:
        """Wait for the remaining responses, and return how many queries were answered instead of refused as busy."""
        messages = [type(message) for packet in self._packets for message in decode_packet(packet)]
        while len(messages) < self._count and self._socket.poll(10_000):
            messages += map(type, decode_packet(self._socket.recv_multipart()[-1]))
        return messages.count(Response)


def measure(client: lessor.Client, flood: Flood) -> tuple[bool, float]:
    """Return whether a lease survives the flood, and its slowest renewal in seconds."""
    lease, slowest = client.acquire("renewed", TTL_S, auto_renew=False), 0.0
    flood.start()
    try:
        while flood.is_alive():
            started = time.perf_counter()
            lease.renew()
            slowest = max(slowest, time.perf_counter() - started)
            time.sleep(0.02)
    except lessor.LeaseLost:
        flood.join()
    return lease.release(), slowest


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--claims", type=int, default=limits.CLAIMS_MAX, help="claims (default: %(default)s)")
    parser.add_argument("--seconds", type=float, default=5, help="length of each flood (default: %(default)s)")
    parser.add_argument("--rate", type=int, default=2000, help="queries per second (default: %(default)s)")
    options = parser.parse_args()
    claims = min(options.claims, limits.CLAIMS_MAX - 100)  # leave room for the benchmark's own leases
    gc.disable()  # collecting would take longer than building the state
    survived_all = True
    with tempfile.TemporaryDirectory(prefix="lessor-bench-") as directory, LocalCluster(1, Path(directory)) as cluster:
        identity = Identity(cluster.name, 1, (1,))
        with DataDirectory(cluster.data_dir(1), identity) as data, data.open_lease_tables() as tables:
            tables.replace(make_state(claims))
        gc.collect()
        cluster.start()
        cluster.wait_for_leader(600)
        endpoint = cluster.endpoint_of[1]
        with (
            sockets.make_context() as context,
            sockets.connect_dealer(context, endpoint) as socket,
            lessor.connect(endpoint, request_timeout=60) as client,
        ):
            fill_histories(client, claims)
            for name, query in make_queries(claims).items():
                flood = Flood(socket, query, options.rate, options.seconds)
                survived, slowest = measure(client, flood)
                survived_all &= survived
                print(
                    f"{name}: {flood.drain()} answered, slowest renewal {slowest * 1000:.0f} ms, "
                    f"lease {'kept' if survived else 'LOST'}",
                    flush=True,
                )
    return 0 if survived_all else 1


if __name__ == "__main__":
    sys.exit(main())
