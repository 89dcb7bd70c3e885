"""`lessor bench`: measure the throughput and latency of acquiring and releasing leases."""

import argparse
import json
import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any, Final

from ....client.errors import Unavailable
from ....client.ops.status import query_status
from ....client.runtime.interpreter import build_command, build_environment
from ....core import limits
from ....core.errors import LessorError
from ....platforms.fd_limits import ensure_fd_limit
from ....platforms.posix import require_posix
from ....testing.local_cluster import LocalCluster
from ... import exit_codes
from ...errors import require_server
from ...options import add_json, endpoint_list, positive_duration, positive_int, positive_int_list
from ...output import print_json
from ...parser import Commands, Parser, env_var_for
from ...tables import GAP
from ...tempdir import temporary_directory

SUMMARY = "Measure how fast leases are acquired and released. Each worker uses its own lease."
NOTES = """
By default the command starts a cluster on this machine, measures it, and removes it along with its data. To measure an
existing service, use --endpoints; the load goes to the namespace `bench`. LESSOR_ENDPOINTS is ignored, so that you
cannot put load on a live service by accident.

Workers are threads that share one client. With --processes, each process has its own client. Every acquire and release
waits for a majority to write it to disk, so disk speed matters. Do not benchmark on a tmpfs.

  PAIRS/S           acquire/release pairs per second
  P50 ms, P99 ms    median and 99th percentile of the acquire latency
  BATCH             mean number of commands per log entry
  CPU               100% is one core; * marks the leader

"""
EXAMPLES = """
lessor bench
lessor bench --workers 1,16,64,256 --processes 2 --directory /var/tmp
lessor bench --endpoints tcp://h1:7411,tcp://h2:7411,tcp://h3:7411 --json
"""

EXIT_TIMEOUT_S: Final = 30.0
PIPES_PER_CLIENT: Final = 3


class BenchFailed(LessorError):
    """A client process failed."""


@dataclass(slots=True)
class BenchResult:
    """The result of one run, as printed by `--json`. A `cpu` value of 1.0 means that one core was fully used."""

    workers: int
    pairs_per_s: float
    acquire_p50_ms: float
    acquire_p99_ms: float
    errors: int
    leader: int
    mean_batch: float | None
    cpu: dict[str, float] = field(default_factory=dict)


def register(commands: Commands[Parser]) -> None:
    parser = commands.add_parser(
        "bench",
        help="measure throughput and latency",
        summary=SUMMARY,
        notes=NOTES,
        examples=EXAMPLES,
        codes="0 1 2 74 121 128+N",
        failure="a request failed",
    )
    parser.option(
        "--workers",
        env=True,
        metavar="LIST",
        parse=positive_int_list,
        default="1,16,64",
        help="worker counts to measure, one run each",
    )
    parser.option("--seconds", env=True, parse=positive_duration, default="5s", help="the duration of each run")
    parser.option(
        "--processes", env=True, parse=positive_int, default=1, help="spread the workers over N client processes"
    )
    parser.option(
        "--nodes", env=True, metavar="N", parse=_parse_node_count, default=3, help="the size of the local cluster"
    )
    parser.option(
        "--directory",
        env=True,
        metavar="DIR",
        parse=_parse_directory,
        default_text="the system's temporary directory",
        help="an existing directory for the local cluster's data",
    )
    parser.option("--endpoints", parse=endpoint_list, help="measure this service instead of starting a cluster")
    parser.switch("--secure", env=True, help="encrypt the local cluster's connections")
    add_json(parser)
    parser.set_defaults(run=run, parser=parser)


