"""P11: a node keeps serving whatever is sent to its ports, and its state and memory use are unaffected."""

import random
import struct
from contextlib import ExitStack
from typing import Any

import pytest

from lessor.core import limits
from lessor.core.ballot import Ballot
from lessor.core.effects import Role
from lessor.core.wire.codec import INT_MAX, dumps, encode, to_list
from lessor.core.wire.commands import Claim, Ping
from lessor.core.wire.events import Event
from lessor.core.wire.messages import (
    Accept,
    Accepted,
    Fetch,
    Fetched,
    FetchSnapshot,
    Heartbeat,
    Nack,
    Prepare,
    Promise,
    SnapshotChunk,
)
from lessor.core.wire.requests import Request, StatusRequest
from lessor.core.wire.resources import Resource
from lessor.transport.packets import VERSION, Sender, encode_packet, encode_peer_packet

from ..support.sockets import (
    BURST,
    GREETING,
    RawPeer,
    zmtp_command,
    zmtp_frame,
    zmtp_ready,
)
from ..support.wire_values import CLASSES, array, bignum, head, number, octets, random_instance, tag, text
from .target import (
    BAD,
    CLUSTER,
    ENDED,
    FOREIGN,
    HANDSHAKE,
    MALFORMED,
    PORTS,
    ROUTERS,
    Target,
    attack,
)

pytestmark = pytest.mark.deep

# --- bytes that are not ZeroMQ ---------------------------------------------------------------------------------------


def garbage(rng: random.Random) -> bytes:
    return rng.choice(
        (
            rng.randbytes(rng.choice((1, 10, 100, 1000, 10_000))),
            b"\xff" + rng.randbytes(300),
            bytes(rng.choice((1, 64, 1000))),
            b"\xff" * 1000,
            b"GET / HTTP/1.1\r\nHost: lessor\r\n\r\n",
            b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03" + rng.randbytes(200),
            GREETING[: rng.randrange(len(GREETING))],
            GREETING.replace(b"NULL\0", b"PLAIN"),
            GREETING + rng.randbytes(300),
            GREETING + zmtp_command(b"READY", rng.randbytes(50)),
            GREETING + zmtp_command(b"ERROR", b"\x05hello"),
            GREETING + zmtp_ready(b"NOTHING"),
            GREETING + zmtp_ready(b"PUB"),
        )
    )


def test_random_bytes_on_every_port_are_counted_and_do_no_harm(target: Target) -> None:
    def send_traffic(target: Target, rng: random.Random) -> None:
        for _ in range(30):
            for role in PORTS:
                with target.raw(role) as peer:
                    peer.send(garbage(rng))

    attack(target, "raw_garbage", send_traffic, HANDSHAKE)


def test_hundreds_of_half_open_connections_do_not_block_others(target: Target) -> None:
    def send_traffic(target: Target, rng: random.Random) -> ExitStack:
        connections = ExitStack()
        for index in range(300):
            peer = connections.enter_context(target.raw(rng.choice(PORTS)))
            peer.send(GREETING[: rng.randrange(len(GREETING))] if index % 2 else b"")
        return connections

    attack(target, "half_open", send_traffic, HANDSHAKE)


def test_short_connections_do_not_block_others(target: Target) -> None:
    def send_traffic(target: Target, rng: random.Random) -> None:
        for index in range(300):
            role = rng.choice(PORTS)
            (target.peer if index % 3 else target.raw)(role).close()

    attack(target, "come_and_go", send_traffic)


def test_protocol_violation_after_the_handshake_closes_the_connection(target: Target) -> None:
    def send_traffic(target: Target, rng: random.Random) -> None:
        for role in PORTS:
            for broken in (
                b"\xff" * 100,
                b"\x02" + b"\xff" * 8,  # the header of a frame of 2^64 - 1 bytes
                b"\x02" + struct.pack(">Q", INT_MAX),
                b"\x02" + struct.pack(">Q", limits.SOCKET_MESSAGE_BYTES_MAX + 1),
            ):
                with target.peer(role) as peer:
                    peer.send(broken)
                    assert peer.is_closed(), f"{broken[:9]!r} at the port of the {role.name}"

    attack(target, "breaks_the_rules", send_traffic)


# --- messages that are not packets -----------------------------------------------------------------------------------


def test_random_bytes_in_good_frames_are_counted_and_dropped(target: Target) -> None:
    def send_traffic(target: Target, rng: random.Random) -> None:
        for role in PORTS:
            sizes = [rng.choice((0, 1, 5, 100, 1000)) for _ in range(300)]
            target.send_packets(role, *[rng.randbytes(size) for size in sizes])
            with target.peer(role) as peer:
                for command in (b"PING", b"PONG", b"SUBSCRIBE", b"CANCEL", b"ERROR", b"READY", b"WHAT"):
                    peer.send(zmtp_command(command, rng.randbytes(20)))
        target.send_packets(Role.GATEWAY, rng.randbytes(100))

    attack(target, "random_bytes", send_traffic, MALFORMED)


