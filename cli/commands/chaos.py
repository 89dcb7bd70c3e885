"""`lessor chaos`: tests a cluster under faults, and prints the results."""

import argparse
import secrets
import shlex
from contextlib import nullcontext
from pathlib import Path
from typing import Any, Final

from ...core.errors import BadRequest
from ...core.wire.commands import DEFAULT_NAMESPACE
from ...testing.chaos.checkers.verdict import Verdict
from ...testing.chaos.nodes import LocalNodes, NamedNodes
from ...testing.chaos.outages import latencies, longest_times, outages, percentile
from ...testing.chaos.progress import Teller
from ...testing.chaos.report import write_report
from ...testing.chaos.runner import Outcome, Plan, run
from ...testing.local_cluster import LocalCluster
from .. import exit_codes
from ..errors import require_server
from ..options import DEFAULT_ENDPOINTS, add_endpoints, add_json, positive, some_time, whole, word
from ..output import complain, print_json, short, table
from ..parser import Commands, Parser
from ..tempdir import temporary_directory

SUMMARY = "Test a cluster under faults: clients use it and record all requests and answers, which are then checked."
NOTES = """
Several client processes use locks, semaphores, paths, elections, registers, the event feed, and a small database that
refuses old tokens. Each records its requests, the answers and the times. At the end these histories are searched for
broken promises, and kept if there are any.

With --local the command starts its own nodes, and kills, stops and pauses them. With --endpoints it tests a running
cluster. Then it pauses only its own clients, never a node; you can cause faults yourself meanwhile. The clients use
their own names, and remove everything at the end.

--seed decides what the clients do and which faults occur. The speed of processes varies, so two runs with the same seed
are similar, but not equal.
"""
EXAMPLES = """
lessor chaos --local                                       three nodes on this machine, half a minute
lessor chaos --local --nodes 5 --seconds 5m --report chaos.html
lessor chaos --endpoints tcp://h1:7411,tcp://h2:7411,tcp://h3:7411 --seconds 1m
lessor chaos --local --seed 4711 --json | jq .violations
"""

SECONDS: Final = 30.0
SECONDS_MAX: Final = 3600.0
CLIENTS: Final = 4
CLIENTS_MAX: Final = 32
NODES_MAX: Final = 9
SHOWN: Final = 10


def register(commands: "Commands[Parser]") -> None:
    """Add the command to the command line."""
    parser = commands.add_parser(
        "chaos",
        help="test a cluster under faults",
        summary=SUMMARY,
        notes=NOTES,
        examples=EXAMPLES,
        codes="0 1 2 74 121 128+N",
        failure="a promise was broken, or the test could not run",
    )
    add_endpoints(parser)
    parser.switch("--local", help="start nodes on this machine, and cause faults in them")
    parser.option("--nodes", metavar="N", read=positive, shown="3", help="with --local: the number of nodes")
    parser.option(
        "--seconds",
        metavar="TIME",
        read=some_time,
        default=SECONDS,
        shown="30s",
        help="how long to cause faults, at most 1h",
    )
    parser.option(
        "--clients",
        metavar="N",
        read=positive,
        default=CLIENTS,
        help=f"the number of client processes, at most {CLIENTS_MAX}",
    )
    parser.option("--faults", metavar="TEXT", read=word, help="cause only faults whose name contains TEXT, as `kill`")
    parser.option("--seed", metavar="N", read=whole, shown="random", help="repeat a run with this seed")
    parser.option("--report", metavar="FILE", read=word, help="write an HTML page with timeline, outages and results")
    parser.option("--history", metavar="DIR", read=word, help="keep the histories in DIR, which must be empty or new")
    parser.option("--namespace", metavar="NAME", read=word, default=DEFAULT_NAMESPACE, help="the namespace to work in")
    add_json(parser)
    parser.set_defaults(run=run_command, parser=parser)


def run_command(options: argparse.Namespace) -> int:
    """Run the test, and print the results."""
    try:
        return _run_and_report(options)
    except OSError as error:
        if error.filename is None:
            raise  # stdout
        complain("chaos", f"cannot write {error.filename}: {error.strerror}")
        return exit_codes.NOT_WRITTEN


def _run_and_report(options: argparse.Namespace) -> int:
    _check(options)
    if options.local:
        require_server("lessor chaos --local")
    seed = secrets.randbelow(1_000_000) if options.seed is None else options.seed
    teller = Teller(silent=options.json)
    with _directory(options.history) as made:
        directory = Path(options.history) if made is None else made.path
        try:
            outcome = _run(options, seed, directory, teller)
        except Exception:
            if made is not None and any(directory.glob("client-*")):
                made.keep = True
                complain("chaos", f"histories and logs are kept in {directory}")
            raise
        if made is not None and not outcome.kept:
            made.keep = True
        if made is not None and made.keep:
            complain("chaos", f"histories and logs are kept in {directory}")
        if options.json:
            print_json(as_json(outcome, seed, again(options, seed)))
        else:
            print(as_text(outcome))
            print(f"repeat: {again(options, seed)}")
        if options.report:
            write_report(Path(options.report), outcome, again(options, seed))
            if not options.json:
                print(f"report: {options.report}")
    return exit_codes.OK if outcome.kept else exit_codes.FAILED


