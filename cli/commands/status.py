"""`lessor status`: show the status of each node and whether the service is ready."""

import argparse
from dataclasses import asdict, replace
from typing import Any

from ...client.ops.status import ClusterStatus, NodeStatus, describe_role, query_status
from ...core.diagnostics.conditions import ConditionKind, find_condition, find_outage
from ...core.diagnostics.diagnosis import newest_status
from ...core.text import format_command
from ...core.wire import versions
from ...core.wire.requests import StatusResponse
from ...transport.ingress.guard import DESCRIPTOR_SHORTAGE_COUNTER
from ...transport.resolver import find_unresolved_hosts, parse_host
from .. import exit_codes
from ..errors import explain_silent_default, find_key_refusal
from ..options import add_endpoints, add_json, add_request_timeout
from ..output import format_duration, pluralize, print_error, print_json, printable
from ..parser import Commands, Parser
from ..tables import format_table

SUMMARY = "Show the status of each node, and whether the service is ready."
NOTES = """
Each node reports its own view:

  ROLE, LEADER      leader, follower, candidate or non-voter, and the leader that the node follows
  CHOSEN, APPLIED   the last log entry it knows to be chosen, and the last one it has applied
  CLOCK             the lease clock, which drives lease expiry
  HELD, WAITING     the number of held and waiting claims

Below the table are the members that are missing from --endpoints, the addresses that each node listens on, and the
conditions of the cluster and its nodes (docs/operations/conditions.md), each with its cause and remedy.
The exit code is 0 as long as the cluster has a majority and a leader. To fail on any fault, use `lessor doctor`.
"""
EXAMPLES = """
lessor status --endpoints tcp://h1:7411,tcp://h2:7411,tcp://h3:7411
lessor status --counters                     include each node's counters
lessor status --json | jq '.nodes[] | select(.role == "leader") | .id'
"""

HEADER = "NODE ENDPOINT ROLE BALLOT LEADER CHOSEN APPLIED CLOCK HELD WAITING SESSIONS VERSION".split()
OBJECT_COUNTS = ("namespaces", "semaphores", "pins", "registers")
"""Status fields that count stored objects. Namespaces and semaphores are counted only if created explicitly."""
NUMERIC_COLUMNS = "CHOSEN APPLIED CLOCK HELD WAITING SESSIONS".split()


def register(commands: Commands[Parser]) -> None:
    parser = commands.add_parser(
        "status",
        help="show node status and the current leader",
        summary=SUMMARY,
        notes=NOTES,
        examples=EXAMPLES,
        failure="a majority did not respond, there is no leader, or the endpoints span two clusters",
    )
    add_endpoints(parser)
    add_request_timeout(parser, 2.0)
    parser.switch("--counters", env=True, help="also show each node's counters")
    add_json(parser)
    parser.set_defaults(run=run, parser=parser)


def run(options: argparse.Namespace) -> int:
    cluster = _mark_unresolved(query_status(options.endpoints, options.request_timeout))
    if options.json:
        nodes = [node_to_json(node, cluster) for node in cluster.nodes]
        print_json({"nodes": nodes, "conditions": [condition.as_json() for condition in cluster.conditions]})
    else:
        print(_format_nodes(cluster))
        if cluster.responses:
            for line in _describe_addresses(cluster):
                print(printable(line))
            print(_format_state_summary(cluster))
            for condition in cluster.conditions:
                print(printable(f"{condition.level}: {condition}"))
        if options.counters:
            _print_counters(cluster)
    if cluster.healthy and not find_cluster_conflict(cluster):
        return exit_codes.OK
    print_error("status", explain_unhealthy(cluster))
    return exit_codes.FAILED


def warn_of_unresponsive_nodes(command: str, cluster: ClusterStatus) -> None:
    """Name on stderr each endpoint that the command has had to do without."""
    for node in dict.fromkeys(_mark_unresolved(cluster).nodes):
        if node.response is None:
            print_error(command, f"warning: continuing without {node.endpoint}: {node.error}")


def _mark_unresolved(cluster: ClusterStatus) -> ClusterStatus:
    """Give unresponsive nodes a more specific error if their host name does not resolve."""
    hosts = set(find_unresolved_hosts(node.endpoint for node in cluster.nodes if node.response is None))

    def mark(node: NodeStatus) -> NodeStatus:
        if node.response is not None or parse_host(node.endpoint) not in hosts:
            return node
        return replace(node, error=f"the host name {parse_host(node.endpoint)!r} cannot be resolved")

    return ClusterStatus(tuple(mark(node) for node in cluster.nodes))


