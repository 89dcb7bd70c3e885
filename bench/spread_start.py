"""Measures what the start of many replicas of one spread costs, and how long it makes another client wait.

The cluster has three nodes. As in `python -m bench.spread rest`, the replicas use asyncio and share a few processes,
but each has its own client. The processes are started at once, or evenly over some seconds. A bystander in a process of
its own takes and releases an unrelated lock 20 times a second.

Each row covers the time from the start of the first process until the loads are even and have stayed so for longer than
`settle`. *Even after* ends with the last start of a handler. The run fails if two handlers of a shard have overlapped.
"""

import argparse
import json
import os
import subprocess
import sys
import time
from dataclasses import asdict

from .bystander import run_bystander_process
from .fleet import Fleet
from .spread import MARGIN_S, read_meters, run_cluster, run_fleet


def start_replicas(fleet: Fleet, replicas: int, processes: int, seconds: float) -> None:
    """Unlike `Fleet.start`, do not wait for them to join. That would space them out, and add queries of its own."""
    names = [f"replica-{number}" for number in range(replicas)]
    program = f"from {__package__}.replica import main; main()"
    command = [sys.executable, "-c", program, str(os.getpid()), json.dumps(asdict(fleet.job))]
    for number in range(processes):
        time.sleep(seconds / (processes - 1) if number else 0)
        share = names[number::processes]
        fleet.processes |= dict.fromkeys(share, subprocess.Popen([*command, *share]))


def measure(options: argparse.Namespace, seconds: float) -> str:
    with run_cluster() as cluster, run_fleet(cluster, options.shards, options.ttl, options.settle) as fleet:
        leader = cluster.wait_for_leader()
        with run_bystander_process(cluster.endpoints) as waits:
            before = read_meters(cluster, leader, fleet)
            start_replicas(fleet, options.replicas, min(options.processes, options.replicas), seconds)
            fleet.wait_until_even(quiet_s=options.settle + MARGIN_S)
            after = read_meters(cluster, leader, fleet)
        note = "" if cluster.wait_for_leader() == leader else " (the leader changed)"
    _, requests, leader_s, replicas_s = [last - first for first, last in zip(before, after, strict=True)]
    even_s = max(run.began for run in fleet.runs) - before[0]
    return (
        f"| {f'Over {seconds:g} s' if seconds else 'At once'}{note} | {waits.longest_s:.2f} s | {even_s:.1f} s "
        f"| {len(fleet.runs):,} | {requests:,.0f} | {leader_s:.1f} s | {replicas_s:.1f} s |"
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--shards", type=int, default=10_000)
    parser.add_argument("--replicas", type=int, default=100)
    parser.add_argument("--processes", type=int, default=4)
    parser.add_argument("--over", type=float, nargs="+", default=[0, 10], help="the seconds over which they start")
    parser.add_argument("--ttl", type=float, default=30)
    parser.add_argument("--settle", type=float, default=5)
    options = parser.parse_args()
    print("| Start | Longest wait | Even after | Handler starts | Leader's requests | Leader's CPU | Replicas' CPU |")
    print("|---|---|---|---|---|---|---|")
    for seconds in options.over:
        print(measure(options, seconds), flush=True)


if __name__ == "__main__":
    main()
