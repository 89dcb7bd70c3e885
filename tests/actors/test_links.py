"""Links deliver valid peer messages to the right role, and count and drop everything else."""

import random
from types import SimpleNamespace
from typing import Any

import pykka
import pytest

from lessor.actors.links import ACCEPTED_TYPES, WARNING_INTERVAL_S, LocalRef, NodeCounters
from lessor.core import limits
from lessor.core.ballot import Ballot
from lessor.core.effects import Address, Role, Send
from lessor.core.endpoints import for_role
from lessor.core.paxos.rollback import RANDOM_RANGE
from lessor.core.wire.codec import INT_MAX, dumps, encode, to_list
from lessor.core.wire.messages import (
    Accept,
    Accepted,
    Fetch,
    Fetched,
    FetchSnapshot,
    Heartbeat,
    HeartbeatResponse,
    InboundPositionQuery,
    JournalPosition,
    Nack,
    PeerHello,
    PositionQuery,
    Prepare,
    PreVote,
    PreVoteResponse,
    Probe,
    Promise,
    SnapshotChunk,
    Tick,
)
from lessor.core.wire.requests import Busy
from lessor.transport.headers import Header, encode_header
from lessor.transport.packets import VERSION, Sender, decode_peer_packet, encode_peer_packet
from lessor.transport.sockets import connect_dealer, receive, send

from ..support.waiting import until
from ..support.wire_values import CLASSES, random_instance
from .node_links import (
    BALLOT,
    CLUSTER,
    HEADER,
    INCARNATIONS,
    ME,
    OTHER,
    PEER,
    PEER_MESSAGES,
    VOTE,
    NodeLinks,
    Roster,
    listen,
)

GREETING = FetchSnapshot(PEER, 0, 0)

# --- received messages -----------------------------------------------------------------------------------------------


@pytest.mark.parametrize("role", ACCEPTED_TYPES)
def test_each_role_gets_its_own_kinds_of_messages_in_order(node1: NodeLinks, role: Role) -> None:
    assert {type(message) for message in PEER_MESSAGES[role]} == set(ACCEPTED_TYPES[role])
    expected = [
        InboundPositionQuery(PEER, INCARNATIONS[PEER], 5) if type(sent) is PositionQuery else sent
        for sent in PEER_MESSAGES[role]
    ]
    assert node1.deliver_packet(role, *PEER_MESSAGES[role]) == expected
    assert node1.counts == {}


@pytest.mark.parametrize("role", ACCEPTED_TYPES)
def test_a_message_for_another_role_is_counted_and_dropped(node1: NodeLinks, role: Role) -> None:
    misplaced = [
        message
        for other, messages in PEER_MESSAGES.items()
        if other != role
        for message in messages
        if type(message) is not Probe
    ]
    misplaced += [VOTE, Busy(1)]
    assert node1.deliver_packet(role, *misplaced) == []
    assert node1.counts == {"messages_misplaced": len(misplaced)}


@pytest.mark.slow
def test_only_the_accepted_kinds_of_a_role_get_through(node1: NodeLinks, rng: random.Random) -> None:  # P11
    for role, kinds in ACCEPTED_TYPES.items():
        unexpected = [random_instance(rng, cls) for cls in CLASSES.values() if cls not in kinds]
        assert node1.deliver_packet(role, *unexpected) == []


def test_message_with_a_forged_author_is_counted_and_dropped(node1: NodeLinks) -> None:
    forged: dict[Role, tuple[Any, ...]] = {
        Role.PROPOSER: (
            Heartbeat(Ballot(9, OTHER), 6),
            Heartbeat(Ballot(9, ME), 6),
            HeartbeatResponse(BALLOT, OTHER, 6),
            PreVote(BALLOT, OTHER),
            PreVote(BALLOT, ME),
            PreVoteResponse(BALLOT, OTHER, True, BALLOT),
            Promise(BALLOT, ME, 1, (), 0, 0),
            Promise(BALLOT, OTHER, 1, (), 0, 0),
            Nack(BALLOT, OTHER, BALLOT),
        ),
        Role.ACCEPTOR: (
            Prepare(Ballot(9, OTHER), 1),
            Prepare(Ballot(9, 99), 1),
            Accept(Ballot(9, OTHER), 1, b"", 0),
            Accept(Ballot(9, ME), 1, b"", 0),
            Fetch(OTHER, 1),
            Fetched(ME, (), 0),
        ),
        Role.LEARNER: (Accepted(BALLOT, OTHER, 1), FetchSnapshot(ME, 0, 0), SnapshotChunk(OTHER, 1, 0, 1, b"x")),
    }
    for role, messages in forged.items():
        assert node1.deliver_packet(role, *messages) == []
    assert node1.counts == {"messages_misplaced": sum(map(len, forged.values()))}