def node_to_json(node: NodeStatus, cluster: ClusterStatus) -> dict[str, Any]:
    """Serialize a node's status. All keys are always present, but most are null if the node did not respond."""
    status = node.response
    return {
        "id": status and status.node,
        "endpoint": node.endpoint,
        "error": node.error or None,
        "cluster": status and status.cluster,
        "listening": status.listening.split(", ") if status and status.listening else None,
        "role": status and describe_role(status, cluster),
        "ballot": status and str(status.ballot),
        "leader": status and status.leader,
        "leader_endpoint": status and status.leader_endpoint,
        "chosen": status and status.chosen_upto,
        "applied": status and status.applied_upto,
        "clock_ms": status and status.clock_ms,
        "held": status and status.held,
        "marks": status and status.counter("marks"),
        "waiting": status and status.waiting,
        "sessions": status and status.sessions,
        **{name: status and getattr(status, name) for name in OBJECT_COUNTS},
        "lapsed": status and status.lapsed,
        "revision": status and status.revision,
        "version": status and status.version,
        "state_version": status and status.state_version,
        "cluster_id": status and status.identity,
        "short_of_descriptors": status and bool(status.counter(DESCRIPTOR_SHORTAGE_COUNTER)),
        "members": status and [asdict(member) for member in status.members],
        "counters": status and {counter.name: counter.value for counter in status.counters},
        "conditions": status and [condition.as_json() for condition in status.conditions],
    }


def _format_nodes(cluster: ClusterStatus) -> str:
    """Format the node table. Errors are added afterwards so that they do not widen the columns."""
    rows = [_node_to_row(node, cluster) for node in cluster.nodes]
    header, *lines = format_table(HEADER, rows, NUMERIC_COLUMNS).splitlines()
    error_column = max(0, header.find("ROLE"))  # on a very narrow terminal, ROLE is in a later part of the table
    for index, node in enumerate(cluster.nodes):
        if node.response is None:
            lines[index] = f"{lines[index] + ' ':{error_column}}({node.error})"
    return "\n".join([header, *lines])


def _node_to_row(node: NodeStatus, cluster: ClusterStatus) -> list[Any]:
    status = node.response
    if status is None:
        return ["?", node.endpoint, *[""] * (len(HEADER) - 2)]
    return [
        status.node,
        node.endpoint,
        describe_role(status, cluster),
        status.ballot,
        status.leader or "none",
        status.chosen_upto,
        status.applied_upto,
        format_duration(status.clock_ms / 1000),
        status.held,
        status.waiting,
        status.sessions,
        status.version,
    ]


def _describe_addresses(cluster: ClusterStatus) -> list[str]:
    """Name the members that were not queried, and the addresses that the others listen on."""
    queried = {node.endpoint for node in cluster.nodes}
    responders = {status.node for status in cluster.responses}
    lines = [
        f"node {member.node} at {member.endpoint} is also a member, but is not in --endpoints"
        for member in newest_status(cluster.responses).members
        if member.node not in responders and member.endpoint not in queried
    ]
    return lines + [
        f"node {status.node} listens on {status.listening}" for status in cluster.responses if status.listening
    ]


def _format_state_summary(cluster: ClusterStatus) -> str:
    """Format the object counts and state version reported by the most up-to-date node."""
    latest = max(cluster.responses, key=lambda status: status.applied_upto)
    counts = ", ".join(pluralize(getattr(latest, name), name.removesuffix("s")) for name in OBJECT_COUNTS)
    counts += f", {pluralize(latest.counter('marks'), 'mark')}"
    version = f"state version {latest.state_version}"
    if not latest.applied_upto:
        version = "no state yet"
    elif latest.state_version < versions.BASELINE:
        version += f", but clients need {versions.BASELINE} or later; start or upgrade every member"
    elif latest.state_version < versions.LATEST:
        version += f", will upgrade to {versions.LATEST} once every node supports it and has responded"
    return f"also stored: {counts}\n{pluralize(latest.lapsed, 'lease')} lapsed recently\n{version}"


def _print_counters(cluster: ClusterStatus) -> None:
    columns = [{counter.name: counter.value for counter in status.counters} for status in cluster.responses]
    names = sorted({name for column in columns for name in column})
    header = ["COUNTER", *[f"NODE {status.node}" for status in cluster.responses]]
    print()
    print(format_table(header, [[name, *[column.get(name, 0) for column in columns]] for name in names], header[1:]))


def format_members(status: StatusResponse) -> str:
    rows = [[member.node, member.endpoint or "none"] for member in status.members]
    return format_table(["NODE", "ENDPOINT"], rows, ["NODE"])


def describe_non_members(cluster: ClusterStatus) -> list[str]:
    """Return a message, including the remedy, for each node that is not a member."""
    kinds = (ConditionKind.WAITING_FOR_ADMISSION, ConditionKind.JOINING, ConditionKind.REMOVED)
    return [str(condition) for condition in cluster.conditions if condition.name in kinds]


def find_cluster_conflict(cluster: ClusterStatus) -> str:
    """Return an error message if the endpoints belong to more than one cluster, or "" if they do not."""
    return str(find_condition(cluster.conditions, ConditionKind.TWO_CLUSTERS) or "")


def explain_unhealthy(cluster: ClusterStatus) -> str:
    if not cluster.majority and (refusal := find_key_refusal(cluster)):
        return refusal
    if outage := find_outage(cluster.conditions, leader=cluster.leader):
        return printable(explain_silent_default(cluster) or str(outage))
    responded = f"only {len(cluster.responses)} of {len(cluster.nodes)} endpoints responded"
    doctor = format_command("doctor", endpoints=",".join(node.endpoint for node in cluster.nodes))
    return f"{responded}; a majority is required. Check --endpoints, or run `{doctor}`"
