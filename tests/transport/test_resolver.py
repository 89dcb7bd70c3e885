"""Host names with several addresses: a node is reachable at any of them, even after it moves."""

import socket as socketlib
from collections.abc import Callable
from threading import Event as Signal

import pytest
import zmq

from lessor.core.wire.events import Event
from lessor.transport import resolver
from lessor.transport.feed import FeedPublisher
from lessor.transport.feed_subscriber import FeedSubscriber
from lessor.transport.resolver import (
    TIMEOUT_S,
    TIMEOUT_S_MAX,
    AddressSelector,
    is_ip_literal,
    normalize_endpoint,
    resolve_endpoint,
)
from lessor.transport.sockets import (
    Context,
    Dealer,
    bind_router,
    connect_dealer,
    connect_monitored_dealer,
    receive,
    send,
)

from ..support.platforms import needs_linux
from ..support.shortages import refuse_thread
from ..support.sockets import bind_encrypted, free_port, make_context
from ..support.waiting import until

Hosts = dict[str, list[str]]


@pytest.fixture
def hosts(monkeypatch: pytest.MonkeyPatch) -> Hosts:
    """The fake resolver's records."""
    records: Hosts = {}
    resolve = socketlib.getaddrinfo

    def fake_getaddrinfo(host: str, port: None, **options: int) -> list[object]:
        if host not in records:
            raise socketlib.gaierror(socketlib.EAI_NONAME, "no such name")
        return [entry for address in records[host] for entry in resolve(address, port, **options)]

    monkeypatch.setattr(resolver, "getaddrinfo", fake_getaddrinfo)
    monkeypatch.setattr(resolver, "_hosts", {})
    return records


def has_ipv6() -> bool:
    try:
        with socketlib.socket(socketlib.AF_INET6) as probe:
            probe.bind(("::1", 0))
    except OSError:
        return False
    return True


# --- real connections ------------------------------------------------------------------------------------------------


def reach(context: Context, endpoint: str, bind_endpoint: str) -> None:
    """Send a message to the name until it arrives at this address."""
    port = bind_router(context, bind_endpoint)
    socket = connect_dealer(context, endpoint)
    until(lambda: send(socket, [b"hello"]), f"{endpoint} to be reached at {bind_endpoint}", interval=0.01)
    assert until(lambda: receive(port), "what was sent")[0][-1] == b"hello"


@pytest.mark.slow
@pytest.mark.parametrize("bind_address", ["[::1]", "127.0.0.1", "127.0.0.2"])
@needs_linux("loopback addresses other than 127.0.0.1")
def test_a_node_is_reached_at_any_address_of_its_name(context: Context, hosts: Hosts, bind_address: str) -> None:
    if bind_address == "[::1]" and not has_ipv6():
        pytest.skip("this machine has no IPv6")
    hosts["node1.invalid"] = ["::1", "127.0.0.1", "127.0.0.2"]
    port_number = free_port()
    reach(context, f"tcp://node1.invalid:{port_number}", f"tcp://{bind_address}:{port_number}")


@pytest.mark.parametrize("address", ["127.0.0.2", "127.0.0.3"])
@needs_linux("loopback addresses other than 127.0.0.1")
def test_a_port_is_bound_at_every_local_address_of_its_name(context: Context, hosts: Hosts, address: str) -> None:
    hosts["node1.invalid"] = ["127.0.0.2", "203.0.113.1", "127.0.0.3"]
    port_number = free_port()
    port = bind_router(context, f"tcp://node1.invalid:{port_number}")
    socket = connect_dealer(context, f"tcp://{address}:{port_number}")
    until(lambda: send(socket, [b"hello"]) and receive(port), f"{address} to be listened at")


def test_a_name_without_a_local_address_cannot_be_bound(context: Context, hosts: Hosts) -> None:
    hosts["node1.invalid"] = ["203.0.113.1", "203.0.113.2"]
    with pytest.raises(zmq.ZMQError) as refused:
        bind_router(context, f"tcp://node1.invalid:{free_port()}")
    assert refused.value.errno == zmq.EADDRNOTAVAIL


