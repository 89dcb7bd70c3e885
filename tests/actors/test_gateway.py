"""The gateway of a real node: every client gets valid responses, whatever it or other clients send."""

from collections.abc import Iterator
from typing import Any

import pytest

from lessor.actors.base import Supervisor
from lessor.actors.gateway import GatewayActor
from lessor.core import limits
from lessor.core.gateway import ClientMessage
from lessor.core.wire.codec import INT_MAX, dumps, to_list
from lessor.core.wire.commands import Describe, ListClaims
from lessor.core.wire.messages import Summary
from lessor.core.wire.requests import Busy, Rejected, Request, Response, StatusRequest, StatusResponse
from lessor.core.wire.results import ClaimPage
from lessor.transport.packets import VERSION, encode_packet
from lessor.transport.sockets import Context, bind_router

from ..support.sockets import RawClient, RawPeer, counter, free_endpoints, make_context, zmtp_frame
from ..support.waiting import until
from .node_links import make_links


@pytest.fixture(scope="module")
def endpoint(node) -> str:
    return node.endpoints


@pytest.fixture
def context() -> Iterator[Context]:
    with make_context() as context:
        yield context


@pytest.fixture
def raw_client(context: Context, endpoint: str) -> RawClient:
    return RawClient(context, endpoint)


def describe_request(number: int) -> Request:
    return Request(0, number, 1, Describe("default", ("job",)))


def receive_rejection(raw_client: RawClient, number: int) -> Rejected:
    rejection = raw_client.wait_for(
        lambda message: isinstance(message, Rejected) and message.number == number, "the rejection"
    )
    assert isinstance(rejection, Rejected)
    return rejection


def test_response_carries_the_request_number(raw_client: RawClient) -> None:
    response = raw_client.request(describe_request(7))
    assert isinstance(response, Response)
    assert isinstance(response.result, ClaimPage)
    assert not response.result.claims


@pytest.mark.parametrize(
    ("packet", "reason"),
    [
        (b"\xff\xff", "not CBOR"),
        (dumps([VERSION + 1, []]), f"speaks version {VERSION}"),
        (bytes(limits.PACKET_BYTES_MAX + 1), "at most"),
    ],
)
def test_an_invalid_packet_is_rejected_with_the_reason_and_the_next_one_is_served(
    raw_client: RawClient, packet: bytes, reason: str
) -> None:  # P11
    raw_client.send_frames([packet])
    assert reason in receive_rejection(raw_client, 0).reason
    assert isinstance(raw_client.request(describe_request(8)), Response)


def test_an_unreadable_message_is_rejected_and_the_others_of_its_packet_get_a_response(
    raw_client: RawClient,
) -> None:  # P11
    bad = to_list(describe_request(2))
    bad[4] = [9999]
    raw_client.send_frames([dumps([VERSION, [to_list(describe_request(1)), bad, to_list(describe_request(3))]])])
    assert "unknown message code" in receive_rejection(raw_client, 2).reason
    responses = [raw_client.wait_for(lambda message: isinstance(message, Response), "a response") for _ in range(2)]
    assert [response.number for response in responses] == [1, 3]
    assert not raw_client.received


@pytest.mark.parametrize(
    ("raw", "number"),
    [
        ([110, 1, 5, 1, "what"], 5),
        ([110, 1, -5, 1, 2], 0),
        ([110, 1, INT_MAX + 1, 1, 2], 0),
        ([110, 1, "5", 1, 2], 0),
        ([110, 1], 0),
        (7, 0),
        ([], 0),
    ],
)
def test_rejection_carries_the_request_number_if_it_is_readable(
    raw_client: RawClient, raw: object, number: int
) -> None:
    raw_client.send_frames([dumps([VERSION, [raw]])])
    assert len(receive_rejection(raw_client, number).reason) > 5


def test_a_message_other_than_a_request_is_rejected(raw_client: RawClient) -> None:
    raw_client.send(Busy(4))
    assert receive_rejection(raw_client, 0).reason == "Busy is not a request"


def test_an_invalid_request_is_rejected_with_the_reason(raw_client: RawClient) -> None:
    raw_client.send(Request(0, 6, 1, ListClaims("", 0, 0)))
    assert "page size" in receive_rejection(raw_client, 6).reason


