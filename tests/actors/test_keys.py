"""Nodes with keys: a peer with no key, an unknown key or a key for another port is rejected with the reason."""

import asyncio
import logging
import shutil
import socket as sockets
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from unittest import mock

import pytest
import zmq

import lessor
from lessor.client.ops.backup import fetch_state
from lessor.client.ops.status import query_status
from lessor.core.ballot import Ballot
from lessor.core.effects import Role
from lessor.core.endpoints import for_role
from lessor.core.wire.messages import Heartbeat
from lessor.core.wire.requests import StatusRequest
from lessor.transport.feed_subscriber import FeedSubscriber
from lessor.transport.headers import Header, encode_header
from lessor.transport.packets import Sender, encode_packet, encode_peer_packet
from lessor.transport.security.handshakes import MECHANISM_MISMATCH, HandshakeTracker
from lessor.transport.security.keys import make_key, read_client_credentials
from lessor.transport.sockets import close_monitor, connect_monitored_dealer, send

from ..support.keyed import Keyed, context_with, keyed
from ..support.nodes import running_node
from ..support.tiers import mostly_slow
from ..support.waiting import until

PORTS = [Role.GATEWAY, Role.PROPOSER, Role.ACCEPTOR, Role.LEARNER]


@pytest.fixture(scope="module")
def single(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Keyed]:
    with keyed(tmp_path_factory.mktemp("keys"), 1) as cluster:
        yield cluster


def key_file(cluster: Keyed, owner: str) -> Path | None:
    return {"nobody": None, "unknown": cluster.root / "unknown-keys/eve.key"}.get(owner, cluster.key(owner))


@pytest.fixture(scope="module", autouse=True)
def eve(single: Keyed) -> Path:
    return single.make_unknown_key("eve")


@pytest.mark.parametrize(
    ("port", "owner"),
    mostly_slow(
        [(port, owner) for port in PORTS for owner in ("nobody", "unknown", "alice", "node-1")]
        + [(Role.FEED, owner) for owner in ("nobody", "unknown", "node-1")]
    ),
)
def test_a_port_accepts_only_its_own_kind_of_key(single: Keyed, port: Role, owner: str) -> None:
    allowed = owner == {Role.GATEWAY: "alice", Role.FEED: ""}.get(port, "node-1")
    counter_name = "keys_missing" if owner == "nobody" else "keys_unknown"
    before = single.counted(counter_name)
    packet = encode_packet([StatusRequest(1)])
    with context_with(key_file(single, owner)) as context:
        socket, monitor = connect_monitored_dealer(context, for_role(single.endpoints[1], port))
        if allowed:
            until(lambda: send(socket, [packet]), "the connection")
            return
        single.wait_counted(counter_name, before)
        assert not send(socket, [packet]), "there is no connection"
        assert not socket.poll(0)
        monitor.close()


@pytest.mark.slow
def test_only_a_client_counts_as_a_missing_key(tmp_path: Path) -> None:
    with keyed(tmp_path, 1) as cluster:  # its own node, since other tests' clients may still be counted
        ports = [for_role(cluster.endpoints[1], role) for role in (Role.GATEWAY, Role.FEED)]
        for endpoint in ports:
            sockets.create_connection(("127.0.0.1", int(endpoint.rpartition(":")[2]))).close()
        until(lambda: cluster.counted("handshakes_failed") >= len(ports), "the health checks to be counted")
        assert cluster.counted("keys_missing") == 0
        # A client that notices the mismatch first hangs up before the node has seen its greeting.
        HandshakeTracker(ports[0], None).on_event(zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL, MECHANISM_MISMATCH)
        cluster.wait_counted("keys_missing")


def test_a_reader_of_the_feed_needs_a_key(single: Keyed) -> None:
    feed = for_role(single.endpoints[1], Role.FEED)
    with context_with(None) as plain, context_with(single.key("alice")) as alice_context:
        nobody = FeedSubscriber(plain, feed)
        alice = FeedSubscriber(alice_context, feed, namespace="default", path=("seen",))
        assert alice.wait_connected(60_000)
        token = single.take("seen")
        event = alice.next(60_000)
        assert event is not None
        assert event.token == token
        assert nobody.next(0) is None
        nobody.close()
        alice.close()


