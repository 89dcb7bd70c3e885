"""Host names with several addresses: a node is reached at any of them, also after it moves."""

import socket as kernel
from collections.abc import Callable
from threading import Event as Signal

import pytest
import zmq

from lessor.core.wire.events import Event
from lessor.transport import resolver
from lessor.transport.feed import FeedPublisher, FeedSubscriber
from lessor.transport.resolver import TIMEOUT_S, TIMEOUT_S_MAX, Addresses, literal, look_up, plain
from lessor.transport.sockets import Context, Dealer, dealer, receive, router, send, watched_dealer

from ..support.shortages import refuse_thread
from ..support.sockets import encrypted, free_port, make_context
from ..support.waiting import until

Hosts = dict[str, list[str]]


@pytest.fixture
def hosts(monkeypatch: pytest.MonkeyPatch) -> Hosts:
    """The addresses that the resolver knows."""
    known: Hosts = {}
    resolve = kernel.getaddrinfo

    def found(host: str, port: None, **options: int) -> list[object]:
        if host not in known:
            raise kernel.gaierror(kernel.EAI_NONAME, "no such name")
        return [entry for address in known[host] for entry in resolve(address, port, **options)]

    monkeypatch.setattr(resolver, "getaddrinfo", found)
    monkeypatch.setattr(resolver, "_hosts", {})
    return known


def has_ipv6() -> bool:
    try:
        with kernel.socket(kernel.AF_INET6) as probe:
            probe.bind(("::1", 0))
    except OSError:
        return False
    return True


# --- real connections ------------------------------------------------------------------------------------------------


def reach(context: Context, endpoint: str, port_at: str) -> None:
    """Send a message to the name until it arrives at this address."""
    port = router(context, port_at)
    socket = dealer(context, endpoint)
    until(lambda: send(socket, [b"hello"]), f"{endpoint} to be reached at {port_at}", every=0.01)
    assert until(lambda: receive(port), "what was sent")[0][-1] == b"hello"


@pytest.mark.parametrize("listens", ["[::1]", "127.0.0.1", "127.0.0.2"])
def test_a_node_is_reached_at_any_address_of_its_name(context: Context, hosts: Hosts, listens: str) -> None:
    if listens == "[::1]" and not has_ipv6():
        pytest.skip("this machine has no IPv6")
    hosts["node1.invalid"] = ["::1", "127.0.0.1", "127.0.0.2"]
    number = free_port()
    reach(context, f"tcp://node1.invalid:{number}", f"tcp://{listens}:{number}")


@pytest.mark.parametrize("asked", ["127.0.0.2", "127.0.0.3"])
def test_a_port_is_bound_at_every_local_address_of_its_name(context: Context, hosts: Hosts, asked: str) -> None:
    hosts["node1.invalid"] = ["127.0.0.2", "203.0.113.1", "127.0.0.3"]
    number = free_port()
    port = router(context, f"tcp://node1.invalid:{number}")
    socket = dealer(context, f"tcp://{asked}:{number}")
    until(lambda: send(socket, [b"hello"]) and receive(port), f"{asked} to be listened at")


def test_a_name_without_a_local_address_cannot_be_bound(context: Context, hosts: Hosts) -> None:
    hosts["node1.invalid"] = ["203.0.113.1", "203.0.113.2"]
    with pytest.raises(zmq.ZMQError) as refused:
        router(context, f"tcp://node1.invalid:{free_port()}")
    assert refused.value.errno == zmq.EADDRNOTAVAIL


def test_a_node_that_moves_to_another_address_is_found_there(context: Context, hosts: Hosts) -> None:
    number = free_port()
    endpoint = f"tcp://node1.invalid:{number}"
    hosts["node1.invalid"] = ["127.0.0.2", "127.0.0.3"]
    before = router(context, f"tcp://127.0.0.3:{number}")
    socket = dealer(context, endpoint)
    until(lambda: send(socket, [b"hello"]), "the first address", every=0.01)
    before.close()
    hosts["node1.invalid"] = ["127.0.0.2", "127.0.0.4"]
    after = router(context, f"tcp://127.0.0.4:{number}")
    until(lambda: send(socket, [b"again"]) and receive(after), "the next address", every=0.01)


