"""Real nodes with a wrong data directory: an older copy, or one of another cluster."""

import shutil
from collections.abc import Callable

import pytest

from lessor.core.errors import ForeignDatabase

from ..support.sockets import status_of
from ..support.waiting import until
from .conftest import Nodes
from .test_node import given_back, take_one

Make = Callable[[int], Nodes]


def has_begun(cluster: Nodes) -> Callable[[], bool]:
    """Return whether each running node knows its cluster and counts the commits of its journal."""
    return lambda: all(
        node._headers.journal().life and node._headers.admission.cluster for node in cluster.running.values()
    )


def test_a_node_whose_directory_was_restored_from_an_older_copy_stops_with_the_reason(nodes: Make) -> None:  # P1
    three = nodes(3)
    three.start()
    take_one(three.connect_to)
    until(has_begun(three), "the journals to count their commits")
    follower = min(set(three.endpoints) - {three.leader()})
    three.stop(follower)
    copy = three.root / "copy"
    shutil.copytree(three.data(follower), copy)
    three.start(follower)
    token = take_one(three.connect_to)
    until(
        lambda: len({status_of(three.endpoints[node]).applied_upto for node in three.running}) == 1,
        "the follower to have voted",
    )
    three.stop(follower)
    shutil.rmtree(three.data(follower))
    shutil.copytree(copy, three.data(follower))

    reason = three.refusal(follower)
    assert f"{three.data(follower)} was restored from an older copy" in reason
    assert "Start it on the newest one" in reason
    given_back(three.endpoints[follower])
    with pytest.raises(ForeignDatabase, match="was restored from an older copy"):
        three.start(follower)  # as a supervisor would
    assert take_one(three.connect_to) > token


def test_a_node_of_another_cluster_with_the_same_name_and_members_is_ignored(
    nodes: Make, caplog: pytest.LogCaptureFixture
) -> None:
    ours, theirs = nodes(3), nodes(3)
    for cluster in (ours, theirs):
        cluster.start()
        until(has_begun(cluster), "the cluster to have an identity")
    follower = min(set(ours.endpoints) - {ours.leader()})
    ours.stop(follower)
    theirs.stop()
    shutil.rmtree(ours.data(follower))
    shutil.copytree(theirs.data(follower), ours.data(follower))
    caplog.clear()
    ours.start(follower)
    told = f"node {follower} at {ours.endpoints[follower]} belongs to another cluster, created separately from this one"
    until(lambda: any(told in line for line in caplog.messages), "an operator to be told")
    assert take_one(",".join(endpoint for node, endpoint in ours.endpoints.items() if node != follower))
