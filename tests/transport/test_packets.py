"""Packets round-trip, and invalid bytes yield either a typed error or individual malformed messages."""

import random
from collections.abc import Callable, Sequence
from typing import Any

import pytest

from lessor.core import limits
from lessor.core.ballot import Ballot
from lessor.core.errors import Malformed
from lessor.core.wire.codec import INT_MAX, dumps, to_list
from lessor.core.wire.messages import Accepted, Prepare, Vote
from lessor.core.wire.requests import Busy, Rejected, StatusRequest
from lessor.transport.packets import (
    VERSION,
    BadMessage,
    Sender,
    decode_packet,
    decode_peer_packet,
    encode_packet,
    encode_peer_packet,
    extract_packet,
    split_into_packets,
)

from ..support.wire_values import CLASSES, random_instance

SENDER = Sender(cluster=7, node=2, incarnation=INT_MAX)
GOOD = to_list(Busy(5))


def random_messages(rng: random.Random, count: int) -> list[Any]:
    return [random_instance(rng, rng.choice(list(CLASSES.values()))) for _ in range(count)]


# --- round trips -----------------------------------------------------------------------------------------------------


def test_every_kind_of_message_is_unchanged_after_encoding_and_decoding(rng: random.Random) -> None:
    for cls in CLASSES.values():
        messages = [random_instance(rng, cls) for _ in range(5)]
        assert decode_packet(encode_packet(messages)) == messages
        assert decode_peer_packet(encode_peer_packet(SENDER, messages)) == (SENDER, messages)


def test_messages_keep_their_order_and_a_packet_may_be_empty() -> None:
    messages = [Busy(number) for number in range(limits.PACKET_MESSAGES_MAX)]
    assert decode_packet(encode_packet(messages)) == messages
    assert decode_packet(encode_packet([])) == []
    assert decode_peer_packet(encode_peer_packet(SENDER, [])) == (SENDER, [])


@pytest.mark.parametrize("sender", [Sender(0, 0, 0), Sender(1, 2, 3), Sender(INT_MAX, INT_MAX, INT_MAX)])
def test_sender_fields_accept_the_full_integer_range(sender: Sender) -> None:
    assert decode_peer_packet(encode_peer_packet(sender, [Busy(1)])) == (sender, [Busy(1)])


def test_the_largest_allowed_packet_is_accepted() -> None:
    overhead = len(encode_packet([Vote(1, Ballot(1, 1), b"x" * 1_000_000)])) - 1_000_000
    vote = Vote(1, Ballot(1, 1), b"x" * (limits.PACKET_BYTES_MAX - overhead))
    packet = encode_packet([vote])
    assert len(packet) == limits.PACKET_BYTES_MAX
    assert decode_packet(packet) == [vote]


# --- bad packets -----------------------------------------------------------------------------------------------------

BAD: dict[str, tuple[Any, str]] = {
    "a number": (VERSION, "starts with its version"),
    "a text": ("hello", "starts with its version"),
    "a map": ({"version": VERSION}, "starts with its version"),
    "nothing in it": ([], "starts with its version"),
    "null": (None, "starts with its version"),
    "no version": ([[GOOD]], "another"),
    "an older version": (
        [VERSION - 1, [GOOD]],
        f"speaks version {VERSION} of the protocol, but the packet uses another",
    ),
    "a newer version": (
        [VERSION + 1, [GOOD]],
        f"speaks version {VERSION} of the protocol, but the packet uses another",
    ),
    "a newer version of another shape": ([VERSION + 1, {"what": "ever"}, 1, 2], "another"),
    "a version that is true": ([True, [GOOD]], "another"),
    "a version that is a float": ([float(VERSION), [GOOD]], "another"),
    "a version that is a text": ([str(VERSION), [GOOD]], "another"),
    "a version that is a list": ([[VERSION], [GOOD]], "another"),
    "a version alone": ([VERSION], "a packet must have 2 parts, got 1"),
    "a part too many": ([VERSION, [GOOD], []], "a packet must have 2 parts, got 3"),
    "a packet of a node": ([VERSION, 1, 2, 3, [GOOD]], "a packet must have 2 parts, got 5"),
    "messages that are a number": ([VERSION, 7], "a list of at most"),
    "messages that are bytes": ([VERSION, b"\x00"], "a list of at most"),
    "messages that are a map": ([VERSION, {}], "a list of at most"),
    "messages that are null": ([VERSION, None], "a list of at most"),
    "a message too many": (
        [VERSION, [GOOD] * (limits.PACKET_MESSAGES_MAX + 1)],
        f"at most {limits.PACKET_MESSAGES_MAX} messages",
    ),
}


