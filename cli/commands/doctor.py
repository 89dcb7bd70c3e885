"""`lessor doctor`: diagnose a cluster from this machine and suggest fixes."""

import argparse
import sys
from collections.abc import Sequence
from typing import Final

from ...client.ops.doctor.findings import run_checks, serialize_findings
from ...client.ops.doctor.model import ADVISORY_CHECKS, GOOD, Finding
from ...client.ops.doctor.probe import probe_cluster
from ...client.ops.status import ClusterStatus
from ...core.diagnostics.conditions import FAULT, WARNING
from .. import exit_codes
from ..errors import explain_silent_default
from ..options import add_endpoints, add_json, add_request_timeout
from ..output import colourize, pluralize, print_error, print_json, printable, supports_colour
from ..parser import Commands, Parser
from .status import node_to_json

SUMMARY = "Diagnose a cluster from this machine and suggest fixes."
NOTES = """
Shows the conditions that the nodes report (docs/operations/conditions.md), and checks that the endpoints resolve,
respond, belong to the same cluster and agree on a leader, and that the nodes can reach each other on all ports. Also
checks releases, clocks, disks, file descriptors, and that --strict-namespaces matches. Members missing from --endpoints
are contacted at their --cluster addresses. For local:DIR, it warns if the file system may not enforce locks.

It also lists what blocks names without a running holder: leases from before a restore, lock delays, the markers of
jobs, and pins. Only the first kind is a warning. So is a namespace or a key that has used most of a quota.
Only the oldest 2,000 marks are searched for jobs, so that list can be incomplete.

It warns if anyone on the network can use the cluster, if fencing tokens are ahead of the clock, if a spread has unowned
shards or failing handlers, and if a job is overdue (docs/operations/work.md). Those warnings never change the exit
code, even with --strict.

Each line gives a finding, its cause and the fix, followed by the condition's name if it has one:

  fault     something is broken
  warning   everything works, but something may fail later or could not be checked
  good      the check passed

"all is well" means that the cluster can grant leases and tolerate as many node failures as its size allows.

With --json, each finding's `check` is one of endpoints, identity, leader, peers, feed, releases, settings, members,
nodes, progress, clocks, tokens, disks, descriptors, security, quotas, names and work.

The command is read-only. It finishes within four times --request-timeout plus a few seconds, even if no node responds.
"""
EXAMPLES = """
lessor doctor --endpoints tcp://h1:7411,tcp://h2:7411,tcp://h3:7411
lessor doctor --strict > report.txt || mail -s "lock service" ops@example.com < report.txt
lessor doctor --json | jq -r '.findings[] | select(.level == "fault") | .remedy'
"""

COLOURS: Final = {FAULT: "red", WARNING: "yellow", GOOD: "green"}


def register(commands: Commands[Parser]) -> None:
    parser = commands.add_parser(
        "doctor",
        help="diagnose a cluster and suggest fixes",
        summary=SUMMARY,
        notes=NOTES,
        examples=EXAMPLES,
        codes="0 1 2 74 128+N",
        failure="a fault was found, or a warning with --strict",
    )
    add_endpoints(parser)
    add_request_timeout(parser, 2.0)
    parser.switch("--strict", env=True, help="treat warnings as failures")
    add_json(parser)
    parser.set_defaults(run=run, parser=parser)


def run(options: argparse.Namespace) -> int:
    probe = probe_cluster(options.endpoints, options.request_timeout, with_work=True)
    results = run_checks(probe)
    report = serialize_findings(results)
    faults, warnings = report["faults"], report["warnings"]
    if options.json:
        print_json(report | {"nodes": [node_to_json(node, ClusterStatus(probe.nodes)) for node in probe.nodes]})
    else:
        for finding in results:
            print(_format_finding(finding))
        print(_format_summary(results, faults, warnings))
        if advice := explain_silent_default(ClusterStatus(probe.nodes)):
            print_error("doctor", advice)
    fails_strict = any(finding.level == WARNING and finding.check not in ADVISORY_CHECKS for finding in results)
    return exit_codes.FAILED if faults or (fails_strict and options.strict) else exit_codes.OK


def _format_finding(finding: Finding) -> str:
    level = f"{finding.level:8}"
    if supports_colour(sys.stdout):
        level = colourize(level, COLOURS[finding.level])
    # Escape control characters: the cluster name, release and role come from the node and cannot be trusted.
    text = "; ".join(part for part in (finding.text, finding.remedy) if part)
    return f"{level} {printable(f'{text} [{finding.condition}]' if finding.condition else text)}"


def _format_summary(results: Sequence[Finding], faults: int, warnings: int) -> str:
    if not faults and not warnings:
        return f"all is well: {pluralize(len(results), 'check')} passed"
    leader = next((finding.text for finding in results if finding.check == "leader" and finding.level == GOOD), "")
    summary = f"{pluralize(faults, 'fault')}, {pluralize(warnings, 'warning')}"
    return f"{summary}; {leader}" if leader else summary