def run(options: argparse.Namespace) -> int:
    require_posix("this command")
    ensure_fd_limit(PIPES_PER_CLIENT * min(options.processes, max(options.workers)), "the client processes")
    with _open_service(options) as (endpoints, node_pids, directory):
        filesystem = _filesystem_type(directory) if directory else None
        if not options.json:
            print(
                f"measuring {_describe_service(options, filesystem)}; "
                f"{options.processes} client process{'' if options.processes == 1 else 'es'}, "
                f"{options.seconds:g} s per run",
                flush=True,
            )
        results = []
        for workers in options.workers:
            results.append(_measure(endpoints, node_pids, workers, min(workers, options.processes), options.seconds))
            if not options.json:
                _print_result(results[-1], with_header=len(results) == 1)
    if options.json:
        print_json(
            {
                "endpoints": options.endpoints,
                "nodes": options.nodes if directory else None,
                "filesystem": filesystem,
                "processes": options.processes,
                "seconds": options.seconds,
                "runs": [asdict(result) for result in results],
            }
        )
    return exit_codes.FAILED if any(result.errors for result in results) else exit_codes.OK


def _parse_node_count(text: str) -> int:
    count = positive_int(text)
    if count > limits.NODES_MAX:
        raise argparse.ArgumentTypeError(f"must be between 1 and {limits.NODES_MAX}, got {count}")
    return count


def _parse_directory(text: str) -> Path:
    path = Path(text)
    if not path.is_dir():
        raise argparse.ArgumentTypeError(
            f"{text!r} {'is not a directory' if path.exists() else 'does not exist; create it first'}"
        )
    if not os.access(path, os.W_OK | os.X_OK):
        raise argparse.ArgumentTypeError(f"{text!r} is not writable")
    return path


def _describe_service(options: argparse.Namespace, filesystem: str | None) -> str:
    if options.endpoints:
        return f"the service at {','.join(options.endpoints)}"
    env_value = os.environ.get(env_var_for("--endpoints"))
    hint = f", not the service in LESSOR_ENDPOINTS (to measure it, pass --endpoints {env_value})" if env_value else ""
    encryption = ", encrypted" if options.secure else ""
    return f"a new {options.nodes}-node cluster on this machine, data on {filesystem}{encryption}{hint}"


@contextmanager
def _open_service(options: argparse.Namespace) -> Iterator[tuple[list[str], dict[str, int], Path | None]]:
    """Yield the endpoints to measure and, if a local cluster was started, its PIDs and data directory."""
    if options.endpoints:
        if not query_status(options.endpoints).responses:
            raise Unavailable(f"no node is responding at {','.join(options.endpoints)}", indefinite=False)
        yield options.endpoints, {}, None
        return
    require_server("lessor bench")
    with (
        temporary_directory("lessor-bench-", options.directory) as temporary,
        LocalCluster(options.nodes, temporary.path, secure=options.secure) as cluster,
    ):
        cluster.start()
        cluster.wait_for_leader()
        pids = {f"node{node}": cluster.pid(node) for node in cluster.nodes}
        yield list(cluster.endpoint_of.values()), pids, temporary.path


