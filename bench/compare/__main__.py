"""Compares lessor with etcd, Redis and PostgreSQL on this machine, and prints a table.

All services run at the same time. Each workload is measured on one after the other, in several rounds, and the table
shows medians, so that a noisy machine disturbs all of them alike. The clients are threads of one Python process.

  own locks     each worker acquires and releases its own lock, as fast as it can
  one lock      all workers compete for one lock
  leases kept   how much of a core the service needs to keep many leases alive
  failover      the longest time without a lock when the leader is killed: for one worker, and with waiters in queues

lessor and etcd write each change to the disks of a majority before they answer. Redis and PostgreSQL are not
replicated here. Redis writes to its own disk (appendfsync always), and loses locks with it. PostgreSQL keeps advisory
locks in memory, and loses them with a restart.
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

from lessor.cli.output import table

from ..processes import cpu_s
from .lockers import WITHOUT_WAITING
from .picture import draw
from .servers import PACKAGES, PROGRAMS, Server, missing, started

RIVALS = 16
"""How many workers compete for one lock."""

KEPT_TTL_S = 30
KEPT_SECONDS = 12
"""Longer than a third of the ttl, so each lease is renewed while it is measured."""

REPLICATED = ("lessor", "etcd")
FAILOVERS = (("failover, ms", "failover", 1), ("failover with waiters, ms", "queued", 4))
FAILOVER_SECONDS = 6.0
KILL_AFTER_S = 1.0
END_S = 120

Results = dict[str, dict[str, list[float]]]
"""The measured values of each workload and service."""


def options_of(arguments: list[str]) -> argparse.Namespace:
    """Read the command line."""
    parser = argparse.ArgumentParser(
        prog="make bench ARGS=…", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--rounds", type=int, default=3, help="how often each workload is measured (default 3)")
    parser.add_argument("--seconds", type=float, default=4, help="how long each time (default 4)")
    parser.add_argument(
        "--workers", type=lambda text: [int(word) for word in text.split(",")], default=[1, 16, 64, 256], metavar="LIST"
    )
    parser.add_argument("--kept", type=int, default=10_000, metavar="N", help="leases to keep alive (default 10000)")
    parser.add_argument("--failovers", type=int, default=3, metavar="N", help="leaders to kill (default 3)")
    parser.add_argument("--directory", type=Path, help="where the data go: a disk, not memory (default: a temporary)")
    parser.add_argument("--json", action="store_true", help="print every measured value as JSON")
    parser.add_argument("--picture", type=Path, metavar="FILE", help="draw the table as an SVG or PNG file")
    options = parser.parse_args(arguments)
    if options.directory and not options.directory.is_dir():
        parser.error(f"--directory must be an existing directory, got {str(options.directory)!r}")
    if min(options.rounds, options.seconds, *options.workers) <= 0 or min(options.kept, options.failovers) < 0:
        parser.error("numbers must be positive; --kept and --failovers may be 0")
    return options


@contextmanager
def client(
    server: Server, workload: str, count: int, seconds: float, kind: str = ""
) -> Iterator["subprocess.Popen[str]"]:
    """Run a client process, which has connected and waits for its start. `kind`: if it is not the usual one."""
    words = [",".join(server.endpoints), workload, str(count), str(seconds)]
    command = [sys.executable, "-m", f"{__package__}.load", str(os.getpid()), kind or server.name, *words]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout is not None
            if process.stdout.readline() != "ready\n":
                raise SystemExit(f"the client of {server.name} has failed; its message is above")
            yield process
        finally:
            process.kill()


def result_of(process: "subprocess.Popen[str]") -> dict[str, float]:
    """Let a client begin, and return its result."""
    found: dict[str, float] = json.loads(process.communicate("\n", timeout=END_S)[0])
    return found


def measure(server: Server, workload: str, count: int, seconds: float, kind: str = "") -> float:
    """Return the pairs of acquire and release a second."""
    with client(server, workload, count, seconds, kind) as process:
        result = result_of(process)
    if result["failed"]:
        print(f"{server.name}, {workload}, {count} workers: {result['failed']:g} requests failed", file=sys.stderr)
    return result["pairs"] / seconds


def cores_for_kept(server: Server, count: int) -> float:
    """Return how much of a core the service needs while a client keeps this many leases."""
    with client(server, "kept", count, KEPT_TTL_S):
        before = sum(map(cpu_s, server.pids))
        time.sleep(KEPT_SECONDS)
        return (sum(map(cpu_s, server.pids)) - before) / KEPT_SECONDS


def failover_ms(name: str, directory: Path, workload: str, workers: int) -> float:
    """Return the longest time without a grant of some lock, while the leader of a new cluster is killed."""
    with started(name, directory) as server, client(server, workload, workers, FAILOVER_SECONDS) as process:
        threading.Timer(KILL_AFTER_S, server.kill_leader).start()
        return result_of(process)["gap_s"] * 1000


def compare(options: argparse.Namespace, names: list[str], directory: Path) -> Results:
    """Measure everything, and say on stderr what is being measured."""
    results: Results = {}

    def note(workload: str, name: str, value: float) -> None:
        results.setdefault(workload, {}).setdefault(name, []).append(value)
        print(f"{workload}: {name} {value:.4g}", file=sys.stderr, flush=True)

    with ExitStack() as stack:
        servers = [stack.enter_context(started(name, directory / name)) for name in names]
        for number in range(options.rounds):
            turns = servers[number % len(servers) :] + servers[: number % len(servers)]
            for workers in options.workers:
                for server in turns:
                    rate = measure(server, "own", workers, options.seconds)
                    note(f"own locks, {workers} workers, pairs/s", server.name, rate)
            rate = measure(servers[0], "own", 1, options.seconds, WITHOUT_WAITING)
            note("own lock, 1 worker, release(wait=False), pairs/s", "lessor", rate)
            rivals = min(RIVALS, max(options.workers))
            for server in turns:
                rate = measure(server, "contended", rivals, options.seconds)
                note(f"one lock, {rivals} workers, pairs/s", server.name, rate)
        for server in servers if options.kept else []:
            note(f"{options.kept} leases kept, cores", server.name, cores_for_kept(server, options.kept))
    for number in range(options.failovers):
        for name in names:
            for title, workload, workers in FAILOVERS if name in REPLICATED else ():
                note(title, name, failover_ms(name, directory / f"{name}-{workload}-{number}", workload, workers))
    return results


def summary(results: Results, names: list[str]) -> list[tuple[str, list[float | None], float | None]]:
    """Return for each workload the medians, and how many times better lessor is than etcd."""
    rows = []
    for workload, found in results.items():
        medians = [statistics.median(found[name]) if name in found else None for name in names]
        ratio = None
        if "etcd" in found:
            ours, theirs = statistics.median(found["lessor"]), statistics.median(found["etcd"])
            ratio = ours / theirs if workload.endswith("pairs/s") else theirs / max(ours, 1e-9)
        rows.append((workload, medians, ratio))
    return rows


def main(arguments: list[str]) -> int:
    """Compare the services that this machine has."""
    options = options_of(arguments)
    absent = missing()
    for name, program in absent.items():
        print(f"{name} is left out: there is no program {program!r} on PATH ({PACKAGES})", file=sys.stderr)
    names = ["lessor", *(name for name in PROGRAMS if name not in absent)]
    with tempfile.TemporaryDirectory(prefix="lessor-compare-", dir=options.directory) as directory:
        results = compare(options, names, Path(directory))
    rows = summary(results, names)
    if options.json:
        print(json.dumps(results, indent=2))
    else:
        header = ["MEDIANS", *names, *(["lessor : etcd"] if "etcd" in names else [])]
        cells = [
            [workload, *("-" if value is None else f"{value:,.4g}" for value in medians)]
            + ["-" if ratio is None else f"{ratio:.2f}"] * ("etcd" in names)
            for workload, medians, ratio in rows
        ]
        print(table(header, cells, header))
    if options.picture:
        draw(options.picture, names, [(workload, medians) for workload, medians, _ in rows])
        print(f"wrote {options.picture}", file=sys.stderr)
    return 0


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except KeyboardInterrupt:
        sys.exit(130)
