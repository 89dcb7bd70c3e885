"""Entry point of `make chaos`. Runs a chaos test on the compose cluster, prints the verdicts and writes a report."""

import argparse
import os
import secrets
import shutil
import signal
import sys
from pathlib import Path

import pytest

from lessor.cli.commands.chaos import format_result, validate_run_options
from lessor.cli.options import positive_duration, positive_int
from lessor.core.errors import BadRequest
from lessor.testing.chaos.progress import ProgressPrinter
from lessor.testing.chaos.report import write_report
from lessor.testing.chaos.runner import RunConfig, RunResult, run_chaos

from .compose_nodes import ComposeNodes

ROOT = Path(__file__).resolve().parents[2]


def chaos(
    seconds: float, seed: int, size: int, clients: int, directory: Path, bug: str = "", faults: str = ""
) -> RunResult:
    """Start a cluster, run a chaos test on it, and tear it down. The histories and logs are left in `directory`."""
    progress = ProgressPrinter(quiet=False)
    nodes = ComposeNodes(f"lessor-chaos-{os.getpid()}", size, directory, bug)
    try:
        nodes.start()
        progress(f"{size} nodes running at {','.join(nodes.endpoint_of.values())}")
        config = RunConfig(list(nodes.endpoint_of.values()), "default", seconds, clients, seed, directory, faults)
        return run_chaos(config, nodes, progress)
    finally:
        nodes.remove(directory / "nodes.log")


def main() -> int:
    parser = argparse.ArgumentParser(prog="make chaos", description="Test a cluster in containers under faults.")
    parser.add_argument(
        "--seconds", type=positive_duration, default=50.0, help="how long to inject faults; `make chaos` says 600"
    )
    parser.add_argument("--seed", type=int, default=secrets.randbelow(1_000_000), help="seed that selects the faults")
    parser.add_argument("--nodes", type=int, choices=(3, 5), default=3, help="how many nodes (default: 3)")
    parser.add_argument("--clients", type=positive_int, default=4, help="how many client processes (default: 4)")
    parser.add_argument("--faults", default="", help="inject only faults whose name contains this text")
    parser.add_argument("--report", type=Path, default=ROOT / "build" / "chaos.html", help="where the report goes")
    parser.set_defaults(parser=parser)
    options = parser.parse_args()
    (ROOT / "build").mkdir(exist_ok=True)
    validate_run_options(options)
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # remove the containers on SIGTERM too
    directory = ROOT / "build" / "chaos"
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir()
    try:
        result = chaos(options.seconds, options.seed, options.nodes, options.clients, directory, faults=options.faults)
    except (pytest.skip.Exception, BadRequest) as reason:
        print(f"cannot run: {reason}", file=sys.stderr)
        return 2
    except KeyboardInterrupt:
        print("interrupted; the cluster was removed", file=sys.stderr)
        return 128 + signal.SIGINT
    given = f"--seconds {options.seconds:g} --seed {options.seed} --nodes {options.nodes} --clients {options.clients}"
    if options.faults:
        given += f' --faults "{options.faults}"'
    again = f"make chaos ARGS='{given}'"
    print(f"{format_result(result)}\nrepeat: {again}\nhistories and logs: {directory}")
    write_report(options.report, result, again)
    print(f"report: {options.report}")
    return 0 if result.passed else 1


if __name__ == "__main__":
    sys.exit(main())