def _measure(
    endpoints: list[str], node_pids: dict[str, int], workers: int, processes: int, seconds: float
) -> BenchResult:
    shares = [workers // processes + (index < workers % processes) for index in range(processes)]
    clients = [_spawn_client(endpoints, share, seconds, number) for number, share in enumerate(shares, 1)]
    pids = node_pids | {f"client{number}": client.pid for number, client in enumerate(clients, 1)}
    try:
        for client in clients:
            assert client.stdout is not None
            if client.stdout.readline() != "ready\n":
                raise BenchFailed(f"a client process failed to start: {client.communicate()[1].strip()}")
        _, counters_before = _query_leader_counters(endpoints)
        cpu_before = {name: _cpu_seconds(pid) for name, pid in pids.items()}
        for client in clients:
            assert client.stdin is not None
            client.stdin.write("go\n")
            client.stdin.flush()
        reports = [_read_report(client, seconds) for client in clients]
        cpu_after = {name: _cpu_seconds(pid) for name, pid in pids.items()}
        leader, counters_after = _query_leader_counters(endpoints)
        for client in clients:
            client.communicate(timeout=EXIT_TIMEOUT_S)
    finally:
        for client in clients:
            client.kill()
            client.wait()
    latencies_us = sorted(sample for report in reports for sample in report["acquire_us"])
    return BenchResult(
        workers=workers,
        pairs_per_s=round(len(latencies_us) / seconds, 1),
        acquire_p50_ms=_quantile_ms(latencies_us, 0.50),
        acquire_p99_ms=_quantile_ms(latencies_us, 0.99),
        errors=sum(report["errors"] for report in reports),
        leader=leader,
        mean_batch=_mean_batch(counters_before, counters_after),
        cpu={name: round((cpu_after[name] - cpu_before[name]) / seconds, 2) for name in pids},
    )


def _spawn_client(endpoints: list[str], workers: int, seconds: float, number: int) -> subprocess.Popen[str]:
    arguments = [",".join(endpoints), str(workers), str(seconds), f"lock-{os.getpid()}-{number}", str(os.getpid())]
    return subprocess.Popen(  # noqa: S603 - trusted command
        build_command("lessor.cli.commands.bench.worker", *arguments),
        env=build_environment(),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        process_group=0,
    )


def _read_report(client: subprocess.Popen[str], timeout: float) -> Any:
    """Read a client's JSON report without reaping the process, so that its CPU time is still available."""
    assert client.stdout is not None
    line = client.stdout.readline()
    if not line:
        raise BenchFailed(f"a client process failed: {client.communicate(timeout=timeout)[1].strip()}")
    return json.loads(line)


def _query_leader_counters(endpoints: list[str]) -> tuple[int, dict[str, int]]:
    """Return the leader's node ID and its counters."""
    cluster = query_status(endpoints)
    status = next((status for status in cluster.responses if status.node == cluster.leader), None)
    return cluster.leader, {counter.name: counter.value for counter in status.counters} if status else {}


def _mean_batch(before: dict[str, int], after: dict[str, int]) -> float | None:
    """Return the mean number of commands per log entry, or None if the leader reports no batches."""
    batches = after.get("batches", 0) - before.get("batches", 0)
    commands = after.get("batched_commands", 0) - before.get("batched_commands", 0)
    return round(commands / batches, 1) if batches > 0 else None


def _cpu_seconds(pid: int) -> float:
    try:
        fields = Path(f"/proc/{pid}/stat").read_text(encoding="utf-8").rpartition(")")[2].split()
    except FileNotFoundError:  # macOS, where `ps` prints MINUTES:SECONDS.HUNDREDTHS
        text = subprocess.check_output(["/bin/ps", "-o", "time=", "-p", str(pid)], text=True)  # noqa: S603
        return sum(float(part) * 60.0**power for power, part in enumerate(reversed(text.split(":"))))
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")  # utime + stime


def _quantile_ms(sorted_us: list[int], fraction: float) -> float:
    if not sorted_us:
        return 0.0
    return round(sorted_us[min(len(sorted_us) - 1, int(len(sorted_us) * fraction))] / 1000, 2)


def _filesystem_type(directory: Path) -> str:
    path = str(directory.resolve())
    longest_match, filesystem = "", "an unknown file system"
    try:
        mounts = Path("/proc/mounts").read_text(encoding="utf-8")
    except FileNotFoundError:  # macOS
        return filesystem
    for line in mounts.splitlines():
        _, mount_point, mount_type = line.split()[:3]
        is_inside = path == mount_point or path.startswith(mount_point.rstrip("/") + "/")
        if is_inside and len(mount_point) >= len(longest_match):
            longest_match, filesystem = mount_point, mount_type
    return filesystem


def _print_result(result: BenchResult, *, with_header: bool) -> None:
    cells: dict[str, object] = {
        "WORKERS": result.workers,
        "PAIRS/S": f"{result.pairs_per_s:.0f}",
        "P50 ms": f"{result.acquire_p50_ms:.2f}",
        "P99 ms": f"{result.acquire_p99_ms:.2f}",
        "BATCH": "-" if result.mean_batch is None else f"{result.mean_batch:.1f}",
        "ERRORS": result.errors,
    }
    for name, cores in result.cpu.items():
        cells[f"CPU {name}"] = f"{'*' if name == f'node{result.leader}' else ''}{cores * 100:.0f}%"
    # Rows are printed as the results arrive, so the headings alone determine the column widths.
    if with_header:
        print(GAP.join(cells))
    print(GAP.join(f"{cell:>{len(title)}}" for title, cell in cells.items()), flush=True)
