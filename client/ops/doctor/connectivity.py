"""Checks that the nodes are reachable from this machine and belong to the same cluster."""

from ....core import limits
from ....core.diagnostics.conditions import FAULT, WARNING, ConditionKind, find_condition
from ....core.diagnostics.diagnosis import RIVAL_CLUSTER_HINT, STRAY_MEMBER_HINT, find_restore_advice
from ....core.effects import Role
from ....core.endpoints import is_valid, parse
from ....core.listening import is_loopback
from ....transport.resolver import parse_host
from ....transport.sockets import CONNECT_FAILURE
from ..formatting import pluralize
from ..status import CLOSED_CAUSES, CLOSED_REMEDY, ClusterStatus, Failure, NodeStatus
from .model import GOOD, SECURITY, Finding, ProbedCluster, format_nodes


def check_endpoints(cluster: ProbedCluster) -> list[Finding]:
    findings = [
        _diagnose_endpoint(cluster, node)
        if node.endpoint in cluster.probe.user_endpoints
        else _diagnose_member(cluster, node)
        for node in dict.fromkeys(cluster.probe.nodes)
        # A removed node may have listed addresses that no longer belong to a member.
        if node.response is None
        and (node.endpoint in cluster.probe.user_endpoints or cluster.node_id_at(node.endpoint))
    ]
    endpoints_by_node: dict[int, list[str]] = {}
    for node in cluster.nodes:
        assert node.response is not None
        member = cluster.statuses.get(node.response.node)
        if member is not None and member.incarnation == node.response.incarnation:
            endpoints_by_node.setdefault(member.node, []).append(node.endpoint)
    for node_id, endpoints in endpoints_by_node.items():
        if len(endpoints) > 1:
            text = f"{' and '.join(endpoints)} refer to the same node (node {node_id})"
            findings.append(Finding(WARNING, "endpoints", text, "list each node only once", node_id))
    return findings or [Finding(GOOD, "endpoints", f"{pluralize(len(cluster.nodes), 'node')} can be reached from here")]


def _diagnose_endpoint(cluster: ProbedCluster, node: NodeStatus) -> Finding:
    """Explain why an endpoint in `--endpoints` did not respond."""
    endpoint, host = node.endpoint, parse_host(node.endpoint)
    node_id = cluster.node_id_at(endpoint)
    if host in cluster.probe.unresolved:
        cause = f"the host name {host!r} cannot be resolved"
        remedy = "correct the endpoint or check this machine's name server"
    elif other_port := _identify_port(cluster, endpoint):
        cause, remedy = other_port
    elif cluster.members and not node_id and not cluster.unresponsive:
        cause = f"{node.error}, and no member of this cluster has this address"
        responding = ", ".join(dict.fromkeys(other.endpoint for other in cluster.nodes))
        remedy = f"correct or remove the endpoint; all members are responding at {responding}"
    elif node.failure is Failure.SERVICE_KEY_MISSING:
        cause, remedy = node.error, "add the new `service` line to that file, or check that this is the client port"
    elif node.key_refused:
        cause, remedy = node.error, "use a key that the node accepts, or correct the endpoint"
    elif peers := cluster.peers_in_contact(node_id):
        cause = f"{node.error}, although {format_nodes(peers)} recently heard from it"
        remedy = f"allow connections from this machine to port {parse(endpoint)[1]}"
        if node.failure is Failure.UNREACHABLE:
            remedy = f"restart the node if it has just exited or hung; otherwise, {remedy}"
    else:
        cause, remedy = _explain_error(node)
    symptom = f"node {node_id} is not responding at {endpoint}" if node_id else f"{endpoint} is not responding"
    return Finding(FAULT, "endpoints", f"{symptom}: {cause}", remedy, node_id, endpoint)


def _explain_error(node: NodeStatus) -> tuple[str, str]:
    """Return a cause and a remedy for an endpoint about which nothing is known but its error."""
    port = parse(node.endpoint)[1]
    otherwise = f"open port {port} to this machine, or correct the endpoint"
    if node.failure is Failure.UNREACHABLE:
        return CONNECT_FAILURE, f"start the node (or restart it if it is hung), {otherwise}"
    if node.failure is Failure.TIMED_OUT:
        cause = f"{node.error}, so the node is hung, a firewall is dropping packets, or this is not a client port"
        return cause, f"check the node's log, {otherwise}"
    if node.failure is Failure.CLOSED:
        remedy = f"{CLOSED_REMEDY}; only if it is a node's event feed, use port {port - int(Role.FEED)}"
        return f"{node.error}, so this may be {CLOSED_CAUSES}", remedy
    return node.error, "correct the endpoint: another program is listening there"


def _identify_port(cluster: ProbedCluster, endpoint: str) -> tuple[str, str] | None:
    """Return a cause and a remedy if the endpoint is one of a member's ports other than its client port."""
    host, port = parse(endpoint)
    for node_id, address in cluster.members.items():
        if is_valid(address) and parse(address)[0] == host and 0 < port - parse(address)[1] < limits.PORTS_PER_NODE:
            role = Role(port - parse(address)[1]).name.lower()
            return f"this is the {role} port of node {node_id}", f"use its client port, {address}"
    return None


