"""Real clients whose endpoints span two clusters, and the cost of that check with a single cluster."""

import asyncio
import logging
import socket
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

import lessor
from lessor.actors.node import Node, NodeConfig
from lessor.cli import exit_codes
from lessor.client.ops.status import query_status

from ...cli.commands import run_main
from ...support.platforms import require_linux
from ...support.sockets import free_endpoints, free_port
from ...support.waiting import until

CONFLICT = "belong to different clusters"


@pytest.fixture(autouse=True)
def _long_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    """On a machine that stalls, a live node must not count as unresponsive."""
    for name in ("CONNECT_WAIT_MS", "RESPONSE_WAIT_MS", "ROUND_MS"):
        monkeypatch.setattr(f"lessor.client.sansio.endpoint_probes.{name}", 30_000)


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[list[Node]]:
    """Two clusters of one node each."""
    with ExitStack() as stack:
        configs = [NodeConfig(1, free_endpoints(1), tmp_path / name) for name in "ab"]
        nodes = [stack.enter_context(Node(config)).start() for config in configs]
        endpoints = [node.endpoints for node in nodes]
        until(
            lambda: len({one.identity for one in query_status(endpoints).responses} - {0}) == 2, "both have an identity"
        )
        yield nodes


def test_lock_reports_two_clusters(nodes: list[Node], tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    endpoints = [node.endpoints for node in nodes]
    done = run_main(capfd, "lock", "x", "--endpoints", ",".join(endpoints), "--", "touch", str(tmp_path / "ran"))
    assert (done.code, (tmp_path / "ran").exists()) == (exit_codes.UNAVAILABLE, False)
    assert f"{' and '.join(sorted(endpoints))} {CONFLICT}" in done.err


@pytest.mark.slow
def test_a_client_recovers_when_one_cluster_stops(nodes: list[Node]) -> None:
    with lessor.connect([node.endpoints for node in nodes]) as client:

        def acquired() -> bool:
            try:
                return client.acquire("x").held
            except lessor.Unavailable as error:
                assert CONFLICT in str(error)  # noqa: PT017 - only until the broken connection is noticed
                return False

        assert not acquired()
        nodes[0].stop()
        until(acquired, "the other cluster is used")


def test_the_asyncio_client_closes_the_connections_of_its_probes(tmp_path: Path) -> None:
    endpoints = free_endpoints(3)

    async def use(leader: str) -> None:
        ordered = sorted(endpoints.values(), key=lambda endpoint: endpoint != leader)
        async with lessor.aio.connect(ordered) as client:
            for name in "xy":
                assert (await client.acquire(name)).held
            engine = client._connection._engine
            until(lambda: set(engine._pump._dealers) == engine.protocol._requests.probes._used, "the probes are closed")

    with ExitStack() as stack:
        for node in endpoints:
            stack.enter_context(Node(NodeConfig(node, endpoints, tmp_path / str(node)))).start()
        asyncio.run(use(endpoints[until(lambda: query_status(list(endpoints.values())).leader, "a node leads")]))


@pytest.mark.slow
@pytest.mark.parametrize("api", ["blocking", "asyncio"])
def test_two_servers_behind_one_name_grant_nothing(api: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    require_linux("several loopback addresses")
    port, hosts = free_port(), ["127.0.0.2", "127.0.0.3"]
    monkeypatch.setattr("lessor.transport.resolver.resolve_host", lambda _: hosts)
    monkeypatch.setattr("lessor.transport.resolver._hosts", {})
    name, addresses = f"tcp://locks.test:{port}", [f"tcp://{host}:{port}" for host in hosts]

    async def acquire_with_asyncio() -> None:
        async with lessor.aio.connect(name) as client:
            await client.acquire("x")

    def acquire() -> None:
        with lessor.connect(name) as client:
            client.acquire("x")

    with ExitStack() as stack:
        for host in hosts:
            config = NodeConfig(1, {1: ""}, tmp_path / host, bind=host, bind_port=port, counters_above=10**15)
            stack.enter_context(Node(config)).start()
        with pytest.raises(lessor.Unavailable, match=f"{name} leads to {' and '.join(addresses)}, which {CONFLICT}"):
            acquire() if api == "blocking" else asyncio.run(acquire_with_asyncio())
        assert [status.last_token for status in query_status(addresses, 60).responses] == [10**15] * 2


def test_a_holder_hears_of_a_second_server_in_the_other_address_family(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        pytest.skip("this machine has no IPv6")
    port, hosts = free_port(), ["127.0.0.1", "[::1]"]
    monkeypatch.setattr("lessor.transport.resolver.resolve_host", lambda _: hosts)
    monkeypatch.setattr("lessor.transport.resolver._hosts", {})
    with ExitStack() as stack:
        for index, host in enumerate(hosts):
            config = NodeConfig(1, {1: ""}, tmp_path / str(index), bind=host, bind_port=port, counters_above=10**15)
            stack.enter_context(Node(config)).start()
        client = stack.enter_context(lessor.connect(f"tcp://locks.test:{port}"))
        try:
            client.acquire("x", ttl=600)
        except lessor.Unavailable as error:  # the machine has stalled until the comparison
            logging.getLogger("lessor").warning("%s", error)
        until(lambda: CONFLICT in caplog.text, "the conflict is reported")
