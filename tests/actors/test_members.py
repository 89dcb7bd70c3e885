"""Real nodes whose members change: one is replaced by a node with an empty disk, added, and removed."""

from collections.abc import Callable

import lessor
from lessor.actors.node import Node, NodeConfig
from lessor.client.status import ask_status, change_member
from lessor.core.wire.requests import Change, ChangeMember, StatusAnswer

from ..support.elections import leading_ballot
from ..support.sockets import free_endpoints
from ..support.waiting import until
from .conftest import Nodes


def status_of(endpoint: str) -> StatusAnswer:
    """Return the status of a node, in the form of this release."""
    answer = ask_status([endpoint], 20).nodes[0].answer
    assert answer is not None
    return answer


def newest_epoch(nodes: Nodes) -> int:
    """Return how often the members have changed, as far as any node knows."""
    return max(status_of(nodes.endpoints[node]).epoch for node in nodes.running)


def refusal(nodes: Nodes, request: ChangeMember) -> str:
    """Ask the leader for a change; return why it refuses, "" if it does not."""

    def answered() -> StatusAnswer | None:
        """Return None if the node that was asked does not lead any more."""
        leader = ask_status([nodes.endpoints[node] for node in nodes.running], 60).leader
        if leader not in nodes.running:
            return None
        asked = change_member(nodes.endpoints[leader], request, 60)
        assert asked.answer is not None, asked.error
        return asked.answer if asked.answer.leader == asked.answer.node else None

    return until(answered, "the leader answers").refusal


def change(nodes: Nodes, kind: Change, node: int, endpoint: str = "", incarnation: int = 0) -> bool:
    """Ask for a change until it is made. Return False if it is impossible because the node leads.

    At first, the leader has not heard its peers. And if another one is elected, it may forget what it has accepted.
    """
    request = ChangeMember(1, kind, node, endpoint, incarnation, newest_epoch(nodes))

    def made() -> str:
        refused = refusal(nodes, request)
        if not refused:
            return "made" if newest_epoch(nodes) > request.epoch else ""
        return "impossible" if "leads" in refused else ""

    return until(made, "the change is made") == "made"


def test_a_node_with_an_empty_disk_takes_the_place_of_a_lost_one(nodes: Callable[[int], Nodes]) -> None:
    cluster = nodes(3)
    cluster.start()
    with lessor.connect(cluster.connect_to) as client:
        lease = client.acquire("job", ttl=60)
        until(lambda: status_of(cluster.endpoints[1]).state_version >= 3, "the state version")
        leader = cluster.leader()
        lost = next(node for node in cluster.endpoints if node != leader)
        cluster.stop(lost)
        new = NodeConfig(lost, cluster.endpoints, cluster.root / "new", joins=True)
        cluster.running[lost] = Node(new).start()
        incarnation = status_of(cluster.endpoints[lost]).joined_as
        assert change(cluster, Change.REPLACE, lost, cluster.endpoints[lost], incarnation)
        until(lambda: status_of(cluster.endpoints[lost]).epoch == 1, "the new node knows that it is a member")
        cluster.stop(next(node for node in cluster.endpoints if node not in (leader, lost)))
        assert lease.state is lessor.LeaseState.HELD
        with client.acquire("another", timeout=60):  # the leader and the new node are a majority
            pass
        lease.release()


def test_the_old_disk_of_a_replaced_node_is_ignored(nodes: Callable[[int], Nodes]) -> None:
    cluster = nodes(3)
    cluster.start()
    until(lambda: all(status_of(at).state_version >= 3 for at in cluster.endpoints.values()), "the state version")
    leader = cluster.leader()
    lost, other = (node for node in cluster.endpoints if node != leader)
    cluster.stop(lost)
    cluster.running[lost] = Node(NodeConfig(lost, cluster.endpoints, cluster.root / "new", joins=True)).start()
    assert change(cluster, Change.REPLACE, lost, "", status_of(cluster.endpoints[lost]).joined_as)
    until(lambda: status_of(cluster.endpoints[lost]).epoch == 1, "the new node knows that it is a member")
    cluster.stop(lost, other)
    cluster.start(lost)  # on its old directory

    def leaders() -> list[int]:
        return [status_of(cluster.endpoints[node]).leader for node in (leader, lost)]

    until(lambda: leaders() == [0, 0], "both know that nobody has a majority")
    counts = cluster.running[leader].counters.counts
    ignored = counts["packets_of_strangers"]
    until(lambda: counts["packets_of_strangers"] > ignored + 20, "more packets of the old disk")
    assert leaders() == [0, 0]


def test_a_node_joins_and_another_leaves(nodes: Callable[[int], Nodes]) -> None:
    def joins_and_leaves() -> bool:
        """Return False if another leader was elected meanwhile: then the wrong node may have been removed."""
        cluster = nodes(3)
        cluster.start()
        until(lambda: status_of(cluster.endpoints[1]).state_version >= 3, "the state version")
        (endpoint,) = free_endpoints(1).values()
        with Node(NodeConfig(4, cluster.endpoints | {4: endpoint}, cluster.root / "node4", joins=True)).start() as four:
            incarnation = status_of(endpoint).joined_as
            assert change(cluster, Change.ADD, 4, endpoint, incarnation)
            until(lambda: status_of(endpoint).epoch == 1, "the new node knows that it is a member")
            cluster.endpoints[4], cluster.running[4] = endpoint, four  # it may be elected, too
            ballot = leading_ballot(cluster.endpoints.values())
            refused = refusal(cluster, ChangeMember(1, Change.REMOVE, ballot.node, "", 0, newest_epoch(cluster)))
            if leading_ballot(cluster.endpoints.values()) != ballot:
                return False
            assert "leads" in refused
            gone = next(node for node in cluster.endpoints if node != ballot.node)
            if not change(cluster, Change.REMOVE, gone):
                return False
            until(lambda: status_of(endpoint).epoch == 2, "the second change")
            assert gone not in [member.node for member in status_of(endpoint).members]
            return True

    until(joins_and_leaves, "a cluster that keeps its leader")