@pytest.mark.deep
def test_large_burst_of_responses_arrives_in_full(raw_client: RawClient) -> None:  # P10: in packets within the limits
    count = 9_000
    numbers = list(range(1, count + 1))
    packets = [
        encode_packet([StatusRequest(number) for number in numbers[first : first + limits.PACKET_MESSAGES_MAX]])
        for first in range(0, count, limits.PACKET_MESSAGES_MAX)
    ]
    for packet in packets:  # sent without pauses, so that they are read as one batch
        raw_client.send_frames([packet])
    received: list[int] = []
    while len(received) < count:
        response = raw_client.wait_for(lambda _: True, "the next response")
        assert isinstance(response, StatusResponse)
        received.append(response.number)
        received += [response.number for response in raw_client.received]
        raw_client.received.clear()
    assert received == numbers


@pytest.fixture
def shell(context, monkeypatch):
    """A gateway that reads ten messages per turn, and only when the test tells it to."""
    monkeypatch.setattr(limits, "PACKET_MESSAGES_MAX", 10)
    endpoints = free_endpoints(1)
    port = bind_router(context, endpoints[1])
    links = make_links(context, endpoints, [])
    shell = GatewayActor(
        Supervisor(lambda *_: None), links, port, links.policy.membership, Summary(0, 0, 0, 0, 0, 0, 0)
    )
    shell.set_up()
    yield shell
    shell.inbox.close()


def read_numbers(shell):
    shell._read(batch := [])
    return [item.message.number for item in batch]


def build_backlog(context, shell):
    """Send requests until a turn leaves some over. Return the numbers of those sent, and of those read."""
    raw_client, sent, numbers = RawClient(context, shell.core.settings.endpoints[1]), [], []

    def has_backlog():
        for _ in range(5):
            sent.extend(range(len(sent), len(sent) + 10))
            raw_client.send(*map(describe_request, sent[-10:]))
        numbers.extend(read_numbers(shell))
        return shell._backlog.size

    until(has_backlog, "a backlog")
    return sent, numbers


def test_a_full_backlog_leaves_the_rest_in_the_socket_and_loses_nothing(context, shell, monkeypatch):  # P7, P10
    monkeypatch.setattr(limits, "GATEWAY_BACKLOG_BYTES_MAX", 2_000)
    sent, numbers = build_backlog(context, shell)

    def has_read_all():
        numbers.extend(read_numbers(shell))
        assert shell._backlog.size < 3_000
        return len(numbers) == len(sent)

    until(has_read_all, "all that was sent", interval=0.001)
    assert numbers == sent


def test_the_backlog_of_a_revoked_key_is_dropped(context, shell):
    build_backlog(context, shell)
    shell.port.identify = lambda public_key: None
    assert read_numbers(shell) == []
    assert not shell._backlog.size


def test_one_read_returns_at_most_one_packets_worth_of_messages(context, shell):
    # P10: a small packet can hold many requests, and each response is larger than its request
    raw_client = RawClient(context, shell.core.settings.endpoints[1])
    for number in range(20):
        raw_client.send(*[StatusRequest(number)] * 3, *[Busy(1)] * 3)
    batch_sizes: list[int] = []

    def has_read_all() -> bool:
        batch: list[Any] = []
        shell._read(batch)
        batch_sizes.append(sum(isinstance(message, ClientMessage) for message in batch))
        return sum(batch_sizes) == 60

    until(has_read_all, "all that was sent", interval=0.001)
    assert max(batch_sizes) == 6, "whole packets, until it is enough"
    assert shell.links.counters.counts["messages_malformed"] == 60


def test_a_client_may_put_an_empty_frame_before_its_packet(raw_client: RawClient) -> None:
    """A REQ socket sends one."""
    raw_client.send_frames([b"", encode_packet([describe_request(9)])])
    assert raw_client.wait_for(lambda message: isinstance(message, Response) and message.number == 9, "the response")


def test_responses_to_a_disconnected_client_are_counted_as_dropped(raw_client: RawClient, endpoint: str) -> None:
    before = counter(raw_client.status(), "answers_dropped")
    frame = zmtp_frame(encode_packet([describe_request(1)]))

    def disconnect_early() -> bool:
        """The node may respond before it notices the disconnect, so this can take several attempts."""
        with RawPeer(int(endpoint.rpartition(":")[2])) as peer:
            peer.handshake(b"DEALER").send(frame * 100)
        return counter(raw_client.status(), "answers_dropped") > before

    until(disconnect_early, "the loss to be counted", interval=0)


def test_the_counters_of_a_node_fit_into_its_status(raw_client: RawClient) -> None:
    before = raw_client.status()
    for _ in range(3):
        raw_client.send_frames([b"\xff"])
        receive_rejection(raw_client, 0)
    after = raw_client.status()
    assert counter(after, "packets_malformed") == counter(before, "packets_malformed") + 3
    names = [counter.name for counter in after.counters]
    assert len(names) == len(set(names)) <= 64
