"""`lessor chaos`: test a cluster under injected faults and report any violated guarantees."""

import argparse
import secrets
import shlex
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from typing import Any, Final

from ...core.endpoints import DEFAULT_ENDPOINTS
from ...core.errors import BadRequest
from ...core.wire.commands import DEFAULT_NAMESPACE
from ...platforms.posix import require_posix
from ...testing.chaos.checkers.verdict import Verdict
from ...testing.chaos.nodes import ExternalNodes, LocalNodes
from ...testing.chaos.outages import latencies_by_request, longest_outages, outages_by_fault, percentile
from ...testing.chaos.progress import ProgressPrinter
from ...testing.chaos.report import write_report
from ...testing.chaos.runner import RunConfig, RunResult, run_chaos
from ...testing.local_cluster import LocalCluster
from ...transport.security.keys import redact
from .. import exit_codes
from ..errors import require_server
from ..options import (
    add_endpoints,
    add_json,
    non_empty_str,
    non_negative_int,
    positive_duration,
    positive_int,
)
from ..output import format_duration, print_error, print_json
from ..parser import Commands, Parser
from ..tables import format_table
from ..tempdir import TempDir, temporary_directory

SUMMARY = "Test a cluster under faults: record every request and response of a client workload, then check them."
NOTES = """
Several client processes exercise locks, semaphores, paths, elections, shards, registers, the event feed, and a small
database that rejects stale fencing tokens. Each records a timestamped history of its requests and responses. At the end
the histories are checked for violated guarantees, and are kept if any violations are found.

With --local the command starts its own nodes, and kills, stops and pauses them. With --endpoints it tests an existing
cluster and disturbs only its own clients, never a node; you can inject faults yourself while it runs. The clients use
unique lease names and clean up afterwards.

--seed determines the workload and the faults, but not process scheduling, so two runs with the same seed are similar
but not identical.
"""
EXAMPLES = """
lessor chaos --local                                       three local nodes for 30 seconds
lessor chaos --local --nodes 5 --seconds 5m --report chaos.html
lessor chaos --endpoints tcp://h1:7411,tcp://h2:7411,tcp://h3:7411 --seconds 1m
lessor chaos --local --seed 4711 --json | jq .violations
"""

SECONDS_MAX: Final = 3600.0
DEFAULT_CLIENTS: Final = 4
CLIENTS_MAX: Final = 32
NODES_MAX: Final = 9
VIOLATIONS_PER_RULE_MAX: Final = 10
PERCENTILES: Final = {"p50": 0.5, "p99": 0.99, "max": 1.0}


def register(commands: Commands[Parser]) -> None:
    parser = commands.add_parser(
        "chaos",
        help="test a cluster under faults",
        summary=SUMMARY,
        notes=NOTES,
        examples=EXAMPLES,
        codes="0 1 2 74 121 128+N",
        failure="a guarantee was violated, or the test could not run",
    )
    add_endpoints(parser)
    parser.switch("--local", env=True, help="start local nodes and inject faults into them")
    parser.option("--nodes", env=True, parse=positive_int, default_text="3", help="with --local: the number of nodes")
    parser.option(
        "--seconds", env=True, parse=positive_duration, default="30s", help="how long to inject faults, at most 1h"
    )
    parser.option(
        "--clients",
        env=True,
        parse=positive_int,
        default=DEFAULT_CLIENTS,
        help=f"the number of client processes, at most {CLIENTS_MAX}",
    )
    parser.option(
        "--faults",
        env=True,
        metavar="TEXT",
        parse=non_empty_str,
        help="inject only faults whose name contains TEXT, e.g. `kill`",
    )
    parser.option(
        "--seed",
        env=True,
        parse=non_negative_int,
        default_text="random",
        help="the random seed, to repeat an earlier run",
    )
    parser.option(
        "--report",
        env=True,
        metavar="FILE",
        parse=non_empty_str,
        help="write an HTML report with a timeline and the results",
    )
    parser.option(
        "--history",
        env=True,
        metavar="DIR",
        parse=non_empty_str,
        help="keep the histories in DIR, which must be empty or new",
    )
    parser.option(
        "--namespace",
        env=True,
        metavar="NAME",
        parse=non_empty_str,
        default=DEFAULT_NAMESPACE,
        help="the namespace to use",
    )
    add_json(parser)
    parser.set_defaults(run=run_command, parser=parser)


