"""Compares lessor with etcd, Redis and PostgreSQL on this machine, and prints a table.

All services run at the same time. Each workload is measured on each service in turn, over several rounds, and the
table shows medians, so that noise affects all of them alike. Workers are threads of Python client processes.

  own locks     each worker acquires and releases its own lock, as fast as it can
  new names     the same, with a new name for each pair
  one lock      all workers compete for one lock
  cached lock   lessor's `cached_lock`, which keeps one lease across many pairs
  one node      own locks on a single lessor node, beside Redis, so that each writes to one disk
  CPU µs/pair   the CPU time of all of the service's processes, without the clients
  idle          how much of a core the service needs without clients
  leases kept   the same while it keeps leases alive, over whole renewal periods; ten times as many on lessor alone
  failover      the longest time without a lock when the leader is killed: for one worker, and with waiters in queues
  HTTP          the time of one call on a kept connection: `lessor web` beside etcd's gateway (grant, lock and revoke)
  with a key    an acquire that is safe to retry: with an Idempotency-Key, and on etcd with a lease ID of its choice
  CLI           the time of one command: `lessor lock` and `lessor ls` beside `etcdctl lock` and `etcdctl get`

lessor and etcd write each change to the disks of a majority before they respond. Redis and PostgreSQL are not
replicated here. Redis writes to its own disk (appendfsync always), and loses locks with it. PostgreSQL keeps advisory
locks in memory, and loses them on restart.
"""

import argparse
import json
import statistics
import sys
import tempfile
import time
from contextlib import ExitStack
from itertools import product
from pathlib import Path

from lessor.cli.tables import format_table

from .chart import draw_chart, format_median
from .interfaces import ROWS, measure_call, prepare_calls
from .lockers import CACHED, WITHOUT_WAITING
from .measure import Load, measure_failover, measure_idle, measure_kept, measure_pairs
from .servers import PACKAGES, PROGRAMS, Server, find_missing_programs, run_server

CONTENDERS = 16
"""How many workers compete for one lock."""

PROCESSES = 4
SESSIONS = 100
"""For the larger number of kept leases."""

FAILOVERS = {"failover, ms": Load("failover", 1), "failover with waiters, ms": Load("queued", 4)}

ONE_NODE_RIVAL = "Redis"
RIVALS = ("etcd", ONE_NODE_RIVAL)
"""The services for which the table has a ratio."""

Results = dict[str, dict[str, list[float]]]
"""Samples by workload and service."""


