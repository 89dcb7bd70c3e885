"""`lessor status`: the status of each node, and whether the service works."""

import argparse
from dataclasses import asdict, replace
from typing import Any

from ...client.status import ClusterStatus, NodeStatus, ask_status
from ...core.diagnostics.conditions import Kind, first_of, why_unavailable
from ...core.diagnostics.diagnosis import WAY_OUT
from ...core.wire import versions
from ...transport.ingress.guard import SHORT
from ...transport.resolver import host_of, unresolved
from .. import exit_codes
from ..options import add_endpoints, add_json, add_request_timeout
from ..output import complain, counted, print_json, printable, short, table
from ..parser import Commands, Parser

SUMMARY = "Show the status of each node, and whether the service is ready."
NOTES = """
Each node reports its own view:

  ROLE, LEADER      whether this node leads, and which node it follows
  CHOSEN, APPLIED   the last log entry that it knows as chosen, and the last one in its lease state
  CLOCK             the lease clock, by which leases expire
  HELD, WAITING     the number of claims that are held, and that wait

Below the table is a line for each condition of the cluster or a node, with its cause and remedy (docs/conditions.md).
"""
EXAMPLES = """
lessor status --endpoints tcp://h1:7411,tcp://h2:7411,tcp://h3:7411
lessor status --counters                     with the counters of each node
lessor status --json | jq '.nodes[] | select(.role == "leader") | .id'
"""

HEADER = "NODE ENDPOINT ROLE BALLOT LEADER CHOSEN APPLIED CLOCK HELD WAITING SESSIONS VERSION".split()
KEPT = ("namespaces", "semaphores", "pins", "registers", "lapsed")
"""What else the lease state contains: created namespaces and semaphores, pins, registers, leases that lapsed."""
NUMBERS = "CHOSEN APPLIED CLOCK HELD WAITING SESSIONS".split()


def register(commands: "Commands[Parser]") -> None:
    """Add the command to the command line."""
    parser = commands.add_parser(
        "status",
        help="show each node, and who leads",
        summary=SUMMARY,
        notes=NOTES,
        examples=EXAMPLES,
        failure="fewer than a majority of the endpoints answer, no leader is known, or they belong to two clusters",
    )
    add_endpoints(parser)
    add_request_timeout(parser, 2.0)
    parser.switch("--counters", help="also show the counters of each node")
    add_json(parser)
    parser.set_defaults(run=run, parser=parser)


def run(options: argparse.Namespace) -> int:
    """Print the status of each node, and report what is wrong."""
    cluster = _with_causes(ask_status(options.endpoints, options.request_timeout))
    if options.json:
        nodes = [as_json(node) for node in cluster.nodes]
        print_json({"nodes": nodes, "conditions": [condition.as_json() for condition in cluster.conditions]})
    else:
        print(_table(cluster))
        if cluster.answers:
            print(_other_contents(cluster))
            for condition in cluster.conditions:
                print(printable(f"{condition.level}: {condition}"))
        if options.counters:
            _print_counters(cluster)
    if cluster.healthy and not two_clusters(cluster):
        return exit_codes.OK
    complain("status", what_is_wrong(cluster))
    return exit_codes.FAILED


def _with_causes(cluster: ClusterStatus) -> ClusterStatus:
    """Replace the error of a silent node if the cause is a host name that cannot be resolved."""
    lost = set(unresolved(node.endpoint for node in cluster.nodes if node.answer is None))

    def cause(node: NodeStatus) -> NodeStatus:
        if node.answer is not None or host_of(node.endpoint) not in lost:
            return node
        return replace(node, error=f"the host name {host_of(node.endpoint)!r} cannot be resolved")

    return ClusterStatus(tuple(cause(node) for node in cluster.nodes))


