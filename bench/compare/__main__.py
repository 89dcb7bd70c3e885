"""Compares lessor with etcd, Redis and PostgreSQL on this machine, and prints a table.

All services run at the same time. Each workload is measured on each service in turn, over several rounds, and the
table shows medians, so that noise affects all of them alike. The clients are threads of one Python process.

  own locks     each worker acquires and releases its own lock, as fast as it can
  one lock      all workers compete for one lock
  leases kept   how much of a core the service needs to keep many leases alive
  failover      the longest time without a lock when the leader is killed: for one worker, and with waiters in queues

lessor and etcd write each change to the disks of a majority before they respond. Redis and PostgreSQL are not
replicated here. Redis writes to its own disk (appendfsync always), and loses locks with it. PostgreSQL keeps advisory
locks in memory, and loses them on restart.
"""

import argparse
import json
import os
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from lessor.cli.tables import format_table

from ..processes import cpu_s
from .chart import draw_chart
from .lockers import WITHOUT_WAITING
from .servers import PACKAGES, PROGRAMS, Server, find_missing_programs, run_server

CONTENDERS = 16
"""How many workers compete for one lock."""

KEPT_TTL_S = 30
KEPT_SECONDS = 12
"""Longer than a third of the ttl, so every lease is renewed during the measurement."""

REPLICATED = ("lessor", "etcd")
FAILOVERS = (("failover, ms", "failover", 1), ("failover with waiters, ms", "queued", 4))
FAILOVER_SECONDS = 6.0
KILL_AFTER_S = 1.0
CLIENT_TIMEOUT_S = 120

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
    parser.add_argument("--directory", type=Path, help="data directory, on a real disk (default: temporary)")
    parser.add_argument("--json", action="store_true", help="print every measured value as JSON")
    parser.add_argument("--picture", type=Path, metavar="FILE", help="draw the table as an SVG or PNG file")
    options = parser.parse_args(arguments)
    if options.directory and not options.directory.is_dir():
        parser.error(f"--directory must be an existing directory, got {str(options.directory)!r}")
    if min(options.rounds, options.seconds, *options.workers) <= 0 or min(options.kept, options.failovers) < 0:
        parser.error("numbers must be positive; --kept and --failovers may be 0")
    return options


@contextmanager
def run_client(
    server: Server, workload: str, count: int, seconds: float, kind: str = ""
) -> Iterator["subprocess.Popen[str]"]:
    """Yield a connected client process that awaits its start signal. `kind` overrides the default client."""
    arguments = [",".join(server.endpoints), workload, str(count), str(seconds)]
    command = [sys.executable, "-m", f"{__package__}.load", str(os.getpid()), kind or server.name, *arguments]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout is not None
            if process.stdout.readline() != "ready\n":
                raise SystemExit(f"the {server.name} client failed; see its output above")
            yield process
        finally:
            process.kill()


def collect_result(process: "subprocess.Popen[str]") -> dict[str, float]:
    """Start a client's workload and return its result."""
    return json.loads(process.communicate("\n", timeout=CLIENT_TIMEOUT_S)[0])


def measure(server: Server, workload: str, count: int, seconds: float, kind: str = "") -> float:
    """Return the throughput in acquire/release pairs per second."""
    with run_client(server, workload, count, seconds, kind) as process:
        result = collect_result(process)
    if result["failed"]:
        print(f"{server.name}, {workload}, {count} workers: {result['failed']:g} requests failed", file=sys.stderr)
    return result["pairs"] / seconds


def cores_for_kept(server: Server, count: int) -> float:
    """Return the CPU cores that the service uses while a client keeps `count` leases alive."""
    with run_client(server, "kept", count, KEPT_TTL_S):
        before = sum(map(cpu_s, server.pids))
        time.sleep(KEPT_SECONDS)
        return (sum(map(cpu_s, server.pids)) - before) / KEPT_SECONDS


def failover_ms(name: str, directory: Path, workload: str, workers: int) -> float:
    """Kill the leader of a new cluster, and return the longest gap between grants of any lock."""
    with run_server(name, directory) as server, run_client(server, workload, workers, FAILOVER_SECONDS) as process:
        threading.Timer(KILL_AFTER_S, server.kill_leader).start()
        return collect_result(process)["gap_s"] * 1000


def compare(options: argparse.Namespace, names: list[str], directory: Path) -> Results:
    """Run all workloads, logging each sample to stderr."""
    results: Results = {}

    def record(workload: str, name: str, value: float) -> None:
        results.setdefault(workload, {}).setdefault(name, []).append(value)
        print(f"{workload}: {name} {value:.4g}", file=sys.stderr, flush=True)

    with ExitStack() as stack:
        servers = [stack.enter_context(run_server(name, directory / name)) for name in names]
        for number in range(options.rounds):
            order = servers[number % len(servers) :] + servers[: number % len(servers)]
            for workers in options.workers:
                for server in order:
                    rate = measure(server, "own", workers, options.seconds)
                    record(f"own locks, {workers} workers, pairs/s", server.name, rate)
            rate = measure(servers[0], "own", 1, options.seconds, WITHOUT_WAITING)
            record("own lock, 1 worker, release(wait=False), pairs/s", "lessor", rate)
            contenders = min(CONTENDERS, max(options.workers))
            for server in order:
                rate = measure(server, "contended", contenders, options.seconds)
                record(f"one lock, {contenders} workers, pairs/s", server.name, rate)
        for server in servers if options.kept else []:
            record(f"{options.kept} leases kept, cores", server.name, cores_for_kept(server, options.kept))
    for number in range(options.failovers):
        for name in names:
            for title, workload, workers in FAILOVERS if name in REPLICATED else ():
                record(title, name, failover_ms(name, directory / f"{name}-{workload}-{number}", workload, workers))
    return results


def summarize(results: Results, names: list[str]) -> list[tuple[str, list[float | None], float | None]]:
    """Return each workload's medians, and the factor by which lessor outperforms etcd."""
    rows = []
    for workload, samples in results.items():
        medians = [statistics.median(samples[name]) if name in samples else None for name in names]
        ratio = None
        if "etcd" in samples:
            ours, theirs = statistics.median(samples["lessor"]), statistics.median(samples["etcd"])
            ratio = ours / theirs if workload.endswith("pairs/s") else theirs / max(ours, 1e-9)
        rows.append((workload, medians, ratio))
    return rows


def main(arguments: list[str]) -> int:
    """Compare the services that are installed."""
    options = parse_arguments(arguments)
    missing = find_missing_programs()
    for name, program in missing.items():
        print(f"{name} is left out: there is no program {program!r} on PATH ({PACKAGES})", file=sys.stderr)
    names = ["lessor", *(name for name in PROGRAMS if name not in missing)]
    with tempfile.TemporaryDirectory(prefix="lessor-compare-", dir=options.directory) as directory:
        results = compare(options, names, Path(directory))
    rows = summarize(results, names)
    if options.json:
        print(json.dumps(results, indent=2))
    else:
        header = ["MEDIANS", *names, *(["lessor : etcd"] if "etcd" in names else [])]
        cells = [
            [workload, *("-" if value is None else f"{value:,.4g}" for value in medians)]
            + ["-" if ratio is None else f"{ratio:.2f}"] * ("etcd" in names)
            for workload, medians, ratio in rows
        ]
        print(format_table(header, cells, header))
    if options.picture:
        draw_chart(options.picture, names, [(workload, medians) for workload, medians, _ in rows])
        print(f"wrote {options.picture}", file=sys.stderr)
    return 0


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except KeyboardInterrupt:
        sys.exit(130)
