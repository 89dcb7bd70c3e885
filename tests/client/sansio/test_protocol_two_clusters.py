"""A client whose endpoints span two clusters starts nothing new, keeps its leases and recovers unaided."""

from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest

from lessor.client.errors import ClientClosed, Unavailable
from lessor.client.sansio.endpoint_probes import CONNECT_WAIT_MS, RESPONSE_WAIT_MS, ROUND_MS, EndpointProbes
from lessor.client.sansio.protocol import Protocol
from lessor.client.sansio.records import LeaseRecord
from lessor.client.states import Loss
from lessor.core.effects import ClientConnection
from lessor.core.wire.commands import FOREVER, Claim, Release, Validate
from lessor.core.wire.requests import StatusRequest
from lessor.core.wire.resources import Resource
from lessor.core.wire.results import Released
from lessor.transport.packets import decode_packet, encode_packet

from ...support.fake_nodes import Service

A, B, C = ENDPOINTS = [f"tcp://10.0.0.{node}:7411" for node in (1, 2, 3)]


def cluster(identity: int, leader: int) -> Service:
    """Return a cluster whose nodes 1, 2 and 3 believe that they are at A, B and C."""
    service = Service(3, 1.0)
    service.endpoints = dict(enumerate(ENDPOINTS, 1))
    service.replace(0, identity)
    if leader:
        service.elect(leader, 0, adopt=False)
    for node, gateway in service.gateways.items():
        service.announce_leader(node, leader)
        gateway.summary = replace(gateway.summary, cluster=identity)
    return service


class Network:
    """One client, and a cluster at each endpoint. Without one, it refuses connections. A step takes a millisecond."""

    def __init__(self, **at: Service) -> None:
        self.at = {ENDPOINTS["abc".index(name)]: service for name, service in at.items()}
        self.connect_ms = dict.fromkeys(ENDPOINTS, 1)
        self.respond_ms = dict.fromkeys(ENDPOINTS, 1)
        self.now = 0
        self.sockets: dict[str, int | None] = {}  # when each tries to connect; None: it is connected
        self.probes = dict.fromkeys(ENDPOINTS, 0)
        self.responses: list[tuple[int, str, bytes]] = []
        self.protocol = Protocol(
            ENDPOINTS,
            generate_key=lambda: bytes(16),
            session_timeout_ms=10_000,
            description="",
            random=lambda: 0.5,
            probe=True,
        )

    def put(self, endpoint: str, service: Service | None) -> None:
        """Stop the node at an endpoint, and perhaps start one of another cluster there."""
        self.at.pop(endpoint, None)
        self.at |= {endpoint: service} if service else {}
        self.responses = [response for response in self.responses if response[1] != endpoint]
        if endpoint in self.sockets:
            self.sockets[endpoint] = self.now + 20
            self.protocol.handle_disconnect(endpoint, self.now)

    def run(self, ms: int, until: list[Any] | None = None) -> None:
        for _ in range(ms):
            if until:
                return
            self.now += 1
            if self._deliver() | self._tick():  # as an engine, it sleeps unless something happens
                self._send()

    def _deliver(self) -> bool:
        for endpoint, service in self.at.items():
            self._respond(endpoint, service.tick(ENDPOINTS.index(endpoint) + 1, self.now))
        due = [response for response in self.responses if response[0] <= self.now]
        self.responses = [response for response in self.responses if response[0] > self.now]
        for _, endpoint, frame in due:
            if self.sockets.get(endpoint, 0) is None:
                self.protocol.receive(endpoint, frame, self.now)
        attempts = [endpoint for endpoint, at in self.sockets.items() if at is not None and at <= self.now]
        for endpoint in attempts:
            self.sockets[endpoint] = None if endpoint in self.at else self.now + 100
            (self.protocol.handle_connect if endpoint in self.at else self.protocol.handle_disconnect)(
                endpoint, self.now
            )
        return bool(due or attempts)

    def _tick(self) -> bool:
        wake_at = self.protocol.wake_at_ms()
        if wake_at is None or wake_at > self.now:
            return False
        self.protocol.tick(self.now)
        return True

    def _send(self) -> None:
        for packet in self.protocol.take_output():
            endpoint = packet.endpoint
            if self.sockets.setdefault(endpoint, self.now + self.connect_ms[endpoint]) is not None:
                self.protocol.handle_send_failure(packet)
                continue
            self.probes[endpoint] += any(isinstance(one, StatusRequest) for one in decode_packet(packet.frame))
            node = ENDPOINTS.index(endpoint) + 1
            self._respond(endpoint, self.at[endpoint].handle(node, ClientConnection(b"1"), packet.frame, self.now))
        for endpoint in self.protocol.pop_idle_endpoints():
            del self.sockets[endpoint]

    def _respond(self, endpoint: str, sends: list[Any]) -> None:
        if sends:
            frame = encode_packet([send.message for send in sends])
            self.responses.append((self.now + self.respond_ms[endpoint], endpoint, frame))

    def result(self, method: Any, argument: Any) -> Any:
        results: list[Any] = []
        self.protocol.now_ms = self.now
        method(argument, on_done=results.append, deadline_ms=self.now + 10_000)
        self._send()
        self.run(11_000, until=results)
        (result,) = results
        return result

    def acquire(self, name: str = "x") -> Any:
        claim = Claim("default", (Resource((name,)),), "me", b"", 6_000, FOREVER, detached=False)
        return self.result(self.protocol.acquire, claim)