@pytest.mark.deep
def test_known_node_cannot_impersonate_another(tmp_path: Path) -> None:
    with keyed(tmp_path, 3) as cluster, context_with(cluster.key("node-2")) as context:
        cluster.take()
        victim = cluster.nodes[1]
        socket, monitor = connect_monitored_dealer(context, for_role(cluster.endpoints[1], Role.PROPOSER))
        before = victim.counters.counts["packets_foreign"]
        sender = Sender(victim._sender.cluster, 3, cluster.nodes[3].directory.incarnation)
        packet = encode_peer_packet(sender, [Heartbeat(Ballot(99, 3), 0)])
        until(lambda: send(socket, [encode_header(Header()), packet]), "the connection")
        until(lambda: victim.counters.counts["packets_foreign"] > before, "the packet to be refused")
        assert cluster.take()
        assert query_status([cluster.endpoints[1]], 60, cluster.key("alice")).ballot < Ballot(99, 3)
        monitor.close()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("owner", "reason"),
    [
        ("nobody", "accepts only clients with a key"),
        ("unknown", "rejected the key of 'eve'"),
        ("node-1", "rejected the key of 'node-1'"),
    ],
)
def test_client_error_explains_why_its_key_was_refused(single: Keyed, owner: str, reason: str) -> None:
    key = key_file(single, owner) or ""
    with lessor.connect(single.connect_to, key=key, request_timeout=300) as client:
        for _ in range(2):  # it tries again each time
            with pytest.raises(lessor.KeyRefused, match=reason) as caught:
                client.acquire("x", timeout=None)
            assert not caught.value.indefinite
    assert [node.error for node in query_status([single.endpoints[1]], 300, key).nodes if reason in node.error]

    async def connect() -> None:
        async with lessor.aio.connect(single.connect_to, key=key, request_timeout=300) as client:
            with pytest.raises(lessor.KeyRefused, match=reason):
                await client.leases()

    asyncio.run(connect())


@pytest.mark.slow
def test_error_reports_a_service_key_mismatch(single: Keyed, tmp_path: Path) -> None:
    make_key(tmp_path, "service")
    private, _ = make_key(tmp_path, "alice")
    with (
        lessor.connect(single.connect_to, key=private, request_timeout=300) as client,
        pytest.raises(lessor.KeyRefused, match="has a different service key than the one in"),
    ):
        client.leases()


@pytest.mark.slow
def test_error_reports_a_node_without_keys(single: Keyed) -> None:
    with running_node() as plain:
        with (
            lessor.connect(plain.endpoints, key=single.key("alice"), request_timeout=300) as client,
            pytest.raises(lessor.KeyRefused, match="does not use keys; connect without one"),
        ):
            client.leases()
        counts = plain._node.counters.counts
        until(lambda: counts["keys_unknown"] + counts["handshakes_failed"], "the attempts to be counted")