def test_a_malformed_message_is_dropped_and_the_others_of_its_packet_are_accepted(node1: NodeLinks) -> None:  # P11
    first, last = PEER_MESSAGES[Role.ACCEPTOR][0], PEER_MESSAGES[Role.ACCEPTOR][-1]
    bad = [[9999, 1], [], 7, [1, [1, 2]], [4, [5, 2], -1, b"", 0]]
    packet = dumps([VERSION, CLUSTER, PEER, INCARNATIONS[PEER], [to_list(first), *bad, to_list(last)]])
    assert node1.deliver(Role.ACCEPTOR, [HEADER, packet]) == [first, last]
    assert node1.counts == {"messages_malformed": len(bad)}


def test_an_invalid_packet_is_counted_and_dropped(node1: NodeLinks) -> None:  # P11
    good = encode_peer_packet(Sender(CLUSTER, PEER, INCARNATIONS[PEER]), [PEER_MESSAGES[Role.LEARNER][1]])
    bad = [
        [b""],
        [b"\xff" * 100],
        [good[:-1]],
        [good.replace(bytes([VERSION]), bytes([VERSION + 1]), 1)],
        [b"", b""],
        [bytes(limits.PACKET_BYTES_MAX + 1)],
        [*[good] * (limits.PACKET_FRAMES_MAX - 3), HEADER, good],  # ZeroMQ adds another frame
        [encode(VOTE)],
    ]
    assert node1.deliver(Role.LEARNER, *[[HEADER, *frames] for frames in bad]) == []
    assert node1.counts == {"packets_malformed": len(bad)}
    assert node1.deliver(Role.LEARNER, [b"", HEADER, good]) == [PEER_MESSAGES[Role.LEARNER][1]], (
        "frames before the packet do no harm"
    )


def test_one_read_returns_at_most_one_packets_worth_of_messages(
    node1: NodeLinks, monkeypatch: pytest.MonkeyPatch
) -> None:  # P10: a small packet can hold many messages
    monkeypatch.setattr(limits, "PACKET_MESSAGES_MAX", 10)
    packets = [[HEADER, encode_peer_packet(Sender(CLUSTER, PEER, INCARNATIONS[PEER]), [Fetch(PEER, 1)] * 6)]] * 20
    port = node1.ports[Role.ACCEPTOR]
    sender_socket = connect_dealer(node1.context, for_role(node1.endpoints[ME], Role.ACCEPTOR))
    for packet in packets:
        until(lambda packet=packet: send(sender_socket, packet), "the connection", interval=0.002)  # type: ignore[misc]
    batch_sizes: list[int] = []
    read = node1.links.make_reader(port, Role.ACCEPTOR)

    def has_read_all() -> bool:
        batch: list[Any] = []
        read(batch)
        batch_sizes.append(len(batch))
        return sum(batch_sizes) == 120

    until(has_read_all, "all that was sent", interval=0.001)
    assert max(batch_sizes) == 12, "whole packets, until it is enough"


# --- senders ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "sender",
    [
        Sender(CLUSTER + 1, PEER, INCARNATIONS[PEER]),
        Sender(0, PEER, INCARNATIONS[PEER]),
        Sender(CLUSTER, 4, 44),
        Sender(CLUSTER, 0, 44),
        Sender(CLUSTER, INT_MAX, 44),
        Sender(CLUSTER, ME, 11),
        Sender(CLUSTER, ME, 99),
    ],
    ids=["another cluster", "no cluster", "no member", "node 0", "no member either", "my own", "my number"],
)
def test_a_packet_of_another_cluster_or_with_the_nodes_own_number_is_counted_and_dropped(
    node1: NodeLinks, sender: Sender
) -> None:
    for role, messages in PEER_MESSAGES.items():
        assert node1.deliver_packet(role, *messages, sender=sender) == []
    assert node1.counts == {"packets_foreign": 3}
    assert node1.disowned == []


def test_node_that_lost_its_journal_is_ignored(node1: NodeLinks) -> None:
    """Without its journal, the node has forgotten its promises."""
    for role, messages in PEER_MESSAGES.items():
        assert node1.deliver_packet(role, *messages, sender=Sender(CLUSTER, PEER, 99)) == []
    assert node1.counts == {"packets_of_strangers": 3}
    assert node1.disowned == []


def test_the_incarnation_of_a_new_peer_is_remembered(node1: NodeLinks) -> None:
    roster = node1.links.roster
    assert isinstance(roster, Roster)
    del roster[OTHER]
    message = Fetch(OTHER, 1)
    assert node1.deliver_packet(Role.ACCEPTOR, message, sender=Sender(CLUSTER, OTHER, 1234)) == [message]
    assert node1.deliver_packet(Role.ACCEPTOR, message, sender=Sender(CLUSTER, OTHER, 33)) == []
    assert roster[OTHER] == 1234


