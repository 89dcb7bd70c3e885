"""A cluster of processes for tests that go on to disturb any of its nodes."""

from collections.abc import Iterator
from contextlib import contextmanager

from lessor.testing.local_cluster import LocalCluster

from .upgrades import wait_for_upgrade


@contextmanager
def running_cluster(*options: str) -> Iterator[LocalCluster]:
    """Yield three nodes that have all joined. Two can elect a leader while the third is still starting."""
    with LocalCluster(3) as cluster:
        cluster.start(options=options)
        cluster.wait_for_leader()
        for node in cluster.nodes:
            cluster.wait_until_caught_up(node)
        wait_for_upgrade(cluster.endpoints.split(","))
        yield cluster
