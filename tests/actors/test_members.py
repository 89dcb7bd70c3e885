"""Membership changes on real nodes: replacing a node that lost its disk, adding one, and removing one."""

from collections.abc import Callable

import pytest

import lessor
from lessor.actors.node import Node, NodeConfig
from lessor.client.ops.status import change_member, query_status
from lessor.core.wire.requests import ChangeKind, ChangeMember, StatusResponse

from ..support.elections import leading_ballot
from ..support.sockets import free_endpoints
from ..support.upgrades import wait_for_upgrade
from ..support.waiting import until
from .conftest import Nodes


def fetch_status(endpoint: str) -> StatusResponse:
    """Return a node's status in the current wire format."""
    response = query_status([endpoint], 20).nodes[0].response
    assert response is not None
    return response


def newest_epoch(nodes: Nodes) -> int:
    """Return the highest membership epoch that any running node knows."""
    return max(fetch_status(nodes.endpoints[node]).epoch for node in nodes.running)


def request_change(nodes: Nodes, request: ChangeMember) -> str:
    """Request a change from the leader; return the reason for refusal, or "" if it is accepted."""

    def try_request() -> StatusResponse | None:
        """Return None if the node is no longer the leader."""
        leader = query_status([nodes.endpoints[node] for node in nodes.running], 60).leader
        if leader not in nodes.running:
            return None
        result = change_member(nodes.endpoints[leader], request, 60)
        assert result.response is not None, result.error
        return result.response if result.response.leader == result.response.node else None

    return until(try_request, "the leader responds").refusal


def change(nodes: Nodes, kind: ChangeKind, node: int, endpoint: str = "", incarnation: int = 0) -> bool:
    """Retry a change until it takes effect. Return False if it is refused because the node is the leader.

    A new leader has not yet heard from its peers, and an election may discard a change that was accepted.
    """
    request = ChangeMember(1, kind, node, endpoint, incarnation, newest_epoch(nodes))

    def try_change() -> str:
        reason = request_change(nodes, request)
        if not reason:
            return "made" if newest_epoch(nodes) > request.epoch else ""
        return "impossible" if "leads" in reason else ""

    return until(try_change, "the change is made") == "made"


@pytest.mark.slow
def test_node_with_an_empty_disk_replaces_a_lost_one(nodes: Callable[[int], Nodes]) -> None:
    cluster = nodes(3)
    cluster.start()
    with lessor.connect(cluster.connect_to) as client:
        lease = client.acquire("job", ttl=60)
        wait_for_upgrade(cluster.endpoints.values())
        leader = cluster.leader()
        lost = next(node for node in cluster.endpoints if node != leader)
        cluster.stop(lost)
        new = NodeConfig(lost, cluster.endpoints, cluster.root / "new", joins=True)
        cluster.running[lost] = Node(new).start()
        incarnation = fetch_status(cluster.endpoints[lost]).joined_as
        assert change(cluster, ChangeKind.REPLACE, lost, cluster.endpoints[lost], incarnation)
        until(lambda: fetch_status(cluster.endpoints[lost]).epoch == 1, "the new node knows that it is a member")
        cluster.stop(next(node for node in cluster.endpoints if node not in (leader, lost)))
        assert lease.state is lessor.LeaseState.HELD
        with client.acquire("another", timeout=60):  # the leader and the new node are a majority
            pass
        lease.release()