# --- sent messages ---------------------------------------------------------------------------------------------------


class Recorder:
    """A local role that records the messages it receives."""

    def __init__(self) -> None:
        self.received: list[Any] = []

    def tell(self, message: Any) -> None:
        self.received.append(message)


def test_messages_of_one_batch_are_sent_in_one_packet_for_each_role(node1: NodeLinks) -> None:
    recorder = node1.links.local_roles[Role.LEARNER] = Recorder()
    ports = {node: listen(node1, node, Role.ACCEPTOR) for node in (PEER, OTHER)}
    accept, prepare = Accept(Ballot(9, ME), 1, b"entry", 0), Prepare(Ballot(9, ME), 1)
    node1.links.send_all(
        [
            Send(Address(PEER, Role.ACCEPTOR), prepare),
            Send(Address(ME, Role.LEARNER), "here"),
            *[Send(Address(node, Role.ACCEPTOR), accept) for node in (PEER, OTHER)],
            Send(Address(99, Role.ACCEPTOR), accept),
        ]
    )
    assert recorder.received == ["here"]
    for node, expected in ((PEER, [prepare, accept]), (OTHER, [accept])):
        [frames] = until(lambda node=node: receive(ports[node]), "the packet", interval=0.002)  # type: ignore[misc]
        assert decode_peer_packet(frames[-1]) == (Sender(CLUSTER, ME, 11), expected)
    assert node1.links.counters.counts["packets_sent"] == 2


def test_messages_that_exceed_one_packet_are_sent_in_several(node1: NodeLinks) -> None:  # P10
    port = listen(node1, PEER, Role.ACCEPTOR)
    accepts = [Accept(Ballot(9, ME), slot, bytes(600_000), 0) for slot in range(1, 8)]
    node1.links.send_all([Send(Address(PEER, Role.ACCEPTOR), accept) for accept in accepts])
    received: list[Any] = []

    def has_all() -> bool:
        for frames in receive(port):
            assert len(frames[-1]) <= limits.PACKET_BYTES_MAX
            received.extend(decode_peer_packet(frames[-1])[1])
        return len(received) == len(accepts)

    until(has_all, "the packets", interval=0.002)
    assert received == accepts


def test_messages_to_an_unreachable_node_are_counted_and_dropped(node1: NodeLinks) -> None:  # P10
    for _ in range(10):
        node1.links.send_all([Send(Address(PEER, Role.ACCEPTOR), Prepare(Ballot(9, ME), 1))])
    assert node1.counts == {"packets_dropped": 10}


def test_closing_the_links_closes_their_sockets(node1: NodeLinks) -> None:
    node1.links.connect(Role.PROPOSER, Role.ACCEPTOR)
    sockets = [ref.socket for ref in node1.links._remotes.values()]
    assert len(sockets) == 4
    node1.links.close()
    assert all(socket.closed for socket in sockets)


# --- references and counters -----------------------------------------------------------------------------------------


class RecorderActor(pykka.ThreadingActor):
    use_daemon_thread = True

    def __init__(self) -> None:
        super().__init__()
        self.received: list[Any] = []

    def on_receive(self, message: Any) -> Any:
        self.received.append(message)
        return list(self.received)


def test_messages_to_a_role_that_has_not_started_are_delivered_later_in_order() -> None:
    local = LocalRef()
    for number in range(3):
        local.tell(number)
    actor = RecorderActor.start()
    local.bind(actor)
    local.tell(3)
    assert actor.ask(4) == [0, 1, 2, 3, 4]
    actor.stop()
    local.tell(Tick(1))  # to a stopped actor: no error