def test_a_former_address_that_now_belongs_to_another_node_is_left(context: Context, hosts: Hosts) -> None:
    """ZeroMQ connects to it again by itself. In Docker and Kubernetes, containers take over each other's addresses."""
    number = free_port()
    hosts["node1.invalid"] = ["127.0.0.2"]
    before = router(context, f"tcp://127.0.0.2:{number}")
    socket, monitor = watched_dealer(context, f"tcp://node1.invalid:{number}", between_nodes=True)

    def say() -> bool:
        socket.learn(monitor)
        return send(socket, [b"hello"])

    until(lambda: say() and receive(before), "the first address")
    del hosts["node1.invalid"]  # the container has ended
    before.close()
    until(lambda: not say(), "the end of the connection", every=0)
    another = router(context, f"tcp://127.0.0.2:{number}")
    until(lambda: say() and receive(another), "the connection to the other node")
    hosts["node1.invalid"] = ["127.0.0.3"]
    after = router(context, f"tcp://127.0.0.3:{number}")
    until(lambda: say() and receive(after), "the new address")


@pytest.mark.parametrize("connect", [dealer, lambda *place: watched_dealer(*place)[0]], ids=["node", "client"])
def test_a_name_that_can_be_resolved_only_later_is_reached_then(
    context: Context, hosts: Hosts, monkeypatch: pytest.MonkeyPatch, connect: Callable[[Context, str], Dealer]
) -> None:
    """In Docker and Kubernetes, the name of a container can be resolved only after its start."""
    monkeypatch.setattr(Dealer, "_attempt_s", 0.0)
    number = free_port()
    port = router(context, f"tcp://127.0.0.1:{number}")
    socket = connect(context, f"tcp://late.invalid:{number}")
    for _ in range(3):
        assert not send(socket, [b"early"])
    hosts["late.invalid"] = ["127.0.0.9", "127.0.0.1"]
    until(lambda: send(socket, [b"hello"]) and receive(port), "the node", every=0.01)