def random_request(rng: random.Random) -> Request:
    claim = Claim("default", (Resource(("stolen",)),), "thief", rng.randbytes(50), 60_000, 0, detached=True)
    return Request(rng.randrange(1, 5), rng.randrange(1, 100), 1, claim)


def test_truncated_packets_are_counted_and_dropped(target: Target) -> None:
    def send_traffic(target: Target, rng: random.Random) -> None:
        packets = [
            encode_packet([random_request(rng), StatusRequest(1)]),
            encode_peer_packet(Sender(CLUSTER, 2, 3), [Accept(Ballot(9, 2), 1, b"entry", 0)]),
        ]
        for role in ROUTERS:
            target.send_packets(role, *[packet[:size] for packet in packets for size in range(len(packet))])

    attack(target, "cut_off", send_traffic, MALFORMED)


def test_packets_of_other_versions_are_counted_and_dropped(target: Target) -> None:
    def send_traffic(target: Target, rng: random.Random) -> None:
        request = to_list(random_request(rng))
        others: list[Any] = [0, VERSION + 1, -1, True, 1.0, "1", b"1", None, INT_MAX, [VERSION]]
        target.send_packets(Role.GATEWAY, *[dumps([version, [request]]) for version in others])
        for role in ROUTERS[1:]:
            target.send_packets(role, *[dumps([version, CLUSTER, 1, 1, [request]]) for version in others])

    attack(target, "other_versions", send_traffic, MALFORMED)


def test_messages_of_unknown_kinds_and_wrong_fields_are_counted_and_dropped(target: Target) -> None:
    def send_traffic(target: Target, rng: random.Random) -> None:
        good = to_list(random_request(rng))
        bad: list[Any] = [[9999], [0, 1], [], 5, "x", None, [-1], [True], [110], [110, 1, 2, 3], [*good, 1]]
        wrong: list[Any] = [-1, INT_MAX + 1, 1.5, None, True, "x", b"x", [], [[]], [44, 1], {"a": 1}]
        indexes = range(1, len(good))
        bad += [[*good[:index], value, *good[index + 1 :]] for index in indexes for value in wrong]
        target.send_packets(Role.GATEWAY, *[dumps([VERSION, [value]]) for value in bad], dumps([VERSION, bad]))

    attack(target, "unknown_kinds", send_traffic, BAD)