def test_a_warning_is_counted_each_time_and_logged_at_intervals(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:  # P10: hostile packets must not fill the disk with log lines
    counters = NodeCounters()
    now = [1000.0]
    monkeypatch.setattr("lessor.actors.links.time", SimpleNamespace(monotonic=lambda: now[0]))
    for _ in range(100):
        counters.warn("packets_malformed", "what it was")
        counters.warn("packets_foreign", "who it was")
    assert counters.counts == {"packets_malformed": 100, "packets_foreign": 100}
    assert [record.getMessage() for record in caplog.records] == [
        "what it was [packets_malformed]",
        "who it was [packets_foreign]",
    ]
    now[0] += WARNING_INTERVAL_S
    counters.warn("packets_malformed", "what it is now")
    assert caplog.records[-1].getMessage() == "what it is now [packets_malformed]"


# --- headers: the sender's cluster ID and journal position ------------------------------------------------------------


def test_packets_of_a_cluster_with_the_same_name_and_another_identity_are_ignored(node1: NodeLinks) -> None:
    packet = encode_peer_packet(Sender(CLUSTER, PEER, INCARNATIONS[PEER]), [GREETING])
    foreign_packet = encode_peer_packet(Sender(CLUSTER + 1, PEER, INCARNATIONS[PEER]), [GREETING])

    def is_accepted(own: int, claimed: int, frame: bytes = packet) -> bool:
        node1.links.policy.cluster = own
        accepted = node1.deliver(Role.LEARNER, [encode_header(Header(claimed)), frame]) == [GREETING]
        node1.links.policy.cluster = 0
        return accepted

    assert is_accepted(77, 77)
    assert is_accepted(77, 77, foreign_packet), "the identity counts, not what a configuration says"
    assert is_accepted(77, 0), "a new node does not know it yet"
    assert is_accepted(0, 77)
    assert is_accepted(77, 0, foreign_packet), "its directory is known, and only this node's member list has changed"
    assert node1.counts == {}
    assert not is_accepted(77, 78)
    assert not is_accepted(77, 0, encode_peer_packet(Sender(CLUSTER + 1, PEER, INCARNATIONS[PEER] + 1), [GREETING]))
    assert node1.counts == {"packets_foreign": 2}


def test_messages_from_an_earlier_boot_are_dropped_except_position_queries(node1: NodeLinks) -> None:  # P1
    def deliver(boot: int, *messages: Any) -> list[Any]:
        header = encode_header(Header(0, JournalPosition(boot * RANDOM_RANGE, 9)))
        return node1.deliver(
            Role.ACCEPTOR, [header, encode_peer_packet(Sender(CLUSTER, PEER, INCARNATIONS[PEER]), messages)]
        )

    fetch, compare = Fetch(PEER, 3), PositionQuery(PEER, 5)
    assert deliver(6, fetch) == [fetch]
    assert deliver(5, fetch, compare) == [InboundPositionQuery(PEER, INCARNATIONS[PEER], 5)]
    assert deliver(7, fetch) == [fetch]
    assert node1.links.peer_state.positions((PEER, INCARNATIONS[PEER])) == (
        JournalPosition(6 * RANDOM_RANGE, 9),
        JournalPosition(7 * RANDOM_RANGE, 9),
    )
    assert node1.counts == {}


def test_packet_from_an_earlier_boot_does_not_mark_the_peer_as_seen(
    node1: NodeLinks, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls: list[bool] = []
    monkeypatch.setattr(node1.links.peers, "on_packet", lambda _, *, current=True: calls.append(current))
    for boot in (6, 5):
        header = encode_header(Header(0, JournalPosition(boot * RANDOM_RANGE, 9)))
        node1.deliver(Role.ACCEPTOR, [header, encode_peer_packet(Sender(CLUSTER, PEER, INCARNATIONS[PEER]), [])])
    assert calls.count(False) == 1


def test_a_packet_with_an_invalid_header_is_counted_and_dropped(node1: NodeLinks) -> None:  # P11
    packet = encode_peer_packet(Sender(CLUSTER, PEER, INCARNATIONS[PEER]), [GREETING])
    assert node1.deliver(Role.LEARNER, [b"short", packet], [b"\xff" * len(HEADER), packet]) == []
    assert node1.counts == {"packets_malformed": 2}
    longer = encode_header(Header(5)) + b"of a later release"
    assert node1.deliver(Role.LEARNER, [longer, packet]) == [GREETING]


@pytest.mark.parametrize("header", [[], [HEADER[:24]]])
def test_the_sender_of_an_incomplete_header_needs_an_upgrade(
    node1: NodeLinks, header: list[bytes], caplog: pytest.LogCaptureFixture
) -> None:
    packet = encode_peer_packet(Sender(CLUSTER, PEER, INCARNATIONS[PEER]), [GREETING])
    assert node1.deliver(Role.LEARNER, [*header, packet]) == []
    assert "upgrade that node" in caplog.text


def test_a_greeting_is_read_even_if_its_sender_is_foreign(node1: NodeLinks) -> None:
    packet, header = encode_peer_packet(Sender(CLUSTER + 1, 7, 77), [GREETING]), encode_header(Header(5))
    greetings = [
        PeerHello("test", ME, 11, 1),
        PeerHello("other", ME, 12, 2),
        PeerHello("test", PEER, 12, 3),
        PeerHello("test", ME, 12, 4),
    ]
    assert node1.deliver(Role.LEARNER, *[[encode(message), header, packet] for message in greetings]) == []
    assert node1.disowned == [(7, 4)]
    assert node1.deliver(Role.LEARNER, [encode(VOTE), header, packet], [b"\xff", header, packet]) == []
    assert node1.counts["packets_malformed"] == 2