@pytest.mark.slow
@needs_linux("loopback addresses other than 127.0.0.1")
def test_a_node_that_moves_to_another_address_is_found_there(context: Context, hosts: Hosts) -> None:
    port_number = free_port()
    endpoint = f"tcp://node1.invalid:{port_number}"
    hosts["node1.invalid"] = ["127.0.0.2", "127.0.0.3"]
    before = bind_router(context, f"tcp://127.0.0.3:{port_number}")
    socket = connect_dealer(context, endpoint)
    until(lambda: send(socket, [b"hello"]), "the first address", interval=0.01)
    before.close()
    hosts["node1.invalid"] = ["127.0.0.2", "127.0.0.4"]
    after = bind_router(context, f"tcp://127.0.0.4:{port_number}")
    until(lambda: send(socket, [b"again"]) and receive(after), "the next address", interval=0.01)


@pytest.mark.slow
@needs_linux("loopback addresses other than 127.0.0.1")
def test_dealer_leaves_an_address_reassigned_to_another_node(context: Context, hosts: Hosts) -> None:
    """ZeroMQ reconnects to it on its own. Docker and Kubernetes reuse container addresses."""
    port_number = free_port()
    hosts["node1.invalid"] = ["127.0.0.2"]
    before = bind_router(context, f"tcp://127.0.0.2:{port_number}")
    socket, monitor = connect_monitored_dealer(context, f"tcp://node1.invalid:{port_number}", between_nodes=True)

    def try_send() -> bool:
        socket.read_monitor(monitor)
        return send(socket, [b"hello"])

    until(lambda: try_send() and receive(before), "the first address")
    del hosts["node1.invalid"]  # the container has exited
    before.close()
    until(lambda: not try_send(), "the end of the connection", interval=0)
    another = bind_router(context, f"tcp://127.0.0.2:{port_number}")
    until(lambda: try_send() and receive(another), "the connection to the other node")
    hosts["node1.invalid"] = ["127.0.0.3"]
    after = bind_router(context, f"tcp://127.0.0.3:{port_number}")
    until(lambda: try_send() and receive(after), "the new address")


@pytest.mark.slow
@pytest.mark.parametrize(
    "connect", [connect_dealer, lambda *args: connect_monitored_dealer(*args)[0]], ids=["node", "client"]
)
@needs_linux("loopback addresses other than 127.0.0.1")
def test_name_is_reached_once_it_becomes_resolvable(
    context: Context, hosts: Hosts, monkeypatch: pytest.MonkeyPatch, connect: Callable[[Context, str], Dealer]
) -> None:
    """In Docker and Kubernetes, a container's name resolves only after it has started."""
    monkeypatch.setattr(Dealer, "_attempt_timeout_s", 0.0)
    port_number = free_port()
    port = bind_router(context, f"tcp://127.0.0.1:{port_number}")
    socket = connect(context, f"tcp://late.invalid:{port_number}")
    for _ in range(3):
        assert not send(socket, [b"early"])
    hosts["late.invalid"] = ["127.0.0.9", "127.0.0.1"]
    until(lambda: send(socket, [b"hello"]) and receive(port), "the node", interval=0.01)


@pytest.mark.slow
def test_lost_dns_response_blocks_nothing(context: Context, hosts: Hosts, monkeypatch: pytest.MonkeyPatch) -> None:
    """A resolver takes about five seconds to time out on a lost response."""
    hosts["node1.invalid"] = ["127.0.0.1"]
    lookup_started, finished, resolve = Signal(), Signal(), resolver.getaddrinfo

    def drop_first_response(*args: object, **options: object) -> list[object]:
        if not lookup_started.is_set():
            lookup_started.set()
            finished.wait()
        return resolve(*args, **options)

    monkeypatch.setattr(resolver, "getaddrinfo", drop_first_response)
    try:
        port_number = free_port()
        reach(context, f"tcp://node1.invalid:{port_number}", f"tcp://127.0.0.1:{port_number}")
        assert lookup_started.is_set()
    finally:
        finished.set()


# --- event feeds, whose subscribers send nothing ---------------------------------------------------------------------


def drain(reader: FeedSubscriber) -> list[Event]:
    return list(iter(lambda: reader.next(0), None))