def is_conflict(result: Any, first: str, second: str) -> bool:
    definite = isinstance(result, Unavailable) and not result.indefinite
    return definite and str(result).startswith(f"{first} and {second} belong to different clusters")


@pytest.mark.parametrize(
    ("connect_ms", "respond_ms"), [(1, 1), (CONNECT_WAIT_MS - 10, 1), (CONNECT_WAIT_MS - 10, RESPONSE_WAIT_MS - 10)]
)
def test_the_first_acquire_reports_two_clusters(connect_ms: int, respond_ms: int) -> None:
    one, other = cluster(7, 1), cluster(8, 3)
    network = Network(a=one, b=one, c=other)
    network.connect_ms[C], network.respond_ms[C] = connect_ms, respond_ms
    assert is_conflict(network.acquire(), A, C)
    assert one.state.header.last_token == other.state.header.last_token == 0


@pytest.mark.parametrize("operation", [Validate(1), Release(1)])
def test_a_token_is_not_sent_to_a_guessed_cluster(operation: Any) -> None:
    network = Network(a=cluster(7, 1), c=cluster(8, 3))
    for _ in ("without a session", "with one"):
        assert is_conflict(network.result(network.protocol.dispatch, operation), A, C)


def test_two_clusters_without_a_leader_are_reported_at_once() -> None:
    network = Network(a=cluster(7, 0), c=cluster(8, 0))
    assert is_conflict(network.acquire(), A, C)
    assert network.now < 10


def test_a_caller_that_retries_at_once_does_not_spin() -> None:
    network = Network(a=cluster(7, 1), c=cluster(8, 3))
    assert all(is_conflict(network.acquire(), A, C) for _ in range(10))
    assert network.now > 500


def test_a_call_ends_once_if_an_earlier_callback_for_the_conflict_has_ended_it() -> None:  # P6
    network, results = Network(a=cluster(7, 1), c=cluster(8, 3)), []
    protocol = network.protocol
    protocol.call(Validate(1), on_done=lambda _: protocol.fail_pending_calls())
    protocol.call(Validate(2), on_done=results.append)
    network._send()
    network.run(1_000)
    assert [type(result) for result in results] == [ClientClosed]


def test_a_node_without_an_identity_conflicts_with_none() -> None:
    one = cluster(7, 1)
    assert isinstance(Network(a=one, b=one, c=cluster(0, 0)).acquire(), LeaseRecord)