def _diagnose_member(cluster: ProbedCluster, node: NodeStatus) -> Finding:
    """Explain why a member that is missing from `--endpoints` did not respond at its `--cluster` address."""
    node_id, address = cluster.node_id_at(node.endpoint), f"its --cluster address {node.endpoint}"
    if cluster.peers_in_contact(node_id):
        text = f"node {node_id} is running but unreachable from here at {address}, which clients use when it is leader"
        remedy = "add an endpoint that is reachable from here to --endpoints"
        given = tuple(other for other in cluster.probe.nodes if other.endpoint in cluster.probe.user_endpoints)
        if ClusterStatus(given).shows_only_leader:
            text = f"node {node_id} is running but unreachable from here at {address}, so it was not checked"
            remedy = f"unless {given[0].endpoint} is a load balancer that follows the leader, {remedy}"
            return Finding(WARNING, "endpoints", text, remedy, node_id, node.endpoint)
    else:
        text = f"node {node_id} is not responding at {address}, and no peer has heard from it"
        remedy = "start it (or restart it if it is hung), or check its log and the network"
        if node.failure is not Failure.UNREACHABLE:  # its process is probably still running
            text = f"{text}: {node.error}"
            remedy = "check its host, its log and the network, and restart it if it is hung"
    return Finding(FAULT, "endpoints", text, remedy, node_id, node.endpoint)


def check_identity(cluster: ProbedCluster) -> list[Finding]:
    first = next((node.response for node in cluster.nodes), None)
    if first is None:
        return []
    endpoints = ", ".join(node.endpoint for node in cluster.nodes)
    remedy = f"correct the endpoint: the others ({endpoints}) belong to {first.cluster!r}"
    findings = []
    if replica := cluster.probe.empty_replica:
        findings.append(Finding(FAULT, "identity", replica.cause, replica.remedy, condition=replica.name))
    for node in cluster.foreign_nodes:
        assert node.response is not None
        name = node.response.cluster
        detail = " of the same name, created separately" if name == first.cluster else f", {name!r}"
        text = f"{node.endpoint} belongs to another cluster{detail}"
        advice = find_restore_advice(ClusterStatus(cluster.probe.nodes).responses)
        if not advice:
            advice = f"{remedy}. {STRAY_MEMBER_HINT if cluster.node_id_at(node.endpoint) else RIVAL_CLUSTER_HINT}"
        if node.endpoint not in cluster.probe.user_endpoints and len(first.members) == 1:
            advice = (
                "one host name leads to several servers, which grant the same locks; stop all but one, and the clients "
                "that hold their locks. If a stopped server has issued higher tokens, back up the remaining one and "
                "restore that backup, which raises its tokens"
            )
        findings.append(
            Finding(FAULT, "identity", text, advice, node.response.node, node.endpoint, ConditionKind.TWO_CLUSTERS)
        )
    if findings or find_condition(
        cluster.conditions, ConditionKind.WAITING_FOR_ADMISSION, ConditionKind.WAITING_FOR_INIT, ConditionKind.JOINING
    ):
        return findings  # a node without data belongs to no cluster
    return [Finding(GOOD, "identity", f"all nodes belong to cluster {first.cluster!r}")]


def check_listening(cluster: ProbedCluster) -> list[Finding]:
    """Show the addresses that the nodes have bound, which may differ from what their names resolve to here."""
    statuses = [node.response for node in cluster.nodes if node.response is not None]
    parts = dict.fromkeys(
        f"node {status.node} listens on {status.listening}" for status in statuses if status.listening
    )
    return [Finding(GOOD, "endpoints", "; ".join(parts))] if parts else []


def check_security(cluster: ProbedCluster) -> list[Finding]:
    """Report the nodes that responded without asking for a key, unless only their own machine can reach them."""
    exposed = {
        status.node
        for status in ClusterStatus(tuple(cluster.nodes)).responses
        if status.listening
        and not is_loopback(address.rpartition(":")[0].strip("[]") for address in status.listening.split(", "))
    }
    if not (exposed and cluster.probe.is_anonymous):
        return []
    text = f"the cluster has no secret, so anyone who can reach {format_nodes(exposed)} can take or break any lock"
    remedy = "unless you trust the whole network, give all nodes and clients the same LESSOR_SECRET"
    return [Finding(WARNING, SECURITY, text, remedy)]


def check_feeds(cluster: ProbedCluster) -> list[Finding]:
    nodes = [node for node in cluster.nodes if node.endpoint in cluster.probe.user_endpoints]
    findings = [
        Finding(
            WARNING,
            "feed",
            f"the event feed of node {node.response.node} cannot be reached from here, so watches will be delayed",
            f"open port {parse(node.endpoint)[1] + int(Role.FEED)} to this machine",
            node.response.node,
            node.endpoint,
        )
        for node in nodes
        if node.response is not None and node.endpoint not in cluster.probe.feeds
    ]
    return findings or ([Finding(GOOD, "feed", "the event feeds can be reached from here")] if nodes else [])