def test_a_lookup_whose_answer_is_lost_holds_up_nothing(
    context: Context, hosts: Hosts, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A resolver waits about five seconds for an answer that was lost."""
    hosts["node1.invalid"] = ["127.0.0.1"]
    asked, test_ends, resolve = Signal(), Signal(), resolver.getaddrinfo

    def lose_the_first(*question: object, **options: object) -> list[object]:
        if not asked.is_set():
            asked.set()
            test_ends.wait()
        return resolve(*question, **options)

    monkeypatch.setattr(resolver, "getaddrinfo", lose_the_first)
    try:
        number = free_port()
        reach(context, f"tcp://node1.invalid:{number}", f"tcp://127.0.0.1:{number}")
        assert asked.is_set()
    finally:
        test_ends.set()


# --- event feeds, whose subscribers send nothing ---------------------------------------------------------------------


def hear(reader: FeedSubscriber, publisher: FeedPublisher, revision: int = 1) -> None:
    """Publish an event until the reader has received it."""
    told = Event(revision, revision, 0, "granted", "default", ("job",), 1, revision, 2, "me", 10_000)

    def heard() -> bool:
        publisher.publish((told,))
        return told in reader.arrived()[0]

    until(heard, f"event {revision}", every=0.01)


def test_a_feed_is_found_at_any_address_of_its_name_and_after_it_moves(context: Context, hosts: Hosts) -> None:
    number = free_port()
    hosts["node1.invalid"] = ["::1", "127.0.0.2", "127.0.0.3"]
    before = FeedPublisher(context, f"tcp://127.0.0.3:{number}")
    reader = FeedSubscriber(context, f"tcp://node1.invalid:{number}")
    hear(reader, before)
    before.socket.close()
    hosts["node1.invalid"] = ["127.0.0.3", "127.0.0.4"]
    hear(reader, FeedPublisher(context, f"tcp://127.0.0.4:{number}"), 2)
    reader.close()


def test_a_waiting_reader_connects_to_the_feeds_of_all_names(context: Context, hosts: Hosts) -> None:
    number = free_port()
    names = [f"node{node}.invalid" for node in (1, 2, 3)]
    hosts.update({name: ["127.0.0.9", f"127.0.0.{node}"] for node, name in enumerate(names, 1)})
    publishers = [FeedPublisher(context, f"tcp://127.0.0.{node}:{number}") for node in (1, 3)]  # node 2 is down
    reader = FeedSubscriber(context, *[f"tcp://{name}:{number}" for name in names])
    assert reader.wait_connected(60_000)
    for publisher in publishers:
        hear(reader, publisher)
    reader.close()


def test_a_silent_feed_stays_connected(context: Context, hosts: Hosts, monkeypatch: pytest.MonkeyPatch) -> None:
    """Also after a restart of its node."""
    number = free_port()
    hosts["node1.invalid"] = ["127.0.0.1", "127.0.0.2"]
    now = 100.0
    monkeypatch.setattr(resolver, "monotonic", lambda: now)
    reader = FeedSubscriber(context, f"tcp://node1.invalid:{number}")
    for revision in (1, 2):
        with make_context() as of_the_node:  # the end of this context frees the port
            hear(reader, FeedPublisher(of_the_node, f"tcp://127.0.0.1:{number}"), revision)
            until(reader._subscriptions.check, "the connection to be known")
            for _ in range(10):
                now += 100
                reader.arrived()
                assert reader._subscriptions._names[0].address == f"tcp://127.0.0.1:{number}"
    reader.close()


def test_feeds_whose_names_exchange_their_addresses_are_both_heard(
    context: Context, hosts: Hosts, monkeypatch: pytest.MonkeyPatch
) -> None:
    """ZeroMQ connects to the former addresses by itself."""
    monkeypatch.setattr(resolver, "DOUBT_S", 0.0)
    number = free_port()
    publishers = [FeedPublisher(context, f"tcp://127.0.0.{node}:{number}") for node in (2, 3)]
    hosts.update({"node2.invalid": ["127.0.0.2"], "node3.invalid": ["127.0.0.3"]})
    reader = FeedSubscriber(context, f"tcp://node2.invalid:{number}", f"tcp://node3.invalid:{number}")
    until(reader._subscriptions.check, "both connections")
    hosts.update({"node2.invalid": ["127.0.0.3"], "node3.invalid": ["127.0.0.2"]})
    names = reader._subscriptions._names
    until(lambda: reader.arrived() and names[0].address == f"tcp://127.0.0.3:{number}", "the new address")
    until(lambda: reader.arrived() and names[1].address == f"tcp://127.0.0.2:{number}", "the other one")
    for revision, publisher in enumerate(publishers, 1):
        hear(reader, publisher, revision)
    reader.close()


def test_a_feed_is_left_whose_address_now_belongs_to_another_node(
    context: Context, hosts: Hosts, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(resolver, "DOUBT_S", 0.0)
    number = free_port()
    hosts["node1.invalid"] = ["127.0.0.2"]
    another = FeedPublisher(context, f"tcp://127.0.0.2:{number}")
    reader = FeedSubscriber(context, f"tcp://node1.invalid:{number}")
    hear(reader, another)
    hosts["node1.invalid"] = ["127.0.0.3"]
    hear(reader, FeedPublisher(context, f"tcp://127.0.0.3:{number}"), 2)
    reader.close()


def test_a_feed_that_refused_a_reader_is_heard_later(context: Context) -> None:
    """ZeroMQ gives such a connection up."""
    endpoint = f"tcp://127.0.0.1:{free_port()}"
    with make_context() as of_the_node:
        refusing = encrypted(of_the_node.socket(zmq.XPUB), endpoint)
        reader = FeedSubscriber(context, endpoint)
        until(lambda: reader._subscriptions.check() and reader._subscriptions._refused, "the refusal")
        refusing.close()
    hear(reader, FeedPublisher(context, endpoint))
    reader.close()


# --- the order of attempts -------------------------------------------------------------------------------------------


class Tried:
    """The addresses of one endpoint, with a clock and a resolver that the test controls."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, *found: str) -> None:
        self.now = 100.0
        self.found = list(found)
        self.begun = self.found_by = 0
        monkeypatch.setattr(resolver, "monotonic", lambda: self.now)
        monkeypatch.setattr(resolver, "host", lambda _: self)
        self.connection = Addresses("tcp://name:1")

    def look_up(self) -> None:
        self.begun += 1

    def addresses(self) -> list[str]:
        return self.found

    first_addresses = addresses

    def answer(self, *found: str) -> str | None:
        """Let the resolver answer the latest question; return where the connection goes from a place that answers."""
        self.connection.reached()
        self.found, self.found_by = list(found), self.begun
        return self.connection.reached()

    def turns(self, seconds: float) -> list[tuple[float, str]]:
        """Let a send fail every 10 ms; return when each address was tried."""
        begun, turns = self.now, []
        while self.now - begun < seconds:
            if place := self.connection.unreached():
                turns.append((round(self.now - begun, 1), place))
            self.now += 0.01
        return turns


def test_each_address_is_tried_in_turn_with_more_time_in_each_round(monkeypatch: pytest.MonkeyPatch) -> None:
    tried = Tried(monkeypatch, "10.0.0.1", "[fd::1]")
    assert tried.connection.address == "tcp://10.0.0.1:1"
    turns = tried.turns(2.1)
    assert [place for _, place in turns] == ["tcp://[fd::1]:1", "tcp://10.0.0.1:1"] * 2 + ["tcp://[fd::1]:1"]
    assert [at for at, _ in turns] == pytest.approx([TIMEOUT_S * times for times in (1, 2, 4, 6, 10)], abs=0.11)


@pytest.mark.parametrize("found", [(), ("10.0.0.1",)])
def test_a_name_with_one_address_or_none_has_no_other_to_try(
    monkeypatch: pytest.MonkeyPatch, found: tuple[str, ...]
) -> None:
    assert Tried(monkeypatch, *found).turns(20) == []


def test_an_address_that_has_answered_is_kept_during_a_short_outage(monkeypatch: pytest.MonkeyPatch) -> None:
    tried = Tried(monkeypatch, "10.0.0.1", "[fd::1]")
    for _ in range(5):
        tried.connection.reached()
        assert tried.turns(TIMEOUT_S_MAX - 0.1) == []
    assert tried.turns(1) == [(0.1, "tcp://[fd::1]:1")]


def test_a_host_with_a_new_address_is_tried_there_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    tried = Tried(monkeypatch, "10.0.0.1")
    tried.connection.reached()
    tried.turns(1)
    tried.found = ["10.0.0.2"]
    assert tried.turns(1) == [(0, "tcp://10.0.0.2:1")]


def test_a_connected_name_is_looked_up_after_each_connection_and_regularly(monkeypatch: pytest.MonkeyPatch) -> None:
    tried = Tried(monkeypatch, "10.0.0.1")
    for _ in range(3):
        tried.connection.connected()
        begun = tried.begun
        assert tried.answer("10.0.0.1") is None
        assert tried.begun == begun + 1
        assert tried.answer("10.0.0.2") is None, "nobody asked again"
        tried.now += resolver.DOUBT_S
        assert tried.answer("10.0.0.1") is None
        assert tried.begun == begun + 2


def test_an_answer_to_a_question_from_before_the_connection_is_not_believed(monkeypatch: pytest.MonkeyPatch) -> None:
    tried = Tried(monkeypatch, "10.0.0.1")
    tried.connection.reached()
    tried.connection.connected()
    tried.found, tried.found_by = ["10.0.0.2"], tried.begun
    assert tried.connection.reached() is None
    assert tried.answer("10.0.0.3") == "tcp://10.0.0.3:1"


def test_a_moved_connection_is_left_in_peace_for_a_while(monkeypatch: pytest.MonkeyPatch) -> None:
    """The answer may have been an old one. But names of load balancers have another address at each lookup."""
    tried = Tried(monkeypatch, "10.0.0.1")
    assert tried.answer("10.0.0.2") == "tcp://10.0.0.2:1"
    assert tried.connection.unreached() is None, "it is not connected yet"
    tried.connection.connected()
    tried.now += resolver.DOUBT_MOVED_S - 1
    assert tried.answer("10.0.0.3") is None
    tried.now += 1
    assert tried.answer("10.0.0.1") == "tcp://10.0.0.1:1"


def test_the_addresses_of_a_moved_host_are_tried_quickly(monkeypatch: pytest.MonkeyPatch) -> None:
    tried = Tried(monkeypatch, "10.0.0.1")
    assert tried.answer("10.0.0.2", "10.0.0.3") == "tcp://10.0.0.2:1"
    assert tried.turns(1)[0] == (pytest.approx(TIMEOUT_S, abs=0.11), "tcp://10.0.0.3:1")


def test_a_lookup_without_a_thread_is_tried_again(hosts: Hosts, monkeypatch: pytest.MonkeyPatch) -> None:
    """A container may be allowed few threads."""
    hosts["node1.invalid"] = ["127.0.0.2"]
    monkeypatch.setattr(resolver, "EVERY_S", 0.0)
    host = resolver.host("node1.invalid")
    with monkeypatch.context() as short:
        short.setattr(resolver.native, "start_thread", refuse_thread)
        for _ in range(resolver.AT_ONCE_MAX + 1):
            assert host.addresses() == []
    assert until(host.addresses, "the addresses") == ["127.0.0.2"]


def test_literal_addresses_are_not_resolved() -> None:
    assert literal("tcp://127.0.0.1:1")
    assert literal("tcp://[fe80::1%eth0]:1")
    assert not literal("tcp://localhost:1")
    assert plain("tcp://[fe80::0:1%eth0]:1") == "tcp://[fe80::1%eth0]:1"
    assert look_up("tcp://[::1]:65535") == ["tcp://[::1]:65535"]
    assert look_up("tcp://no-such-name.invalid:7411") == []