def as_json(node: NodeStatus) -> dict[str, Any]:
    """Return a node as a JSON object. Its keys are always the same; most are null if the node did not answer."""
    answer = node.answer
    return {
        "id": answer and answer.node,
        "endpoint": node.endpoint,
        "error": node.error or None,
        "cluster": answer and answer.cluster,
        "role": answer and answer.role,
        "ballot": answer and str(answer.ballot),
        "leader": answer and answer.leader,
        "leader_endpoint": answer and answer.leader_endpoint,
        "chosen": answer and answer.chosen_upto,
        "applied": answer and answer.applied_upto,
        "clock_ms": answer and answer.clock_ms,
        "held": answer and answer.held,
        "waiting": answer and answer.waiting,
        "sessions": answer and answer.sessions,
        **{name: answer and getattr(answer, name) for name in KEPT},
        "revision": answer and answer.revision,
        "version": answer and answer.version,
        "state_version": answer and answer.state_version,
        "cluster_id": answer and answer.identity,
        "short_of_descriptors": answer and bool(answer.counter(SHORT)),
        "members": answer and [asdict(member) for member in answer.members],
        "counters": answer and {counter.name: counter.value for counter in answer.counters},
        "conditions": answer and [condition.as_json() for condition in answer.conditions],
    }


def _table(cluster: ClusterStatus) -> str:
    """Return one line for each node. An error does not widen the columns."""
    header, *lines = table(HEADER, [_row(node) for node in cluster.nodes], NUMBERS).splitlines()
    place = header.index("ROLE")
    for number, node in enumerate(cluster.nodes):
        if node.answer is None:
            lines[number] = f"{lines[number]:{place}}({node.error})"
    return "\n".join([header, *lines])


def _other_contents(cluster: ClusterStatus) -> str:
    """Return the number of other objects in the lease state, as the most advanced node reports them."""
    furthest = max(cluster.answers, key=lambda answer: answer.applied_upto)
    counts = ", ".join(counted(getattr(furthest, name), name.removesuffix("s")) for name in KEPT[:4])
    version = f"state version {furthest.state_version}"
    if furthest.state_version < versions.LATEST:
        version += f", to become {versions.LATEST} when every node knows it"
    return f"also stored: {counts}; {counted(furthest.lapsed, 'lease')} lapsed recently\n{version}"


def without_vote(cluster: ClusterStatus) -> list[str]:
    """Return a line for each node that is not a member, with what to do about it."""
    return [str(each) for each in cluster.conditions if each.name in (Kind.WAITING_FOR_ADMISSION, Kind.REMOVED)]


def two_clusters(cluster: ClusterStatus) -> str:
    """Return an error if the endpoints belong to more than one cluster, otherwise ""."""
    return str(first_of(cluster.conditions, Kind.TWO_CLUSTERS) or "")


def _row(node: NodeStatus) -> list[Any]:
    answer = node.answer
    if answer is None:
        return ["?", node.endpoint, *[""] * (len(HEADER) - 2)]
    return [
        answer.node,
        node.endpoint,
        answer.role,
        answer.ballot,
        answer.leader or "none",
        answer.chosen_upto,
        answer.applied_upto,
        short(answer.clock_ms / 1000),
        answer.held,
        answer.waiting,
        answer.sessions,
        answer.version,
    ]


def _print_counters(cluster: ClusterStatus) -> None:
    names = sorted({counter.name for answer in cluster.answers for counter in answer.counters})
    found = [{counter.name: counter.value for counter in answer.counters} for answer in cluster.answers]
    header = ["COUNTER", *[f"NODE {answer.node}" for answer in cluster.answers]]
    print()
    print(table(header, [[name, *[counts.get(name, 0) for counts in found]] for name in names], header[1:]))


def what_is_wrong(cluster: ClusterStatus) -> str:
    """Return why a cluster that is not healthy does not serve."""
    if outage := why_unavailable(cluster.conditions, leader=cluster.leader):
        return printable(str(outage))
    return f"only {len(cluster.answers)} of {len(cluster.nodes)} endpoints answer; a majority is needed. {WAY_OUT}"