@pytest.mark.parametrize(("connect_ms", "delay_ms"), [(1, 0), (10**9, CONNECT_WAIT_MS)], ids=["dead", "silent"])
def test_an_endpoint_that_does_not_respond_delays_only_the_first_request(connect_ms: int, delay_ms: int) -> None:
    one = cluster(7, 1)
    network = Network(a=one, b=one)
    network.connect_ms[C] = connect_ms
    assert all(isinstance(network.acquire(name), LeaseRecord) for name in "xyz")
    assert network.now <= delay_ms + 10
    network.run(ROUND_MS)
    assert list(network.sockets) == [A]


@pytest.mark.slow
def test_each_endpoint_is_probed_once_and_only_the_leader_stays_connected() -> None:
    one = cluster(7, 1)
    network = Network(a=one, b=one, c=one)
    network.acquire()
    assert list(network.sockets) == [A]
    network.run(10_000)
    assert network.probes == {A: 1, B: 1, C: 1}


def test_a_late_response_stops_later_requests() -> None:
    network = Network(a=cluster(7, 1), c=cluster(8, 3))
    network.connect_ms[C] = 1_000
    assert isinstance(network.acquire(), LeaseRecord)
    network.run(1_000)
    assert is_conflict(network.acquire("y"), A, C)


@pytest.mark.slow
def test_a_lease_outlives_a_leader_that_comes_back_as_another_cluster() -> None:
    ours, other = cluster(7, 1), cluster(8, 1)
    network = Network(a=ours, b=ours, c=ours)
    lease = network.acquire()
    ours.announce_leader(2, 0), ours.announce_leader(3, 0)
    network.put(A, other)
    network.run(3_000)  # long enough that the client tries every endpoint
    ours.elect(2, network.now, adopt=False)
    ours.announce_leader(2, 2), ours.announce_leader(3, 2)
    network.run(20_000)
    assert not lease.has_ended
    assert is_conflict(network.acquire("y"), A, B)
    assert isinstance(network.result(network.protocol.release, lease), Released)
    assert (ours.state.held, other.state.header.last_token) == (0, 0)
    network.put(A, None)
    assert isinstance(network.acquire("y"), LeaseRecord)
    assert (ours.state.held, A in network.sockets, C in network.sockets) == (1, True, True)


@pytest.mark.slow
@pytest.mark.parametrize(("stopped", "left"), [(A, 1), (C, 0)])
def test_the_client_continues_with_the_remaining_cluster(stopped: str, left: int) -> None:
    clusters = cluster(7, 1), cluster(8, 3)
    network = Network(a=clusters[0], c=clusters[1])
    network.acquire()
    network.run(5_000)
    assert is_conflict(network.acquire(), A, C)
    network.put(stopped, None)
    assert isinstance(network.acquire(), LeaseRecord)
    assert clusters[left].state.held == 1


def test_a_cluster_that_was_replaced_is_no_conflict() -> None:
    old, new = cluster(7, 1), cluster(8, 2)
    network = Network(a=old, b=old, c=old)
    lease = network.acquire()
    for endpoint in ENDPOINTS:
        network.put(endpoint, new)
    assert isinstance(network.acquire("y"), LeaseRecord)
    assert lease.loss is Loss.REPLACED


def test_a_response_from_an_earlier_connection_does_not_count() -> None:
    probes = EndpointProbes([A, B])
    probes.start(0)
    late = {endpoint: decode_packet(frame)[-1].number for endpoint, frame in probes.take_output(0)}
    probes.handle_disconnect(B)
    probes.handle_connect(B, 1)
    for endpoint, identity in ((A, 7), (B, 8)):
        probes.handle_status(endpoint, cluster(identity, 1).gateways[1].status(late[endpoint]), 0, 2)
    assert (probes.find_conflict(), probes.can_send(2)) == ("", False)


