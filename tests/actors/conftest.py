"""Fixtures for in-process clusters, where each node has its own directory and ports."""

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from lessor.actors.links import ACCEPTED_TYPES
from lessor.actors.node import Node, NodeConfig
from lessor.core.endpoints import for_role
from lessor.core.errors import ForeignDatabase
from lessor.transport.sockets import bind_router

from ..support.sockets import fetch_status, free_endpoints, make_context
from ..support.waiting import until
from .node_links import ME, NodeLinks, make_links
from .target import (
    Target,
    check_node_unchanged,
    working_target,
)


class Nodes:
    """The nodes of one cluster, which can be started and stopped separately."""

    def __init__(self, count: int, root: Path) -> None:
        self.root = root
        self.endpoints = free_endpoints(count)
        self.running: dict[int, Node] = {}

    def config(self, node: int) -> NodeConfig:
        return NodeConfig(node, self.endpoints, self.data(node))

    def data(self, node: int) -> Path:
        return self.root / f"node{node}"

    def start(self, *nodes: int) -> Node:
        """Start these nodes, or all of them; return the last one."""
        last = None
        for node in nodes or self.endpoints:
            last = self.running[node] = Node(self.config(node)).start()
        assert last is not None
        return last

    def startup_error(self, node: int) -> str:
        """Start a node that must reject its data directory, and return the error message.

        The error is raised during startup if a peer reports the problem early, and afterwards otherwise.
        """
        try:
            failure = self.start(node).wait(60)
        except ForeignDatabase as error:
            failure = ("", error)
        assert failure is not None, "it serves, although it has forgotten what it promised"
        assert isinstance(failure[1], ForeignDatabase)
        self.running.pop(node, None)
        return str(failure[1])

    def stop(self, *nodes: int) -> None:
        for node in nodes or list(self.running):
            self.running.pop(node).stop()

    @property
    def connect_to(self) -> str:
        return ",".join(self.endpoints.values())

    def leader(self) -> int:
        """Wait until all running nodes agree on a leader among them, and return it."""

        def agreed_leader() -> int:
            leaders = {fetch_status(self.endpoints[node]).leader for node in self.running}
            candidate = leaders.pop()
            return candidate if not leaders and candidate in self.running else 0

        return until(agreed_leader, "a leader that all nodes agree on")


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[Callable[[int], Nodes]]:
    """A cluster factory. All nodes are stopped after the test."""
    clusters: list[Nodes] = []

    def make(count: int) -> Nodes:
        clusters.append(Nodes(count, tmp_path / f"cluster{len(clusters)}"))
        return clusters[-1]

    yield make
    for cluster in clusters:
        cluster.stop()


@pytest.fixture(scope="module")
def target() -> Iterator[Target]:
    with working_target() as target:
        yield target
        check_node_unchanged(target)


@pytest.fixture
def node1() -> Iterator[NodeLinks]:
    disowned: list[tuple[int, int]] = []
    with make_context() as context:
        endpoints = free_endpoints(3)  # nothing listens at the other endpoints, unless a test binds their ports
        links = make_links(context, endpoints, disowned)
        ports = {role: bind_router(context, for_role(endpoints[ME], role)) for role in ACCEPTED_TYPES}
        yield NodeLinks(context, links, ports, disowned)
