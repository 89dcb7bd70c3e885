"""Measures how `spread` moves shards when replicas come and go, and what it costs at rest. Both use three nodes.

`python -m bench.spread moves` starts a new spread for each event. Every replica is a process with a thread for each of
its shards. The one that is stopped or killed is the planner, so its role has to move too. A *move* is any start of
a handler, other than a shard's first, from the event until the loads are even and have stayed so for longer than
`settle`. A shard is *unowned* from the end of one handler, or the kill of its process, to the start of the next. The
table has the worst of all rounds.

`python -m bench.spread rest` counts the requests that the leader answers, and the CPU time, while no shard moves. The
replicas use asyncio and share a few processes, but each has its own client.

Both fail if two handlers of a shard have overlapped.
"""

import argparse
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from uuid import uuid4

from lessor.client.ops.status import query_status
from lessor.testing.local_cluster import LocalCluster

from .fleet import TIMEOUT_S, Fleet
from .handovers import count_minimum_moves, find_gaps
from .processes import cpu_s
from .replica import Job

MARGIN_S = 1.0
"""Added to `settle`, so that a replica has had the time to act on its end."""

POLL_SPACING_S = 1.0
"""How far apart the replicas start, and so call their functions, if the list changes."""

CRASHES, CRASH_INTERVAL_S = 6, 10.0
"""A crash loop. Each replica outlives the default `settle`, and the loop outlasts the default `ttl`."""


def stop_planner(fleet: Fleet) -> None:
    fleet.terminate(fleet.find_planner())


def kill_planner(fleet: Fleet) -> None:
    fleet.kill(fleet.find_planner())


def replace_planner(fleet: Fleet) -> None:
    kill_planner(fleet)
    fleet.start()


def crash_in_a_loop(fleet: Fleet) -> None:
    replace_planner(fleet)
    for _ in range(CRASHES - 1):
        time.sleep(CRASH_INTERVAL_S)
        fleet.kill(list(fleet.processes)[-1])
        fleet.start()


def replace_shards(fleet: Fleet) -> None:
    count = fleet.job.shards // 5
    fleet.set_shards(range(count, count + fleet.job.shards))


def deploy_new_first(fleet: Fleet) -> None:
    for old in list(fleet.processes):
        fleet.start()
        fleet.terminate(old)


def deploy_slowly(fleet: Fleet) -> None:
    for old in list(fleet.processes):
        fleet.start()
        fleet.wait_until_even()
        fleet.terminate(old)


def deploy_old_first(fleet: Fleet) -> None:
    for old in list(fleet.processes):
        fleet.terminate(old)
        fleet.start()


@dataclass(frozen=True, slots=True)
class Event:
    label: str
    cause: Callable[[Fleet], None]
    replicas: int = 3  # before the event
    has_session_dir: bool = False
    has_table: bool = False


EVENTS = {
    "join": Event("A third replica joins", Fleet.start, replicas=2),
    "sigterm": Event("SIGTERM to one of three", stop_planner),
    "kill": Event("`kill -9` of one of three", kill_planner),
    "kill-with-directory": Event("The same with a session directory", kill_planner, has_session_dir=True),
    "replace": Event("`kill -9` of one of three, which is replaced at once", replace_planner),
    "crash-loop": Event(f"One of three crashes {CRASHES} times, {CRASH_INTERVAL_S:g} s apart", crash_in_a_loop),
    "list": Event("A fifth of the list is replaced", replace_shards, has_table=True),
    "deploy": Event("Deploy of three, each stopped once its successor has joined", deploy_new_first),
    "deploy-slowly": Event("The same, but stopped only after `settle`", deploy_slowly),
    "deploy-old-first": Event("The same, but stopped before its successor starts", deploy_old_first),
}


@dataclass(frozen=True, slots=True)
class Outcome:
    moves: int
    minimum: int
    unowned_s: float


@contextmanager
def run_fleet(
    cluster: LocalCluster,
    shards: int,
    ttl: float | None,
    settle: float,
    *,
    has_session_dir: bool = False,
    has_table: bool = False,
) -> Iterator[Fleet]:
    """Yield a spread without replicas, and check at the end that none of its handlers have overlapped."""
    with TemporaryDirectory() as folder:
        session_dir = str(Path(folder, "sessions")) if has_session_dir else ""
        log, table = str(Path(folder, "handlers.log")), str(Path(folder, "table.json")) if has_table else ""
        job = Job(cluster.endpoints, uuid4().hex, shards, ttl, settle, session_dir, log, table)
        with closing(Fleet(job)) as fleet:
            yield fleet
    for run, gap_s in find_gaps(fleet.runs):
        if gap_s < 0:
            raise RuntimeError(f"{run.replica} began shard {run.shard} {-gap_s:.3f} s before another handler ended")


