"""The test kit's pytest fixtures, which pytest discovers through an entry point.

Every test run loads this module, so it imports inside functions. `lazy` would not help: pytest reads each attribute.
"""

# ruff: noqa: PLC0415

from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from .cluster import Cluster


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line(
        "markers",
        "lessor(nodes=3, processes=False, secure=False): the number of nodes in the lessor_cluster fixture, whether "
        "each node runs in its own process, and whether all connections are encrypted",
    )


@pytest.fixture(autouse=True)
def _lessor_first(request: pytest.FixtureRequest) -> None:
    """Start a test's cluster before its other fixtures, so that it still runs when they release their locks."""
    for name in request.fixturenames:
        if name in ("lessor_cluster", "lessor_node"):
            request.getfixturevalue(name)


@pytest.fixture
def lessor_cluster(request: pytest.FixtureRequest) -> "Iterator[Cluster]":
    """A three-node cluster with an elected leader. Configure it with `@pytest.mark.lessor(nodes=5, processes=True)`."""
    marker = request.node.get_closest_marker("lessor")
    with (
        _start_cluster(*(marker.args if marker else ()), **(marker.kwargs if marker else {})) as cluster,
        _as_default(cluster),
    ):
        yield cluster


@pytest.fixture
def lessor_node() -> "Iterator[Cluster]":
    """A single-node cluster. It starts faster, and killing its node simulates a total outage."""
    with _start_cluster(1) as cluster, _as_default(cluster):
        yield cluster


def _start_cluster(*args: Any, **kwargs: Any) -> "Cluster":
    from .continued import ContinuedCluster

    return ContinuedCluster(*args, **kwargs)


@contextmanager
def _as_default(cluster: "Cluster") -> Iterator[None]:
    """Make `lessor.lock` and everything else that has no explicit client use the cluster, also in workers."""
    from ..client.shared.client_ref import drop_outdated_clients
    from ..client.shared.settings.location import use_test_cluster

    try:
        with use_test_cluster(cluster.endpoints, cluster.key):
            yield
    finally:
        drop_outdated_clients()