@pytest.mark.parametrize(("value", "reason"), BAD.values(), ids=BAD)
def test_an_invalid_client_packet_is_malformed_with_the_reason(value: Any, reason: str) -> None:  # P11
    with pytest.raises(Malformed, match=reason):
        decode_packet(dumps(value))


BAD_PEER: dict[str, tuple[Any, str]] = {
    "a packet of a client": ([VERSION, [GOOD]], "a packet must have 5 parts, got 2"),
    "another version": ([VERSION + 1, 1, 2, 3, [GOOD]], "another"),
    "a negative cluster": ([VERSION, -1, 2, 3, [GOOD]], "three non-negative integers"),
    "a node that is true": ([VERSION, 1, True, 3, [GOOD]], "three non-negative integers"),
    "a node that is a float": ([VERSION, 1, 2.0, 3, [GOOD]], "three non-negative integers"),
    "a node that is a text": ([VERSION, 1, "2", 3, [GOOD]], "three non-negative integers"),
    "a node that is null": ([VERSION, 1, None, 3, [GOOD]], "three non-negative integers"),
    "an incarnation beyond all bounds": ([VERSION, 1, 2, INT_MAX + 1, [GOOD]], "three non-negative integers"),
    "an incarnation that is a list": ([VERSION, 1, 2, [3], [GOOD]], "three non-negative integers"),
    "messages that are none": ([VERSION, 1, 2, 3, 4], "a list of at most"),
    "a message too many": ([VERSION, 1, 2, 3, [GOOD] * (limits.PACKET_MESSAGES_MAX + 1)], "a list of at most"),
}


@pytest.mark.parametrize(("value", "reason"), BAD_PEER.values(), ids=BAD_PEER)
def test_an_invalid_peer_packet_is_malformed_with_the_reason(value: Any, reason: str) -> None:  # P11
    with pytest.raises(Malformed, match=reason):
        decode_peer_packet(dumps(value))


@pytest.mark.parametrize("decode", [decode_packet, decode_peer_packet])
def test_a_packet_that_is_too_large_is_refused_before_it_is_decoded(
    decode: Callable[[bytes], Any], monkeypatch: pytest.MonkeyPatch
) -> None:  # P10
    monkeypatch.setattr("lessor.transport.packets.loads", None)
    with pytest.raises(Malformed, match=f"at most {limits.PACKET_BYTES_MAX} bytes, got {limits.PACKET_BYTES_MAX + 1}"):
        decode(bytes(limits.PACKET_BYTES_MAX + 1))


@pytest.mark.parametrize("decode", [decode_packet, decode_peer_packet])
def test_truncated_packet_is_malformed(decode: Callable[[bytes], Any]) -> None:
    messages = [Prepare(Ballot(3, 1), 4), Vote(1, Ballot(2, 2), b"entry"), Rejected(7, "because")]
    packet = encode_packet(messages) if decode is decode_packet else encode_peer_packet(SENDER, messages)
    for size in range(len(packet)):
        with pytest.raises(Malformed):
            decode(packet[:size])


@pytest.mark.slow
@pytest.mark.parametrize("decode", [decode_packet, decode_peer_packet])
def test_random_and_damaged_bytes_raise_nothing_but_malformed(
    rng: random.Random, decode: Callable[[bytes], Any]
) -> None:
    for _ in range(1500):
        data = bytearray(encode_peer_packet(SENDER, random_messages(rng, rng.randrange(4))))
        if decode is decode_packet or rng.random() < 0.2:
            data = bytearray(encode_packet(random_messages(rng, rng.randrange(4))))
        if rng.random() < 0.2:
            data = bytearray(rng.randbytes(rng.randrange(200)))
        for _ in range(rng.randrange(1, 4)):
            if data:
                data[rng.randrange(len(data))] = rng.randrange(256)
        try:
            decode(bytes(data))
        except Malformed as error:
            assert str(error)  # noqa: PT017 - decoding may also succeed


