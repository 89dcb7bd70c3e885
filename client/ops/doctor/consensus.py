"""Checks leadership, peer connections, releases, settings and replication lag."""

from typing import Final

from ....core import limits
from ....core.diagnostics.conditions import FAULT, WARNING, ConditionKind, find_condition
from ....core.endpoints import parse
from ....core.wire.requests import MemberStatus
from ....core.wire.versions import BASELINE
from ...durations import format_duration
from .addresses import check_misplaced_nodes, is_cut_off
from .model import GOOD, Finding, ProbedCluster, format_nodes

SETTLED_US: Final = 10_000_000
"""A node with less uptime than this may not have connected to its peers yet, since it retries only every 5 seconds."""


def check_leader(cluster: ProbedCluster) -> list[Finding]:
    """Report the leader if all members agree on one. Disagreement is already reported as a condition."""
    statuses = cluster.statuses
    leaders = {status.leader for status in statuses.values()}
    if len(leaders) != 1 or 0 in leaders:
        return []
    if find_condition(cluster.conditions, ConditionKind.DIVERGED, ConditionKind.DUPLICATE_MEMBER):
        return []  # "agree" would read as an all-clear
    agreement = "" if len(statuses) == 1 else f", and {format_nodes(statuses)} agree"
    return [Finding(GOOD, "leader", f"node {leaders.pop()} is the leader{agreement}")]


def check_peers(cluster: ProbedCluster) -> list[Finding]:
    if check_misplaced_nodes(cluster) or (
        is_cut_off(cluster) and not any(each.leader for each in cluster.statuses.values())
    ):
        return []  # the cause is reported, and advice on ports or options would mislead
    settled = {node_id for node_id, status in cluster.statuses.items() if status.counter("uptime_us") >= SETTLED_US}
    findings = []
    for node_id, status in cluster.statuses.items():
        if status.members and node_id not in settled:
            uptime = format_duration(status.counter("uptime_us") / 1e6)
            remedy = "check again in ten seconds; if it keeps restarting, see its log"
            findings.append(Finding(WARNING, "peers", f"node {node_id} started {uptime} ago", remedy, node_id))
            continue
        for peer in status.members:
            if peer.node in settled and peer.node != node_id:
                findings += _check_link(cluster, node_id, peer)
    reporting = [node_id for node_id, status in cluster.statuses.items() if status.members]
    if len(reporting) > 1 and not findings:
        return [Finding(GOOD, "peers", f"{format_nodes(reporting)} can reach each other on all ports")]
    return findings


def _check_link(cluster: ProbedCluster, node_id: int, peer: MemberStatus) -> list[Finding]:
    if peer.unreached:
        ports = ", ".join(str(parse(peer.endpoint)[1] + role) for role in peer.unreached)
        text = f"node {node_id} cannot connect to node {peer.node} at {peer.endpoint}, port {ports}"
        if cluster.statuses[node_id].epoch:  # after a membership change, addresses come from the log
            alternative = f"run `lessor member update {peer.node} ENDPOINT` if it has moved"
        else:
            alternative = f"correct the address in --cluster on node {node_id}"
        return [Finding(FAULT, "peers", text, f"open these ports between them, or {alternative}", node_id)]
    reverse_link = next((member for member in cluster.statuses[peer.node].members if member.node == node_id), None)
    if peer.heard or (reverse_link is not None and reverse_link.unreached):  # reported when checking the peer
        return []
    if any((each.name, each.node) == (ConditionKind.DUPLICATE_MEMBER, peer.node) for each in cluster.conditions):
        return []  # that is why it is ignored
    text = f"node {node_id} can connect to node {peer.node} but receives no messages from it"
    remedy = f"start both with the same --cluster and --cluster-name; see the log of node {node_id} for details"
    return [Finding(FAULT, "peers", text, remedy, node_id)]


def check_releases(cluster: ProbedCluster) -> list[Finding]:
    statuses = cluster.statuses
    findings = []
    nodes_by_release: dict[str, list[int]] = {}
    for node_id, status in statuses.items():
        nodes_by_release.setdefault(status.version, []).append(node_id)
    if len(nodes_by_release) > 1:
        details = "; ".join(f"{format_nodes(nodes)}: {release}" for release, nodes in nodes_by_release.items())
        text = f"the nodes are running different releases ({details})"
        findings.append(Finding(WARNING, "releases", text, "finish the upgrade"))
    version = max([status.state_version for status in statuses.values()], default=BASELINE)
    if version < BASELINE and any(status.role == "leader" for status in statuses.values()):
        text = f"the cluster is at state version {version}, so it serves no client of this release"
        remedy = (
            f"start or upgrade every member, until `lessor status` shows state version {BASELINE} or later. "
            "If a member is gone for good, run `lessor member remove N`"
        )
        findings.append(Finding(FAULT, "releases", text, remedy))
    if findings or not statuses:
        return findings
    (release,) = nodes_by_release
    versions = " and ".join(map(str, sorted({status.state_version for status in statuses.values()})))
    return [Finding(GOOD, "releases", f"all nodes are running release {release} with state version {versions}")]


def check_settings(cluster: ProbedCluster) -> list[Finding]:
    """Report members that disagree on `--strict-namespaces`. Nodes that do not report the setting are ignored."""
    settings = {node_id: status.counter("strict_namespaces", -1) for node_id, status in cluster.statuses.items()}
    strict, lenient = ([node_id for node_id in settings if settings[node_id] == value] for value in (1, 0))
    if not strict or not lenient:
        return []
    text = (
        f"--strict-namespaces is set on {format_nodes(strict)} but not on {format_nodes(lenient)}, so whether clients "
        "can use a namespace that was never created depends on which node is the leader"
    )
    return [Finding(FAULT, "settings", text, "set it on all nodes or on none, and restart them one at a time")]


def check_progress(cluster: ProbedCluster) -> list[Finding]:
    last_chosen = max((status.chosen_upto for status in cluster.statuses.values()), default=0)
    findings = []
    for node_id, status in cluster.statuses.items():
        lag = last_chosen - status.applied_upto
        if lag > limits.JOURNAL_RETAIN_SLOTS and not find_condition(
            status.conditions, ConditionKind.CATCHING_UP, ConditionKind.INSTALLING, ConditionKind.JOINING
        ):
            text = f"node {node_id} is {lag} log entries behind and will catch up from a snapshot"
            remedy = "check again later; if it falls further behind, its disk or network is too slow"
            findings.append(Finding(WARNING, "progress", text, remedy, node_id))
    return findings