def parse_arguments(arguments: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="make bench ARGS=…", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--rounds", type=int, default=3, help="how many times each workload is measured (default 3)")
    parser.add_argument("--seconds", type=float, default=4, help="duration of each measurement (default 4)")
    parser.add_argument(
        "--workers", type=lambda text: [int(word) for word in text.split(",")], default=[1, 16, 64, 256], metavar="LIST"
    )
    parser.add_argument("--kept", type=int, default=10_000, metavar="N", help="leases to keep alive (default 10000)")
    parser.add_argument("--failovers", type=int, default=3, metavar="N", help="leaders to kill (default 3)")
    part = parser.add_mutually_exclusive_group()
    part.add_argument("--one-node", action="store_true", help="only compare a single node with Redis")
    part.add_argument("--interfaces", action="store_true", help="only compare HTTP and the CLI with etcd")
    parser.add_argument("--baseline", metavar="COMMIT", help="also measure lessor as it was at this commit")
    parser.add_argument("--directory", type=Path, help="data directory, on a real disk (default: temporary)")
    parser.add_argument("--json", action="store_true", help="print every measured value as JSON")
    parser.add_argument("--picture", type=Path, metavar="FILE", help="draw the table as an SVG or PNG file")
    options = parser.parse_args(arguments)
    if options.directory and not options.directory.is_dir():
        parser.error(f"--directory must be an existing directory, got {str(options.directory)!r}")
    if min(options.rounds, options.seconds, *options.workers) <= 0 or min(options.kept, options.failovers) < 0:
        parser.error("numbers must be positive; --kept and --failovers may be 0")
    return options


def list_own_loads(workers: list[int]) -> dict[str, Load]:
    return {f"own locks, {count} worker{'s' * (count > 1)}": Load("own", count) for count in workers}


def list_loads(workers: list[int]) -> dict[str, Load]:
    """Return the workloads whose throughput is measured, by title."""
    some = min(CONTENDERS, max(workers))
    few = max(1, some // PROCESSES)
    return {
        **list_own_loads(workers),
        f"new names, {some} workers": Load("new", some),
        f"own locks, {PROCESSES} processes of {some} workers": Load("own", some, PROCESSES),
        f"one lock, {some} workers": Load("contended", some),
        f"one lock, {PROCESSES} processes of {few} workers": Load("contended", few, PROCESSES),
        "own lock, 1 worker, release(wait=False)": Load("own", 1, client=WITHOUT_WAITING),
        "cached lock, 1 worker": Load("own", 1, client=CACHED),
        f"cached lock, {PROCESSES} processes of {few} workers": Load("contended", few, PROCESSES, client=CACHED),
    }


def compare(options: argparse.Namespace, names: list[str], directory: Path) -> Results:
    """Run all workloads, logging each sample to stderr."""
    results: Results = {}

    def record(workload: str, name: str, value: float) -> None:
        results.setdefault(workload, {}).setdefault(name, []).append(value)
        print(f"{workload}: {name} {value:.4g}", file=sys.stderr, flush=True)

    def list_rounds(servers: list[Server]) -> list[list[Server]]:
        firsts = [number % len(servers) for number in range(options.rounds)]
        return [servers[first:] + servers[:first] for first in firsts]

    def record_pairs(servers: list[Server], loads: dict[str, Load]) -> None:
        for order in list_rounds(servers):
            for title, load in loads.items():
                for server in servers[:1] if load.client else order:
                    rate, cpu_us = measure_pairs(server, load, options.seconds)
                    record(f"{title}, pairs/s", server.name, rate)
                    record(f"{title}, CPU µs/pair", server.name, cpu_us)

    def record_kept(title: str, servers: list[Server], load: Load) -> None:
        for name, cores, client_cores in measure_kept(servers, load, options.rounds):
            record(f"{title}, cores", name, cores)
            record(f"{title}, client's cores", name, client_cores)

    replicated = [name for name in names if name == "etcd" or name not in PROGRAMS]
    if not options.one_node:
        with ExitStack() as stack:
            servers = [stack.enter_context(run_server(name, directory / f"calls-{name}")) for name in replicated]
            calls = {server: stack.enter_context(prepare_calls(server)) for server in servers}
            for order, title in product(list_rounds(servers), ROWS):
                for server in order:
                    if title in calls[server]:
                        record(f"{title}, ms", server.name, measure_call(calls[server][title], options.seconds))
    if options.interfaces:
        return results
    with ExitStack() as stack:
        single = [name for name in names if name not in PROGRAMS or name == ONE_NODE_RIVAL]
        servers = [stack.enter_context(run_server(name, directory / f"one-{name}", nodes=1)) for name in single]
        record_pairs(servers, {f"one node, {title}": load for title, load in list_own_loads(options.workers).items()})
    if options.one_node:
        return results
    with ExitStack() as stack:
        servers = [stack.enter_context(run_server(name, directory / name)) for name in names]
        time.sleep(options.seconds)  # the work of starting does not count
        for _ in range(options.rounds):
            for name, cores in measure_idle(servers, options.seconds).items():
                record("idle, cores", name, cores)
        record_pairs(servers, list_loads(options.workers))
        if options.kept:
            record_kept(f"{options.kept} leases kept", servers, Load("kept", options.kept))
    if options.kept:
        with run_server("lessor", directory / "sessions") as server:
            load = Load("kept", 10 * options.kept, sessions=SESSIONS)
            record_kept(f"{load.size} leases kept in {SESSIONS} sessions", [server], load)
    for number in range(options.failovers):
        for name in replicated:
            for title, load in FAILOVERS.items():
                record(title, name, measure_failover(name, directory / f"{name}-{load.workload}-{number}", load))
    return results


def summarize(results: Results, names: list[str]) -> dict[str, dict[str, float | None]]:
    """Return the medians by workload and service, with the throughputs first."""
    return {
        workload: {name: statistics.median(samples[name]) if name in samples else None for name in names}
        for workload, samples in sorted(results.items(), key=lambda item: not item[0].endswith("pairs/s"))
    }


def format_ratio(workload: str, ours: float | None, theirs: float | None) -> str:
    """Format the factor by which lessor outperforms another service."""
    if ours is None or theirs is None:
        return "-"
    more, less = (ours, theirs) if workload.endswith("pairs/s") else (theirs, ours)
    return f"{more / max(less, 1e-9):.2f}"


def is_charted(title: str) -> bool:
    """Return whether a row compares like with like. The cached lock and `release(wait=False)` do less work."""
    return not any(words in title for words in ("cached", "wait=False", "CPU", "client", "sessions"))


def main(arguments: list[str]) -> int:
    """Compare the services that are installed."""
    options = parse_arguments(arguments)
    wanted = [ONE_NODE_RIVAL] if options.one_node else ["etcd"] if options.interfaces else list(PROGRAMS)
    missing = {name: program for name, program in find_missing_programs().items() if name in wanted}
    for name, program in missing.items():
        print(f"{name} is left out: there is no program {program!r} on PATH ({PACKAGES})", file=sys.stderr)
    names = ["lessor", *filter(None, [options.baseline]), *(name for name in wanted if name not in missing)]
    with tempfile.TemporaryDirectory(prefix="lessor-compare-", dir=options.directory) as directory:
        results = compare(options, names, Path(directory))
    rows = summarize(results, names)
    if options.json:
        print(json.dumps(results, indent=2))
    else:
        rivals = [name for name in RIVALS if name in names]
        header = ["MEDIANS", *names, *(f"lessor : {name}" for name in rivals)]
        cells = [
            [workload, *map(format_median, medians.values())]
            + [format_ratio(workload, medians["lessor"], medians[name]) for name in rivals]
            for workload, medians in rows.items()
        ]
        print(format_table(header, cells, header))
    if options.picture:
        charted = [(title, list(medians.values())) for title, medians in rows.items() if is_charted(title)]
        draw_chart(options.picture, names, charted)
        print(f"wrote {options.picture}", file=sys.stderr)
    return 0


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except KeyboardInterrupt:
        sys.exit(130)