def publish_until_received(reader: FeedSubscriber, publisher: FeedPublisher, revision: int = 1) -> None:
    """Publish an event until the reader has received it."""
    event = Event(revision, revision, 0, "granted", "default", ("job",), 1, revision, 2, "me", 10_000)

    def is_received() -> bool:
        publisher.publish((event,))
        return event in drain(reader)

    until(is_received, f"event {revision}", interval=0.01)


@pytest.mark.slow
@needs_linux("loopback addresses other than 127.0.0.1")
def test_a_feed_is_found_at_any_address_of_its_name_and_after_it_moves(context: Context, hosts: Hosts) -> None:
    port_number = free_port()
    hosts["node1.invalid"] = ["::1", "127.0.0.2", "127.0.0.3"]
    before = FeedPublisher(context, f"tcp://127.0.0.3:{port_number}")
    reader = FeedSubscriber(context, f"tcp://node1.invalid:{port_number}")
    publish_until_received(reader, before)
    before.socket.close()
    hosts["node1.invalid"] = ["127.0.0.3", "127.0.0.4"]
    publish_until_received(reader, FeedPublisher(context, f"tcp://127.0.0.4:{port_number}"), 2)
    reader.close()


@pytest.mark.slow
@needs_linux("loopback addresses other than 127.0.0.1")
def test_a_waiting_reader_connects_to_the_feeds_of_all_names(context: Context, hosts: Hosts) -> None:
    port_number = free_port()
    names = [f"node{node}.invalid" for node in (1, 2, 3)]
    hosts.update({name: ["127.0.0.9", f"127.0.0.{node}"] for node, name in enumerate(names, 1)})
    publishers = [FeedPublisher(context, f"tcp://127.0.0.{node}:{port_number}") for node in (1, 3)]  # node 2 is down
    reader = FeedSubscriber(context, *[f"tcp://{name}:{port_number}" for name in names])
    assert reader.wait_connected(60_000)
    for publisher in publishers:
        publish_until_received(reader, publisher)
    reader.close()


@needs_linux("loopback addresses other than 127.0.0.1")
def test_idle_feed_stays_connected(context: Context, hosts: Hosts, monkeypatch: pytest.MonkeyPatch) -> None:
    """Even after its node restarts."""
    port_number = free_port()
    hosts["node1.invalid"] = ["127.0.0.1", "127.0.0.2"]
    now = 100.0
    monkeypatch.setattr(resolver, "monotonic", lambda: now)
    reader = FeedSubscriber(context, f"tcp://node1.invalid:{port_number}")
    for revision in (1, 2):
        with make_context() as node_context:  # terminating this context frees the port
            publish_until_received(reader, FeedPublisher(node_context, f"tcp://127.0.0.1:{port_number}"), revision)
            until(reader._subscriptions.check, "the connection to be known")
            for _ in range(10):
                now += 100
                drain(reader)
                assert reader._subscriptions._selectors[0].address == f"tcp://127.0.0.1:{port_number}"
    reader.close()


@pytest.mark.slow
@needs_linux("loopback addresses other than 127.0.0.1")
def test_feeds_that_swap_addresses_are_both_received(
    context: Context, hosts: Hosts, monkeypatch: pytest.MonkeyPatch
) -> None:
    """ZeroMQ reconnects to the old addresses on its own."""
    monkeypatch.setattr(resolver, "REVALIDATE_S", 0.0)
    port_number = free_port()
    publishers = [FeedPublisher(context, f"tcp://127.0.0.{node}:{port_number}") for node in (2, 3)]
    hosts.update({"node2.invalid": ["127.0.0.2"], "node3.invalid": ["127.0.0.3"]})
    reader = FeedSubscriber(context, f"tcp://node2.invalid:{port_number}", f"tcp://node3.invalid:{port_number}")
    until(reader._subscriptions.check, "both connections")
    hosts.update({"node2.invalid": ["127.0.0.3"], "node3.invalid": ["127.0.0.2"]})
    names = reader._subscriptions._selectors
    until(lambda: not drain(reader) and names[0].address == f"tcp://127.0.0.3:{port_number}", "the new address")
    until(lambda: not drain(reader) and names[1].address == f"tcp://127.0.0.2:{port_number}", "the other one")
    for revision, publisher in enumerate(publishers, 1):
        publish_until_received(reader, publisher, revision)
    reader.close()


