"""The gateway of a real node: each client gets valid answers, whatever it or others send."""

from collections.abc import Iterator
from typing import Any

import pytest

import lessor
from lessor.actors.base import Supervisor
from lessor.actors.gateway import GatewayShell
from lessor.core import limits
from lessor.core.gateway import FromClient
from lessor.core.wire.codec import INT_MAX, dumps, to_list
from lessor.core.wire.commands import Describe, ListClaims
from lessor.core.wire.requests import Answer, Busy, Rejected, Request, StatusAnswer, StatusRequest
from lessor.core.wire.results import ClaimPage
from lessor.transport.packets import VERSION, encode_packet
from lessor.transport.sockets import Context, router

from ..support.sockets import Asker, RawPeer, counter, free_endpoints, make_context, status_of, zmtp_frame
from ..support.waiting import until
from .node_links import make_links


@pytest.fixture(scope="module")
def endpoint() -> Iterator[str]:
    with lessor.embedded() as node:
        until(lambda: status_of(node.endpoints).leader, "the node to lead")
        yield node.endpoints


@pytest.fixture
def context() -> Iterator[Context]:
    with make_context() as context:
        yield context


@pytest.fixture
def asker(context: Context, endpoint: str) -> Asker:
    return Asker(context, endpoint)


def question(number: int) -> Request:
    return Request(0, number, 1, Describe("default", ("job",)))


def rejected(asker: Asker, number: int) -> Rejected:
    found = asker.hear(lambda heard: isinstance(heard, Rejected) and heard.number == number, "the rejection")
    assert isinstance(found, Rejected)
    return found


def test_a_request_is_answered_under_its_number(asker: Asker) -> None:
    answer = asker.ask(question(7))
    assert isinstance(answer, Answer)
    assert isinstance(answer.result, ClaimPage)
    assert not answer.result.claims


@pytest.mark.parametrize(
    ("packet", "fault"),
    [
        (b"\xff\xff", "not CBOR"),
        (dumps([VERSION + 1, []]), f"speaks version {VERSION}"),
        (bytes(limits.PACKET_BYTES_MAX + 1), "at most"),
    ],
)
def test_an_invalid_packet_is_rejected_with_the_reason_and_the_next_one_is_served(
    asker: Asker, packet: bytes, fault: str
) -> None:  # P11
    asker.say_frames([packet])
    assert fault in rejected(asker, 0).reason
    assert isinstance(asker.ask(question(8)), Answer)


def test_an_unreadable_message_is_rejected_and_the_others_of_its_packet_are_answered(asker: Asker) -> None:  # P11
    bad = to_list(question(2))
    bad[4] = [9999]
    asker.say_frames([dumps([VERSION, [to_list(question(1)), bad, to_list(question(3))]])])
    assert "unknown message code" in rejected(asker, 2).reason
    answers = [asker.hear(lambda heard: isinstance(heard, Answer), "an answer") for _ in range(2)]
    assert [answer.number for answer in answers] == [1, 3]
    assert not asker.heard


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
def test_the_rejection_of_an_unreadable_message_has_its_number_if_that_can_be_read(
    asker: Asker, raw: object, number: int
) -> None:
    asker.say_frames([dumps([VERSION, [raw]])])
    assert len(rejected(asker, number).reason) > 5


def test_a_message_other_than_a_request_is_rejected(asker: Asker) -> None:
    asker.say(Busy(4))
    assert rejected(asker, 0).reason == "Busy is not a request"


def test_an_invalid_request_is_rejected_with_the_reason(asker: Asker) -> None:
    asker.say(Request(0, 6, 1, ListClaims("", 0, 0)))
    assert "page size" in rejected(asker, 6).reason


def test_thousands_of_answers_at_once_all_arrive(asker: Asker) -> None:  # P10: in packets within the limits
    count = 9_000
    numbers = list(range(1, count + 1))
    packets = [
        encode_packet([StatusRequest(number) for number in numbers[first : first + limits.PACKET_MESSAGES_MAX]])
        for first in range(0, count, limits.PACKET_MESSAGES_MAX)
    ]
    for packet in packets:  # sent without pauses, so that they are read as one batch
        asker.say_frames([packet])
    heard: list[int] = []
    while len(heard) < count:
        answer = asker.hear(lambda heard: True, "the next answer")
        assert isinstance(answer, StatusAnswer)
        heard.append(answer.number)
        heard += [answer.number for answer in asker.heard]
        asker.heard.clear()
    assert heard == numbers


def test_one_read_returns_no_more_messages_than_one_packet_may_have(
    context: Context, monkeypatch: pytest.MonkeyPatch
) -> None:  # P10: small packets can contain very many requests, and each answer is larger than its request
    monkeypatch.setattr(limits, "PACKET_MESSAGES_MAX", 10)
    endpoints = free_endpoints(1)
    port = router(context, endpoints[1])
    links = make_links(context, endpoints, [])
    shell = GatewayShell(Supervisor(lambda *_: None), links, port)
    shell.set_up()
    asker = Asker(context, endpoints[1])
    for number in range(20):
        asker.say(*[StatusRequest(number)] * 3, *[Busy(1)] * 3)
    looks: list[int] = []

    def all_is_read() -> bool:
        batch: list[Any] = []
        shell._read(batch)
        looks.append(sum(isinstance(message, FromClient) for message in batch))
        return sum(looks) == 60

    until(all_is_read, "all that was sent", every=0.001)
    assert max(looks) == 6, "whole packets, until it is enough"
    assert links.counters.counts["messages_malformed"] == 60
    shell.inbox.close()


def test_a_client_may_put_an_empty_frame_before_its_packet(asker: Asker) -> None:
    """A REQ socket sends one."""
    asker.say_frames([b"", encode_packet([question(9)])])
    assert asker.hear(lambda heard: isinstance(heard, Answer) and heard.number == 9, "the answer")


def test_answers_to_a_disconnected_client_are_counted_as_dropped(asker: Asker, endpoint: str) -> None:
    before = counter(asker.status(), "answers_dropped")
    ask = zmtp_frame(encode_packet([question(1)]))

    def disconnect_before_the_answer() -> bool:
        """The answer may be sent before the node notices the disconnect, so this can need several attempts."""
        with RawPeer(int(endpoint.rpartition(":")[2])) as peer:
            peer.greet(b"DEALER").send(ask * 100)
        return counter(asker.status(), "answers_dropped") > before

    until(disconnect_before_the_answer, "the loss to be counted", every=0)


def test_the_counters_of_a_node_fit_into_its_status(asker: Asker) -> None:
    before = asker.status()
    for _ in range(3):
        asker.say_frames([b"\xff"])
        rejected(asker, 0)
    after = asker.status()
    assert counter(after, "packets_malformed") == counter(before, "packets_malformed") + 3
    names = [counter.name for counter in after.counters]
    assert len(names) == len(set(names)) <= 64