@contextmanager
def run_cluster() -> Iterator[LocalCluster]:
    with LocalCluster(3) as cluster:
        cluster.start()
        cluster.wait_for_leader()
        yield cluster


def measure_event(cluster: LocalCluster, event: Event, shards: int, ttl: float, settle: float) -> Outcome:
    with run_fleet(
        cluster, shards, ttl, settle, has_session_dir=event.has_session_dir, has_table=event.has_table
    ) as fleet:
        for _ in range(event.replicas):
            fleet.start()
            time.sleep(POLL_SPACING_S if event.has_table else 0)
        fleet.wait_until_even(quiet_s=settle + MARGIN_S)
        owners, since = fleet.owners, time.monotonic()
        event.cause(fleet)
        fleet.wait_until_even(quiet_s=settle + MARGIN_S)
        gaps_s = [gap_s for run, gap_s in find_gaps(fleet.runs) if run.began > since]
        loads = Counter(replica for shard, replica in owners.items() if shard in fleet.shards)
        minimum = count_minimum_moves(loads, fleet.processes, added=len(fleet.shards - owners.keys()))
        return Outcome(len(gaps_s), minimum, max(gaps_s, default=0.0))


def report_moves(options: argparse.Namespace) -> None:
    print("| Event | Shards | Moves | Minimum | Longest time unowned |\n|---|---|---|---|---|")
    for shards in options.shards:
        for event in [EVENTS[name] for name in options.events]:
            with run_cluster() as cluster:  # a new one, without the leases of the replicas that were killed before
                outcomes = [
                    measure_event(cluster, event, shards, options.ttl, options.settle) for _ in range(options.rounds)
                ]
            worst = max(outcomes, key=lambda outcome: outcome.moves - outcome.minimum)
            unowned_s = max(outcome.unowned_s for outcome in outcomes)
            cells = f"{shards:,} | {worst.moves:,} | {worst.minimum:,} | {unowned_s:.2f} s"
            print(f"| {event.label} | {cells} |", flush=True)


def read_meters(cluster: LocalCluster, leader: int, fleet: Fleet) -> tuple[float, ...]:
    """Return the time, the leader's responses, and the CPU time of the leader and of all replicas."""
    (status,) = query_status([cluster.endpoint_of[leader]], TIMEOUT_S).responses
    replicas_s = sum(cpu_s(process.pid) for process in set(fleet.processes.values()))
    return time.monotonic(), status.counter("requests_answered"), cpu_s(cluster.pid(leader)), replicas_s


def report_rest(options: argparse.Namespace) -> None:
    print("| `ttl` | Requests per second | Leader's CPU | All replicas' CPU | Moves |\n|---|---|---|---|---|")
    share, extra = divmod(options.replicas, options.processes)
    for ttl in (options.ttl, None):
        with run_cluster() as cluster, run_fleet(cluster, options.shards, ttl, options.settle) as fleet:
            for number in range(min(options.processes, options.replicas)):
                fleet.start(share + (number < extra))
            fleet.wait_until_even(quiet_s=options.settle + MARGIN_S)
            leader, runs = cluster.wait_for_leader(), len(fleet.runs)
            before = read_meters(cluster, leader, fleet)
            time.sleep(options.seconds)
            after = read_meters(cluster, leader, fleet)
            fleet.wait_until_even()
        seconds, *amounts = [last - first for first, last in zip(before, after, strict=True)]
        requests, leader_cpu, replicas_cpu = [amount / seconds for amount in amounts]
        cells = f"{requests:.0f} | {leader_cpu:.1%} | {replicas_cpu:.1%} | {len(fleet.runs) - runs}"
        print(f"| {ttl and f'{ttl:g} s'} | {cells} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    commands = parser.add_subparsers(required=True)
    moves = commands.add_parser("moves")
    moves.add_argument("--shards", type=int, nargs="+", default=[12, 1000])
    moves.add_argument("--events", choices=EVENTS, nargs="+", default=list(EVENTS))
    moves.add_argument("--rounds", type=int, default=2)
    rest = commands.add_parser("rest")
    rest.add_argument("--shards", type=int, default=10_000)
    rest.add_argument("--replicas", type=int, default=100)
    rest.add_argument("--processes", type=int, default=4)
    rest.add_argument("--seconds", type=float, default=30, help="the length of each measurement")
    for command, report in ((moves, report_moves), (rest, report_rest)):
        command.add_argument("--ttl", type=float, default=30)
        command.add_argument("--settle", type=float, default=5)
        command.set_defaults(report=report)
    options = parser.parse_args()
    options.report(options)


if __name__ == "__main__":
    main()