def check_run(options: argparse.Namespace) -> None:
    """Refuse a wrong `--seconds`, `--clients` or `--report` before the run starts."""
    error = options.parser.error
    if options.seconds > SECONDS_MAX:
        error(f"--seconds must be at most {SECONDS_MAX:g}, got {options.seconds:g}")
    if options.clients > CLIENTS_MAX:
        error(f"--clients must be between 1 and {CLIENTS_MAX}, got {options.clients}")
    if options.report and not Path(options.report).absolute().parent.is_dir():
        error(f"--report: there is no directory {Path(options.report).absolute().parent}")
    if options.report and Path(options.report).is_dir():
        error(f"--report: {options.report} is a directory")


def _check(options: argparse.Namespace) -> None:
    check_run(options)
    error = options.parser.error
    if options.nodes and not options.local:
        error("--nodes needs --local")
    if options.nodes and options.nodes > NODES_MAX:
        error(f"--nodes must be between 1 and {NODES_MAX}, got {options.nodes}")
    if options.history:
        directory = Path(options.history)
        if directory.exists() and (not directory.is_dir() or any(directory.iterdir())):
            error(f"--history: {directory} is not an empty directory")


def _directory(history: str | None) -> Any:
    if history is None:
        return temporary_directory("lessor-chaos-")
    try:
        Path(history).mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise BadRequest(f"--history: cannot make the directory {history}: {error.strerror}") from None
    return nullcontext(None)


def _run(options: argparse.Namespace, seed: int, directory: Path, teller: Teller) -> Outcome:
    def plan(endpoints: list[str]) -> Plan:
        return Plan(
            endpoints, options.namespace, options.seconds, options.clients, seed, directory, options.faults or ""
        )

    if not options.local:
        return run(plan(options.endpoints), NamedNodes(options.endpoints), teller)
    with LocalCluster(options.nodes or 3, directory, name="chaos") as cluster:
        cluster.start()
        cluster.wait_for_leader()
        teller(f"{len(cluster.nodes)} nodes run, at {cluster.endpoints}")
        return run(plan(list(cluster.endpoint_of.values())), LocalNodes(cluster), teller)


def again(options: argparse.Namespace, seed: int) -> str:
    """Return the command that repeats a run."""
    words = ["lessor", "chaos"]
    if options.local:
        words += ["--local", *(["--nodes", str(options.nodes)] if options.nodes else [])]
    elif options.endpoints != [DEFAULT_ENDPOINTS]:
        words += ["--endpoints", ",".join(options.endpoints)]
    words += ["--seconds", f"{options.seconds:g}", "--clients", str(options.clients), "--seed", str(seed)]
    if options.faults:
        words += ["--faults", options.faults]
    if options.namespace != DEFAULT_NAMESPACE:
        words += ["--namespace", options.namespace]
    if options.key:
        words += ["--key", options.key]
    return shlex.join(words)


def as_text(outcome: Outcome) -> str:
    """Return the results for people: broken promises, and times without a grant."""
    rows = [(_result(verdict), verdict.rule, f"{verdict.checked}") for verdict in outcome.verdicts]
    lines = ["", table(("", "rule", "checked"), rows, right=("checked",))]
    for verdict in outcome.verdicts:
        for violation in verdict.violations[:SHOWN]:
            at = f" at {violation.at - outcome.began:.1f} s" if violation.at else ""
            lines.append(f"BROKEN{at}: {violation.what}")
        if len(verdict.violations) > SHOWN:
            lines.append(f"... and {len(verdict.violations) - SHOWN} more of: {verdict.rule}")
    found = outages(outcome.history)
    if found:
        times = [(each.fault, len(each.times), short(each.median), short(each.longest)) for each in found]
        header = ("time without a grant", "times", "median", "longest")
        lines += ["", table(header, times, right=header[1:])]
    else:
        longest = [(short(seconds), f"{at:.1f} s") for at, seconds in longest_times(outcome)]
        lines += ["", table(("longest times without a grant", "at"), longest)]
    total = sum(len(verdict.violations) for verdict in outcome.verdicts)
    lines += ["", f"{outcome.grants} leases granted, {outcome.faults} faults, {total} violations"]
    return "\n".join(lines)


def _result(verdict: Verdict) -> str:
    if verdict.violations:
        return "BROKEN"
    return "ok" if verdict.checked else "not checked"


def as_json(outcome: Outcome, seed: int, command: str) -> dict[str, Any]:
    """Return the results for programs."""
    return {
        "kept": outcome.kept,
        "seed": seed,
        "repeat": command,
        "seconds": round(outcome.ended - outcome.began, 3),
        "grants": outcome.grants,
        "verdicts": [{"rule": each.rule, "checked": each.checked, "kept": each.kept} for each in outcome.verdicts],
        "violations": [
            {"rule": each.rule, "at": round(max(0.0, violation.at - outcome.began), 3), "what": violation.what}
            for each in outcome.verdicts
            for violation in each.violations
        ],
        "outages_ms": {
            each.fault: {"count": len(each.times), "median": _ms(each.median), "longest": _ms(each.longest)}
            for each in outages(outcome.history)
        },
        "longest_outages": [{"at": round(at, 3), "ms": _ms(seconds)} for at, seconds in longest_times(outcome)],
        "latencies_ms": {
            what: {name: _ms(percentile(times, share)) for name, share in (("p50", 0.5), ("p99", 0.99), ("max", 1.0))}
            for what, times in latencies(outcome.history).items()
        },
    }


def _ms(seconds: float) -> float:
    return round(seconds * 1000, 1)
