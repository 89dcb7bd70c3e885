"""Detecting unresolvable host names, in parallel and within a timeout."""

import socket
import threading
from collections.abc import Iterator
from typing import Any

import pytest

from lessor.transport import resolver
from lessor.transport.resolver import describe_unresolved_hosts, find_unresolved_hosts

KNOWN = {"h1", "127.0.0.1", "::1"}


@pytest.fixture
def lookups(monkeypatch: pytest.MonkeyPatch) -> Iterator[list[str]]:
    """A fake resolver that knows a few hosts and hangs on names that start with `slow`. Yields the queries."""
    queries: list[str] = []
    unblock = threading.Event()

    def look_up(host: str, port: None, **options: int) -> list[Any]:
        queries.append(host)
        if host.startswith("slow"):
            unblock.wait()
        if host in KNOWN:
            return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", ("192.0.2.1", 0))]
        raise socket.gaierror(socket.EAI_NONAME, "unknown")

    monkeypatch.setattr(resolver, "getaddrinfo", look_up)
    yield queries
    unblock.set()


def test_only_names_without_an_address_are_reported(lookups: list[str]) -> None:
    assert find_unresolved_hosts(["tcp://h1:1", "tcp://127.0.0.1:1", "tcp://[::1]:1"], 60) == []
    assert find_unresolved_hosts(["tcp://h1:1", "tcp://h2:1", "tcp://h2:21", "tcp://h3:1"], 60) == ["h2", "h3"]
    assert lookups.count("h2") == 1
    assert describe_unresolved_hosts(["tcp://h1:1"], 60) == ""
    assert describe_unresolved_hosts(["tcp://h2:1"], 60) == "the host name 'h2' cannot be resolved"
    assert describe_unresolved_hosts(["tcp://h2:1", "tcp://h3:1"], 60) == "the host names 'h2', 'h3' cannot be resolved"


def test_a_resolver_that_hangs_is_abandoned_at_the_timeout(lookups: list[str]) -> None:
    hosts = find_unresolved_hosts(["tcp://slow1:1", "tcp://slow2:1", "tcp://h1:1"], timeout_s=0.1)
    assert hosts[:2] == ["slow1", "slow2"], "and the third, if its thread had no turn in this short time"


def test_overlong_name_is_reported_as_unresolved() -> None:
    assert find_unresolved_hosts([f"tcp://{'x' * 70}.invalid:1"]) == [f"{'x' * 70}.invalid"]