def run_command(options: argparse.Namespace) -> int:
    require_posix("this command")
    try:
        return _run_and_report(options)
    except OSError as error:
        if error.filename is None:
            raise  # a write to stdout failed, which `app.main` handles
        print_error("chaos", f"cannot write {error.filename}: {error.strerror}")
        return exit_codes.OUTPUT_ERROR


def _run_and_report(options: argparse.Namespace) -> int:
    _validate_options(options)
    if options.local:
        require_server("lessor chaos --local")
    seed = secrets.randbelow(1_000_000) if options.seed is None else options.seed
    with _history_directory(options.history) as temporary:
        directory = Path(options.history) if temporary is None else temporary.path

        def keep_history() -> None:
            if temporary is not None:
                temporary.keep = True
                print_error("chaos", f"histories and logs are kept in {directory}")

        try:
            result = _run(options, seed, directory)
        except Exception:
            if any(directory.glob("client-*")):
                keep_history()
            raise
        if not result.passed:
            keep_history()
        _report(options, result, seed)
    return exit_codes.OK if result.passed else exit_codes.FAILED


def validate_run_options(options: argparse.Namespace) -> None:
    """Validate `--seconds`, `--clients` and `--report`, which `make chaos` also accepts."""
    error = options.parser.error
    if options.seconds > SECONDS_MAX:
        error(f"--seconds must be at most {SECONDS_MAX:g}, got {options.seconds:g}")
    if options.clients > CLIENTS_MAX:
        error(f"--clients must be between 1 and {CLIENTS_MAX}, got {options.clients}")
    if options.report and not Path(options.report).absolute().parent.is_dir():
        error(f"--report: no such directory: {Path(options.report).absolute().parent}")
    if options.report and Path(options.report).is_dir():
        error(f"--report: {options.report} is a directory")


def _validate_options(options: argparse.Namespace) -> None:
    validate_run_options(options)
    error = options.parser.error
    if options.nodes and not options.local:
        error("--nodes requires --local")
    if options.nodes and options.nodes > NODES_MAX:
        error(f"--nodes must be between 1 and {NODES_MAX}, got {options.nodes}")
    if options.history:
        directory = Path(options.history)
        if directory.exists() and (not directory.is_dir() or any(directory.iterdir())):
            error(f"--history: {directory} is not an empty directory")


def _history_directory(history: str | None) -> AbstractContextManager[TempDir | None]:
    """Create the `--history` directory, or a temporary directory if the option was not given."""
    if history is None:
        return temporary_directory("lessor-chaos-")
    try:
        Path(history).mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise BadRequest(f"--history: cannot create the directory {history}: {error.strerror}") from None
    return nullcontext(None)


def _run(options: argparse.Namespace, seed: int, directory: Path) -> RunResult:
    progress = ProgressPrinter(quiet=options.json)

    def make_config(endpoints: list[str]) -> RunConfig:
        pattern = options.faults or ""
        return RunConfig(endpoints, options.namespace, options.seconds, options.clients, seed, directory, pattern)

    if not options.local:
        return run_chaos(make_config(options.endpoints), ExternalNodes(options.endpoints), progress)
    with LocalCluster(options.nodes or 3, directory, name="chaos") as cluster:
        cluster.start()
        cluster.wait_for_leader()
        progress(f"{len(cluster.nodes)} nodes running at {cluster.endpoints}")
        return run_chaos(make_config(list(cluster.endpoint_of.values())), LocalNodes(cluster), progress)


