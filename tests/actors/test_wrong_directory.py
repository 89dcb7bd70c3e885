"""Real nodes with the wrong data directory: a stale copy, or one from another cluster."""

import shutil
from collections.abc import Callable

import pytest

from lessor.core.errors import ForeignDatabase

from ..support.nodes import lock_once, wait_ports_released
from ..support.sockets import fetch_status
from ..support.waiting import until
from .conftest import Nodes

ClusterFactory = Callable[[int], Nodes]


def is_initialized(cluster: Nodes) -> Callable[[], bool]:
    """Return a predicate: every running node knows its cluster ID and tracks its journal position."""
    return lambda: all(
        node._peer_state.get_journal_position().boot and node._peer_state.policy.cluster
        for node in cluster.running.values()
    )


@pytest.mark.slow
def test_a_node_whose_directory_was_restored_from_an_older_copy_stops_with_the_reason(
    nodes: ClusterFactory,
) -> None:  # P1
    cluster = nodes(3)
    cluster.start()
    lock_once(cluster.connect_to)
    until(is_initialized(cluster), "the journals to count their commits")
    follower = min(set(cluster.endpoints) - {cluster.leader()})
    cluster.stop(follower)
    copy = cluster.root / "copy"
    shutil.copytree(cluster.data(follower), copy)
    cluster.start(follower)
    token = lock_once(cluster.connect_to)
    until(
        lambda: len({fetch_status(cluster.endpoints[node]).applied_upto for node in cluster.running}) == 1,
        "the follower to have voted",
    )
    cluster.stop(follower)
    shutil.rmtree(cluster.data(follower))
    shutil.copytree(copy, cluster.data(follower))

    reason = cluster.startup_error(follower)
    assert f"{cluster.data(follower)} was restored from an older copy" in reason
    assert "Start it on the files that it last ran on" in reason
    wait_ports_released(cluster.endpoints[follower])
    with pytest.raises(ForeignDatabase, match="was restored from an older copy"):
        cluster.start(follower)  # as a supervisor would
    assert lock_once(cluster.connect_to) > token


@pytest.mark.deep
def test_a_node_of_another_cluster_with_the_same_name_and_members_is_ignored(
    nodes: ClusterFactory, caplog: pytest.LogCaptureFixture
) -> None:
    ours, theirs = nodes(3), nodes(3)
    for cluster in (ours, theirs):
        cluster.start()
        until(is_initialized(cluster), "the cluster to have an identity")
    follower = min(set(ours.endpoints) - {ours.leader()})
    ours.stop(follower)
    theirs.stop()
    shutil.rmtree(ours.data(follower))
    shutil.copytree(theirs.data(follower), ours.data(follower))
    caplog.clear()
    ours.start(follower)
    warning = (
        f"node {follower} at {ours.endpoints[follower]} belongs to another cluster, created separately from this one"
    )
    until(lambda: any(warning in line for line in caplog.messages), "the warning")
    assert lock_once(",".join(endpoint for node, endpoint in ours.endpoints.items() if node != follower))