def test_a_key_is_found_in_the_environment(single: Keyed, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("LESSOR_KEY", str(single.key("bob")))
    with lessor.connect(single.connect_to) as client:
        assert client.leases() == []


@pytest.mark.slow
def test_keys_are_added_and_removed_while_the_node_runs(single: Keyed, caplog: pytest.LogCaptureFixture) -> None:
    private, _ = make_key(single.keys, "carol")
    public = single.keys / "carol.pub"
    with lessor.connect(single.connect_to, key=private, request_timeout=300) as client:
        assert client.leases() == []
        public.unlink()

        def is_refused() -> bool:
            try:
                client.leases()
            except lessor.KeyRefused as error:
                assert "rejected the key of 'carol'" in str(error)  # noqa: PT017 - raised only after a few successful requests
                return True
            return False

        with caplog.at_level(logging.WARNING):
            until(is_refused, "the removed key to be refused")
            until(lambda: "a key in use was removed; closing its connection [keys_removed]" in caplog.text, "a warning")
        assert single.counted("connections_refused") == 0, "that counter is for a lack of descriptors"
        make_key(single.keys, "carol", replace=True)  # a new key with the same name does not revive the old one
        with pytest.raises(lessor.KeyRefused):
            client.leases()


@pytest.mark.slow
def test_a_removed_key_is_disconnected_and_counted_once_even_if_it_falls_silent(single: Keyed) -> None:
    private, _ = make_key(single.keys, "silent")
    with context_with(private) as context:
        socket = context.socket(zmq.DEALER)
        socket.reconnect_ivl = -1
        key = read_client_credentials(private)
        socket.curve_publickey, socket.curve_secretkey = key.public, key.secret
        socket.curve_serverkey = key.service_keys[0]
        monitor = socket.get_monitor_socket(zmq.EVENT_HANDSHAKE_SUCCEEDED | zmq.EVENT_DISCONNECTED)
        socket.connect(single.connect_to)
        assert monitor.poll(60_000)
        monitor.recv_multipart()
        before, port = single.counted("keys_removed"), single.nodes[1]._ports[Role.GATEWAY]
        (single.keys / "silent.pub").unlink()
        until(lambda: port.identify(key.public.decode()) is None, "the key to be removed")
        for _ in range(3):
            socket.send(b"dropped")
        assert monitor.poll(60_000), "the connection is still open"
        until(lambda: single.counted("keys_removed") > before, "the removal to be counted")
        assert single.counted("keys_removed") == before + 1


@pytest.mark.slow
def test_a_removed_key_ends_its_subscriptions(single: Keyed) -> None:
    private, _ = make_key(single.keys, "dave")
    feed = for_role(single.endpoints[1], Role.FEED)
    with context_with(private) as context, context_with(single.key("alice")) as alice_context:
        dave, alice = FeedSubscriber(context, feed), FeedSubscriber(alice_context, feed)
        assert dave.wait_connected(60_000)
        before = single.counted("keys_unknown")
        (single.keys / "dave.pub").unlink()
        single.wait_counted("keys_unknown", before)  # dave has tried to reconnect
        assert alice.wait_connected(60_000)
        until(lambda: single.take("after") and alice.next(100), "events for those who may have them")
        assert dave.next(0) is None
        dave.close()
        alice.close()


def test_old_and_new_keys_are_both_valid(single: Keyed) -> None:
    old = single.root / "old.key"
    old.write_bytes(single.key("bob").read_bytes())
    old.chmod(0o600)
    make_key(single.keys, "bob", replace=True)
    assert old.read_bytes() != single.key("bob").read_bytes()
    assert single.take(key=old) < single.take(key="bob")


@pytest.mark.deep
def test_service_key_is_rotated_node_by_node(tmp_path: Path) -> None:
    with keyed(tmp_path, 3) as cluster:
        cluster.take()
        old = (cluster.keys / "service.pub").read_text().split()[0]
        _, new = make_key(tmp_path / "next", "service")
        for name in ("alice", "node-1", "node-2", "node-3"):
            with cluster.key(name).open("a") as file:
                file.write(f"service {new}\n")
        assert old != new
        token = 0
        for node in cluster.endpoints:
            if node == 1:
                (tmp_path / "next/service.key").replace(cluster.key("service"))
            cluster.stop(node)
            cluster.start(node)
            next_token = cluster.take()
            assert next_token > token
            token = next_token
        assert len(query_status(list(cluster.endpoints.values()), 60, cluster.key("alice")).responses) == 3


@pytest.fixture
def rotating_key(single: Keyed, tmp_path: Path) -> Path:
    """A client's key during a rotation: it lists the retired service key before the one that the node uses."""
    _, retired = make_key(tmp_path, "service")
    key = tmp_path / "alice.key"
    key.touch(0o600)
    key.write_text(single.key("alice").read_text().replace("\nservice ", f"\nservice {retired}\nservice "))
    return key


@pytest.mark.slow
def test_status_works_during_a_rotation(single: Keyed, rotating_key: Path) -> None:
    assert [query_status([single.endpoints[1]], 60, rotating_key).nodes[0].error for _ in range(10)] == [""] * 10


@pytest.mark.slow
def test_a_backup_works_during_a_rotation(single: Keyed, rotating_key: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("LESSOR_KEY", str(rotating_key))
    with lessor.connect(single.connect_to) as client:
        assert list(fetch_state(client, [single.endpoints[1]], 60))


@pytest.mark.slow
def test_the_feed_works_during_a_rotation(single: Keyed, rotating_key: Path) -> None:
    endpoint = for_role(single.endpoints[1], Role.FEED)
    with context_with(rotating_key) as context, closing(FeedSubscriber(context, endpoint)) as feed:
        assert feed.wait_connected(60_000)


@pytest.mark.parametrize("failures", [2, 3])
def test_queued_handshake_failures_count_against_only_one_service_key(
    single: Keyed, rotating_key: Path, failures: int
) -> None:
    with context_with(rotating_key) as context:
        socket, monitor = connect_monitored_dealer(context, single.endpoints[1])
        events = [(zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL, 0)] * failures
        with mock.patch("lessor.transport.sockets.read_events", return_value=events):
            socket.read_monitor(monitor)
        assert socket.poll(60_000, zmq.POLLOUT)
        assert not socket.handshakes.refusal
        close_monitor(socket, monitor)


@pytest.mark.slow
def test_no_key_is_logged(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level(logging.DEBUG), keyed(tmp_path, 1) as cluster:
        cluster.take()
        with (
            lessor.connect(cluster.connect_to, key=cluster.make_unknown_key("eve"), request_timeout=300) as client,
            pytest.raises(lessor.KeyRefused) as caught,
        ):
            client.leases()
        keys = [token for file in tmp_path.rglob("*.key") for token in file.read_text().split() if len(token) == 64]
        keys += [zmq.utils.z85.encode(bytes.fromhex(key)).decode() for key in keys]
    output = caplog.text + str(caught.value)
    assert len(keys) > 8
    assert "node 1 leads" in output
    assert not [key for key in keys if key in output]


def test_a_missing_key_is_reported_without_waiting_for_the_timeout(single: Keyed) -> None:
    with lessor.connect(single.connect_to, key="", request_timeout=3_600) as client, pytest.raises(lessor.KeyRefused):
        client.leases()


@pytest.mark.slow
def test_only_a_new_node_needs_the_key_of_every_member_to_start(tmp_path: Path) -> None:
    with keyed(tmp_path, 2) as cluster:
        cluster.take()
        cluster.wait_for_upgrade()
        cluster.stop()
        (cluster.keys / "node-2.pub").unlink()
        cluster.start(1)
        assert query_status([cluster.endpoints[1]], 60, cluster.key("alice")).responses
        cluster.stop()
        shutil.rmtree(tmp_path / "data1")
        with pytest.raises(lessor.BadRequest, match="no public key for node 2"):
            cluster.start(1)