def test_cbor_that_would_decode_to_a_huge_value_is_refused(target: Target) -> None:
    def send_traffic(target: Target, rng: random.Random) -> None:
        size = limits.PACKET_BYTES_MAX - 100
        for role in ROUTERS:
            target.send_packets(
                role,
                b"\x81" * size,
                head(4, 2**62),
                array(number(VERSION), head(4, 2**62)),
                array(number(VERSION), head(2, 2**62)),
                array(number(VERSION), b"\x9f" + b"\x00" * 1000),
                array(number(VERSION), tag(28, array(tag(29, number(0))))),
                array(number(VERSION), array(tag(35, text("(a+)+" * 1000)))),
                array(number(VERSION), array(array(number(113), bignum(1 << 800_000)))),
                array(number(VERSION), array(octets(bytes(size // 2)))),
            )
        # two million empty lists, maps, and numbers
        for role, item in ((Role.GATEWAY, b"\x80"), (Role.ACCEPTOR, b"\xa0"), (Role.LEARNER, b"\x00")):
            target.send_packets(role, array(number(VERSION), head(4, size) + item * size))  # two million values

    attack(target, "cbor_bombs", send_traffic, MALFORMED)


# --- sizes -----------------------------------------------------------------------------------------------------------


def test_empty_messages_are_counted_and_dropped(target: Target) -> None:
    def send_traffic(target: Target, rng: random.Random) -> None:
        for role in PORTS:
            with target.peer(role) as peer:
                for count in (1, 2, 3, 100):
                    peer.send((zmtp_frame(b"", more=True) * (count - 1) + zmtp_frame(b"")) * 20)
                target.read_all(peer, role)

    attack(target, "empty", send_traffic, MALFORMED)


def test_messages_with_too_many_frames_are_dropped_even_if_the_last_frame_is_valid(target: Target) -> None:
    def send_traffic(target: Target, rng: random.Random) -> None:
        last = encode_packet([random_request(rng)])
        for role in PORTS:
            with target.peer(role) as peer:
                for part in (b"", b"x", rng.randbytes(300)):
                    peer.send(zmtp_frame(part, more=True) * 9_999 + zmtp_frame(last))
                target.read_all(peer, role)
                peer.send(zmtp_frame(b"unfinished", more=True) * 10_000)

    attack(target, "ten_thousand_parts", send_traffic, MALFORMED)


def test_oversized_packets_are_counted_and_dropped(target: Target) -> None:
    def send_traffic(target: Target, rng: random.Random) -> None:
        packet = array(number(VERSION), head(2, limits.PACKET_BYTES_MAX) + bytes(limits.PACKET_BYTES_MAX))
        for role in ROUTERS:
            target.send_packets(role, *[packet[: limits.PACKET_BYTES_MAX + 1]] * 5)
            target.send_packets(role, packet + bytes(limits.SOCKET_MESSAGE_BYTES_MAX - len(packet)))

    attack(target, "packet_too_large", send_traffic, MALFORMED)


def test_oversized_frames_close_the_connection_unread(target: Target) -> None:
    def send_traffic(target: Target, rng: random.Random) -> None:
        frame = zmtp_frame(bytes(limits.SOCKET_MESSAGE_BYTES_MAX + 1))
        for role in PORTS:
            for _ in range(3):
                with target.peer(role) as peer:
                    peer.send(frame)
                    assert peer.is_closed()

    attack(target, "frame_too_large", send_traffic, ENDED)


def test_client_that_never_reads_responses_does_not_block_the_node(target: Target) -> None:
    def send_traffic(target: Target, rng: random.Random) -> RawPeer:
        peer = target.peer(Role.GATEWAY)
        requests = zmtp_frame(encode_packet([StatusRequest(index) for index in range(100)]))
        junk = zmtp_frame(b"\xff" * 20)
        for _ in range(30):
            peer.send(requests + junk * 50)
        target.read_all(peer, Role.GATEWAY)
        return peer

    attack(target, "never_listens", send_traffic, MALFORMED)


def test_a_reader_that_subscribes_and_unsubscribes_thousands_of_topics_does_not_affect_others(target: Target) -> None:
    def send_traffic(target: Target, rng: random.Random) -> RawPeer:
        peer = target.peer(Role.FEED)
        topics = [b"topic %d" % index for index in range(3_000)]
        peer.send(b"".join(zmtp_frame(b"\x01" + topic) for topic in topics))
        peer.send(b"".join(zmtp_frame(b"\x00" + topic) for topic in (*topics, b"")))
        return peer

    attack(target, "topics", send_traffic)


# --- valid packets on the wrong port ----------------------------------------------------------------------------------


def test_messages_sent_to_the_wrong_port_are_counted_and_dropped(target: Target) -> None:
    def send_traffic(target: Target, rng: random.Random) -> None:
        # requests and status queries would be answered
        unexpected = [cls for cls in CLASSES.values() if cls not in (Request, StatusRequest)]
        messages = [random_instance(rng, cls) for cls in unexpected for _ in range(3)]
        target.send_packets(Role.GATEWAY, encode_packet(messages))
        everything = [*messages, random_request(rng), StatusRequest(1)]
        for role in ROUTERS:
            target.send_packets(role, *[encode_peer_packet(Sender(CLUSTER, node, 5), everything) for node in (1, 2)])
        for role in ROUTERS[1:]:
            target.send_packets(role, encode_packet([random_request(rng)]))
        for role in PORTS:
            target.send_packets(role, encode(random_request(rng)), encode_packet([random_instance(rng, Event)]))

    attack(target, "wrong_port", send_traffic, BAD, MALFORMED, FOREIGN)


def forged_messages(node: int) -> dict[Role, list[Any]]:
    """Messages that would do harm if the node accepted them."""
    high = Ballot(1_000_000, node)
    return {
        Role.PROPOSER: [
            Heartbeat(high, INT_MAX),
            Nack(Ballot(1, 1), node, high),
            Promise(Ballot(1, 1), node, 1, (), 0, INT_MAX),
        ],
        Role.ACCEPTOR: [
            Prepare(high, 1),
            Accept(high, 1, b"forged", INT_MAX),
            Fetch(node, 1),
            Fetched(node, (), INT_MAX),
        ],
        Role.LEARNER: [
            Accepted(high, node, 1),
            FetchSnapshot(node, 0, 0),
            SnapshotChunk(node, INT_MAX, 0, 1, b"x"),
        ],
    }


def test_packets_with_a_forged_sender_are_counted_and_ignored(target: Target) -> None:
    def send_traffic(target: Target, rng: random.Random) -> None:
        senders = [
            Sender(CLUSTER, 1, 1),
            Sender(CLUSTER, 1, INT_MAX),
            Sender(CLUSTER, 2, 1),
            Sender(CLUSTER, 0, 0),
            Sender(CLUSTER + 1, 2, 1),
            Sender(0, 1, 1),
        ]
        for role in ROUTERS[1:]:
            target.send_packets(
                role, *[encode_peer_packet(sender, forged_messages(sender.node)[role]) for sender in senders]
            )

    attack(target, "forged_sender", send_traffic, FOREIGN)


def test_requests_for_unknown_sessions_change_nothing(target: Target) -> None:
    def send_traffic(target: Target, rng: random.Random) -> None:
        requests = [
            Request(session, number, acked_below, Ping((1, 2, INT_MAX)))
            for session in (1_000, INT_MAX)
            for number in (0, 1, INT_MAX)
            for acked_below in (0, 1, INT_MAX)
        ]
        target.send_packets(Role.GATEWAY, encode_packet(requests))

    attack(target, "no_session", send_traffic)


def test_connection_reset_after_a_burst_does_not_crash_the_node(target: Target) -> None:  # P11
    def send_traffic(target: Target, rng: random.Random) -> None:
        for port in PORTS:
            for _ in range(rng.randrange(5, 20)):
                peer = target.peer(port)
                peer.send(BURST)
                peer.abort()

    attack(target, "breaks_off", send_traffic, MALFORMED, ENDED)