# --- bad messages in good packets ------------------------------------------------------------------------------------

BAD_MESSAGES: dict[str, tuple[Any, str]] = {
    "a kind that nobody knows": ([9999, 1], "unknown message code"),
    "a kind that is negative": ([-1], "unknown message code"),
    "a kind that is a text": (["Busy", 1], "unknown message code"),
    "a kind that is true": ([True, 1], "unknown message code"),
    "no kind": ([], "starts with its code"),
    "a number": (5, "starts with its code"),
    "a field too many": ([113, 5, 6, 7, 8], "Busy: wrong number of fields: expected 1 to 3, got 4"),
    "a field too few": ([113], "Busy: wrong number of fields: expected 1 to 3, got 0"),
    "a field of another type": ([113, "5"], "Busy: expected a whole number"),
    "a negative number": ([113, -5], "Busy: expected a whole number"),
    "a number beyond all bounds": ([113, INT_MAX + 1], "Busy: expected a whole number"),
    "a message where another belongs": ([110, 1, 2, 3, to_list(Busy(4)), 0], "Request: Busy is not allowed here"),
}


@pytest.mark.parametrize(("raw", "reason"), BAD_MESSAGES.values(), ids=BAD_MESSAGES)
def test_malformed_message_keeps_its_position_among_valid_ones(raw: Any, reason: str) -> None:  # P11
    packet = dumps([VERSION, [GOOD, raw, to_list(StatusRequest(8))]])
    before, bad, after = decode_packet(packet)
    assert (before, after) == (Busy(5), StatusRequest(8))
    assert isinstance(bad, BadMessage)
    assert bad.raw == raw
    assert reason in bad.error
    sender, messages = decode_peer_packet(dumps([VERSION, 7, 2, INT_MAX, [raw, GOOD]]))
    assert sender == SENDER
    assert messages == [BadMessage(raw, bad.error), Busy(5)]


# --- several packets, several frames ---------------------------------------------------------------------------------


def split_packets(messages: Sequence[Any]) -> list[bytes]:
    return split_into_packets(messages, lambda part: encode_peer_packet(SENDER, part))


def test_messages_that_fit_into_one_packet_are_sent_in_one() -> None:
    messages = [Accepted(Ballot(1, 1), 2, slot) for slot in range(limits.PACKET_MESSAGES_MAX)]
    assert split_packets(messages) == [encode_peer_packet(SENDER, messages)]


@pytest.mark.parametrize(
    ("count", "size"), [(limits.PACKET_MESSAGES_MAX * 5 // 2, 1), (9, 500_000), (40, 64 * 1024), (3, 1_999_000)]
)
def test_messages_that_do_not_fit_are_sent_in_several_packets_in_order(count: int, size: int) -> None:  # P10
    messages = [Vote(slot, Ballot(1, 1), bytes(size)) for slot in range(count)]
    packets = split_packets(messages)
    assert len(packets) > 1
    assert max(map(len, packets)) <= limits.PACKET_BYTES_MAX
    assert [message for packet in packets for message in decode_peer_packet(packet)[1]] == messages


def test_a_message_too_large_for_any_packet_does_not_block_the_others() -> None:
    messages = [Busy(1), Vote(1, Ballot(1, 1), bytes(limits.PACKET_BYTES_MAX)), Busy(2)]
    packets = split_packets(messages)
    assert [len(packet) > limits.PACKET_BYTES_MAX for packet in packets] == [False, True, False]


def test_the_packet_is_in_the_last_of_a_few_frames() -> None:
    for count in range(1, limits.PACKET_FRAMES_MAX + 1):
        assert extract_packet([b""] * (count - 1) + [b"packet"]) == b"packet"


def test_a_message_of_too_many_frames_is_malformed() -> None:  # P10
    with pytest.raises(Malformed, match=f"at most {limits.PACKET_FRAMES_MAX} frames"):
        extract_packet([encode_packet([Busy(1)])] * 10_000)
