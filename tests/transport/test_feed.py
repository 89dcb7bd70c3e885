"""The event feed: subscribers get their events in order, without gaps in the revisions."""

import dataclasses
import os
from pathlib import Path

import pytest

from lessor.core import limits
from lessor.core.errors import Malformed
from lessor.core.wire.codec import dumps
from lessor.core.wire.events import Event, RenewalRun
from lessor.core.wire.requests import Busy
from lessor.transport import feed
from lessor.transport.feed import FeedPublisher
from lessor.transport.feed_subscriber import FeedSubscriber
from lessor.transport.packets import decode_packet, encode_packet
from lessor.transport.sockets import Context, make_context, make_subscriber
from lessor.transport.topics import encode_topic

from ..support.platforms import needs_linux
from ..support.sockets import RawPeer, free_endpoints, zmtp_frame
from ..support.waiting import until


def event(revision: int, namespace: str = "default", *path: str) -> Event:
    return Event(revision, revision, 5 * revision, "granted", namespace, path, 1, revision, 2, "me", 10_000)


@pytest.fixture
def publisher(context: Context, endpoint: str) -> FeedPublisher:
    return FeedPublisher(context, endpoint)


def wait_for_topics(publisher: FeedPublisher, count: int) -> None:
    """Wait until the publisher has subscribers for `count` topics."""

    def has_topics() -> bool:
        publisher.publish(())
        return len(publisher._topics) == count

    until(has_topics, f"{count} topics with subscribers", interval=0.005)


def receive_revisions(subscriber: FeedSubscriber, count: int) -> list[int]:
    """Return the revisions of the next events, after checking that no more events follow."""
    events = [subscriber.next(60_000) for _ in range(count)]
    assert subscriber.next(100) is None
    return [event.revision for event in events if event is not None]


def is_reached(publisher: FeedPublisher, reader: FeedSubscriber) -> bool:
    publisher.publish((event(1),))
    return reader.next(20) is not None


# --- events ----------------------------------------------------------------------------------------------------------


def test_run_of_renewals_is_expanded_only_for_subscribers(
    context: Context, endpoint: str, publisher: FeedPublisher
) -> None:
    leases = [[1, 1, "default", "me", ["a"]], [2, 2, "default", "me", ["b"]], [3, 3, "default", "me", ["c"], ["a"]]]
    run = RenewalRun(9, 3, 1, 5, 2, 10_000, 0, "", dumps(leases))
    publisher.publish((dataclasses.replace(run, leases=b""),))  # expanding this would fail
    reader = FeedSubscriber(context, endpoint, namespace="default", path=("a",))
    wait_for_topics(publisher, 1)
    publisher.publish((run, event(10, "default", "a")))
    assert receive_revisions(reader, 3) == [7, 9, 10]


@pytest.mark.slow
def test_events_arrive_in_order_without_gaps_in_their_revisions(
    context: Context, endpoint: str, publisher: FeedPublisher
) -> None:
    readers = [FeedSubscriber(context, endpoint) for _ in range(3)]
    wait_for_topics(publisher, 1)  # all subscribe to the same topic, so also wait for the last one
    for reader in readers:
        until(lambda reader=reader: is_reached(publisher, reader), "the subscription to take effect")  # type: ignore[misc]
    publisher.publish((event(0, "default", "mark"),))
    for reader in readers:
        until(lambda reader=reader: reader.next(60_000) == event(0, "default", "mark"), "the mark", interval=0)  # type: ignore[misc]
    events = [event(revision, "default", f"job-{revision % 7}") for revision in range(1, 501)]
    for first in range(0, 500, 50):
        publisher.publish(tuple(events[first : first + 50]))
    for reader in readers:
        assert [reader.next(60_000) for _ in events] == events
        assert reader.next(0) is None


def test_a_reader_of_several_nodes_gets_the_events_of_each(
    context: Context, endpoint: str, publisher: FeedPublisher
) -> None:
    host, _, port = endpoint.rpartition(":")
    second = FeedPublisher(context, f"{host}:{int(port) + 1}")
    reader = FeedSubscriber(context, endpoint, f"{host}:{int(port) + 1}", namespace="default")
    wait_for_topics(publisher, 1)
    wait_for_topics(second, 1)
    publisher.publish((event(1),))
    second.publish((event(1), event(2)))
    assert sorted(receive_revisions(reader, 3)) == [1, 1, 2]


