"""Measures how long clients stall while many leases expire.

    python -m bench.mass_expiry [--claims 60000] [--seconds 300]

First it measures a learner in isolation: its longest single write after all claims change at once, which grows with
--claims. Then all the leases of a new cluster expire at the same moment. Expect waits of a few tenths of a second at
most. The program fails if the cluster does, or is not done within --seconds.
"""

import argparse
import gc
import sys
import tempfile
import time
from pathlib import Path

from lessor.core import limits
from lessor.core.ballot import Ballot
from lessor.core.paxos.learner import Learner
from lessor.core.state.machine import StateMachine
from lessor.core.state.records import ClaimRecord, SessionRecord, StateHeader
from lessor.core.wire.codec import encode
from lessor.core.wire.entries import NoOp
from lessor.core.wire.messages import Chosen, SaveSlice, Tick, Vote
from lessor.core.wire.resources import Resource
from lessor.storage.directory import DataDirectory, Identity
from lessor.testing.launcher import ClusterFailed
from lessor.testing.local_cluster import LocalCluster

from .bystander import run_bystander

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


def start_with(state: StateMachine, cluster: LocalCluster, seconds: float) -> None:
    for node in cluster.nodes:
        identity = Identity(cluster.name, node, (1, 2, 3))
        with DataDirectory(cluster.data_dir(node), identity) as data, data.open_lease_tables() as tables:
            tables.replace(state)
    cluster.start()
    cluster.wait_for_leader(seconds)


def measure_expiry(claims: int, directory: Path, seconds: float) -> None:
    """Let all leases expire at once, shortly after the cluster has started."""
    with LocalCluster(3, directory) as cluster:
        start_with(make_state(claims, ends_at_ms=round(QUIET_S * 1000)), cluster, seconds)
        for node in cluster.nodes:
            cluster.wait_until_caught_up(node, seconds)
        with run_bystander(cluster.endpoints) as waits:
            # The client's own lease may be left.
            cluster.wait_until(
                lambda: any(status.held <= 1 for status in cluster.status().responses), "the leases to expire", seconds
            )
        print(f"all leases expired at once: {waits}", flush=True)


def main() -> int:
    """Measure the learner, then the cluster."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--claims", type=int, default=60_000, help="the number of claims (default: 60000)")
    parser.add_argument("--seconds", type=float, default=300, help="how long to wait for the cluster (default: 300)")
    options = parser.parse_args()
    state = make_state(options.claims)
    gc.freeze()  # like a node after its start; otherwise this measures the cycle collector
    with tempfile.TemporaryDirectory(prefix="lessor-bench-") as directory:
        longest_write, total = longest_write_s(state, Path(directory, "alone"))
        print(
            f"all claims changed: saved in {total:.2f} s, at most {longest_write * 1000:.0f} ms at a time", flush=True
        )
        try:
            measure_expiry(options.claims, Path(directory, "expiry"), options.seconds)
        except ClusterFailed as error:
            print(error, file=sys.stderr)
            return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