@pytest.mark.deep
def test_a_member_that_missed_a_replacement_learns_of_it_from_the_new_node(nodes: Callable[[int], Nodes]) -> None:
    """P12. The new node has another address, so the member knows neither who nor where it is."""
    cluster = nodes(5)
    cluster.start()
    wait_for_upgrade(cluster.endpoints.values())
    until(lambda: all(fetch_status(each).identity for each in cluster.endpoints.values()), "all know the cluster")
    leader = cluster.leader()
    lost, *survivors = [node for node in cluster.endpoints if node != leader][:3]
    cluster.stop(survivors[0])
    cluster.stop(lost)
    (endpoint,) = free_endpoints(1).values()
    with Node(NodeConfig(lost, cluster.endpoints | {lost: endpoint}, cluster.root / "new", joins=True)).start() as new:
        original = cluster.endpoints
        cluster.endpoints, cluster.running[lost] = original | {lost: endpoint}, new
        assert change(cluster, ChangeKind.REPLACE, lost, endpoint, fetch_status(endpoint).joined_as)
        until(lambda: fetch_status(endpoint).epoch == 1, "the new node knows that it is a member")
        cluster.stop(*[node for node in cluster.running if node != lost])
        cluster.endpoints = original
        cluster.start(survivors[0])
        until(lambda: fetch_status(original[survivors[0]]).epoch == 1, "the member has copied the change")
        assert "called_a_stranger" not in new.counters.counts
        cluster.start(survivors[1])
        with lessor.connect(endpoint) as client, client.acquire("job", timeout=60):
            pass


@pytest.mark.deep
def test_the_old_disk_of_a_replaced_node_is_ignored(nodes: Callable[[int], Nodes]) -> None:
    cluster = nodes(3)
    cluster.start()
    wait_for_upgrade(cluster.endpoints.values())
    leader = cluster.leader()
    lost, other = (node for node in cluster.endpoints if node != leader)
    cluster.stop(lost)
    cluster.running[lost] = Node(NodeConfig(lost, cluster.endpoints, cluster.root / "new", joins=True)).start()
    assert change(cluster, ChangeKind.REPLACE, lost, "", fetch_status(cluster.endpoints[lost]).joined_as)
    until(lambda: fetch_status(cluster.endpoints[lost]).epoch == 1, "the new node knows that it is a member")
    cluster.stop(lost, other)
    cluster.start(lost)  # on its old directory

    def leaders() -> list[int]:
        return [fetch_status(cluster.endpoints[node]).leader for node in (leader, lost)]

    until(lambda: leaders() == [0, 0], "both know that nobody has a majority")
    counts = cluster.running[leader].counters.counts
    ignored = counts["packets_of_strangers"]
    until(lambda: counts["packets_of_strangers"] > ignored + 20, "more packets of the old disk")
    assert leaders() == [0, 0]


@pytest.mark.deep
def test_a_node_joins_and_another_leaves(nodes: Callable[[int], Nodes]) -> None:
    def joins_and_leaves() -> bool:
        """Return False after an unexpected election, since the wrong node may have been removed."""
        cluster = nodes(3)
        cluster.start()
        wait_for_upgrade(cluster.endpoints.values())
        (endpoint,) = free_endpoints(1).values()
        with Node(
            NodeConfig(4, cluster.endpoints | {4: endpoint}, cluster.root / "node4", joins=True)
        ).start() as new_node:
            cluster.endpoints[4], cluster.running[4] = endpoint, new_node  # it may be elected as soon as it is added
            incarnation = fetch_status(endpoint).joined_as
            assert change(cluster, ChangeKind.ADD, 4, endpoint, incarnation)
            until(lambda: fetch_status(endpoint).epoch == 1, "the new node knows that it is a member")
            ballot = leading_ballot(cluster.endpoints.values())
            reason = request_change(
                cluster, ChangeMember(1, ChangeKind.REMOVE, ballot.node, "", 0, newest_epoch(cluster))
            )
            if leading_ballot(cluster.endpoints.values()) != ballot:
                return False
            assert "is the leader" in reason
            removed = next(node for node in cluster.endpoints if node != ballot.node)
            if not change(cluster, ChangeKind.REMOVE, removed):
                return False
            until(lambda: fetch_status(endpoint).epoch == 2, "the second change")
            assert removed not in [member.node for member in fetch_status(endpoint).members]
            return True

    until(joins_and_leaves, "a cluster that keeps its leader")
