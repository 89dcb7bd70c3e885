"""A cluster with keys, in this process: its directory of keys, and clients with right, wrong and no keys."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import lessor
from lessor.actors.node import Node, NodeConfig
from lessor.transport.security.keys import make_key, read_client_credentials
from lessor.transport.sockets import Context, make_context

from .sockets import free_endpoints
from .upgrades import wait_for_upgrade
from .waiting import until


class Keyed:
    """The nodes, with the keys of two clients, `alice` and `bob`."""

    def __init__(self, root: Path, count: int) -> None:
        self.root = root
        self.keys = root / "keys"
        self.endpoints = free_endpoints(count)
        for name in ("service", *(f"node-{node}" for node in self.endpoints), "alice", "bob"):
            make_key(self.keys, name)
        self.nodes: dict[int, Node] = {}

    @property
    def connect_to(self) -> str:
        return ",".join(self.endpoints.values())

    def key(self, name: str) -> Path:
        return self.keys / f"{name}.key"

    def make_unknown_key(self, name: str) -> Path:
        """Make a key that the nodes do not know; it names the right service."""
        service = (self.keys / "service.pub").read_text().split()
        return make_key(self.root / "unknown-keys", name, services=service)[0]

    def start(self, *nodes: int) -> None:
        for node in nodes or self.endpoints:
            config = NodeConfig(node, self.endpoints, self.root / f"data{node}", keys=self.keys)
            self.nodes[node] = Node(config).start()

    def stop(self, *nodes: int) -> None:
        for node in nodes or list(self.nodes):
            self.nodes.pop(node).stop()

    def wait_for_upgrade(self) -> None:
        """Wait for the latest state version. Before that, events do not say whose key it was."""
        wait_for_upgrade(self.endpoints.values(), self.key("alice"))

    def counted(self, name: str) -> int:
        return sum(node.counters.counts[name] for node in self.nodes.values())

    def wait_counted(self, name: str, above: int = 0) -> None:
        until(lambda: self.counted(name) > above, f"{name} to be counted")

    def take(self, name: str = "job", key: str | Path = "alice") -> int:
        """Acquire and release a lease; return its token."""
        file = key if isinstance(key, Path) else self.key(key)
        with lessor.connect(self.connect_to, key=file) as client, client.lock(name) as lease:
            return lease.token


@contextmanager
def keyed(root: Path, count: int) -> Iterator[Keyed]:
    """Yield such a cluster, started."""
    cluster = Keyed(root, count)
    try:
        cluster.start()
        yield cluster
    finally:
        cluster.stop()


@contextmanager
def context_with(key: Path | None) -> Iterator[Context]:
    """Yield a ZeroMQ context whose connections use this key."""
    context = make_context(credentials=read_client_credentials(key) if key else None)
    try:
        yield context
    finally:
        context.destroy(linger=0)