@pytest.mark.slow
@needs_linux("loopback addresses other than 127.0.0.1")
def test_subscriber_leaves_an_address_reassigned_to_another_node(
    context: Context, hosts: Hosts, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(resolver, "REVALIDATE_S", 0.0)
    port_number = free_port()
    hosts["node1.invalid"] = ["127.0.0.2"]
    another = FeedPublisher(context, f"tcp://127.0.0.2:{port_number}")
    reader = FeedSubscriber(context, f"tcp://node1.invalid:{port_number}")
    publish_until_received(reader, another)
    hosts["node1.invalid"] = ["127.0.0.3"]
    publish_until_received(reader, FeedPublisher(context, f"tcp://127.0.0.3:{port_number}"), 2)
    reader.close()


def test_subscriber_reconnects_to_a_feed_that_rejected_it(context: Context) -> None:
    """ZeroMQ does not retry such a connection."""
    endpoint = f"tcp://127.0.0.1:{free_port()}"
    with make_context() as node_context:
        refusing = bind_encrypted(node_context.socket(zmq.XPUB), endpoint)
        reader = FeedSubscriber(context, endpoint)
        until(lambda: reader._subscriptions.check() and reader._subscriptions._refused_at, "the refusal")
        refusing.close()
    publish_until_received(reader, FeedPublisher(context, endpoint))
    reader.close()


# --- the order of attempts -------------------------------------------------------------------------------------------


class AddressHarness:
    """One endpoint's address selection, with a fake clock and resolver."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, *addresses: str) -> None:
        self.now = 100.0
        self.cached_addresses = list(addresses)
        self.lookups_started = self.cached_sequence = 0
        monkeypatch.setattr(resolver, "monotonic", lambda: self.now)
        monkeypatch.setattr(resolver, "get_host", lambda _: self)
        self.connection = AddressSelector("tcp://name:1")

    def refresh(self) -> None:
        self.lookups_started += 1

    def addresses(self) -> list[str]:
        return self.cached_addresses

    first_addresses = addresses

    def resolve_to(self, *addresses: str) -> str | None:
        """Complete the latest lookup; return the address that an established connection moves to, if any."""
        self.connection.on_reachable()
        self.cached_addresses, self.cached_sequence = list(addresses), self.lookups_started
        return self.connection.on_reachable()

    def attempts(self, seconds: float) -> list[tuple[float, str]]:
        """Fail a send every 10 ms; return when each address was tried."""
        started, attempts = self.now, []
        while self.now - started < seconds:
            if address := self.connection.on_unreachable():
                attempts.append((round(self.now - started, 1), address))
            self.now += 0.01
        return attempts


def test_each_address_is_tried_in_turn_with_more_time_in_each_round(monkeypatch: pytest.MonkeyPatch) -> None:
    harness = AddressHarness(monkeypatch, "10.0.0.1", "[fd::1]")
    assert harness.connection.address == "tcp://10.0.0.1:1"
    attempts = harness.attempts(2.1)
    assert [address for _, address in attempts] == ["tcp://[fd::1]:1", "tcp://10.0.0.1:1"] * 2 + ["tcp://[fd::1]:1"]
    assert [at for at, _ in attempts] == pytest.approx([TIMEOUT_S * times for times in (1, 2, 4, 6, 10)], abs=0.11)


@pytest.mark.parametrize("addresses", [(), ("10.0.0.1",)])
def test_a_name_with_one_address_or_none_has_no_other_to_try(
    monkeypatch: pytest.MonkeyPatch, addresses: tuple[str, ...]
) -> None:
    assert AddressHarness(monkeypatch, *addresses).attempts(20) == []


def test_an_address_that_has_responded_is_kept_during_a_short_outage(monkeypatch: pytest.MonkeyPatch) -> None:
    harness = AddressHarness(monkeypatch, "10.0.0.1", "[fd::1]")
    for _ in range(5):
        harness.connection.on_reachable()
        assert harness.attempts(TIMEOUT_S_MAX - 0.1) == []
    assert harness.attempts(1) == [(0.1, "tcp://[fd::1]:1")]


def test_a_host_with_a_new_address_is_tried_there_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    harness = AddressHarness(monkeypatch, "10.0.0.1")
    harness.connection.on_reachable()
    harness.attempts(1)
    harness.cached_addresses = ["10.0.0.2"]
    assert harness.attempts(1) == [(0, "tcp://10.0.0.2:1")]


def test_a_connected_name_is_looked_up_after_each_connection_and_regularly(monkeypatch: pytest.MonkeyPatch) -> None:
    harness = AddressHarness(monkeypatch, "10.0.0.1")
    for _ in range(3):
        harness.connection.on_connect()
        started = harness.lookups_started
        assert harness.resolve_to("10.0.0.1") is None
        assert harness.lookups_started == started + 1
        assert harness.resolve_to("10.0.0.2") is None, "no further lookup was made"
        harness.now += resolver.REVALIDATE_S
        assert harness.resolve_to("10.0.0.1") is None
        assert harness.lookups_started == started + 2


def test_lookup_started_before_the_connection_is_ignored(monkeypatch: pytest.MonkeyPatch) -> None:
    harness = AddressHarness(monkeypatch, "10.0.0.1")
    harness.connection.on_reachable()
    harness.connection.on_connect()
    harness.cached_addresses, harness.cached_sequence = ["10.0.0.2"], harness.lookups_started
    assert harness.connection.on_reachable() is None
    assert harness.resolve_to("10.0.0.3") == "tcp://10.0.0.3:1"


def test_connection_does_not_move_again_during_the_cooldown(monkeypatch: pytest.MonkeyPatch) -> None:
    """The DNS response may have been stale, but a load balancer's name changes address on every lookup."""
    harness = AddressHarness(monkeypatch, "10.0.0.1")
    assert harness.resolve_to("10.0.0.2") == "tcp://10.0.0.2:1"
    assert harness.connection.on_unreachable() is None, "it is not connected yet"
    harness.connection.on_connect()
    harness.now += resolver.REVALIDATE_MOVED_S - 1
    assert harness.resolve_to("10.0.0.3") is None
    harness.now += 1
    assert harness.resolve_to("10.0.0.1") == "tcp://10.0.0.1:1"


def test_the_addresses_of_a_moved_host_are_tried_quickly(monkeypatch: pytest.MonkeyPatch) -> None:
    harness = AddressHarness(monkeypatch, "10.0.0.1")
    assert harness.resolve_to("10.0.0.2", "10.0.0.3") == "tcp://10.0.0.2:1"
    assert harness.attempts(1)[0] == (pytest.approx(TIMEOUT_S, abs=0.11), "tcp://10.0.0.3:1")


def test_lookup_is_retried_if_its_thread_cannot_start(hosts: Hosts, monkeypatch: pytest.MonkeyPatch) -> None:
    """A container may have a low thread limit."""
    hosts["node1.invalid"] = ["127.0.0.2"]
    monkeypatch.setattr(resolver, "LOOKUP_INTERVAL_S", 0.0)
    host = resolver.get_host("node1.invalid")
    with monkeypatch.context() as patch:
        patch.setattr(resolver.native, "start_thread", refuse_thread)
        for _ in range(resolver.CONCURRENT_LOOKUPS_MAX + 1):
            assert host.addresses() == []
    assert until(host.addresses, "the addresses") == ["127.0.0.2"]


def test_literal_addresses_are_not_resolved() -> None:
    assert is_ip_literal("tcp://127.0.0.1:1")
    assert is_ip_literal("tcp://[fe80::1%eth0]:1")
    assert not is_ip_literal("tcp://localhost:1")
    assert normalize_endpoint("tcp://[fe80::0:1%eth0]:1") == "tcp://[fe80::1%eth0]:1"
    assert resolve_endpoint("tcp://[::1]:65535") == ["tcp://[::1]:65535"]
    assert resolve_endpoint("tcp://no-such-name.invalid:7411") == []
