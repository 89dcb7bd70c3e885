"""Checks for wrong addresses, which come first because they cause most of the other findings."""

from ....core.diagnostics.addresses import is_cut_off_report
from ....core.diagnostics.conditions import FAULT
from .model import Finding, ProbedCluster


def check_misplaced_nodes(cluster: ProbedCluster) -> list[Finding]:
    """Report members that respond at each other's addresses.

    If the members hear each other all the same, the addresses only lead elsewhere from this machine.
    """
    statuses = cluster.statuses
    if all(peer.heard for status in statuses.values() for peer in status.members if peer.node in statuses):
        return []
    misplaced = [
        f"node {node.response.node} responds at {node.endpoint}, the address of node {owner}"
        for node in cluster.nodes
        if node.response is not None
        and node.response.node in statuses
        and (owner := cluster.node_id_at(node.endpoint)) not in (0, node.response.node)
    ]
    remedy = (
        "give each node its own address back, and keep its data and its --node-id together. Or restart the nodes with "
        "their present addresses in --cluster, and run `lessor member update N ENDPOINT` for each one that has moved"
    )
    return [Finding(FAULT, "peers", "; ".join(misplaced), remedy)] if misplaced else []


def is_cut_off(cluster: ProbedCluster) -> bool:
    """Return whether a member is out of touch with a majority because it withholds the stored addresses."""
    return any(is_cut_off_report(condition) for status in cluster.statuses.values() for condition in status.conditions)
