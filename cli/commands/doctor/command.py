"""`lessor doctor`: says what is wrong with a cluster, as seen from this machine, and how to mend it."""

import argparse
import sys
from collections.abc import Sequence
from dataclasses import asdict
from typing import Any, Final

from ....core.diagnostics.conditions import FAULT, WARNING
from ... import exit_codes
from ...options import add_endpoints, add_json, add_request_timeout
from ...output import colourful, counted, paint, print_json, printable
from ...parser import Commands, Parser
from ..status import as_json
from .findings import findings
from .model import GOOD, Finding
from .probe import look

SUMMARY = "Say what is wrong with a cluster, as seen from this machine, and how to mend it."
NOTES = """
It shows the conditions that the nodes report (docs/conditions.md), and checks whether the endpoints resolve and answer,
belong to one cluster, and know one leader; whether the nodes reach each other at all their ports; and releases, clocks,
disks and file descriptors. Members that --endpoints does not name are asked at their addresses in --cluster.

Each line is a finding, its cause, and what to do:

  fault     something is broken
  warning   everything works, but something may fail later, or could not be checked
  good      nothing is wrong with this

"all is well" means that the cluster can grant, and can lose as many nodes as its size allows.

It changes nothing. Even if no node answers it takes at most three times --request-timeout and some seconds.
"""
EXAMPLES = """
lessor doctor --endpoints tcp://h1:7411,tcp://h2:7411,tcp://h3:7411
lessor doctor --strict > report.txt || mail -s "lock service" ops@example.com < report.txt
lessor doctor --json | jq -r '.findings[] | select(.level == "fault") | .remedy'
"""

COLOURS: Final = {FAULT: "red", WARNING: "yellow", GOOD: "green"}


def register(commands: "Commands[Parser]") -> None:
    """Add the command to the command line."""
    parser = commands.add_parser(
        "doctor",
        help="say what is wrong with a cluster, and how to mend it",
        summary=SUMMARY,
        notes=NOTES,
        examples=EXAMPLES,
        codes="0 1 2 74 128+N",
        failure="there is a fault; with --strict, or a warning",
    )
    add_endpoints(parser)
    add_request_timeout(parser, 2.0)
    parser.switch("--strict", help="also exit with 1 if there are only warnings")
    add_json(parser)
    parser.set_defaults(run=run, parser=parser)


def run(options: argparse.Namespace) -> int:
    """Look, and print the findings."""
    seen = look(options.endpoints, options.request_timeout)
    found = findings(seen)
    faults, warnings = [sum(each.level == level for each in found) for level in (FAULT, WARNING)]
    if options.json:
        nodes = [as_json(node) for node in seen.nodes]
        print_json(
            {
                "healthy": not faults,
                "faults": faults,
                "warnings": warnings,
                "findings": [_as_json(finding) for finding in found],
                "nodes": nodes,
            }
        )
    else:
        for finding in found:
            print(_line(finding))
        print(_summary(found, faults, warnings))
    return exit_codes.FAILED if faults or (warnings and options.strict) else exit_codes.OK


def _as_json(finding: Finding) -> dict[str, Any]:
    return {name: value or None for name, value in asdict(finding).items()}


def _line(finding: Finding) -> str:
    level = f"{finding.level:8}"
    if colourful(sys.stdout):
        level = paint(level, COLOURS[finding.level])
    # a node chooses its own name, release and role
    return f"{level} {printable('; '.join(part for part in (finding.text, finding.remedy) if part))}"


def _summary(found: Sequence[Finding], faults: int, warnings: int) -> str:
    if not faults and not warnings:
        return f"all is well: {counted(len(found), 'check')} found nothing wrong"
    works = next((each.text for each in found if each.check == "leader" and each.level == GOOD), "")
    summary = f"{counted(faults, 'fault')}, {counted(warnings, 'warning')}"
    return f"{summary}; {works}" if works else summary