def test_a_single_endpoint_is_not_probed() -> None:
    probes = EndpointProbes([A, A])
    probes.start(0)
    probes.handle_connect(A, 0)
    assert (probes.take_output(0), probes.can_send(0)) == ([], True)


NAME, IPV6 = "tcp://locks.test:7411", "tcp://[fd00::1]:7411"


class Named:
    """The probes of a client that has one host name, whose own socket uses the first address."""

    def __init__(self, *addresses: str) -> None:
        self.probes, self.conflicts = EndpointProbes([NAME]), list[str]()
        self.probes.on_conflict = self.conflicts.append
        self.probes.start(0)
        self.probes.mark_used(NAME)
        self.probes.set_addresses(NAME, addresses, addresses[0], 0)

    def respond(self, identities: dict[str, int], now_ms: int = 1) -> None:
        for endpoint in identities:
            self.probes.handle_connect(endpoint, now_ms)
        for endpoint, frame in self.probes.take_output(now_ms):
            if endpoint in identities:
                status = SimpleNamespace(number=decode_packet(frame)[-1].number, identity=identities[endpoint])
                self.probes.handle_status(endpoint, status, 0, now_ms)


@pytest.mark.parametrize("addresses", [[A], [A, IPV6], [IPV6, A]])
def test_a_name_with_one_address_in_each_family_is_not_probed_at_first(addresses: list[str]) -> None:
    named = Named(*addresses)
    named.probes.handle_connect(NAME, 1)
    assert (named.probes.take_output(1), named.probes.is_idle) == ([], True)


@pytest.mark.parametrize(("silent", "waits"), [(IPV6, False), (B, True)], ids=["other family", "same family"])
def test_a_silent_address_delays_requests_only_if_its_family_works(silent: str, *, waits: bool) -> None:
    named = Named(A, silent)
    named.probes.handle_connect(NAME, 1)
    named.probes.add_families(1)
    named.respond({NAME: 7})
    assert [named.probes.can_send(at_ms) for at_ms in (1, 1 + CONNECT_WAIT_MS)] == [not waits, True]


@pytest.mark.parametrize("second", [B, IPV6])
def test_the_addresses_of_a_name_are_compared(second: str) -> None:  # P3
    named = Named(A, second)
    named.probes.add_families(0)
    named.respond({NAME: 7, second: 8})
    assert not named.probes.can_send(10**6)
    assert [text.partition(", which")[0] for text in named.conflicts] == [f"{NAME} leads to {A} and {second}"]


def test_a_rolling_deploy_is_a_conflict_until_the_old_address_has_left_the_name() -> None:  # P3
    named = Named(A)
    named.probes.handle_connect(NAME, 1)
    named.probes.set_addresses(NAME, [B, A], A, 10_000)
    named.respond({NAME: 7}, 10_000)
    assert named.probes.can_send(10_000), "a silent new address must not stall a running client"
    named.respond({B: 8}, 10_001)
    assert len(named.conflicts) == 1
    assert not named.probes.can_send(20_000)
    named.probes.set_addresses(NAME, [B], A, 20_000)
    named.probes.take_output(20_000)
    assert named.probes.can_send(20_000)
    assert named.probes.pop_idle_endpoints(NAME) == [B]


def test_the_address_that_a_name_is_using_gets_no_second_connection_until_it_moves_on() -> None:
    named = Named(A, B)
    assert [endpoint for endpoint, _ in named.probes.take_output(0)] == [NAME, B]
    named.probes.set_addresses(NAME, [A, B], B, 200)
    assert [endpoint for endpoint, _ in named.probes.take_output(200)] == [A]


def test_the_first_request_waits_for_the_family_that_a_name_falls_back_on() -> None:  # P3
    named = Named(IPV6, A, B)
    named.probes.set_addresses(NAME, [IPV6, A, B], A, 200)
    named.respond({NAME: 7}, 201)
    assert not named.probes.can_send(201)