def test_a_reader_waits_no_longer_than_its_timeout(context: Context, endpoint: str) -> None:
    reader = FeedSubscriber(context, endpoint)
    assert reader.next(0) is None
    assert reader.next(10) is None


@pytest.mark.parametrize(
    "frames",
    [
        [b"", b"\xff\xff"],
        [b"", encode_packet([Busy(1)])],
        [b"", encode_packet([])],
        [b"", encode_packet([event(1), event(2)])],
        [b"", dumps([2, []])],
        [b""],
        [b""] * 100,
    ],
    ids=["garbage", "another kind", "none", "two", "another version", "topic alone", "many frames"],
)
def test_a_message_that_is_not_an_event_is_malformed_and_the_next_event_is_read(
    context: Context, endpoint: str, publisher: FeedPublisher, frames: list[bytes]
) -> None:  # P11
    reader = FeedSubscriber(context, endpoint)
    wait_for_topics(publisher, 1)
    publisher.socket.send_multipart(frames)
    publisher.publish((event(3),))
    with pytest.raises(Malformed):
        reader.next(60_000)
    assert reader.next(60_000) == event(3)


# --- topics ----------------------------------------------------------------------------------------------------------

EVENTS = (
    event(1, "default", "job"),
    event(2, "default", "job", "part"),
    event(3, "default", "job2"),
    event(4, "default2", "job"),
    event(5, "default"),
    event(6, ""),  # events of sessions have no namespace
)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("namespace", "path", "revisions"),
    [
        ("", (), [1, 2, 3, 4, 5, 6]),
        ("default", (), [1, 2, 3, 5]),
        ("default", ("job",), [1, 2]),
        ("default", ("job", "part"), [2]),
        ("default2", (), [4]),
        ("def", (), []),
        ("default", ("jo",), []),
    ],
)
def test_a_reader_gets_the_events_of_its_path_and_below_and_no_others(
    context: Context,
    endpoint: str,
    publisher: FeedPublisher,
    namespace: str,
    path: tuple[str, ...],
    revisions: list[int],
) -> None:
    reader = FeedSubscriber(context, endpoint, namespace=namespace, path=path)
    wait_for_topics(publisher, 1)
    publisher.publish(EVENTS)
    assert receive_revisions(reader, len(revisions)) == revisions


def test_the_topic_of_a_path_is_a_prefix_of_the_topics_below() -> None:
    assert encode_topic("", ()) == b""
    assert encode_topic("a", ("b", "c")).startswith(encode_topic("a", ("b",)))
    assert encode_topic("a", ("b",)).startswith(encode_topic("a", ()))
    assert not encode_topic("a", ("bc",)).startswith(encode_topic("a", ("b",)))
    assert not encode_topic("ab", ()).startswith(encode_topic("a", ()))
    assert encode_topic("a", ("é",)) == b"a\0\xc3\xa9\0"


# --- costs and hostile readers ---------------------------------------------------------------------------------------


def test_events_are_not_encoded_without_subscribers(
    context: Context, endpoint: str, publisher: FeedPublisher, monkeypatch: pytest.MonkeyPatch
) -> None:
    encoded: list[int] = []

    def spy(events: list[Event]) -> bytes:
        encoded.extend(item.revision for item in events)
        return encode_packet(events)

    monkeypatch.setattr(feed, "encode_packet", spy)
    publisher.publish((event(1), event(2)))
    assert encoded == []
    reader = FeedSubscriber(context, endpoint)
    wait_for_topics(publisher, 1)
    publisher.publish((event(3),))
    assert encoded == [3]
    reader.close()
    wait_for_topics(publisher, 0)
    publisher.publish((event(4),))
    assert encoded == [3]


