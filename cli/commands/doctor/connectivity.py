"""Concludes whether the nodes can be reached from here, and belong together."""

from ....client.status import UNREACHED, NodeStatus
from ....core.diagnostics.conditions import FAULT, WARNING, Kind
from ....core.effects import Role
from ....core.endpoints import parse
from ....transport.resolver import host_of
from ...output import counted
from .model import GOOD, Cluster, Finding, names


def endpoints(cluster: Cluster) -> list[Finding]:
    found = [
        _unanswered(cluster, node) if node.endpoint in cluster.seen.given else _unnamed(cluster, node)
        for node in dict.fromkeys(cluster.seen.nodes)
        if node.answer is None
    ]
    places: dict[int, list[str]] = {}
    for node in cluster.answered:
        assert node.answer is not None
        member = cluster.answers.get(node.answer.node)
        if member is not None and member.incarnation == node.answer.incarnation:
            places.setdefault(member.node, []).append(node.endpoint)
    found += [
        Finding(
            WARNING,
            "endpoints",
            f"{' and '.join(several)} are the same node {number}",
            "give one endpoint for each node",
            node=number,
        )
        for number, several in places.items()
        if len(several) > 1
    ]
    if not found:
        found.append(Finding(GOOD, "endpoints", f"{counted(len(cluster.answered), 'node')} can be reached from here"))
    return found


def _unanswered(cluster: Cluster, node: NodeStatus) -> Finding:
    """Say why one of the user's endpoints does not answer."""
    endpoint, host = node.endpoint, host_of(node.endpoint)
    number = cluster.number_at(endpoint)
    who = f"node {number} does not answer at {endpoint}" if number else f"{endpoint} does not answer"
    if host in cluster.seen.unresolved:
        text = f"{who}: the host name {host!r} cannot be resolved"
        remedy = "correct the endpoint, or the name server of this machine"
    elif cluster.members and not number and not cluster.silent:
        addresses = ", ".join(cluster.members.values())
        text = f"{who}: {node.error}, and no member of this cluster has this address"
        remedy = f"correct or remove the endpoint; the members are at {addresses}, and all answer"
    elif heard := cluster.heard_by(number):
        text = f"{who}: {node.error}, though {names(heard)} {'hears' if len(heard) == 1 else 'hear'} it"
        remedy = f"open port {parse(endpoint)[1]} there to this machine"
        if node.error == UNREACHED:
            remedy += ", or start the node if it has ended just now"
    elif node.error == UNREACHED:
        text = f"{who}: it refuses connections, or its host cannot be reached"
        remedy = f"start the node, open port {parse(endpoint)[1]} to this machine, or correct the endpoint"
    elif node.error.startswith("no answer"):
        text = f"{who}: {node.error}, so the node hangs or a firewall drops packets"
        remedy = f"look into the log of the node, or open port {parse(endpoint)[1]} to this machine"
    elif "another service key" in node.error:
        text, remedy = f"{who}: {node.error}", "add the new `service` line to that file, or correct the endpoint"
    else:
        text, remedy = f"{who}: {node.error}", "correct the endpoint: something else listens there"
    return Finding(FAULT, "endpoints", text, remedy, number, endpoint)


def _unnamed(cluster: Cluster, node: NodeStatus) -> Finding:
    """Say why a member that the user did not name does not answer at its address in `--cluster`."""
    number, place = cluster.number_at(node.endpoint), f"at {node.endpoint}, its address in --cluster"
    heard = cluster.heard_by(number)
    if heard:
        text = f"node {number} runs, but cannot be reached from here {place}, where clients look for it when it leads"
        remedy = "add an endpoint that reaches it from here to --endpoints"
    else:
        text, remedy = f"node {number} does not answer {place}, and no node hears it", "start it"
    return Finding(FAULT, "endpoints", text, remedy, number, node.endpoint)


def identity(cluster: Cluster) -> list[Finding]:
    first = next((node.answer for node in cluster.answered), None)
    if first is None:
        return []
    found = []
    for node in cluster.strangers:
        assert node.answer is not None
        same = " of the same name, created separately" if node.answer.cluster == first.cluster else ""
        text = f"{node.endpoint} belongs to another cluster{same or f', {node.answer.cluster!r}'}"
        others = ", ".join(each.endpoint for each in cluster.answered)
        remedy = f"correct the endpoint: the others ({others}) belong to {first.cluster!r}"
        found.append(Finding(FAULT, "identity", text, remedy, node.answer.node, node.endpoint, Kind.TWO_CLUSTERS))
    return found or [Finding(GOOD, "identity", f"all belong to one cluster, {first.cluster!r}")]


def feed(cluster: Cluster) -> list[Finding]:
    tried = [node for node in cluster.answered if node.endpoint in cluster.seen.given]
    found = [
        Finding(
            WARNING,
            "feed",
            f"the event feed of node {node.answer.node} cannot be reached from here, so watches notice changes late",
            f"open port {parse(node.endpoint)[1] + int(Role.FEED)} there to this machine",
            node.answer.node,
            node.endpoint,
        )
        for node in tried
        if node.answer is not None and node.endpoint not in cluster.seen.feeds
    ]
    return found or ([Finding(GOOD, "feed", "the event feeds can be reached from here")] if tried else [])
