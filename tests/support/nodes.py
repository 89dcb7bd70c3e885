"""Helpers for tests that start, use and break an embedded node."""

from typing import Any

import pytest

import lessor
from lessor.actors.acceptor import AcceptorShell
from lessor.core import limits
from lessor.core.endpoints import parse
from lessor.storage.failures import StorageFailed

from .sockets import is_free
from .waiting import until


def node_ports(endpoint: str) -> list[int]:
    _, base = parse(endpoint)
    return list(range(base, base + limits.PORTS_PER_NODE))


def wait_ports_released(*endpoints: str) -> None:
    """Wait until all ports of stopped nodes are free: ZeroMQ may close them a little later."""
    until(lambda: all(is_free(port) for endpoint in endpoints for port in node_ports(endpoint)), "the ports to be free")


def lock_once(endpoints: str, name: str = "job") -> int:
    """Acquire and release a lease; return its token."""
    with lessor.connect(endpoints, request_timeout=20) as client, client.lock(name, ttl=30) as lease:
        assert lease.held
        return lease.token


def break_commits(monkeypatch: pytest.MonkeyPatch) -> None:
    def broken(_shell: AcceptorShell, _writes: Any) -> None:
        raise StorageFailed("the disk is gone")

    monkeypatch.setattr(AcceptorShell, "commit", broken)
