"""Fixtures for the system tests: a cluster of processes, and a client."""

from collections.abc import Iterator

import pytest

import lessor
from lessor.testing.local_cluster import LocalCluster

from ..support.clusters import running_cluster


@pytest.fixture
def cluster() -> Iterator[LocalCluster]:
    """Three nodes on the loopback interface, with a leader."""
    with running_cluster() as nodes:
        yield nodes


@pytest.fixture
def client(cluster: LocalCluster) -> Iterator[lessor.Client]:
    """A client of the cluster."""
    with lessor.connect(cluster.endpoints, session_timeout=60) as connected:
        yield connected