def memory_bytes() -> int:
    return int(Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")


@pytest.mark.slow
@needs_linux("/proc")
def test_a_reader_that_stops_reading_costs_limited_memory_and_does_not_block_others(
    context: Context, endpoint: str, monkeypatch: pytest.MonkeyPatch
) -> None:  # P10
    monkeypatch.setattr(limits, "FEED_QUEUE_EVENTS", 1000)
    publisher = FeedPublisher(context, endpoint)
    reader = FeedSubscriber(context, endpoint, namespace="default", path=("mark",))
    large = dataclasses.replace(event(1, "default", "job"), why="x" * 4000)
    with RawPeer(int(endpoint.rpartition(":")[2])) as peer:
        peer.handshake(b"SUB")
        peer.send(zmtp_frame(b"\x01default\0job\0"))
        wait_for_topics(publisher, 2)
        before = memory_bytes()
        for revision in range(1, 21):
            publisher.publish((large,) * 1000)
            publisher.publish((event(revision, "default", "mark"),))
            received = reader.next(60_000)
            assert received is not None
            assert received.revision == revision
        assert memory_bytes() - before < 40_000_000, "a quarter of what was published"


@pytest.mark.slow
def test_unsubscribing_from_a_topic_never_subscribed_does_not_affect_others(
    context: Context, endpoint: str, publisher: FeedPublisher
) -> None:  # P11
    reader = FeedSubscriber(context, endpoint)
    wait_for_topics(publisher, 1)
    with RawPeer(int(endpoint.rpartition(":")[2])) as peer:
        peer.handshake(b"SUB")
        for topic in (b"", b"never joined", b"default\0job\0"):
            peer.send(zmtp_frame(b"\0" + topic) * 20)
        peer.send(zmtp_frame(b"\x01mark"))
        wait_for_topics(publisher, 2)  # everything that was sent before has been read
        publisher.publish((event(1),))
        assert receive_revisions(reader, 1) == [1]
    wait_for_topics(publisher, 1)
    publisher.publish((event(2),))
    assert receive_revisions(reader, 1) == [2]


def test_messages_of_readers_other_than_subscriptions_are_ignored(
    context: Context, endpoint: str, publisher: FeedPublisher
) -> None:  # P11
    reader = FeedSubscriber(context, endpoint)
    with RawPeer(int(endpoint.rpartition(":")[2])) as peer:
        peer.handshake(b"SUB")
        for frame in (b"hello", b"\x02", b"", b"\xff" * 200):
            peer.send(zmtp_frame(frame, more=True) * 3 + zmtp_frame(frame))
        peer.send(zmtp_frame(b"\x01mark"))
        wait_for_topics(publisher, 2)
        publisher.publish((event(1),))
        assert receive_revisions(reader, 1) == [1]


def test_too_many_topics_do_not_affect_other_readers(
    context: Context, endpoint: str, publisher: FeedPublisher, monkeypatch: pytest.MonkeyPatch
) -> None:  # P10
    monkeypatch.setattr(feed, "TOPICS_MAX", 10)
    with RawPeer(int(endpoint.rpartition(":")[2])) as peer:
        peer.handshake(b"SUB")
        peer.send(b"".join(zmtp_frame(b"\x01topic %d" % number) for number in range(1000)))
        wait_for_topics(publisher, 10)
        reader = FeedSubscriber(context, endpoint, namespace="default")
        until(lambda: is_reached(publisher, reader), "the subscription to take effect")
        assert len(publisher._topics) == 10
    wait_for_topics(publisher, 0)
    publisher.publish((event(2),))
    until(
        lambda: (received := reader.next(60_000)) is not None and received.revision == 2, "the next event", interval=0
    )


def test_a_topic_that_is_too_long_ends_its_connection(endpoint: str, publisher: FeedPublisher) -> None:  # P10
    with RawPeer(int(endpoint.rpartition(":")[2])) as peer:
        peer.handshake(b"SUB")
        peer.send(zmtp_frame(b"\x01" + bytes(5000)))
        assert peer.is_closed()
    wait_for_topics(publisher, 0)


def test_a_message_has_the_three_frames_that_subscribers_unpack(
    context: Context, endpoint: str, publisher: FeedPublisher
) -> None:
    reader = make_subscriber(context)
    reader.connect(endpoint)
    wait_for_topics(publisher, 1)
    published = dataclasses.replace(event(1), wall_ms=1_700_000_000_000)
    publisher.publish((published,))
    assert reader.poll(60_000)
    _, packet, last = reader.recv_multipart()
    assert (decode_packet(packet), last) == ([published], b"")
    reader.close()


def test_closing_a_reader_during_a_disconnect_does_not_block_others(
    context: Context, endpoint: str, publisher: FeedPublisher
) -> None:
    [other_endpoint] = free_endpoints(1).values()
    publisher_context = make_context()
    closing_publisher = FeedPublisher(publisher_context, other_endpoint)
    reader = FeedSubscriber(context, other_endpoint)
    assert reader.wait_connected(60_000)
    reader._subscriptions.close()
    closing_publisher.socket.close()
    publisher_context.destroy(linger=0)  # ZeroMQ would now report the disconnect, and block until the event is read
    other = FeedSubscriber(context, endpoint)
    assert other.wait_connected(60_000)
    reader.close()
    other.close()