def _report(options: argparse.Namespace, result: RunResult, seed: int) -> None:
    command = _format_repeat_command(options, seed)
    if options.json:
        print_json(result_to_json(result, seed, command))
    else:
        print(format_result(result))
        print(f"repeat: {command}")
    if options.report:
        write_report(Path(options.report), result, command)
        if not options.json:
            print(f"report: {options.report}")


def _format_repeat_command(options: argparse.Namespace, seed: int) -> str:
    argv = ["lessor", "chaos"]
    if options.local:
        argv += ["--local", *(["--nodes", str(options.nodes)] if options.nodes else [])]
    elif options.endpoints != [DEFAULT_ENDPOINTS]:
        argv += ["--endpoints", ",".join(options.endpoints)]
    argv += ["--seconds", f"{options.seconds:g}", "--clients", str(options.clients), "--seed", str(seed)]
    if options.faults:
        argv += ["--faults", options.faults]
    if options.namespace != DEFAULT_NAMESPACE:
        argv += ["--namespace", options.namespace]
    if options.key and redact(options.key) == options.key:
        argv += ["--key", options.key]
    return shlex.join(argv)


def format_result(result: RunResult) -> str:
    rows = [(_format_status(verdict), verdict.rule, f"{verdict.checked}") for verdict in result.verdicts]
    lines = ["", format_table(("", "rule", "checked"), rows, align_right=("checked",))]
    for verdict in result.verdicts:
        for violation in verdict.violations[:VIOLATIONS_PER_RULE_MAX]:
            timestamp = f" at {violation.at - result.started_at:.1f} s" if violation.at else ""
            lines.append(f"BROKEN{timestamp}: {violation.message}")
        if (omitted := len(verdict.violations) - VIOLATIONS_PER_RULE_MAX) > 0:
            lines.append(f"... and {omitted} more violations of: {verdict.rule}")
    lines += ["", _format_outages(result), ""]
    lines.append(
        f"{result.grant_count} leases granted, {result.fault_count} faults, {result.violation_count} violations"
    )
    return "\n".join(lines)


def _format_status(verdict: Verdict) -> str:
    if verdict.violations:
        return "BROKEN"
    return "ok" if verdict.checked else "not checked"


def _format_outages(result: RunResult) -> str:
    if by_fault := outages_by_fault(result.history):
        header = ("time without a grant", "times", "median", "longest")
        rows = [
            (outages.fault, len(outages.durations), format_duration(outages.median), format_duration(outages.longest))
            for outages in by_fault
        ]
        return format_table(header, rows, align_right=header[1:])
    longest = [(format_duration(seconds), f"{start:.1f} s") for start, seconds in longest_outages(result)]
    return format_table(("longest times without a grant", "at"), longest)


def result_to_json(result: RunResult, seed: int, repeat_command: str) -> dict[str, Any]:
    return {
        "kept": result.passed,
        "seed": seed,
        "repeat": repeat_command,
        "seconds": round(result.finished_at - result.started_at, 3),
        "grants": result.grant_count,
        "verdicts": [
            {"rule": verdict.rule, "checked": verdict.checked, "kept": verdict.passed} for verdict in result.verdicts
        ],
        "violations": [
            {
                "rule": verdict.rule,
                "at": round(max(0.0, violation.at - result.started_at), 3),
                "what": violation.message,
            }
            for verdict in result.verdicts
            for violation in verdict.violations
        ],
        "outages_ms": {
            outages.fault: {
                "count": len(outages.durations),
                "median": _to_ms(outages.median),
                "longest": _to_ms(outages.longest),
            }
            for outages in outages_by_fault(result.history)
        },
        "longest_outages": [
            {"at": round(start, 3), "ms": _to_ms(seconds)} for start, seconds in longest_outages(result)
        ],
        "latencies_ms": {
            request: {name: _to_ms(percentile(latencies, fraction)) for name, fraction in PERCENTILES.items()}
            for request, latencies in latencies_by_request(result.history).items()
        },
    }


def _to_ms(seconds: float) -> float:
    return round(seconds * 1000, 1)
