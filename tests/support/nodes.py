"""Helpers for tests that start, use and break an embedded node."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

import lessor
from lessor.actors.acceptor import AcceptorActor
from lessor.actors.embedded import Embedded
from lessor.client.ops.status import query_endpoints
from lessor.core import limits
from lessor.core.endpoints import parse
from lessor.core.wire.versions import LATEST
from lessor.storage.failures import StorageFailed

from .sockets import is_free
from .startup.adjustments import PATIENCE_S
from .waiting import until


@contextmanager
def running_node(*arguments: Any, **options: Any) -> Iterator[Embedded]:
    """Like `lessor.embedded`, but wait for the latest state version, without which a call can raise ClusterTooOld."""
    with lessor.embedded(*arguments, **options) as node:

        def is_ready() -> bool:
            status = query_endpoints([node.endpoints], PATIENCE_S, node.key)
            return status.healthy and all(it.identity and it.state_version == LATEST for it in status.responses)

        node.wait_ready(PATIENCE_S)  # much cheaper to poll
        until(is_ready, "a cluster ID and the latest state version")
        yield node


def node_ports(endpoint: str) -> list[int]:
    _, base = parse(endpoint)
    return list(range(base, base + limits.PORTS_PER_NODE))


def wait_ports_released(*endpoints: str) -> None:
    """Wait until all ports of stopped nodes are free: ZeroMQ may close them a little later."""
    until(lambda: all(is_free(port) for endpoint in endpoints for port in node_ports(endpoint)), "the ports to be free")


def lock_once(endpoints: str, name: str = "job") -> int:
    """Acquire and release a lease; return its token."""
    with lessor.connect(endpoints) as client, client.lock(name, ttl=30) as lease:
        assert lease.held
        return lease.token


def break_commits(monkeypatch: pytest.MonkeyPatch) -> None:
    def broken(_shell: AcceptorActor, _writes: Any) -> None:
        raise StorageFailed("the disk is gone")

    monkeypatch.setattr(AcceptorActor, "commit", broken)
